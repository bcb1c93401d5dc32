//! Interleaved runs, their ratios, and the table.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bftfs_dev::say;
use clap::builder::RangedU64ValueParser;
use serde::Serialize;

use crate::progress::Progress;
use crate::report::Report;
use crate::stats::{self, Summary};
use crate::table::Table;
use crate::{bytes, interrupt, procstat};

const LEGEND: &str = "Values are medians. A ratio is the median of the ratios within each run.";

/// Seconds of wall time and of CPU time.
pub(crate) type Times = [f64; 2];

/// Measures work, and the CPU time of the processes `pids`.
pub(crate) fn timed(pids: &[u32], work: impl FnOnce() -> Result<()>) -> Result<Times> {
    let (before, start) = (procstat::cpu_time(pids)?, Instant::now());
    work()?;
    let times = [start.elapsed(), procstat::cpu_time(pids)?.saturating_sub(before)];
    Ok(times.map(|time| time.as_secs_f64()))
}

/// A measurement beside its base.
#[derive(Debug, Serialize)]
pub(crate) struct Figure {
    what: String,
    /// `CASE / BASE`.
    cases: String,
    /// Ends with the unit: `seconds`, `bytes`, `rate` (bytes a second), `per byte` or `operations`.
    quantity: &'static str,
    value: f64,
    base: f64,
    /// `None` if the base is zero.
    ratio: Option<Summary>,
}

impl Figure {
    /// Each of the `pairs` has the base first.
    fn new(what: &str, cases: &str, quantity: &'static str, pairs: &[[f64; 2]]) -> Self {
        let [base, value] = [0, 1].map(|side| {
            let samples: Vec<_> = pairs.iter().map(|pair| pair[side]).collect();
            stats::median(&samples).expect("there is at least one run")
        });
        let ratios = pairs.iter().map(|[base, value]| value / base).filter(|it| it.is_finite());
        let ratio = Summary::of(&ratios.collect::<Vec<_>>());
        Self { what: what.into(), cases: cases.into(), quantity, value, base, ratio }
    }

    fn cells(&self) -> [Option<String>; 4] {
        let [value, base] = [self.value, self.base].map(|number| {
            if self.quantity.ends_with("bytes") {
                bytes::show(number)
            } else if self.quantity.ends_with("rate") {
                format!("{:.*} MB/s", if number < 1e7 { 2 } else { 1 }, number / 1e6)
            } else if self.quantity.ends_with("per byte") {
                format!("{number:.3}")
            } else if self.quantity.ends_with("operations") {
                format!("{number:.4}")
            } else {
                format!("{:.2?}", Duration::from_secs_f64(number))
            }
        });
        let ratio = self.ratio.map(|Summary { median, .. }| {
            let digits = if median > 0.0 && median < 0.01 { 5 } else { 3 };
            format!("{median:.digits$}")
        });
        let spread = self.ratio.filter(|it| it.iqr > 0.0).map(|it| format!("{:.3}", it.iqr));
        [Some(value), Some(base), ratio, spread]
    }
}

/// Returns each run with each case. Each run starts with another case, so that a drift of the
/// machine affects all alike.
pub(crate) fn turns(runs: usize, cases: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..runs).flat_map(move |run| (run..run + cases).map(move |turn| (run, turn % cases)))
}

/// Calls `measure` with each run and case, and compares all cases with the first.
pub(crate) fn compare(
    what: &str,
    cases: &[String],
    runs: usize,
    mut measure: impl FnMut(usize, usize) -> Result<Times>,
) -> Result<Vec<Figure>> {
    compare_steps([what], cases, runs, |run, case| Ok(vec![measure(run, case)?]))
}

/// As [`compare`], for work of several steps. `measure` returns the times of each.
pub(crate) fn compare_steps<const N: usize>(
    steps: [&str; N],
    cases: &[String],
    runs: usize,
    measure: impl FnMut(usize, usize) -> Result<Vec<Times>>,
) -> Result<Vec<Figure>> {
    compare_quantities(steps, ["wall seconds", "CPU seconds"], cases, runs, measure)
}

/// As [`compare_steps`], for any quantities.
pub(crate) fn compare_quantities<const N: usize, const Q: usize>(
    steps: [&str; N],
    quantities: [&'static str; Q],
    cases: &[String],
    runs: usize,
    measure: impl FnMut(usize, usize) -> Result<Vec<[f64; Q]>>,
) -> Result<Vec<Figure>> {
    let runs = interleave(&steps.join(", "), cases, runs, measure)?;
    let to_first = |case| ratios(&steps, &quantities, cases, [0, case], &runs);
    Ok((1..cases.len()).flat_map(to_first).collect())
}

/// Returns what `measure` returns, by run and case.
pub(crate) fn interleave<T: Clone>(
    what: &str,
    cases: &[String],
    runs: usize,
    mut measure: impl FnMut(usize, usize) -> Result<Vec<T>>,
) -> Result<Vec<Vec<Vec<T>>>> {
    let (progress, start) = (Progress::new(1), Instant::now());
    progress.begin(what);
    let mut times = vec![vec![Vec::new(); cases.len()]; runs];
    for (run, case) in turns(runs, cases.len()) {
        interrupt::check()?;
        times[run][case] =
            measure(run, case).with_context(|| format!("{what}, {}", cases[case]))?;
    }
    progress.end(&format!("{what}: {runs} runs in {:.1?}", start.elapsed()));
    Ok(times)
}

/// Compares two cases of the `runs` of [`interleave`]. The first of `sides` is the base.
pub(crate) fn ratios(
    steps: &[&str],
    quantities: &[&'static str],
    cases: &[String],
    sides: [usize; 2],
    runs: &[Vec<Vec<impl AsRef<[f64]>>>],
) -> Vec<Figure> {
    let names = format!("{} / {}", cases[sides[1]], cases[sides[0]]);
    let mut figures = Vec::new();
    for (step, what) in steps.iter().enumerate() {
        for (at, quantity) in quantities.iter().enumerate() {
            let pairs = runs.iter().map(|run| sides.map(|side| run[side][step].as_ref()[at]));
            figures.push(Figure::new(what, &names, quantity, &Vec::from_iter(pairs)));
        }
    }
    figures
}

/// Prints a table of the figures, and `notes` below it.
pub(crate) fn print(figures: &[Figure], notes: &str) {
    let mut table = Table::new(&["", "case / base", ""], ["case", "base", "ratio", "IQR"]);
    for figure in figures {
        table.row(&[&figure.what, &figure.cases, figure.quantity], figure.cells());
    }
    say(format_args!("{table}\n{LEGEND}\n{notes}"));
}

/// Prints the figures, if there are any, and finishes the report. `notes` say what they cover.
pub(crate) fn finish(mut report: Report<'_>, figures: &[Figure], notes: &str) -> Result<()> {
    if figures.is_empty() {
        return Ok(());
    }
    print(figures, notes);
    report.add("figures", figures);
    report.finish()
}

/// Parses a count of runs or of work, from 1 on.
pub(crate) fn up_to(most: u64) -> RangedU64ValueParser<usize> {
    (1..=most).into()
}
