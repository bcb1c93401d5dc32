//! The effects on users when replicas crash, lie or return.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bftfs_adversary::Role;
use bftfs_dev::harness::bytes::Bytes;
use bftfs_dev::harness::deployment::{Deployment, Mount};
use bftfs_dev::harness::progress::Progress;
use bftfs_dev::harness::{machine, output};
use bftfs_dev::{MountMode, UpOptions, say};
use clap::Args;
use serde_json::json;

mod away;
mod disk;
mod kill;
mod lie;
mod load;
pub mod rehearse;
mod report;
mod wiped;

use report::Report;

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
    paths: output::RunPaths,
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

/// Runs the measurements, prints their tables and writes their file.
///
/// # Errors
/// If a cluster cannot be set up, does not recover, or the file cannot be written.
pub fn run(options: &FaultsOptions) -> Result<()> {
    options.paths.check()?;
    let mut settings = machine::describe();
    settings.extend([
        ("pinning", json!(machine::pinning())),
        ("workers", json!(load::WORKERS)),
        ("turns", json!(options.turns)),
        ("turn_seconds", json!(options.seconds)),
        ("missed_operations", json!(options.operations)),
        ("state_bytes", json!(options.state_bytes)),
        ("cluster", json!("4 replicas, strict, durability sync")),
    ]);
    let dir = &options.paths.dir;
    let mut report = Report::new(settings);
    if options.wants(Part::Kill) {
        report.kill = Some(kill::measure(dir, options.kills.into())?);
    }
    if options.wants(Part::Away) {
        report.away = Some(away::measure(dir, options.absences, options.operations)?);
    }
    if options.wants(Part::Wiped) {
        report.wiped = Some(wiped::measure(dir, options.wipes, options.state_bytes)?);
    }
    if options.wants(Part::Disk) {
        report.disk = Some(disk::measure(dir, options.crashes)?);
    }
    if options.wants(Part::Lie) {
        measure_lies(options, dir, &mut report)?;
    }
    say(report.tables());
    options.paths.write(&report)
}

/// Measures every behaviour once in each position per round.
fn measure_lies(options: &FaultsOptions, dir: &Path, report: &mut Report) -> Result<()> {
    let (scenarios, window) = (options.scenarios(), Duration::from_secs(options.seconds.into()));
    let progress = Progress::new(scenarios.len() * usize::from(options.rounds));
    for round in 1..=options.rounds {
        for &(role, position) in &scenarios {
            let label = format!("round {round}: {role} as {position}");
            progress.begin(&label);
            let sample = lie::measure(dir, role, position, window, options.turns);
            let sample = sample.with_context(|| label.clone())?;
            progress.end(&format!("{label}: {sample}"));
            report.add(role, position, sample);
        }
    }
    Ok(())
}
