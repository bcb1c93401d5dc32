//! The cost of a replica's store.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{Durability, MountMode, say};
use bftfs_proto::config::REPLICAS_MAX;
use clap::Args;
use serde_json::json;

use crate::bytes::Bytes;
use crate::free_space::FreeSpace;
use crate::{machine, output};

mod amplification;
pub(crate) mod client;
mod files;
mod report;
pub(crate) mod scale;
mod start;
pub(crate) mod testbed;

use files::{DIRECTORY_FILES, Population};
use report::Report;
use testbed::{Plan, Testbed};

/// Maximum disk space of a small file, in a store that is being rewritten.
const FILE_DISK_BYTES: u64 = 4096;
/// Stores that must fit on the disk while one is rewritten after files were removed.
const REWRITTEN: u64 = 3;

/// Options of `bftfs-bench store`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Measure only these parts
    #[arg(long, value_name = "PART,PART", value_delimiter = ',', value_enum)]
    only: Vec<Part>,
    /// Number of replicas, the first of which is measured; start requires one
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=REPLICAS_MAX as i64)
    )]
    replicas: u32,
    /// Whether votes, and thus the store, wait for the disk
    #[arg(long, value_enum, default_value_t = Durability::Replicated)]
    durability: Durability,
    /// How the mount executes reads
    #[arg(long, value_enum, default_value_t)]
    mode: MountMode,
    /// Rounds; medians are reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=1000))]
    rounds: u16,
    /// files: numbers of files to measure with; start uses the largest
    #[arg(
        long,
        value_name = "N,N",
        value_delimiter = ',',
        default_values_t = [10_000, 100_000, 1_000_000],
        value_parser = clap::value_parser!(u32).range(10..)
    )]
    files: Vec<u32>,
    /// files: operations of each kind per round
    #[arg(
        long,
        value_name = "N",
        default_value_t = 2000,
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    sample: u32,
    /// start: number of starts of each kind
    #[arg(
        long,
        value_name = "N",
        default_value_t = 3,
        value_parser = clap::value_parser!(u16).range(1..=1000)
    )]
    starts: u16,
    /// amplification: number of small files, 4 KiB each
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1000,
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    small_files: u32,
    /// amplification: size of the large file
    #[arg(long, value_name = "BYTES", default_value = "256MiB")]
    amplified_bytes: Bytes,
    /// amplification: number of overwrites, 4 KiB each
    #[arg(
        long,
        value_name = "N",
        default_value_t = 2000,
        value_parser = clap::value_parser!(u32).range(1..)
    )]
    overwrites: u32,
    /// amplification: size of the overwritten file
    #[arg(long, value_name = "BYTES", default_value = "64MiB")]
    overwritten_bytes: Bytes,
    #[command(flatten)]
    paths: output::RunPaths,
}

/// A part of the measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Part {
    /// Rates of create, stat, read and delete, and memory, by number of files
    Files,
    /// Start after a clean stop and after a kill
    Start,
    /// Bytes written to disk per byte of user data
    Amplification,
}

impl Options {
    fn wants(&self, part: Part) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }

    /// Returns the numbers of files in ascending order.
    fn sizes(&self) -> Result<Vec<usize>> {
        let mut sizes =
            self.files.iter().map(|&n| Ok(usize::try_from(n)?)).collect::<Result<Vec<_>>>()?;
        sizes.sort_unstable();
        sizes.dedup();
        if let Some(odd) = sizes.iter().find(|size| !size.is_multiple_of(DIRECTORY_FILES)) {
            anyhow::bail!("--files {odd}: it must be a multiple of {DIRECTORY_FILES}");
        }
        Ok(sizes)
    }

    fn amounts(&self) -> Result<amplification::Amounts> {
        for (name, bytes) in
            [("amplified", self.amplified_bytes), ("overwritten", self.overwritten_bytes)]
        {
            ensure!(bytes.0 > 0, "--{name}-bytes: must be greater than 0");
        }
        Ok(amplification::Amounts {
            small_files: usize::try_from(self.small_files)?,
            large: self.amplified_bytes,
            overwrites: usize::try_from(self.overwrites)?,
            overwritten: self.overwritten_bytes,
            rounds: self.rounds.into(),
        })
    }
}

/// Runs the measurements, prints their tables and writes the report. If a measurement fails, the
/// results of the earlier ones are still reported.
///
/// # Errors
/// If a replica cannot be set up or fails, there is not enough space, or the report cannot be
/// written.
pub(crate) fn run(options: &Options) -> Result<()> {
    options.paths.check()?;
    ensure!(
        options.replicas == 1 || !options.wants(Part::Start),
        "--replicas {}: start measures a single replica, because others would answer in its place; \
        choose other parts with --only",
        options.replicas
    );
    let mut settings = machine::describe();
    settings.extend([
        ("pinning", json!(machine::pinning(None))),
        ("rounds", json!(options.rounds)),
        ("sample", json!(options.sample)),
        ("starts", json!(options.starts)),
        ("mode", json!(options.mode.name())),
        ("replicas", json!(options.replicas)),
        ("durability", json!(options.durability.name())),
        ("disk", json!(crate::local_disk::file_system(&options.paths.dir))),
    ]);
    let dir = options.paths.temporary()?;
    let plan = Plan {
        parent: dir.path().to_owned(),
        replicas: options.replicas,
        durability: options.durability,
        mode: options.mode,
    };
    let mut report = Report::new(settings);
    let measured = measure(options, &plan, &mut report);
    say(report.tables());
    options.paths.write(&report)?;
    measured
}

fn measure(options: &Options, plan: &Plan, report: &mut Report) -> Result<()> {
    let amounts = options.amounts()?;
    let space = FreeSpace::of(&plan.parent);
    measure_files(options, plan, &space, report)?;
    let replicas = u64::from(plan.replicas);
    let rewritten = |bytes: u64| bytes.saturating_mul(REWRITTEN * replicas);
    if options.wants(Part::Amplification) {
        let bytes = (amounts.rounds as u64 + 1).saturating_mul(amounts.large.0);
        space.require(rewritten(bytes), "amplification")?;
        let measured = amplification::measure(&Testbed::new(plan)?, &amounts);
        report.amplification = measured.context("amplification")?;
    }
    Ok(())
}

/// Measures the parts that need many files, which are created only once.
fn measure_files(
    options: &Options,
    plan: &Plan,
    space: &FreeSpace,
    report: &mut Report,
) -> Result<()> {
    let wants = |part| options.wants(part);
    if !wants(Part::Files) && !wants(Part::Start) {
        return Ok(());
    }
    let sizes = options.sizes()?;
    let largest = sizes.last().copied().context("--files: at least one number is needed")?;
    let needed = largest as u64 * FILE_DISK_BYTES * u64::from(plan.replicas);
    space.require(needed, &format!("{largest} files"))?;
    let mut testbed = Testbed::new(plan)?;
    let client = testbed.client()?;
    let mut population = Population::new(&client)?;
    for &size in sizes.iter().filter(|size| wants(Part::Files) || **size == largest) {
        let start = Instant::now();
        population.grow(&testbed, &client, size)?;
        let seconds = start.elapsed().as_secs_f64();
        testbed.settle(&client)?;
        if wants(Part::Files) {
            let (sample, rounds) = (usize::try_from(options.sample)?, options.rounds.into());
            let measured = files::measure(&testbed, &population, sample, rounds, seconds);
            report.files.push(measured.context("files")?);
        }
    }
    testbed.unmount()?;
    if wants(Part::Start) {
        // A client that reconnects during the starts would disturb the measurement.
        drop(client);
        let measured = start::measure(&testbed, population.files(), options.starts);
        report.start = Some(measured.context("start")?);
    }
    Ok(())
}
