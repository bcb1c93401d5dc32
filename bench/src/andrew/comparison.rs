//! The comparisons of like with like that the default report makes: that of the paper, with its
//! client and without caches, and that of the default mount.

use std::collections::BTreeMap;

use serde::Serialize;

use super::estimate::Estimate;
use super::report::{Column, DURABLE, TOTAL, rows};
use super::sentences;
use crate::setting::Setting;
use crate::stats::percent;

/// The paper's columns: strict, r/o lookup and BFS-nr. Ours neither cache nor wait for a disk.
pub(crate) const PAPER: [&str; 3] =
    ["strict-replicated", "ro-lookup-nocache-replicated", "nr-replicated"];
/// The same with the paper's client, which caches as NFS does.
pub(crate) const PAPER_CLIENT: [&str; 3] =
    ["strict-actimeo-replicated", "ro-lookup-nocache-actimeo-replicated", "nr-actimeo-replicated"];
/// Their titles.
pub(crate) const LABELS: [&str; 3] = ["strict", "r/o lookup", "BFS-nr"];
/// Their seconds in the paper, per phase and in total (Castro and Liskov, OSDI '99, table 2).
pub(crate) const PAPER_SECONDS: [[f64; 6]; 3] = [
    [0.55, 9.24, 7.24, 8.77, 38.68, 64.48],
    [0.47, 7.91, 6.45, 7.87, 38.38, 61.07],
    [0.35, 5.08, 6.11, 7.41, 32.12, 51.07],
];
/// The overheads of its strict and r/o lookup over NFS-std, as table 3 prints them.
pub(crate) const PAPER_OVER_NFS: [[f64; 6]; 2] =
    [[-69.0, -2.0, 35.0, 32.0, -2.0, 3.0], [-73.0, -16.0, 20.0, 19.0, -2.0, -2.0]];
/// The column of the default mount of one server.
pub(crate) const ONE_SERVER: &str = "nr-relatime";
/// The default mount, the same of one server, and a local directory.
pub(crate) const DEFAULT_MOUNT: [&str; 3] = ["relatime", ONE_SERVER, "ext4"];

/// A client with which the paper's comparison is made.
struct Client {
    name: &'static str,
    question: &'static str,
    columns: [&'static str; 3],
    /// How it relates to that of the paper.
    note: &'static str,
}

const WITH_CACHES: Client = Client {
    name: "paper-client",
    question: "What does the read-only path save, and what does replication cost?",
    columns: PAPER_CLIENT,
    note: "As there, the client caches names, attributes and data, and every change is sent.",
};
const WITHOUT_CACHES: Client = Client {
    name: "paper",
    question: "Without caches: what does the read-only path save, and what does replication cost?",
    columns: PAPER,
    note: "Its client cached names, attributes and data; this one sends every call.",
};

/// Whole percents by row.
type Percents = BTreeMap<&'static str, f64>;

/// Three columns that answer a question.
#[derive(Debug, Serialize)]
pub(crate) struct Comparison {
    /// `paper-client`, `paper` (without caches) or `default-mount`.
    pub name: &'static str,
    /// The title of its table.
    pub question: &'static str,
    /// What the totals say, in sentences.
    pub answers: Vec<String>,
    /// The ratios of times behind these sentences.
    pub estimates: BTreeMap<&'static str, Estimate>,
    /// The names of the columns.
    pub columns: [&'static str; 3],
    /// Their titles in the table.
    pub labels: [&'static str; 3],
    /// The column with one server.
    pub baseline: &'static str,
    /// How much longer than the baseline each replicated column takes.
    pub overhead_percent: BTreeMap<&'static str, Percents>,
    /// The same in the paper.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub paper_overhead_percent: BTreeMap<&'static str, Percents>,
    /// The part of strict's total that r/o lookup saves. Scripts know it by this name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fast_path_saves_percent: Option<f64>,
    /// How to read the figures, the most important note first.
    pub notes: Vec<String>,
}

/// Returns the comparisons whose columns were measured, on a machine with `cpus` CPUs that may
/// have been `busy`.
pub(crate) fn all(columns: &BTreeMap<String, Column>, cpus: usize, busy: bool) -> Vec<Comparison> {
    // A directory of the user may have any name.
    let own = |name: &str| columns.get(name).filter(|column| column.setting != Setting::UNKNOWN);
    let three = |[a, b, c]: [&str; 3]| Some([own(a)?, own(b)?, own(c)?]);
    let mount = three(DEFAULT_MOUNT).and_then(|table| default_mount(table, busy));
    let [without, with] =
        [WITHOUT_CACHES, WITH_CACHES].map(|it| paper(&it, three(it.columns)?, cpus, busy));
    // Scripts find them in JSON by their places: one of the paper, then the default mount.
    let places = if without.is_some() { [without, mount, with] } else { [with, mount, None] };
    places.into_iter().flatten().collect()
}

fn paper(client: &Client, table: [&Column; 3], cpus: usize, busy: bool) -> Option<Comparison> {
    let [strict, lookup, alone] = table;
    let ours = [strict, lookup].map(|column| overheads(column, alone));
    let [then_strict, then_lookup, then_alone] = PAPER_SECONDS;
    let theirs = [then_strict, then_lookup].map(|seconds| -> Percents {
        let pairs = rows().zip(seconds.into_iter().zip(then_alone));
        pairs.filter_map(|(row, (seconds, base))| Some((row, overhead(seconds, base)?))).collect()
    });
    let total = |percents: &Percents| percents.get(TOTAL).copied();
    let saved = 100.0 - percent(lookup.time(TOTAL)?, strict.time(TOTAL)?)?;
    let then_saved = 100.0 - percent(*then_lookup.last()?, *then_strict.last()?)?;
    let read_only = estimate([lookup, strict], TOTAL, table, busy)?;
    let in_strict = estimate([strict, alone], TOTAL, table, busy)?;
    let in_lookup = estimate([lookup, alone], TOTAL, table, busy)?;
    let counts = [kept_out("r/o lookup", lookup), kept_out("strict", strict)];
    let times = [
        sentences::saving(read_only, then_saved),
        sentences::cost("replication in strict", in_strict, total(&theirs[0])),
        sentences::cost("replication with r/o lookup", in_lookup, total(&theirs[1])),
    ];
    let notes = vec![
        format!("The paper had a machine for each process; here all share one (CPUs: {cpus})."),
        "In the table's brackets: the overhead over BFS-nr, the unreplicated server.".to_owned(),
        "Paper: Castro and Liskov, OSDI 1999, table 2. As there, no server waits for its disk."
            .to_owned(),
        client.note.to_owned(),
        "Unlike ours, its r/o lookup ordered reads of data.".to_owned(),
    ];
    Some(Comparison {
        name: client.name,
        question: client.question,
        answers: counts.into_iter().flatten().chain(times).collect(),
        estimates: [("fast_path", read_only), ("strict", in_strict), ("ro_lookup", in_lookup)]
            .into(),
        columns: client.columns,
        labels: LABELS,
        baseline: client.columns[2],
        overhead_percent: client.columns.into_iter().zip(ours).collect(),
        paper_overhead_percent: client.columns.into_iter().zip(theirs).collect(),
        fast_path_saves_percent: Some(saved),
        notes,
    })
}

fn kept_out(mode: &str, column: &Column) -> Option<String> {
    let operations = *column.operations.as_ref()?.get(TOTAL)?;
    Some(sentences::kept_out(mode, column.unordered?, operations, column.rounds(TOTAL)?.len()))
}

fn default_mount(table: [&Column; 3], busy: bool) -> Option<Comparison> {
    let [mount, alone, local] = table;
    let ours = overheads(mount, alone);
    let total = estimate([mount, alone], TOTAL, table, busy)?;
    let durable = estimate([mount, alone], DURABLE, table, busy)?;
    let ext4 = estimate([mount, local], TOTAL, table, busy)?;
    let answers = vec![
        sentences::cost("replication for this mount", total, None),
        sentences::cost("replication until durable", durable, None),
        sentences::cost("the default mount over ext4", ext4, None),
    ];
    let notes = [
        "In the table's brackets: the overhead over the same mount of one server.",
        "ext4: a local directory, without FUSE.",
        "Cache all: the mount keeps what it has read, and sends the writes to a file together.",
        "Until durable: the total, and the wait until everything is on disk (of a quorum).",
    ];
    Some(Comparison {
        name: "default-mount",
        question: "What does the default mount cost, with its caches and with disks?",
        answers,
        estimates: [(TOTAL, total), (DURABLE, durable), ("ext4", ext4)].into(),
        columns: DEFAULT_MOUNT,
        labels: ["default mount", "one server", "ext4"],
        baseline: ONE_SERVER,
        overhead_percent: BTreeMap::from([(DEFAULT_MOUNT[0], ours)]),
        paper_overhead_percent: BTreeMap::new(),
        fast_path_saves_percent: None,
        notes: notes.map(str::to_owned).into(),
    })
}

fn estimate(
    [column, base]: [&Column; 2],
    row: &str,
    table: [&Column; 3],
    busy: bool,
) -> Option<Estimate> {
    let table: Vec<_> = table.iter().filter_map(|column| column.rounds(row)).collect();
    Estimate::of(column.rounds(row)?, base.rounds(row)?, &table, busy)
}

fn overheads(column: &Column, base: &Column) -> Percents {
    let of = |row| Some((row, overhead(column.time(row)?, base.time(row)?)?));
    rows().chain([DURABLE]).filter_map(of).collect()
}

/// Returns how many percent `seconds` exceed `base`.
pub(crate) fn overhead(seconds: f64, base: f64) -> Option<f64> {
    Some(percent(seconds, base)? - 100.0)
}

/// Formats an overhead: `+26 %`.
pub(crate) fn signed(percent: f64) -> String {
    format!("{percent:+} %")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::andrew::run::Sample;
    use crate::clusters::ClusterColumn;
    use crate::target::{Counters, Usage};

    /// Three rounds of columns whose phases each take these seconds, and whose final sync
    /// takes one.
    fn measured(names: [&str; 3], seconds: [f64; 3]) -> BTreeMap<String, Column> {
        let column = |(name, seconds): (&str, f64)| {
            let ordered = if name.starts_with("ro-lookup") { 3 } else { 8 };
            let counters = Some(Counters { messages: 0, operations: 10, ordered });
            let (usage, flushes) = ([Usage { cpu: None, counters }; 5], [None; 5]);
            let sample = Sample {
                seconds: [seconds; 5],
                usage,
                flushes,
                sync_seconds: Some(1.0),
                ticks: None,
            };
            let setting = ClusterColumn::parse(name).map_or(Setting::LOCAL, ClusterColumn::setting);
            (name.to_owned(), Column { setting, ..Column::new(&vec![sample; 3]) })
        };
        names.into_iter().zip(seconds).map(column).collect()
    }

    #[test]
    fn the_overheads_of_the_paper_are_those_that_it_prints() {
        let [paper] = &all(&measured(PAPER, [4.8, 2.5, 2.0]), 2, false)[..] else {
            panic!("one table")
        };
        let printed = |name| rows().map(|row| paper.paper_overhead_percent[name][row]).collect();
        let printed: [Vec<_>; 2] = [printed(PAPER[0]), printed(PAPER[1])];
        assert_eq!(printed[0], [57.0, 82.0, 18.0, 18.0, 20.0, 26.0]);
        assert_eq!(printed[1], [34.0, 56.0, 6.0, 6.0, 19.0, 20.0]);
        let answers = [
            "The read-only path kept 35 of 50 operations out of the agreement in r/o lookup \
             (every round).",
            "The read-only path kept 10 of 50 operations out of the agreement in strict \
             (every round).",
            "The read-only path saves 48 % of the time of strict (45 to 50 %; \
             paper: saves 5 %).",
            "The cost of replication in strict is +140 % (129 to 152 %; paper: 26 %).",
            "The cost of replication with r/o lookup is +25 % (19 to 31 %; paper: 20 %).",
        ];
        assert_eq!(paper.answers, answers);
    }

    #[test]
    fn on_a_busy_machine_only_the_counts_are_conclusions() {
        let mut columns = measured(PAPER, [4.8, 2.5, 2.0]);
        columns.extend(measured(DEFAULT_MOUNT, [1.2, 0.8, 0.6]));
        let answers = all(&columns, 2, true).into_iter().flat_map(|table| table.answers);
        let (open, stated): (Vec<_>, _) = answers.partition(|it| it.contains("machine was busy"));
        assert_eq!((open.len(), stated.len()), (6, 2), "{stated:?}");
    }

    #[test]
    fn the_default_mount_is_compared_with_one_server_also_until_it_is_durable() {
        let mut columns = measured(DEFAULT_MOUNT, [1.2, 0.8, 0.6]);
        let [mount] = &all(&columns, 2, false)[..] else { panic!("one table") };
        let overheads = &mount.overhead_percent["relatime"];
        assert_eq!((overheads[TOTAL], overheads[DURABLE]), (50.0, 40.0));
        assert!(mount.answers[1].ends_with("durable is +40 % (33 to 47 %)."), "{mount:?}");
        assert!(mount.answers[2].ends_with("over ext4 is +100 % (90 to 110 %)."), "{mount:?}");
        columns.get_mut("ext4").expect("measured").setting = Setting::UNKNOWN;
        assert!(
            all(&columns, 2, false).is_empty(),
            "a --target that is called ext4 may be anything"
        );
    }
}
