//! The results of the workloads.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use bftfs_dev::harness::output::table;
use bftfs_dev::harness::stats::median;
use comfy_table::CellAlignment;
use serde::Serialize;
use serde_json::Value;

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

/// The whole report, as written to JSON.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    pub(super) settings: BTreeMap<&'static str, Value>,
    pub(super) workloads: BTreeMap<&'static str, Row>,
}

impl Report {
    pub(super) fn failed(&self) -> Vec<&'static str> {
        let rows = self.workloads.iter().filter(|(_, row)| row.state == State::Failed);
        rows.map(|(name, _)| *name).collect()
    }

    pub(super) fn table(&self) -> String {
        let mut table = table(["workload", "result", "local", "mounted", "ratio", "missing"]);
        let mut notes = String::new();
        for (name, row) in &self.workloads {
            let [local, mounted, ratio] = row.cells();
            let lacks = match row.state {
                State::Unsupported | State::Missing => row.note.clone(),
                State::Passed | State::Failed => String::new(),
            };
            let state = row.state.name().to_owned();
            table.add_row([(*name).to_owned(), state, local, mounted, ratio, lacks]);
            if row.state == State::Failed {
                let _ = write!(notes, "\n{name}: {}\n", row.note);
            }
        }
        for column in 2..5 {
            if let Some(column) = table.column_mut(column) {
                column.set_cell_alignment(CellAlignment::Right);
            }
        }
        format!("{table}\n{notes}")
    }
}
