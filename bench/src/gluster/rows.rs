//! The results, and their table.

use serde::Serialize;

use super::plans::Part;
use crate::stats::{self, Summary};
use crate::table::Table;

/// A step in one kind of directory. Each list has a value for each round.
#[derive(Debug, Serialize)]
pub(super) struct Row {
    part: Part,
    work: &'static str,
    directory: &'static str,
    aim: f64,
    /// Of the time over that of GlusterFS in the same round.
    ratio: Summary,
    seconds: Vec<f64>,
    gluster_seconds: Vec<f64>,
    /// For one MiB in the large parts, and otherwise for one file.
    ordered_operations: Vec<f64>,
}

/// One measurement of a step.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub seconds: f64,
    /// For one file or MiB.
    pub ordered: f64,
}

impl Row {
    /// Each of the `rounds` has the sample of GlusterFS first. There must be one.
    pub(super) fn new(
        part: Part,
        [work, directory]: [&'static str; 2],
        aim: f64,
        rounds: &[[Sample; 2]],
    ) -> Self {
        let each = |value: fn(&[Sample; 2]) -> f64| Vec::from_iter(rounds.iter().map(value));
        let ratios = each(|[peer, own]| own.seconds / peer.seconds);
        Self {
            part,
            work,
            directory,
            aim,
            ratio: Summary::of(&ratios).expect("there is at least one round"),
            seconds: each(|[_, own]| own.seconds),
            gluster_seconds: each(|[peer, _]| peer.seconds),
            ordered_operations: each(|[_, own]| own.ordered),
        }
    }

    fn cells(&self) -> [Option<String>; 7] {
        let Summary { median, min, max, .. } = self.ratio;
        let unit = if self.part.is_large() { "MiB" } else { "file" };
        [
            stats::median(&self.seconds).map(stats::digits),
            stats::median(&self.gluster_seconds).map(stats::digits),
            Some(format!("{median:.2}")),
            (min < max).then(|| format!("{min:.2}–{max:.2}")),
            Some(format!("{:.2}", self.aim)),
            Some(if median <= self.aim { "yes" } else { "no" }.to_owned()),
            stats::median(&self.ordered_operations).map(|count| format!("{count:.2} a {unit}")),
        ]
    }
}

/// Returns the name of a network in the table and in messages.
pub(super) fn network(is_far: bool) -> &'static str {
    if is_far { "20 ms" } else { "loopback" }
}

/// Returns a table with a line for each row.
pub(super) fn table(rows: &[Row]) -> Table {
    let titles = ["bftfs, s", "GlusterFS, s", "ratio", "range", "aim", "met", "ordered operations"];
    let mut table = Table::new(&["network", "work", "directory"], titles);
    for row in rows {
        table.row(&[network(row.part.is_far()), row.work, row.directory], row.cells());
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_of_the_ratios_within_rounds_is_held_against_the_aim() {
        let rounds = [[1.0, 0.5], [2.0, 4.0], [10.0, 3.0]];
        let rounds = rounds.map(|pair| pair.map(|seconds| Sample { seconds, ordered: seconds }));
        let rows = [
            Row::new(Part::FarTrees, ["cp", "own"], 0.5, &rounds),
            Row::new(Part::Large, ["dd", "own"], 0.45, &rounds[..1]),
        ];
        let lines = Vec::from_iter(table(&rows).rows.iter().map(|cells| cells.join("|")));
        let wanted = [
            "20 ms|cp|own|3.000|2.000|0.50|0.30–2.00|0.50|yes|3.00 a file",
            "loopback|dd|own|0.5000|1.000|0.50|–|0.45|no|0.50 a MiB",
        ];
        assert_eq!(lines, wanted);
    }
}
