//! The measurements on the testbed, and their table.

use std::collections::BTreeMap;
use std::time::Duration;

use comfy_table::Table;
use serde::Serialize;

use super::site::Column;
use super::steps::Plan;
use crate::output;
use crate::stats::median;

/// A cell without a figure.
const NONE: &str = "–";

/// One measurement of a step.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Sample {
    pub seconds: f64,
    /// Whether the step was ended at the limit: it would have taken longer than `seconds`.
    pub over: bool,
    /// What the replicas executed for a mount of bftfs.
    pub operations: Option<u64>,
}

/// The measurements of a step.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    step: &'static str,
    /// Those of all rounds, by column.
    pub samples: BTreeMap<&'static str, Vec<Sample>>,
}

impl Row {
    pub(super) fn new(step: &'static str) -> Self {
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
    let peers = || plan.columns.iter().copied().filter(|column| *column != Column::Bftfs);
    let titles = [plan.name, "column", "seconds", "round trips", "operations"].map(str::to_owned);
    let ratios = peers().map(|peer| format!("× {}", peer.name()));
    let mut table = output::table(titles.into_iter().chain(ratios));
    for row in rows {
        for (at, &column) in plan.columns.iter().enumerate() {
            let names = [if at == 0 { row.step } else { "" }, column.name()].map(str::to_owned);
            let trips = row.time(column, round_trip.as_secs_f64(), 0);
            let own = [row.time(column, 1.0, 3), trips, row.operations(column)];
            let ratios =
                peers().map(|peer| row.ratio(column, peer).filter(|_| column == Column::Bftfs));
            let cells = own.into_iter().chain(ratios).map(|it| it.unwrap_or_else(|| NONE.into()));
            table.add_row(names.into_iter().chain(cells));
        }
    }
    output::right(table, 2)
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
