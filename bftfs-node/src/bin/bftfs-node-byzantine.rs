//! `bftfs-node` that can also run as a Byzantine replica, for tests and measurements.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    bftfs_node::cli::main()
}
