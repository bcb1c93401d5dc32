//! `bftfs-node` that can also run as a Byzantine replica, for tests and measurements.

fn main() -> std::process::ExitCode {
    bftfs_node::cli::main()
}
