//! What the retained directories must have at each time, worked out without the cluster.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};

/// A file as one step left it.
struct Version {
    path: String,
    sum: String,
    written: u32,
    /// The first step whose snapshot and backup lack it.
    gone: Option<u32>,
    is_held: bool,
}

#[derive(Default)]
pub(super) struct Record {
    versions: Vec<Version>,
    pub(super) expired: usize,
}

impl Record {
    fn live(&mut self) -> impl Iterator<Item = &mut Version> {
        self.versions.iter_mut().filter(|it| it.gone.is_none())
    }

    /// Notes new or longer files, from the output of sha256sum(1).
    pub(super) fn write(&mut self, step: u32, sums: &str) -> Result<()> {
        for line in sums.lines() {
            let (sum, path) = line.split_once("  ").context("no hash")?;
            self.erase(step, path);
            let [sum, path] = [sum, path].map(str::to_owned);
            self.versions.push(Version { path, sum, written: step, gone: None, is_held: false });
        }
        Ok(())
    }

    pub(super) fn erase(&mut self, step: u32, path: &str) {
        self.live().filter(|it| it.path == path).for_each(|it| it.gone = Some(step));
    }

    pub(super) fn hold(&mut self, directory: &str) {
        let below = format!("{directory}/");
        self.live().filter(|it| it.path.starts_with(&below)).for_each(|it| it.is_held = true);
    }

    /// The end of a step, whose snapshot and backup are made. Its own files have aged one step.
    pub(super) fn expire(&mut self, step: u32, period: u32) {
        let is_due = |it: &&mut Version| !it.is_held && step + 1 - it.written >= period;
        self.expired += self.live().filter(is_due).map(|it| it.gone = Some(step + 1)).count();
    }

    fn at(&self, step: u32) -> impl Iterator<Item = &Version> {
        self.versions.iter().filter(move |it| it.gone.is_none_or(|gone| step < gone))
    }

    /// Compares the files at the end of the latest step with a list of paths.
    pub(super) fn has_names(&self, step: u32, found: &str) -> Result<()> {
        same(self.at(step + 1).map(|it| it.path.clone()), found)
    }

    /// Compares the files in a step's backup with the output of sha256sum(1). The step after the
    /// last stands for the live files.
    pub(super) fn has_contents(&self, step: u32, found: &str) -> Result<()> {
        let then = self.at(step).filter(|it| it.written <= step);
        same(then.map(|it| format!("{}  {}", it.sum, it.path)), found)
    }
}

fn same(expected: impl Iterator<Item = String>, found: &str) -> Result<()> {
    let expected: BTreeSet<_> = expected.collect();
    let found: BTreeSet<_> = found.lines().map(str::to_owned).collect();
    let (missing, extra) = (&expected - &found, &found - &expected);
    ensure!(expected == found, "these files are missing: {missing:?}; these are extra: {extra:?}");
    Ok(())
}
