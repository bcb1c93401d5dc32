//! The commands that the Andrew benchmark does not need.

use anyhow::Result;
use bftfs_suites::{faults, fsx, pjdfstest, workloads};
use clap::Subcommand;

use crate::andrew::Tree;
use crate::{far, gluster, growth, micro, programs, scale, snapshots, store};

/// Exit code for a suite that cannot run on this machine, as in Automake.
pub(crate) const EXIT_SKIPPED: u8 = 77;

#[derive(Debug, Subcommand)]
pub(crate) enum Other {
    /// Latency, throughput and cost of single operations
    Micro(micro::Options),
    /// Programs that read a tree of files, with cold and with warm caches
    Programs(programs::Options),
    /// The default mount beside sshfs over long links, and many mounts of one cluster
    Far(far::Options),
    /// Copies of trees and large files, as times over GlusterFS with TLS
    Gluster(gluster::Options),
    /// How costs grow from N to 10 N: names, depth, files, sizes, locks and more
    Growth(growth::Options),
    /// Effects on a mount when replicas crash, lie or return
    Faults(faults::FaultsOptions),
    /// An upgrade of one replica after the other, and what users notice of it
    Rehearse(faults::rehearse::RehearseOptions),
    /// The bytes that a replica writes for each byte that a user writes
    Store(store::Options),
    /// Replicas larger than their memory and their disks: many files, copies and cold packs
    Scale(scale::Options),
    /// Cost of snapshots: for other work, and to take and read them
    Snapshots(snapshots::Options),
    /// pjdfstest on ext4 and on a mount: POSIX conformance
    Pjdfstest(pjdfstest::PjdfstestOptions),
    /// fsx on mounts: random operations on a file whose every byte is known
    Fsx(fsx::FsxOptions),
    /// Real workloads on a mount and in a local directory: git, databases, compilers and more
    Workloads(workloads::WorkloadsOptions),
}

pub(crate) fn run(command: Other) -> Result<()> {
    match command {
        Other::Micro(options) => micro::run(&options),
        Other::Programs(options) => programs::run(&options),
        Other::Far(options) => far::run(&options),
        Other::Gluster(options) => gluster::run(&options),
        Other::Growth(options) => growth::run(&options),
        Other::Faults(options) => faults::run(&options),
        Other::Rehearse(options) => faults::rehearse::run(&options),
        Other::Store(options) => store::run(&options),
        Other::Scale(options) => scale::run(&options),
        Other::Snapshots(options) => snapshots::run(&options),
        Other::Pjdfstest(options) => pjdfstest::run_both(&options),
        Other::Fsx(options) => fsx::exercise(&options),
        Other::Workloads(options) => workloads::run(&options, |dir| Tree::lua().write(dir)),
    }
}
