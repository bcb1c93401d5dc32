//! What snapshots cost. Each figure is the ratio of two measurements of the same run.

use std::path::PathBuf;

use anyhow::Result;
use bftfs_fs::Operation;
use bftfs_fs::history::{HistoryChange, MANUAL_MAX, SCHEDULED_MAX};
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::figure::{self, up_to};
use crate::report::{Report, RunPaths};

mod mounts;
mod service;

const NOTES: &str = "\
    CPU time is that of four replicas and a default mount, unless the row says otherwise.\n\
    In process: the file service alone, without agreement, disk or mount.";
/// The period of all snapshots: longer than a run.
const KEEP_SECS: u64 = 7 * 24 * 3600;
/// Beyond the places of administrators, each snapshot needs a schedule, which takes two.
const SNAPSHOTS_MAX: u64 = MANUAL_MAX as u64 + SCHEDULED_MAX / 2;

/// Options of `bftfs-bench snapshots`.
#[derive(Debug, Args, Serialize)]
pub(crate) struct Options {
    /// The parts to measure; all by default
    #[arg(long, value_name = "PART,PART", value_delimiter = ',')]
    only: Vec<Part>,
    /// Folder with the programs of the last release. Without this, the base
    /// is a cluster of this release without snapshots
    #[arg(long, value_name = "DIR")]
    old: Option<PathBuf>,
    /// Interleaved runs of Andrew and tar; shorter measurements have ten times as many
    #[arg(long, default_value_t = 5, value_parser = up_to(1000))]
    runs: usize,
    /// Snapshots that exist during Andrew, the writes and tar
    #[arg(long, default_value_t = 100, value_parser = up_to(SNAPSHOTS_MAX))]
    snapshots: usize,
    /// Source tree for Andrew [default: the built-in Lua 5.4]
    #[arg(long, value_name = "DIR")]
    tree: Option<PathBuf>,
    /// Files of 8 KiB that change between the snapshots, and that tar reads
    #[arg(long, value_name = "N", default_value_t = 2000, value_parser = up_to(100_000))]
    files: usize,
    /// Writes with fsync in each run
    #[arg(long, value_name = "N", default_value_t = 25, value_parser = up_to(100_000))]
    writes: usize,
    /// Files of which a snapshot is taken; the base has a thousandth of them
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = up_to(10_000_000))]
    many_files: usize,
    #[command(flatten)]
    #[serde(flatten)]
    paths: RunPaths,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Part {
    /// Taking a snapshot, in the file service alone
    Service,
    /// Writes with fsync
    Fsync,
    /// The Andrew benchmark
    Andrew,
    /// tar from the oldest snapshot
    Tar,
}

impl Options {
    fn has(&self, part: Part) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }

    fn short_runs(&self) -> usize {
        10 * self.runs
    }
}

/// Takes a snapshot whose name is a number.
fn take(name: usize) -> Operation {
    Operation::ChangeHistory(HistoryChange::Take { name: name.to_string(), keep_secs: KEEP_SECS })
}

fn remove(number: u64) -> Operation {
    Operation::ChangeHistory(HistoryChange::Remove { numbers: vec![number] })
}

/// Runs the benchmark, prints its table and writes its file.
///
/// # Errors
/// If something cannot be set up, or a call fails. What was measured until then is reported.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mut report = Report::new(&options.paths)?;
    report.add("options", options);
    let mut figures = Vec::new();
    let parts = [mounts::measure, service::measure];
    let outcome = parts.iter().try_for_each(|measure| measure(options, &mut figures));
    figure::finish(report, &figures, NOTES)?;
    outcome
}
