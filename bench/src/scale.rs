//! Replicas that are larger than their memory and their disks.
//!
//! It writes files of 64 bytes, ten to a directory, directly into the replicas' stores. It samples
//! them from the whole tree, by full path. The kernel's caches stay warm. It has five parts:
//!
//! - `files` restarts a single replica, looks files up twice, and then makes calls through a mount
//!   with `cache=none`.
//! - `changes` overwrites files while one of four replicas is stopped. The transfer lasts from that
//!   replica's start until it has the others' checkpoint. An incremental backup follows. CPU time
//!   includes the replicas that send, and memory does not.
//! - `contents` recovers a wiped replica and makes a full backup, at two sizes.
//! - `cold` reads one file on a fresh mount, while another mount syncs small writes. All four
//!   replicas have durability `sync` and use Garage. Their local packs and their caches each hold
//!   at most an eighth of the file, and they do not encrypt. The base has the same caches and no
//!   bucket. Garage competes for the CPUs, so a third cluster uses a *mock*, which serves plain
//!   files after the same delay and checks nothing. CPU time is that of the replicas and the
//!   reading mount alone. `scripts/results bucket` runs only this part.
//! - `encryption` makes full backups of one such file in a directory, and reads it from the mock.
//!   CPU time of a backup is that of the command and its replica.

mod cold;
mod copies;
mod encryption;
mod files;
mod mock;
mod seed;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bftfs_config::input::parse_duration;
use bftfs_dev::{Durability, Garage, UpOptions};
use clap::{Args, ValueEnum};
use rustix::process::Signal;
use serde::Serialize;

use crate::checkpoint::{self, WATCHED};
use crate::client::Client;
use crate::deployment::{Deployment, Mount};
use crate::figure::{self, Figure, compare_quantities, compare_steps, timed, up_to};
use crate::procstat;
use crate::report::{Report, RunPaths};
use crate::wait::Wait;
use files::{DIRECTORY_FILES, Op, Population};

const NOTES: &str = "Peak bytes are resident memory. bench/src/scale.rs describes the rows.";
const COSTS: [&str; 3] = ["wall seconds", "CPU seconds", "peak bytes"];
/// Time limit for a replica to end, including its last writes.
const FOR_STOP: Wait = Wait { timeout: Duration::from_secs(600), ..Wait::SHORT };
const MOUNT: Mount<'_> = Mount::on("mnt");
const FILES_MAX: u64 = 1_000_000_000;
const MEBIBYTES_MAX: u64 = 1 << 24;

/// Options of `bftfs-bench scale`.
#[derive(Debug, Args, Serialize)]
pub(crate) struct Options {
    /// The parts to measure; all by default
    #[arg(long, value_name = "PART,PART", value_delimiter = ',')]
    only: Vec<Part>,
    /// Interleaved runs; medians are reported. `contents` has one
    #[arg(long, default_value_t = 3, value_parser = up_to(1000))]
    runs: usize,
    /// Lookups, calls or changes in a run
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = up_to(100_000))]
    sample: usize,
    /// files: their number; the bases have a hundredth and a thousandth
    #[arg(long, value_name = "N", default_value_t = 10_000_000, value_parser = up_to(FILES_MAX))]
    files: usize,
    /// changes: the number of files; the base has a tenth
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = up_to(FILES_MAX))]
    changed_among: usize,
    /// contents: their size; the base has a quarter. The disk needs five times as much
    #[arg(long, value_name = "MIB", default_value_t = 8192, value_parser = up_to(MEBIBYTES_MAX))]
    contents: usize,
    /// cold, encryption: the size of the file. The disk needs twenty times as much
    #[arg(long, value_name = "MIB", default_value_t = 512, value_parser = up_to(MEBIBYTES_MAX))]
    cold_contents: usize,
    /// cold, encryption: the time that is added to each request to the bucket
    #[arg(long, value_name = "TIME", default_value = "20ms", value_parser = parse_duration)]
    delay: Duration,
    #[command(flatten)]
    #[serde(flatten)]
    paths: RunPaths,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Part {
    /// Memory, start, lookups and calls of one replica with many files
    Files,
    /// State transfer and backup after a few changes among many files
    Changes,
    /// Memory while contents are written, transferred and backed up
    Contents,
    /// Reads from a bucket beside reads from local packs. Needs the program garage
    Cold,
    /// An encrypted backup, and reads of encrypted cold packs, beside plain ones
    Encryption,
}

impl Options {
    fn start(&self, replicas: u32, durability: Durability) -> Result<Deployment> {
        Deployment::start(&self.paths.dir, |options| UpOptions { replicas, durability, ..options })
    }

    /// An unmounted cluster with a checkpoint of so many files.
    fn populated(&self, replicas: u32, files: usize) -> Result<(Deployment, Population)> {
        let deployment = self.start(replicas, Durability::Replicated)?;
        let population = seed::populate(&deployment, files.next_multiple_of(DIRECTORY_FILES))?;
        checkpoint::settle(&deployment, &Client::connect(&deployment)?)?;
        Ok((deployment, population))
    }

    fn check_sample(&self, files: usize) -> Result<()> {
        ensure!(self.sample <= files, "a base has only {files} files: lower --sample");
        Ok(())
    }
}

/// Runs the benchmark, prints its table and writes its file.
///
/// # Errors
/// If something cannot be set up, or a call fails. What was measured until then is reported.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mut report = Report::new(&options.paths)?;
    report.add("options", options);
    let parts = if options.only.is_empty() { Part::value_variants() } else { &options.only };
    if parts.contains(&Part::Cold) {
        Garage::require()?;
    }
    let mut figures = Vec::new();
    let outcome = parts.iter().try_for_each(|part| match part {
        Part::Files => many_files(options, &mut figures),
        Part::Changes => copies::after_changes(options).map(|new| figures.extend(new)),
        Part::Contents => copies::of_contents(options).map(|new| figures.extend(new)),
        Part::Cold => cold::measure(options).map(|new| figures.extend(new)),
        Part::Encryption => encryption::measure(options).map(|new| figures.extend(new)),
    });
    figure::finish(report, &figures, NOTES)?;
    outcome
}

fn cases(trees: &[(Deployment, Population); 2]) -> [String; 2] {
    trees.each_ref().map(|(_, population)| format!("{} files", population.files()))
}

fn many_files(options: &Options, figures: &mut Vec<Figure>) -> Result<()> {
    let Options { files, sample, runs, .. } = *options;
    options.check_sample(files / 1000)?;
    let mut trees = [options.populated(1, files / 100)?, options.populated(1, files)?];
    let steps = ["start", "first lookups", "warm lookups"];
    figures.extend(compare_quantities(steps, COSTS, &cases(&trees), runs, |_, case| {
        let (deployment, population) = &trees[case];
        let started = [restart(deployment)?, procstat::cpu_time(&deployment.pids())?.as_secs_f64()];
        let client = Client::connect(deployment)?;
        let lookups = || timed(&deployment.pids(), || population.look_up(&client, sample));
        let costs =
            |[wall, cpu]: [f64; 2]| peak(deployment.pid(WATCHED)?).map(|peak| [wall, cpu, peak]);
        Ok(vec![costs(started)?, costs(lookups()?)?, costs(lookups()?)?])
    })?);

    trees[0] = options.populated(1, files / 1000)?;
    for (deployment, _) in &mut trees {
        deployment.mount(Mount { arguments: &["-o", "cache=none"], ..MOUNT })?;
    }
    figures.extend(compare_steps(Op::ALL.map(Op::name), &cases(&trees), runs, |run, case| {
        let (deployment, population) = &trees[case];
        // The lookups have warmed the first sample.
        let calls = |op| population.call(op, deployment.point(), 1 + run, sample);
        Op::ALL.into_iter().map(|op| timed(&deployment.pids(), || calls(op))).collect()
    })?);
    let memory = |_, case: usize| Ok(vec![[peak(trees[case].0.pid(WATCHED)?)?]]);
    figures.extend(compare_quantities(["all calls"], ["peak bytes"], &cases(&trees), 1, memory)?);
    Ok(())
}

/// Stops the replica cleanly and starts it. Returns the seconds from the start to its first answer.
fn restart(deployment: &Deployment) -> Result<f64> {
    let process = deployment.cluster.replica(WATCHED)?;
    process.signal(Signal::TERM)?;
    FOR_STOP.until("the replica does not end", || Ok(process.pid().is_none()))?;
    let start = Instant::now();
    deployment.cluster.restart(WATCHED)?;
    let client = Client::connect(deployment)?;
    client.null()?;
    Ok(start.elapsed().as_secs_f64())
}

fn peak(pid: u32) -> Result<f64> {
    Ok(procstat::memory(pid)?.1 as f64)
}
