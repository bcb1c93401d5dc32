//! The result of the benchmark as data: medians, spreads and ratios.

use std::collections::BTreeMap;

use serde::Serialize;
use serde_json::Value;

use super::comparison::{Comparison, ONE_SERVER, PAPER_CLIENT};
use super::contention::Contention;
use super::phases::Phase;
use super::result::TreeResult;
use super::run::Sample;
use crate::clusters::{BFS_NR, ClusterColumn, REPLICATED};
use crate::guarantees::ObservedGuarantees;
use crate::setting::{Setting, Settings};
use crate::stats::{Summary, median};
use crate::target::Counters;

/// Name of the row after the phases.
pub(crate) const TOTAL: &str = "total";
/// Name of the row with the total and the wait until everything is durable.
pub(crate) const DURABLE: &str = "until_durable";

/// The whole report, as written to JSON.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// The comparisons of like with like whose columns were measured.
    pub comparisons: Vec<Comparison>,
    /// What others took of the CPUs while bftfs and local directories were measured.
    pub contention: Option<Contention>,
    /// The columns by name; `order` has their order in the table.
    pub columns: BTreeMap<String, Column>,
    /// The columns' names from left to right.
    pub order: Vec<String>,
    /// Peers that could not be set up, with the reasons.
    pub missing: BTreeMap<String, String>,
    /// What each column guarantees, and the disk flushes that were observed.
    #[serde(rename = "promises")]
    pub guarantees: BTreeMap<String, ObservedGuarantees>,
    /// Every column's total in percent of every other's: medians of the per-round ratios.
    pub ratios: BTreeMap<String, BTreeMap<String, f64>>,
    /// The tree that every run left in its target.
    pub result: TreeResult,
    /// Machine, versions and parameters.
    pub settings: BTreeMap<&'static str, Value>,
}

/// Medians of one target.
#[derive(Debug, Serialize)]
pub(crate) struct Column {
    /// Median seconds per phase and in total.
    #[serde(flatten)]
    pub seconds: BTreeMap<&'static str, f64>,
    /// Spread of the same seconds.
    pub spread: BTreeMap<&'static str, Summary>,
    /// Seconds of every run.
    pub samples: BTreeMap<&'static str, Vec<f64>>,
    /// Median CPU seconds of all servers and mounts; `None` if no process is known.
    pub cpu: Option<BTreeMap<&'static str, f64>>,
    /// Median number of protocol messages; `None` if they are not counted.
    pub messages: Option<BTreeMap<&'static str, f64>>,
    /// Median number of disk flushes, including those of other processes; `None` if the disk does
    /// not count them.
    pub flushes: Option<BTreeMap<&'static str, f64>>,
    /// Median number of operations that the replicas executed for the mount.
    pub operations: Option<BTreeMap<&'static str, f64>>,
    /// Those of them that were ordered. The others took the read-only path.
    pub ordered: Option<BTreeMap<&'static str, f64>>,
    /// The operations of a whole run that took the read-only path.
    pub unordered: Option<Summary>,
    /// Messages per operation.
    pub messages_per_operation: Option<BTreeMap<&'static str, f64>>,
    /// The column that this one is compared with.
    pub baseline: Option<String>,
    /// Its cache and its durability.
    #[serde(flatten)]
    pub setting: Setting,
    /// Seconds of all phases and of the wait until everything is durable; `None` if the target
    /// cannot tell.
    pub until_durable: Option<Summary>,
    /// The same seconds of every run.
    pub until_durable_samples: Option<Vec<f64>>,
}

/// Returns the rows of the table: the phases and the total.
pub(crate) fn rows() -> impl Iterator<Item = &'static str> {
    Phase::ALL.into_iter().map(Phase::name).chain([TOTAL])
}

impl Column {
    /// Returns the median seconds of a phase, of [`TOTAL`] or of [`DURABLE`].
    pub(crate) fn time(&self, row: &str) -> Option<f64> {
        match row {
            DURABLE => self.until_durable.map(|seconds| seconds.median),
            row => self.seconds.get(row).copied(),
        }
    }

    /// Returns the seconds of a phase, of [`TOTAL`] or of [`DURABLE`] in every round.
    pub(crate) fn rounds(&self, row: &str) -> Option<&[f64]> {
        match row {
            DURABLE => self.until_durable_samples.as_deref(),
            row => self.samples.get(row).map(Vec::as_slice),
        }
    }

    /// Summarizes the runs of one target.
    pub(crate) fn new(samples: &[Sample]) -> Self {
        let seconds = collect(samples, |sample, phase| Some(sample.seconds[phase]));
        let seconds = seconds.unwrap_or_default();
        let cpu = collect(samples, |sample, phase| {
            sample.usage[phase].cpu.map(|time| time.as_secs_f64())
        });
        let counts = |of: fn(Counters) -> u64| {
            collect(samples, |run, phase| Some(of(run.usage[phase].counters?) as f64))
        };
        let count = |of| counts(of).map(medians);
        let unordered = counts(|it| it.operations.saturating_sub(it.ordered));
        let flushes =
            collect(samples, |sample, phase| sample.flushes[phase].map(|flushes| flushes as f64));
        let (messages, operations) = (count(|it| it.messages), count(|it| it.operations));
        let durable = |run: &Sample| Some(run.seconds.iter().sum::<f64>() + run.sync_seconds?);
        let durable: Option<Vec<_>> = samples.iter().map(durable).collect();
        Self {
            spread: seconds
                .iter()
                .filter_map(|(&row, samples)| Some((row, Summary::of(samples)?)))
                .collect(),
            seconds: medians(seconds.clone()),
            samples: seconds,
            cpu: cpu.map(medians),
            flushes: flushes.map(medians),
            messages_per_operation: shares(messages.as_ref(), operations.as_ref()),
            messages,
            operations,
            ordered: count(|it| it.ordered),
            unordered: unordered.and_then(|rows| Summary::of(rows.get(TOTAL)?)),
            baseline: None,
            setting: Setting::UNKNOWN,
            until_durable: durable.as_deref().and_then(Summary::of),
            until_durable_samples: durable,
        }
    }
}

/// Collects the values of every row in every run. Returns `None` if a value is unknown.
fn collect(
    samples: &[Sample],
    value: impl Fn(&Sample, usize) -> Option<f64>,
) -> Option<BTreeMap<&'static str, Vec<f64>>> {
    let mut all: BTreeMap<_, Vec<f64>> = BTreeMap::new();
    for sample in samples {
        let mut total = 0.0;
        for (index, phase) in Phase::ALL.into_iter().enumerate() {
            let value = value(sample, index)?;
            total += value;
            all.entry(phase.name()).or_default().push(value);
        }
        all.entry(TOTAL).or_default().push(total);
    }
    Some(all)
}

fn medians(values: BTreeMap<&'static str, Vec<f64>>) -> BTreeMap<&'static str, f64> {
    values.into_iter().filter_map(|(row, values)| Some((row, median(&values)?))).collect()
}

fn shares(
    parts: Option<&BTreeMap<&'static str, f64>>,
    wholes: Option<&BTreeMap<&'static str, f64>>,
) -> Option<BTreeMap<&'static str, f64>> {
    let (parts, wholes) = parts.zip(wholes)?;
    let share = |(&row, part): (&&'static str, &f64)| {
        let whole = wholes.get(row).filter(|whole| **whole > 0.0)?;
        Some((row, part / whole))
    };
    Some(parts.iter().filter_map(share).collect())
}

impl Report {
    /// Summarizes `samples`, the runs of each target in `order`.
    pub(crate) fn new(
        order: Vec<String>,
        samples: &[Vec<Sample>],
        of_columns: &Settings,
        result: TreeResult,
        settings: BTreeMap<&'static str, Value>,
    ) -> Self {
        let columns: BTreeMap<String, Column> = order
            .iter()
            .zip(samples)
            .map(|(name, samples)| {
                let (baseline, setting) = (baseline_of(name, &order), of_columns.of(name));
                (name.clone(), Column { baseline, setting, ..Column::new(samples) })
            })
            .collect();
        let ratios = ratios(&columns);
        let (missing, guarantees) = (BTreeMap::new(), BTreeMap::new());
        let comparisons = Vec::new();
        // The servers of other file systems would count as foreign processes.
        let own = |name: &str| ![Setting::UNKNOWN, Setting::PEER].contains(&of_columns.of(name));
        let runs = order.iter().zip(samples).filter(|(name, _)| own(name)).flat_map(|it| it.1);
        let contention = Contention::of(&Vec::from_iter(runs.filter_map(|run| run.ticks)));
        Self {
            comparisons,
            contention,
            columns,
            order,
            missing,
            guarantees,
            ratios,
            result,
            settings,
        }
    }

    /// Says how the columns `names` differ in cache or durability, if they do.
    pub(crate) fn unlike(&self, names: &[&str]) -> Option<String> {
        let all = self.columns().map(|(name, column)| (name.to_owned(), column.setting));
        all.collect::<Settings>().unlike(names)
    }

    /// Returns the columns from left to right.
    pub(crate) fn columns(&self) -> impl Iterator<Item = (&str, &Column)> {
        self.order.iter().filter_map(|name| Some((name.as_str(), self.columns.get(name)?)))
    }

    /// Returns the comparisons in the order of their tables: that with the paper's client first.
    pub(crate) fn shown(&self) -> impl Iterator<Item = &Comparison> {
        let mut shown = Vec::from_iter(&self.comparisons);
        shown.sort_by_key(|comparison| comparison.columns != PAPER_CLIENT);
        shown.into_iter()
    }

    /// Returns the names of the columns that are in no comparison, from left to right.
    pub(crate) fn uncompared(&self) -> Vec<&str> {
        let compared = |name: &&str| self.comparisons.iter().any(|one| one.columns.contains(name));
        self.order.iter().map(String::as_str).filter(|name| !compared(name)).collect()
    }
}

/// Computes the ratios per round: rounds are interleaved, so a drift of the machine affects both
/// sides of a ratio.
fn ratios(columns: &BTreeMap<String, Column>) -> BTreeMap<String, BTreeMap<String, f64>> {
    let ratio = |column: &Column, base: &Column| {
        let rounds = column.samples.get(TOTAL)?.iter().zip(base.samples.get(TOTAL)?);
        median(&rounds.map(|(total, base)| total / base * 100.0).collect::<Vec<_>>())
    };
    let against_all = |column: &Column| {
        let all = columns.iter();
        all.filter_map(|(name, base)| Some((name.clone(), ratio(column, base)?))).collect()
    };
    columns.iter().map(|(name, column)| (name.clone(), against_all(column))).collect()
}

/// Returns the first that was measured of: one server with the same cache and durability, BFS-nr
/// with the same durability, BFS-nr, the default mount of one server, and the first column.
fn baseline_of(name: &str, order: &[String]) -> Option<String> {
    let replicated = format!("{BFS_NR}{REPLICATED}");
    let same = if name.ends_with(REPLICATED) { replicated.as_str() } else { BFS_NR };
    let like = ClusterColumn::parse(name).map(|column| column.unreplicated().name());
    like.as_deref()
        .into_iter()
        .chain([same, BFS_NR, ONE_SERVER])
        .find_map(|wanted| order.iter().find(|name| *name == wanted))
        .or_else(|| order.first())
        .cloned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::target::Usage;
    use std::time::Duration;

    fn sample(scale: u32) -> Sample {
        let counters = Counters { messages: 29, operations: 1, ordered: 1 };
        let usage =
            Usage { cpu: Some(Duration::from_millis(10) * scale), counters: Some(counters) };
        Sample {
            seconds: [f64::from(scale); 5],
            usage: [usage; 5],
            flushes: [Some(3); 5],
            sync_seconds: Some(0.5),
            ticks: None,
        }
    }

    #[test]
    fn a_column_has_the_medians_of_phases_and_total() {
        let column = Column::new(&[sample(3), sample(1), sample(2)]);
        assert_eq!(column.seconds["mkdir"], 2.0);
        assert_eq!(column.seconds[TOTAL], 10.0);
        assert_eq!(column.until_durable.expect("known").median, 10.5);
        assert_eq!(column.spread["make"].max, 3.0);
        assert_eq!(column.samples["read"], [3.0, 1.0, 2.0]);
        assert_eq!(column.flushes.as_ref().expect("counted")[TOTAL], 15.0);
        assert!((column.cpu.expect("known")[TOTAL] - 0.1).abs() < 1e-9);
        assert_eq!(column.messages_per_operation.expect("known")["copy"], 29.0);
    }

    #[test]
    fn unknown_cpu_and_counters_stay_unknown() {
        let blank = Sample { usage: [Usage::default(); 5], ..sample(1) };
        let column = Column::new(&[sample(1), blank]);
        assert!(column.cpu.is_none() && column.messages.is_none());
        assert!(column.messages_per_operation.is_none());
    }

    #[test]
    fn ratios_are_medians_of_the_rounds_and_not_of_the_columns() {
        // The machine slows down tenfold in the third round, for both columns.
        let slow = Column::new(&[sample(2), sample(4), sample(60)]);
        let fast = Column::new(&[sample(1), sample(1), sample(10)]);
        let columns = BTreeMap::from([("slow".to_owned(), slow), ("fast".to_owned(), fast)]);
        let ratios = ratios(&columns);
        assert_eq!(ratios["slow"]["fast"], 400.0);
        assert_eq!(ratios["fast"]["fast"], 100.0);
    }

    #[test]
    fn the_baseline_is_bfs_nr_of_the_same_durability() {
        let order = ["strict", "nr", "nr-replicated", "ext4"].map(str::to_owned);
        let base = |name: &str, order: &[String]| baseline_of(name, order);
        assert_eq!(base("strict", &order).as_deref(), Some("nr"));
        assert_eq!(base("strict-replicated", &order).as_deref(), Some("nr-replicated"));
        assert_eq!(base("strict-replicated", &order[..2]).as_deref(), Some("nr"));
        assert_eq!(base("ext4", &order[3..]).as_deref(), Some("ext4"));
    }

    #[test]
    fn the_baseline_has_the_same_cache_if_such_a_column_was_measured() {
        let order = ["strict", "nr", "nr-relatime"].map(str::to_owned);
        let base = |name: &str, order: &[String]| baseline_of(name, order);
        assert_eq!(base("relatime-n7", &order).as_deref(), Some("nr-relatime"));
        assert_eq!(base("relatime-nocache", &order).as_deref(), Some("nr"));
        assert_eq!(base("relatime", &order[..2]).as_deref(), Some("nr"));
    }
}
