//! Interleaved rounds of a part on the testbed, and their table.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde::Serialize;

use super::limit::Shell;
use super::site::{Column, Site};
use super::steps::{LARGE_FILE, Plan};
use super::{Options, tcp};
use crate::figure::turns;
use crate::progress::Progress;
use crate::stats::median;
use crate::table::Table;

/// One measurement of a step.
#[derive(Clone, Copy, Debug, Serialize)]
struct Sample {
    seconds: f64,
    /// Whether the step was ended at the limit: it would have taken longer than `seconds`.
    over: bool,
    /// What the replicas executed for a mount of bftfs.
    operations: Option<u64>,
}

/// The measurements of a step.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    step: &'static str,
    /// Those of all rounds, by column.
    samples: BTreeMap<&'static str, Vec<Sample>>,
}

impl Row {
    fn new(step: &'static str) -> Self {
        Self { step, samples: BTreeMap::new() }
    }

    /// Returns the median time of a column, and whether that is only a lower bound.
    fn seconds(&self, column: Column) -> Option<(f64, bool)> {
        let samples = self.samples.get(column.name())?;
        let seconds: Vec<_> = samples.iter().map(|sample| sample.seconds).collect();
        let over = samples.iter().filter(|sample| sample.over).count();
        Some((median(&seconds)?, 2 * over >= samples.len()))
    }

    /// Formats the time of a column as a multiple of `unit` seconds.
    fn time(&self, column: Column, unit: f64, digits: usize) -> Option<String> {
        let (seconds, over) = self.seconds(column).filter(|_| unit > 0.0)?;
        Some(format!("{}{:.digits$}", if over { "> " } else { "" }, seconds / unit))
    }

    fn operations(&self, column: Column) -> Option<String> {
        let finished = self.samples.get(column.name())?.iter().filter(|sample| !sample.over);
        let counts: Vec<_> = finished.filter_map(|it| Some(it.operations? as f64)).collect();
        median(&counts).map(|count| format!("{count:.0}"))
    }

    /// Formats the time of `column` as a multiple of that of `peer`.
    fn ratio(&self, column: Column, peer: Column) -> Option<String> {
        let ((own, own_over), (other, other_over)) = (self.seconds(column)?, self.seconds(peer)?);
        let sign = match (own_over, other_over) {
            (false, false) => "",
            (true, false) => "> ",
            (false, true) => "< ",
            (true, true) => return None,
        };
        Some(format!("{sign}{:.2}", own / other))
    }
}

/// Returns a table with a line for each step and column.
pub(super) fn table(plan: &Plan, rows: &[Row], round_trip: Duration) -> Table {
    let peers = || plan.columns.iter().copied().filter(|column| !Column::OWN.contains(column));
    let titles = ["seconds", "round trips", "operations"].map(str::to_owned);
    let ratios = peers().map(|peer| format!("× {}", peer.name()));
    let mut table = Table::new(&[plan.name, "column"], titles.into_iter().chain(ratios));
    for row in rows {
        for &column in plan.columns {
            let is_own = Column::OWN.contains(&column);
            let trips = row.time(column, round_trip.as_secs_f64(), 0);
            let own = [row.time(column, 1.0, 3), trips, row.operations(column)];
            let ratios = peers().map(|peer| row.ratio(column, peer).filter(|_| is_own));
            let labels = [if column == Column::Bftfs { row.step } else { "" }, column.name()];
            table.row(&labels, own.into_iter().chain(ratios));
        }
    }
    table
}

/// Measures every step of `plan` in each of its columns. The originals are made in `dir`.
///
/// # Errors
/// If a step or a comparison fails.
pub(super) fn measure(
    site: &mut Site,
    plan: &Plan,
    options: &Options,
    dir: &Path,
) -> Result<Vec<Row>> {
    let source = dir.join(format!("source-{}", plan.name));
    fs::create_dir(&source)?;
    let shell = Shell(vec![
        ("SOURCE", source.clone().into()),
        ("FILES", options.files.to_string().into()),
        ("LARGE_BYTES", options.large_bytes.0.to_string().into()),
        ("REPOSITORY_FILES", options.repository_files.to_string().into()),
    ]);
    let (rounds, columns) = (usize::from(options.rounds), plan.columns.len());
    let mut rows: Vec<_> = plan.steps.iter().map(|step| Row::new(step.name)).collect();
    let progress = Progress::new(rounds * columns * plan.steps.len());
    for (round, at) in turns(rounds, columns) {
        let is_first = at == round % columns;
        if is_first && (round == 0 || plan.renews) {
            shell.run(&source, plan.source, Duration::MAX).context("cannot make the originals")?;
        }
        let column = plan.columns[at];
        let own = format!("{}-{}", plan.name, column.name());
        let mut shell = shell.clone();
        shell.0.extend([("NEW", format!("{own}-{round}").into()), ("OWN", own.into())]);
        let label = format!("{} {}/{rounds} {}", plan.name, round + 1, column.name());
        let turn = Turn { plan, column, shell, limit: options.limit, progress: &progress, label };
        let samples = match column {
            Column::Tcp => turn.transfers(site, &source.join(LARGE_FILE)),
            Column::Bftfs | Column::Behind | Column::Sshfs => turn.scripts(site),
        };
        for (row, sample) in rows.iter_mut().zip(samples.context(turn.label)?) {
            row.samples.entry(column.name()).or_default().push(sample);
        }
    }
    Ok(rows)
}

/// One round of one column.
struct Turn<'a> {
    plan: &'a Plan,
    column: Column,
    shell: Shell,
    limit: Duration,
    progress: &'a Progress,
    label: String,
}

impl Turn<'_> {
    /// Runs the steps on a file system, until one that is needed exceeds the limit.
    fn scripts(&self, site: &mut Site) -> Result<Vec<Sample>> {
        if let Some(script) = self.plan.prepare {
            self.begin("preparing");
            site.without_delay(|site| {
                self.shell.run(&site.stored(self.column)?, script, Duration::MAX)
            })?;
        }
        let (mut samples, mut checks, mut point) = (Vec::new(), Vec::new(), PathBuf::new());
        for step in self.plan.steps {
            if step.cold {
                self.check(site, &mut checks)?;
                point = site.remount(self.column)?;
            }
            self.begin(step.name);
            let before = site.operations()?;
            let time = self.shell.time(&point, step.script, self.limit).context(step.name)?;
            let operations = site.operations()?.zip(before).map(|(after, before)| after - before);
            samples.push(self.end(step.name, time, operations));
            match time {
                Some(_) => checks.extend(step.check),
                None if step.needed => break,
                None => {}
            }
        }
        self.check(site, &mut checks)?;
        site.unmount()?;
        Ok(samples)
    }

    /// Runs and removes `checks`.
    fn check(&self, site: &mut Site, checks: &mut Vec<&str>) -> Result<()> {
        if checks.is_empty() {
            return Ok(());
        }
        self.begin("comparing");
        let stored = site.stored(self.column)?;
        let compared =
            checks.drain(..).try_for_each(|script| self.shell.run(&stored, script, Duration::MAX));
        compared.context("while comparing what the servers have with what was written")
    }

    /// Moves the bytes of `file` over TCP in place of each step.
    fn transfers(&self, site: &Site, file: &Path) -> Result<Vec<Sample>> {
        let data = fs::read(file)?;
        let mut samples = Vec::new();
        for step in self.plan.steps {
            self.begin(step.name);
            let transfer = step.transfer.context("a step has no counterpart in TCP")?;
            let time = tcp::time(site, transfer, &data, self.limit).context(step.name)?;
            samples.push(self.end(step.name, time, None));
        }
        Ok(samples)
    }

    fn begin(&self, what: &str) {
        self.progress.begin(&format!("{}: {what}", self.label));
    }

    fn end(&self, what: &str, time: Option<Duration>, operations: Option<u64>) -> Sample {
        let (seconds, over) = (time.unwrap_or(self.limit).as_secs_f64(), time.is_none());
        let sign = if over { "> " } else { "" };
        self.progress.end(&format!("{}: {what}: {sign}{seconds:.3} s", self.label));
        Sample { seconds, over, operations }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_median_at_the_limit_is_shown_as_a_bound() {
        let sample = |seconds: f64| Sample { seconds, over: seconds >= 10.0, operations: None };
        let mut row = Row::new("step");
        row.samples.insert("bftfs", [1.0, 10.0, 2.0].map(sample).into());
        row.samples.insert("sshfs", [10.0, 9.0, 10.0].map(sample).into());
        assert_eq!(row.time(Column::Bftfs, 0.02, 0).as_deref(), Some("100"));
        assert_eq!(row.time(Column::Sshfs, 1.0, 1).as_deref(), Some("> 10.0"));
        assert_eq!(row.ratio(Column::Bftfs, Column::Sshfs).as_deref(), Some("< 0.20"));
        assert_eq!(row.ratio(Column::Bftfs, Column::Tcp), None);
        assert_eq!(row.time(Column::Bftfs, 0.0, 0), None, "links without a delay");
    }
}
