//! The effects on users when replicas crash, lie or return.

use std::fmt;
use std::path::Path;

use anyhow::Result;
use bftfs_adversary::Role;
use bftfs_dev::harness::bytes::Bytes;
use bftfs_dev::harness::deployment::{Deployment, Mount};
use bftfs_dev::harness::report::{Report, RunPaths};
use bftfs_dev::harness::stats::Summary;
use bftfs_dev::{MountMode, UpOptions};
use clap::Args;

mod away;
mod disk;
mod kill;
mod lie;
mod load;
pub mod rehearse;
mod wiped;

/// Options of `bftfs-bench faults`.
#[derive(Debug, Args)]
pub struct FaultsOptions {
    /// Measure only these parts
    #[arg(long, value_name = "PART,PART", value_delimiter = ',', value_enum)]
    only: Vec<Part>,
    /// Number of times that the primary is killed
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u16).range(1..=1000))]
    kills: u16,
    /// Faulty behaviours to test [default: all]
    #[arg(long, value_name = "ROLE,ROLE", value_delimiter = ',')]
    roles: Vec<Role>,
    /// Interleaved rounds over all behaviours, each with the faulty replica as primary and as
    /// backup
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: u16,
    /// Number of times per round that the replica switches from correct to faulty
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1000))]
    turns: u16,
    /// Seconds that the replica is correct, and then faulty
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(1..=600))]
    seconds: u16,
    /// Number of times that a replica is absent
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1000))]
    absences: u16,
    /// Operations that it misses
    #[arg(long, default_value_t = 10_000)]
    operations: u64,
    /// Total size of the files when a replica loses its disk
    #[arg(long, value_name = "BYTES", default_value = "1GiB")]
    state_bytes: Bytes,
    /// Number of times that a replica loses its disk
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    wipes: u16,
    /// Number of times that a random set of replicas is killed and all acknowledged data is
    /// compared
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    crashes: u32,
    #[command(flatten)]
    paths: RunPaths,
}

/// A part of the measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// The primary is killed under load
    Kill,
    /// A replica turns faulty under load
    Lie,
    /// A replica returns after it missed many operations
    Away,
    /// A replica loses its disk and is recovered by its operator
    Wiped,
    /// Random sets of replicas are killed under load, a disk fills up, and all data is compared
    Disk,
}

/// The position of the faulty replica when it turns faulty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "lowercase")]
enum Position {
    Primary,
    Backup,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Primary => "primary",
            Self::Backup => "backup",
        })
    }
}

impl FaultsOptions {
    fn wants(&self, part: Part) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }

    /// Returns every behaviour to test, with each position.
    fn scenarios(&self) -> Vec<(Role, Position)> {
        let roles = if self.roles.is_empty() { Role::ALL } else { &self.roles };
        let positions = [Position::Primary, Position::Backup];
        roles.iter().flat_map(|role| positions.map(|position| (*role, position))).collect()
    }
}

/// Starts four replicas below `parent`, and a mount in strict mode.
fn deploy(parent: &Path, choose: impl FnOnce(UpOptions) -> UpOptions) -> Result<Deployment> {
    let mut deployment = Deployment::start(parent, choose)?;
    deployment.mount(Mount { mode: MountMode::Strict, ..Mount::on("mnt") })?;
    Ok(deployment)
}

/// Formats the median and the worst of some times.
fn in_seconds(times: Summary) -> [String; 2] {
    [times.median, times.max].map(|value| format!("{value:.2} s"))
}

/// The same for numbers of bytes.
fn in_megabytes(bytes: Summary) -> [String; 2] {
    [bytes.median, bytes.max].map(|value| format!("{:.2} MB", value / 1e6))
}

/// Runs the measurements, prints their tables and writes their file.
///
/// # Errors
/// If a cluster cannot be set up, does not recover, or the file cannot be written.
pub fn run(options: &FaultsOptions) -> Result<()> {
    let mut report = Report::new(&options.paths)?;
    report.set("workers", load::WORKERS);
    report.set("turns", options.turns);
    report.set("turn_seconds", options.seconds);
    report.set("missed_operations", options.operations);
    report.set("state_bytes", options.state_bytes);
    report.set("cluster", "4 replicas, strict, durability sync");
    let dir = &options.paths.dir;
    if options.wants(Part::Kill) {
        report.add("kill", kill::measure(dir, options.kills.into())?);
    }
    if options.wants(Part::Away) {
        report.add("away", away::measure(dir, options.absences, options.operations)?);
    }
    if options.wants(Part::Wiped) {
        report.add("wiped", wiped::measure(dir, options.wipes, options.state_bytes)?);
    }
    if options.wants(Part::Disk) {
        report.add("disk", disk::measure(dir, options.crashes)?);
    }
    if options.wants(Part::Lie) {
        report.add("lies", lie::measure(options)?);
    }
    report.finish()
}
