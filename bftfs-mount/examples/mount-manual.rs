//! Writes the manual pages and the shell completions into a directory, from the same source as
//! `--help`: `cargo run -p bftfs-mount --example mount-manual -- DIR`.

use std::io;
use std::path::PathBuf;

use clap::CommandFactory as _;
use clap_complete::Shell;

fn main() -> io::Result<()> {
    let directory = std::env::args_os().nth(1).map(PathBuf::from);
    let directory = directory.ok_or_else(|| io::Error::other("name the directory"))?;
    std::fs::create_dir_all(&directory)?;
    let mut command = bftfs_mount::cli::command();
    for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
        clap_complete::generate_to(shell, &mut command, "bftfs-mount", &directory)?;
    }
    clap_mangen::generate_to(bftfs_mount::sync::SyncCli::command(), &directory)?;
    clap_mangen::generate_to(bftfs_mount::seal::SealCli::command(), &directory)?;
    // With its formats, the version is too long for the footer of a page.
    clap_mangen::generate_to(command.version(env!("CARGO_PKG_VERSION")), &directory)
}
