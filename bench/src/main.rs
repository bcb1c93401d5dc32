//! The inside of a program, not a library: any release may change it.
//!
//! Benchmarks and conformance suites for bftfs mounts and other file systems.

#![cfg_attr(
    not(feature = "full"),
    allow(dead_code, unused_imports, reason = "shared modules serve the other commands too")
)]

use std::env;
use std::process::ExitCode;
use std::sync::LazyLock;

use anyhow::Result;
use bftfs_dev::harness::{
    bytes, deployment, fill, free_space, interrupt, local_disk, machine, program, progress, report,
    stats, table, wait,
};
use clap::{Parser, Subcommand};

mod andrew;
mod caches;
#[cfg(feature = "full")]
mod checkpoint;
#[cfg(feature = "full")]
mod client;
mod clusters;
mod columns;
#[cfg(feature = "full")]
mod far;
mod figure;
mod fuse;
#[cfg(feature = "full")]
mod gluster;
#[cfg(feature = "full")]
mod growth;
mod guarantees;
mod links;
#[cfg(feature = "full")]
mod micro;
mod nfs;
#[cfg(feature = "full")]
mod others;
mod passthrough;
mod peers;
mod procstat;
#[cfg(feature = "full")]
mod programs;
#[cfg(feature = "full")]
mod scale;
#[cfg(feature = "full")]
mod sequential;
mod setting;
#[cfg(feature = "full")]
mod snapshots;
#[cfg(feature = "full")]
mod store;
mod target;

static VERSION: LazyLock<String> = LazyLock::new(|| {
    let lacks = if cfg!(feature = "full") { "" } else { ", reduced: only the Andrew benchmark" };
    format!("{}{lacks}", bftfs_config::VERSION)
});

/// Benchmarks and conformance suites for bftfs mounts and other file systems
#[derive(Debug, Parser)]
#[command(version = VERSION.as_str())]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// The modified Andrew benchmark: mkdir, copy, stat, read, make
    Andrew(andrew::Options),
    /// Print the first chart of an Andrew report as SVG: strict, r/o lookup and BFS-nr
    Chart(andrew::chart::Options),
    #[cfg(feature = "full")]
    #[command(flatten)]
    Other(others::Other),
    /// Mount a FUSE file system that passes all calls to a directory: the minimum cost of FUSE
    Passthrough(passthrough::Options),
    /// Mount an NFSv3 export without the kernel's client
    Nfs(nfs::Options),
}

fn main() -> ExitCode {
    match run(Cli::parse().command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            #[cfg(feature = "full")]
            if error.is::<bftfs_suites::Unavailable>() {
                return ExitCode::from(others::EXIT_SKIPPED);
            }
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command) -> Result<()> {
    // These two end on a signal like any mount; all others must clean up first.
    if !matches!(command, Command::Passthrough(_) | Command::Nfs(_)) {
        interrupt::install()?;
        let given = env::var_os("BFTFS_BIN_DIR").filter(|dir| !dir.is_empty());
        let given = given.map(|dir| format!(", with the programs in {}", dir.display()));
        eprintln!("Build of the benchmark: {}{}", machine::build(), given.unwrap_or_default());
    }
    match command {
        Command::Andrew(options) => andrew::run(&options),
        Command::Chart(options) => andrew::chart::run(&options),
        #[cfg(feature = "full")]
        Command::Other(other) => others::run(other),
        Command::Passthrough(options) => passthrough::run(&options),
        Command::Nfs(options) => nfs::run(&options),
    }
}
