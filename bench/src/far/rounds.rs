//! Interleaved rounds of a part on the testbed.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};

use super::limit::Shell;
use super::report::{Row, Sample};
use super::site::{Column, Site};
use super::steps::{LARGE_FILE, Plan};
use super::{Options, tcp};
use crate::progress::Progress;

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
    for (round, turn) in (0..rounds).flat_map(|round| (0..columns).map(move |turn| (round, turn))) {
        if turn == 0 && (round == 0 || plan.renews) {
            shell.run(&source, plan.source, Duration::MAX).context("cannot make the originals")?;
        }
        let column = plan.columns[(round + turn) % columns];
        let own = format!("{}-{}", plan.name, column.name());
        let mut shell = shell.clone();
        shell.0.extend([("NEW", format!("{own}-{round}").into()), ("OWN", own.into())]);
        let label = format!("{} {}/{rounds} {}", plan.name, round + 1, column.name());
        let turn = Turn { plan, column, shell, limit: options.limit, progress: &progress, label };
        let samples = match column {
            Column::Tcp => turn.transfers(site, &source.join(LARGE_FILE)),
            Column::Bftfs | Column::Sshfs => turn.scripts(site),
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
