//! `bftfs-node`: one replica of a bftfs cluster.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    bftfs_node::cli::main()
}
