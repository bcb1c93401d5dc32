//! The result of a workload, as a row of the table.

use std::collections::BTreeMap;

use bftfs_dev::harness::stats::median;
use bftfs_dev::harness::table::Table;
use bftfs_dev::say;
use serde::Serialize;

use super::shell::Done;

/// The result of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum State {
    /// The results on both file systems are the same.
    Passed,
    /// It failed, or the result on the mount differs.
    Failed,
    /// The mount does not support a required feature.
    #[serde(rename = "not-there")]
    Unsupported,
    /// Required programs are missing on this machine.
    Missing,
}

/// The result of one workload.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    state: State,
    /// Unit of the figures: seconds, or a throughput if the running time is fixed.
    unit: &'static str,
    local: Option<f64>,
    mounted: Option<f64>,
    /// How many times slower the mount is.
    ratio: Option<f64>,
    note: String,
}

impl Row {
    /// A workload that did not run.
    pub(super) fn none(state: State, note: String) -> Self {
        Self { state, unit: "s", local: None, mounted: None, ratio: None, note }
    }

    /// A workload that ran on both: the medians of `runs`, each local and mounted.
    pub(super) fn timed(state: State, note: String, runs: &[[Done; 2]]) -> Self {
        let rates = runs.iter().map(|[local, mounted]| Some([local.figure?, mounted.figure?]));
        let (unit, figures) = match rates.collect::<Option<Vec<_>>>() {
            Some(rates) => ("MB/s", rates),
            None => ("s", runs.iter().map(|run| run.each_ref().map(|it| it.seconds)).collect()),
        };
        let middle = |of: fn(&[f64; 2]) -> f64| median(&Vec::from_iter(figures.iter().map(of)));
        let ratio =
            if unit == "s" { middle(|it| it[1] / it[0]) } else { middle(|it| it[0] / it[1]) };
        Self { state, unit, local: middle(|it| it[0]), mounted: middle(|it| it[1]), ratio, note }
    }

    /// Formats the result as one line.
    pub(super) fn summary(&self) -> String {
        let [local, mounted, ratio] = self.cells();
        let times = if self.ratio.is_some() {
            format!(": {local}, {mounted}, {ratio}")
        } else {
            String::new()
        };
        let first = self.note.lines().next().unwrap_or_default();
        format!("{}{times} {first}", self.state.name())
    }

    fn cells(&self) -> [String; 3] {
        let figure = |value: Option<f64>| {
            value.map_or_else(String::new, |value| format!("{value:.2} {}", self.unit))
        };
        let ratio = self.ratio.map_or_else(String::new, |ratio| format!("{ratio:.1}"));
        [figure(self.local), figure(self.mounted), ratio]
    }
}

impl State {
    const fn name(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Failed => "FAILED",
            Self::Unsupported => "unsupported",
            Self::Missing => "programs missing",
        }
    }
}

/// Prints the table, and below it why workloads have failed. Returns their names.
pub(super) fn print(rows: &BTreeMap<&'static str, Row>) -> Vec<&'static str> {
    let mut table = Table::new(&["workload", "result", "missing"], ["local", "mounted", "ratio"]);
    for (name, row) in rows {
        let lacks = if row.state == State::Failed { "" } else { &row.note };
        table.row(&[name, row.state.name(), lacks], row.cells());
    }
    say(table);
    let failed = rows.iter().filter(|(_, row)| row.state == State::Failed);
    failed.clone().for_each(|(name, row)| say(format_args!("\n{name}: {}", row.note)));
    failed.map(|(name, _)| *name).collect()
}
