//! The inside of a program, not a library: any release may change it.
//!
//! Benchmarks and conformance suites for bftfs mounts and other file systems.

use std::process::ExitCode;

use anyhow::Result;
use bftfs_dev::harness::{
    bytes, fill, free_space, interrupt, local_disk, machine, output, progress, stats,
};
use bftfs_suites::{Unavailable, faults, fsx, pjdfstest, workloads};
use clap::{Parser, Subcommand};

mod andrew;
mod caches;
mod clusters;
mod columns;
mod far;
mod figure;
mod fuse;
mod growth;
mod guarantees;
mod links;
mod micro;
mod nfs;
mod passthrough;
mod peers;
mod procstat;
mod programs;
mod sequential;
mod setting;
mod snapshots;
mod store;
mod target;

/// Exit code for a suite that cannot run on this machine, as in Automake.
const EXIT_SKIPPED: u8 = 77;

/// Benchmarks and conformance suites for bftfs mounts and other file systems
#[derive(Debug, Parser)]
#[command(version = bftfs_net::VERSION)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// The modified Andrew benchmark: mkdir, copy, stat, read, make
    Andrew(andrew::Options),
    /// Latency, throughput and cost of single operations
    Micro(micro::Options),
    /// Programs that read a tree of files, with cold and with warm caches
    Programs(programs::Options),
    /// The default mount beside sshfs over long links, and many mounts of one cluster
    Far(far::Options),
    /// How costs grow from N to 10 N: names, depth, files, sizes, locks and more
    Growth(growth::Options),
    /// Effects on a mount when replicas crash, lie or return
    Faults(faults::FaultsOptions),
    /// The bad days of docs/operations.md: what operators do, and what users notice
    Rehearse(faults::rehearse::RehearseOptions),
    /// Cost of a replica's store: many files, large files, checkpoints and starts
    Store(store::Options),
    /// Calls in a large tree beside a small one, and in an old tree beside a new one
    Trees(store::trees::Options),
    /// Replicas larger than their memory and their disks: many files, copies and cold packs
    Scale(store::scale::Options),
    /// Cost of snapshots: for other work, to take and read them, and to remove what they keep
    Snapshots(snapshots::Options),
    /// pjdfstest on ext4 and on a mount: POSIX conformance
    Pjdfstest(pjdfstest::PjdfstestOptions),
    /// fsx on mounts: random operations on a file whose every byte is known
    Fsx(fsx::FsxOptions),
    /// Real workloads on a mount and in a local directory: git, databases, compilers and more
    Workloads(workloads::WorkloadsOptions),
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
            match error.downcast_ref() {
                Some(Unavailable { .. }) => ExitCode::from(EXIT_SKIPPED),
                None => ExitCode::FAILURE,
            }
        }
    }
}

fn run(command: Command) -> Result<()> {
    // These two end on a signal like any mount; all others must clean up first.
    if !matches!(command, Command::Passthrough(_) | Command::Nfs(_)) {
        interrupt::install()?;
    }
    match command {
        Command::Andrew(options) => andrew::run(&options),
        Command::Micro(options) => micro::run(&options),
        Command::Programs(options) => programs::run(&options),
        Command::Far(options) => far::run(&options),
        Command::Growth(options) => growth::run(&options),
        Command::Faults(options) => faults::run(&options),
        Command::Rehearse(options) => faults::rehearse::run(&options),
        Command::Store(options) => store::run(&options),
        Command::Trees(options) => store::trees::run(&options),
        Command::Scale(options) => store::scale::run(&options),
        Command::Snapshots(options) => snapshots::run(&options),
        Command::Pjdfstest(options) => pjdfstest::run_both(&options),
        Command::Fsx(options) => fsx::exercise(&options),
        Command::Workloads(options) => {
            workloads::run(&options, |dir| andrew::Tree::lua().write(dir))
        }
        Command::Passthrough(options) => passthrough::run(&options),
        Command::Nfs(options) => nfs::run(&options),
    }
}
