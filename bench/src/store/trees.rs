//! Whether calls on a default mount get slower as a tree grows large or old.

use std::fs::{self, File};
use std::path::Path;

use anyhow::{Result, ensure};
use bftfs_dev::{Durability, MountMode};
use clap::{Args, ValueEnum};
use serde::Serialize;

use super::files::{self, DIRECTORY_FILES, FILE_BYTES, Op, Population};
use super::testbed::{Plan, Testbed};
use crate::figure::{self, Figure, Times, compare_steps, timed, up_to};
use crate::{fill, interrupt, output};

const NOTES: &str = "CPU time is that of one replica and a default mount. Steps end with an fsync.";
/// Runs before the measured ones, in which a mount asks for the delegation and copies its records.
const WARM_RUNS: usize = 2;

/// Options of `bftfs-bench trees`.
#[derive(Debug, Args, Serialize)]
pub(crate) struct Options {
    /// The parts to measure; all by default
    #[arg(long, value_name = "PART,PART", value_delimiter = ',')]
    only: Vec<Part>,
    /// Interleaved runs; medians are reported
    #[arg(long, default_value_t = 5, value_parser = up_to(1000))]
    runs: usize,
    /// Calls of each kind in a run
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = up_to(100_000))]
    sample: usize,
    /// large: files of the large tree
    #[arg(long, value_name = "N", default_value_t = 300_000, value_parser = up_to(10_000_000))]
    files: usize,
    /// large: files of the small tree
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = up_to(10_000_000))]
    base_files: usize,
    /// old: files that were made and removed in the old tree
    #[arg(long, value_name = "N", default_value_t = 1 << 20, value_parser = up_to(100_000_000))]
    removed: usize,
    #[command(flatten)]
    #[serde(flatten)]
    paths: output::RunPaths,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Part {
    /// stat, read, delete and create among many files
    Large,
    /// Making files in a tree that has used many inode numbers
    Old,
}

impl Options {
    fn testbed(&self) -> Result<Testbed> {
        let (durability, mode) = (Durability::Replicated, MountMode::default());
        Testbed::new(&Plan { parent: self.paths.dir.clone(), replicas: 1, durability, mode })
    }

    /// Compares two cases, after runs that do not count.
    fn compare<const N: usize>(
        &self,
        steps: [&str; N],
        cases: &[String; 2],
        measure: impl Fn(usize, usize) -> Result<Vec<Times>>,
    ) -> Result<Vec<Figure>> {
        compare_steps(steps, cases, WARM_RUNS, &measure)?;
        compare_steps(steps, cases, self.runs, |run, case| measure(WARM_RUNS + run, case))
    }
}

/// Runs the benchmark, prints its table and writes its file.
///
/// # Errors
/// If something cannot be set up, or a call fails. What was measured until then is reported.
pub(crate) fn run(options: &Options) -> Result<()> {
    options.paths.check()?;
    let parts = if options.only.is_empty() { Part::value_variants() } else { &options.only };
    let mut figures = Vec::new();
    let outcome = parts.iter().try_for_each(|part| {
        figures.extend(match part {
            Part::Large => large(options)?,
            Part::Old => old(options)?,
        });
        Ok(())
    });
    figure::report(&figures, NOTES, options, &options.paths)?;
    outcome
}

/// Each tree has a cluster of its own, so that the small one is also in a small state.
fn large(options: &Options) -> Result<Vec<Figure>> {
    let sizes = [options.base_files, options.files].map(|it| it.next_multiple_of(DIRECTORY_FILES));
    let sample = options.sample;
    ensure!(
        sizes.iter().all(|size| sample <= *size),
        "--sample {sample}: a tree has fewer files; lower it, or raise --files and --base-files"
    );
    let mut trees = Vec::new();
    for size in sizes {
        let testbed = options.testbed()?;
        let client = testbed.client()?;
        let mut population = Population::new(&client)?;
        population.grow(&testbed, &client, size)?;
        testbed.settle(&client)?;
        trees.push((testbed, population));
    }
    let cases = sizes.map(|size| format!("{size} files"));
    options.compare(Op::ALL.map(Op::name), &cases, |run, case| {
        let (testbed, population) = &trees[case];
        let calls = |op| files::rate(testbed, population, op, population.sample(run, sample));
        Op::ALL.into_iter().map(|op| step(testbed, || calls(op).map(drop))).collect()
    })
}

fn old(options: &Options) -> Result<Vec<Figure>> {
    let testbed = options.testbed()?;
    let tops = ["new", "old"].map(|name| testbed.point().join(name));
    tops.iter().try_for_each(fs::create_dir)?;
    let journal = tops[1].join("journal");
    fill::run_parallel_with_progress("files made and removed", options.removed, 1, |_| {
        File::create_new(&journal)?;
        Ok(fs::remove_file(&journal)?)
    })?;
    let cases = ["new tree".to_owned(), format!("{} removed", options.removed)];
    options.compare(["create at the top", "create in a new directory"], &cases, |run, case| {
        let create = |dir: &Path| {
            fs::create_dir_all(dir)?;
            (0..options.sample).try_for_each(|number| {
                interrupt::check()?;
                Ok(fs::write(dir.join(format!("{run}-{number}")), [1; FILE_BYTES])?)
            })
        };
        let dirs = [tops[case].clone(), tops[case].join(run.to_string())];
        dirs.iter().map(|dir| step(&testbed, || create(dir))).collect()
    })
}

/// Measures work until the replica has executed it.
fn step(testbed: &Testbed, work: impl FnOnce() -> Result<()>) -> Result<Times> {
    timed(&testbed.pids(), || {
        work()?;
        Ok(File::open(testbed.point())?.sync_all()?)
    })
}
