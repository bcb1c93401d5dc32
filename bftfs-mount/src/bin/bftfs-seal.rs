//! `bftfs-seal`: compares retained files with their source, and makes them final.

use std::process::ExitCode;

use bftfs_mount::seal::SealCli;
use clap::Parser as _;

fn main() -> ExitCode {
    SealCli::parse().run()
}
