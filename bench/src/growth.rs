//! How costs grow: each thing that users scale, at a size N and at ten times that.
//!
//! It runs each size only once, so repeat a short phase with a larger `--scale` before you trust
//! its ratio.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::say;
use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser};
use serde::Serialize;

use crate::interrupt;
use crate::progress::Progress;
use crate::report::{Report, RunPaths};

mod dimensions;
mod ratios;
mod trial;
mod work;

use dimensions::{DIMENSIONS, Dimension};
use ratios::Growth;
use trial::Trial;

/// The larger size as a multiple of the smaller one.
const FACTOR: u64 = 10;
/// The largest value of `--scale`.
const SCALE_MAX: f64 = 1000.0;

/// Options of `bftfs-bench growth`.
#[derive(Debug, Args, Serialize)]
pub(crate) struct Options {
    /// The dimensions to measure; all by default
    #[arg(long, value_name = "NAME,NAME", value_delimiter = ',', value_parser = names())]
    only: Vec<String>,
    /// A factor for every N, such as 0.01 for a trial. 10 N stays within the file system's limits
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0, value_parser = scale)]
    scale: f64,
    #[command(flatten)]
    #[serde(flatten)]
    paths: RunPaths,
}

impl Options {
    fn has(&self, dimension: &Dimension) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| name == dimension.name)
    }
}

fn names() -> PossibleValuesParser {
    let value =
        |it: &Dimension| PossibleValue::new(it.name).help(format!("N = {} {}", it.size, it.unit));
    PossibleValuesParser::new(DIMENSIONS.iter().map(value))
}

fn scale(text: &str) -> Result<f64, String> {
    let factor = text.parse().ok().filter(|factor| *factor > 0.0 && *factor <= SCALE_MAX);
    factor.ok_or_else(|| format!("expected a number above 0 and up to {SCALE_MAX}, such as 0.1"))
}

/// Returns `count` times `scale`, rounded, and at least 1.
fn scaled(count: u32, scale: f64) -> u64 {
    // Unlike a cast, parsing cannot cut a number in silence.
    let rounded = format!("{:.0}", (f64::from(count) * scale).max(1.0));
    rounded.parse().expect("SCALE_MAX keeps the product in range")
}

/// Returns the two sizes of a dimension.
fn sizes(dimension: &Dimension, scale: f64) -> [u64; 2] {
    let small = scaled(dimension.size, scale).min(dimension.size_max / FACTOR);
    [small, FACTOR * small]
}

/// Runs the benchmark, prints its tables and writes its file.
///
/// # Errors
/// If something cannot be set up, a call fails, or a result is wrong. The other dimensions are
/// measured all the same.
pub(crate) fn run(options: &Options) -> Result<()> {
    let mut report = Report::new(&options.paths)?;
    report.add("options", options);
    let chosen: Vec<_> = DIMENSIONS.iter().filter(|it| options.has(it)).collect();
    let progress = Progress::new(2 * chosen.len());
    let (mut results, mut failed) = (Vec::new(), Vec::new());
    for dimension in chosen {
        match measure(dimension, options, &progress) {
            Ok(growth) => results.push(growth),
            Err(error) => {
                interrupt::check()?;
                let failure = format!("{error:#}");
                progress.end(&failure);
                failed.push(failure);
            }
        }
    }
    drop(progress);
    for growth in &results {
        say(growth);
    }
    say(ratios::legend());
    report.add("dimensions", results);
    report.add("failed", &failed);
    report.finish()?;
    ensure!(failed.is_empty(), "these failed:\n{}", failed.join("\n"));
    Ok(())
}

/// Runs a dimension at both sizes, each in a new cluster.
fn measure(dimension: &Dimension, options: &Options, progress: &Progress) -> Result<Growth> {
    let at = |size: u64| {
        let label = format!("{}: {size} {}", dimension.name, dimension.unit);
        progress.begin(&label);
        let start = Instant::now();
        let phases = Trial::start(&options.paths.dir, options.scale).and_then(|mut trial| {
            (dimension.run)(&mut trial, size)?;
            trial.finish()
        });
        let done = format!("{label}: {:.1} s", start.elapsed().as_secs_f64());
        phases.context(label).inspect(|_| progress.end(&done))
    };
    let sizes = sizes(dimension, options.scale);
    Ok(Growth::new(dimension, sizes, &at(sizes[0])?, &at(sizes[1])?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_the_scale_within_the_limits() {
        let locks = DIMENSIONS.iter().find(|it| it.name == "locks").expect("a dimension");
        assert_eq!(sizes(locks, 0.25), [25, 250]);
        assert_eq!(sizes(locks, 1e-9), [1, 10]);
        assert_eq!(sizes(locks, SCALE_MAX), [102, 1020]);
        for wrong in ["0", "-1", "NaN", "inf", "1001", "half"] {
            assert!(scale(wrong).is_err(), "{wrong}");
        }
    }
}
