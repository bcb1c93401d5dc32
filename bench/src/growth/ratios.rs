//! The costs at both sizes, their ratios, and their table.

use std::fmt;

use serde::Serialize;

use super::dimensions::Dimension;
use super::trial::{Cost, Phase};
use crate::table::Table;

/// A higher ratio is marked, if the work grows with the size.
const RATIO_MAX: f64 = 15.0;
/// A higher ratio is marked, if the work is the same at both sizes.
const SAME_WORK_RATIO_MAX: f64 = 1.5;
/// Bytes in the unit of memory.
const MIB: f64 = 1024.0 * 1024.0;

/// A figure at both sizes.
#[derive(Debug, Serialize)]
struct Figure {
    small: f64,
    large: f64,
    /// `None` if the figure is zero at the smaller size.
    ratio: Option<f64>,
    marked: bool,
}

impl Figure {
    fn new(small: f64, large: f64, ratio_max: f64) -> Self {
        let ratio = (small > 0.0).then(|| large / small);
        // Only counts are ever zero. They are marked as if they were one.
        Self { small, large, ratio, marked: ratio.unwrap_or(large) > ratio_max }
    }

    /// Returns two cells: both values as multiples of `unit`, and the ratio.
    fn cells(&self, unit: f64, digits: usize) -> [String; 2] {
        let values = format!("{:.digits$} → {:.digits$}", self.small / unit, self.large / unit);
        let ratio = self.ratio.map_or_else(|| "–".to_owned(), |ratio| format!("{ratio:.1}"));
        [values, if self.marked { format!("! {ratio}") } else { ratio }]
    }
}

/// A phase at both sizes.
#[derive(Debug, Serialize)]
struct Row {
    phase: &'static str,
    same_work: bool,
    cpu_seconds: Figure,
    operations: Figure,
    mount_peak_bytes: Figure,
    replica_peak_bytes: Figure,
    costs: [Cost; 2],
}

impl Row {
    fn new(small: &Phase, large: &Phase) -> Self {
        assert_eq!(small.name, large.name, "a dimension has the same phases at every size");
        let ratio_max = if small.same_work { SAME_WORK_RATIO_MAX } else { RATIO_MAX };
        let of = |get: fn(&Cost) -> f64| Figure::new(get(&small.cost), get(&large.cost), ratio_max);
        Self {
            phase: small.name,
            same_work: small.same_work,
            cpu_seconds: of(|cost| cost.mount_cpu_seconds + cost.replica_cpu_seconds),
            operations: of(|cost| cost.operations as f64),
            mount_peak_bytes: of(|cost| cost.mount_peak_bytes as f64),
            replica_peak_bytes: of(|cost| cost.replica_peak_bytes as f64),
            costs: [small.cost, large.cost],
        }
    }

    fn cells(&self) -> impl Iterator<Item = String> {
        let figures = [
            self.cpu_seconds.cells(1.0, 3),
            self.operations.cells(1.0, 0),
            self.mount_peak_bytes.cells(MIB, 0),
            self.replica_peak_bytes.cells(MIB, 0),
        ];
        figures.into_iter().flatten()
    }
}

/// A dimension at both sizes. It is displayed as a title and a table.
#[derive(Debug, Serialize)]
pub(super) struct Growth {
    name: &'static str,
    unit: &'static str,
    sizes: [u64; 2],
    phases: Vec<Row>,
}

impl Growth {
    pub(super) fn new(of: &Dimension, sizes: [u64; 2], small: &[Phase], large: &[Phase]) -> Self {
        let phases = small.iter().zip(large).map(|(small, large)| Row::new(small, large)).collect();
        Self { name: of.name, unit: of.unit, sizes, phases }
    }
}

impl fmt::Display for Growth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let figures = ["CPU, s", "operations", "mount, MiB", "replica, MiB"];
        let titles = figures.into_iter().flat_map(|title| [title, "×"]);
        let mut table = Table::new(&["phase"], titles);
        for row in &self.phases {
            let suffix = if row.same_work { " (same work)" } else { "" };
            table.row(&[&[row.phase, suffix].concat()], row.cells());
        }
        let [small, large] = self.sizes;
        writeln!(f, "{}: {small} → {large} {}", self.name, self.unit)?;
        writeln!(f, "{table}")
    }
}

/// Explains the tables.
pub(super) fn legend() -> String {
    format!(
        "CPU time is that of mounts and replicas together, memory the peak of one process.\n\
         ! marks a ratio above {RATIO_MAX}, or above {SAME_WORK_RATIO_MAX} for the same work."
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cells(same_work: bool, operations: [u64; 2]) -> Vec<String> {
        let phase = |operations, replica_cpu_seconds| {
            let cost = Cost { mount_cpu_seconds: 0.5, replica_cpu_seconds, ..Cost::default() };
            Phase { name: "write", same_work, cost: Cost { operations, ..cost } }
        };
        Row::new(&phase(operations[0], 0.5), &phase(operations[1], 1.5)).cells().take(4).collect()
    }

    #[test]
    fn a_ratio_is_marked_above_the_bound_of_its_kind_of_work() {
        assert_eq!(cells(false, [2, 30]), ["1.000 → 2.000", "2.0", "2 → 30", "15.0"]);
        assert_eq!(cells(false, [2, 31])[3], "! 15.5");
        let same = ["1.000 → 2.000", "! 2.0", "2 → 3", "1.5"];
        assert_eq!(cells(true, [2, 3]), same);
        assert_eq!(cells(false, [0, 15])[3], "–");
        assert_eq!(cells(false, [0, 16])[3], "! –");
    }
}
