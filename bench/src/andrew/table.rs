//! The report as tables, for the terminal and for the HTML page.

use super::comparison::{Comparison, LABELS, PAPER_CLIENT, PAPER_OVER_NFS, overhead, signed};
use super::contention::Contention;
use super::estimate::ROUNDS_MIN;
use super::report::{Column, DURABLE, Report, TOTAL, rows};
use crate::clusters::{BFS_NR, ClusterColumn, REPLICATED};
use crate::peers::NFS_STD;
use crate::table::Table;
use crate::{guarantees, stats};

/// The title of the least and the greatest total.
const SPREAD: &str = "spread of total";

/// A table with its title.
#[derive(Debug, Default)]
pub(crate) struct Sheet {
    /// The title.
    pub title: String,
    pub table: Table,
    /// What the figures say, in bold in HTML.
    pub answers: Vec<String>,
    /// How to read the table.
    pub notes: Vec<String>,
}

/// How much the table of a comparison shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Detail {
    /// The main times.
    Brief,
    /// All times, settings, counts and notes.
    Full,
}

/// Draws all tables for the terminal, each below its conclusions, and then the remarks.
pub(crate) fn render(report: &Report, detail: Detail) -> String {
    let mut lines = Vec::new();
    for Sheet { title, table, answers, notes } in sheets(report, detail) {
        lines.extend([String::new(), title]);
        lines.extend(answers.into_iter().chain([table.to_string()]).chain(notes));
    }
    lines.push(String::new());
    lines.extend(remarks(report));
    lines.join("\n")
}

/// Returns what follows the tables: the columns that are missing, and how far times can be trusted.
pub(crate) fn remarks(report: &Report) -> Vec<String> {
    let missing = report.missing.iter().map(|(name, why)| format!("not measured: {name}: {why}"));
    let mut remarks = Vec::from_iter(missing.chain(report.contention.map(Contention::describe)));
    if report.contention.is_some_and(|contention| contention.busy) {
        remarks.push("Repeat the benchmark on an idle machine to compare times.".to_owned());
    }
    let mut estimates = report.comparisons.iter().flat_map(|one| one.estimates.values());
    if estimates.any(|estimate| estimate.interval.is_some()) {
        remarks.push("Tables have medians, and sentences 95 % confidence intervals.".to_owned());
        remarks.push("A wide one can hide a real difference; more --runs narrow it.".to_owned());
    }
    if report.columns.values().filter_map(|it| it.rounds(TOTAL)).any(|it| it.len() < ROUNDS_MIN) {
        remarks.push(format!("It takes --runs {ROUNDS_MIN} to tell a difference from noise."));
    }
    remarks
}

/// Returns all tables: the comparisons of like with like, a table of the columns that are in none
/// of them, and with peers the lecture's two and more.
pub(crate) fn sheets(report: &Report, detail: Detail) -> Vec<Sheet> {
    let mut sheets: Vec<_> = report.shown().map(|one| compared(report, one, detail)).collect();
    let mut rest = report.uncompared();
    if report.guarantees.is_empty() {
        if !rest.is_empty() {
            sheets.push(phases(report, "Against each column's baseline", &rest, None));
        }
        return sheets;
    }
    let all: Vec<_> = report.order.iter().map(String::as_str).collect();
    let own = |name: &str| ClusterColumn::parse(name).is_some();
    rest.retain(|name| own(name));
    let replicated = format!("{BFS_NR}{REPLICATED}");
    if !rest.is_empty() && all.iter().any(|name| [BFS_NR, &replicated].contains(name)) {
        let title = "Against BFS-nr, the unreplicated server, of the same durability";
        sheets.push(phases(report, title, &rest, None));
    }
    let mut beside: Vec<_> = all.iter().copied().filter(|it| own(it) || *it == NFS_STD).collect();
    if let Some(sheet) = against_nfs(report) {
        sheets.push(sheet);
        beside.retain(|name| !PAPER_CLIENT.contains(name));
    }
    if beside.contains(&NFS_STD) && beside.len() > 1 {
        let title = format!("Against NFS-std ({NFS_STD}: synchronous writes)");
        sheets.push(phases(report, &title, &beside, Some(NFS_STD)));
    }
    let notes = report.unlike(&all).into_iter().collect();
    sheets.push(Sheet { notes, ..overview(report, all[0]) });
    let title = "Guarantees: what may be lost, what may be stale, and the disk flushes observed";
    let table = guarantees::table(&report.order, &report.guarantees);
    sheets.push(Sheet { title: title.to_owned(), table, ..Sheet::default() });
    sheets
}

/// A comparison as the paper prints it: seconds and overheads, with the paper's own beside them.
fn compared(report: &Report, comparison: &Comparison, detail: Detail) -> Sheet {
    let mut table = times(report, &comparison.labels, &comparison.columns, &|name, row| {
        let seconds = stats::digits(report.columns.get(name)?.time(row)?);
        Some(match comparison.overhead_percent.get(name).and_then(|rows| rows.get(row)) {
            Some(percent) => format!("{seconds} ({})", signed(*percent)),
            None => seconds,
        })
    });
    for (name, label) in comparison.columns.iter().zip(comparison.labels) {
        let Some(paper) = comparison.paper_overhead_percent.get(name) else { continue };
        add_paper(&mut table, label, |row| paper.get(row).copied());
    }
    let mut notes = comparison.notes.clone();
    notes.push(format!("In --columns and JSON: {}.", comparison.columns.join(", ")));
    if detail == Detail::Brief {
        // Phases are only shown beside those of the paper.
        let with_phases = !comparison.paper_overhead_percent.is_empty();
        let shown = if with_phases { rows().collect() } else { vec![TOTAL] };
        table.rows.retain(|line| line[0] == SPREAD || shown.contains(&line[0].as_str()));
        notes.truncate(usize::from(with_phases));
    }
    let (title, answers) = (comparison.question.to_owned(), comparison.answers.clone());
    Sheet { title, table, answers, notes }
}

/// The paper's second comparison, if its columns were measured.
fn against_nfs(report: &Report) -> Option<Sheet> {
    let names = [PAPER_CLIENT[0], PAPER_CLIENT[1], NFS_STD];
    let [Some(_), Some(_), Some(nfs)] = names.map(|name| report.columns.get(name)) else {
        return None;
    };
    let mut table = times(report, &[LABELS[0], LABELS[1], "NFS-std"], &names, &|name, row| {
        let time = report.columns.get(name)?.time(row)?;
        let percent = nfs.time(row).and_then(|base| overhead(time, base));
        let percent = percent.filter(|_| name != NFS_STD).map(|it| format!(" ({})", signed(it)));
        Some(stats::digits(time) + &percent.unwrap_or_default())
    });
    for (label, percents) in LABELS.into_iter().zip(PAPER_OVER_NFS) {
        add_paper(&mut table, label, |row| Some(percents[rows().position(|it| it == row)?]));
    }
    let mut notes = vec![
        "In the table's brackets: the overhead over NFS-std, which writes synchronously."
            .to_owned(),
        "Paper: Castro and Liskov, OSDI 1999, table 3. As there, no replica waits for its disk."
            .to_owned(),
    ];
    notes.extend(report.unlike(&names));
    let title = "What does replication cost against NFS?".to_owned();
    Some(Sheet { title, table, notes, ..Sheet::default() })
}

/// Adds a column with the paper's overhead in each row.
fn add_paper(table: &mut Table, label: &str, percent: impl Fn(&str) -> Option<f64>) {
    table.header.push(format!("paper:\n{label}"));
    for line in &mut table.rows {
        line.push(percent(&line[0]).map(signed).unwrap_or_default());
    }
}

/// One row per phase, one column per target. Compared with `base`, or each column with its own
/// baseline.
fn phases(report: &Report, title: &str, names: &[&str], base: Option<&str>) -> Sheet {
    let mut table = times(report, names, names, &|name, row| {
        seconds(report, report.columns.get(name)?, row, base)
    });
    let base_of = |name: &str| base.or_else(|| report.columns.get(name)?.baseline.as_deref());
    table.row(&["100 % is"], names.iter().map(|name| base_of(name).map(str::to_owned)));
    let pairs = names.iter().filter_map(|name| Some([*name, base_of(name)?]));
    let unlike: Vec<_> = pairs.filter(|pair| report.unlike(pair).is_some()).flatten().collect();
    let notes = report.unlike(&unlike).into_iter().collect();
    Sheet { title: title.to_owned(), table, notes, ..Sheet::default() }
}

/// A table with a column for each of `names`. `time` formats a column's time in a row.
fn times(
    report: &Report,
    titles: &[&str],
    names: &[&str],
    time: &dyn Fn(&str, &str) -> Option<String>,
) -> Table {
    let mut table = Table::new(&["seconds"], titles);
    for row in rows().chain([DURABLE]) {
        table.row(&[&row.replace('_', " ")], names.iter().map(|name| time(name, row)));
    }
    let columns: Vec<_> = names.iter().filter_map(|name| report.columns.get(*name)).collect();
    let mut line = |title, value: &dyn Fn(&Column) -> Option<String>| {
        table.row(&[title], columns.iter().map(|column| value(column)));
    };
    if columns.iter().any(|column| column.samples.get(TOTAL).is_some_and(|runs| runs.len() > 1)) {
        line(SPREAD, &spread);
    }
    line("cache", &|column| Some(column.setting.cache_in_words()));
    line("durability", &|column| Some(column.setting.durability.to_owned()));
    if columns.iter().any(|column| column.cpu.is_some()) {
        line("CPU seconds", &|c| number(c.cpu.as_ref()?.get(TOTAL), 2));
    }
    if columns.iter().any(|column| column.messages.is_some()) {
        line("operations", &|c| number(c.operations.as_ref()?.get(TOTAL), 0));
        line("of them ordered", &|c| number(c.ordered.as_ref()?.get(TOTAL), 0));
        line("messages per operation", &|column| {
            number(column.messages_per_operation.as_ref()?.get(TOTAL), 1)
        });
    }
    table
}

/// One row per target, one column per phase. Compared with ext4, or else with `first`.
fn overview(report: &Report, first: &str) -> Sheet {
    let base = [EXT4, first].into_iter().find(|name| report.columns.contains_key(*name));
    let times = || rows().chain([DURABLE]);
    let titles = times().chain([SPREAD, "CPU seconds", "disk flushes", "operations"]);
    let mut table = Table::new(&["seconds"], titles.map(|title| title.replace('_', " ")));
    for (name, column) in report.columns() {
        let phases = times().map(|row| seconds(report, column, row, base));
        let cost = [
            spread(column),
            column.cpu.as_ref().and_then(|cpu| number(cpu.get(TOTAL), 2)),
            column.flushes.as_ref().and_then(|flushes| number(flushes.get(TOTAL), 0)),
            column.operations.as_ref().and_then(|operations| number(operations.get(TOTAL), 0)),
        ];
        table.row(&[name], phases.chain(cost));
    }
    let title = format!("Against everything: seconds, and the share of {}", base.unwrap_or(first));
    Sheet { title, table, ..Sheet::default() }
}

/// The local file system's column.
const EXT4: &str = "ext4";

/// Formats a time with its share of the baseline: `64.480 (126 %)`.
fn seconds(report: &Report, column: &Column, row: &str, base: Option<&str>) -> Option<String> {
    let base = base.or(column.baseline.as_deref()).and_then(|base| report.columns.get(base));
    Some(stats::cell(column.time(row)?, base.and_then(|base| base.time(row))))
}

/// Formats the least and the greatest total.
fn spread(column: &Column) -> Option<String> {
    let spread = column.spread.get(TOTAL)?;
    Some(format!("{:.2} – {:.2}", spread.min, spread.max))
}

fn number(value: Option<&f64>, digits: usize) -> Option<String> {
    value.map(|value| format!("{value:.digits$}"))
}
