//! The results of the store measurements, as data and as tables.

use std::collections::BTreeMap;

use comfy_table::Table;
use serde::Serialize;
use serde_json::Value;

use super::amplification::Case;
use super::files::{self, Size};
use super::start::Starts;
use crate::bytes::{self, Bytes};
use crate::output::{right, table};
use crate::stats::percent;

/// The whole report, as written to JSON.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    /// Machine, versions and parameters.
    pub(super) settings: BTreeMap<&'static str, Value>,
    pub(super) files: Vec<Size>,
    pub(super) start: Option<Starts>,
    pub(super) amplification: Vec<Case>,
}

impl Report {
    pub(super) fn new(settings: BTreeMap<&'static str, Value>) -> Self {
        Self { settings, files: Vec::new(), start: None, amplification: Vec::new() }
    }

    /// Draws the tables of each part that was measured.
    pub(super) fn tables(&self) -> String {
        let tables = [
            (!self.files.is_empty()).then(|| files_table(&self.files)),
            self.start.as_ref().map(start_table),
            (!self.amplification.is_empty()).then(|| amplification_table(&self.amplification)),
        ];
        let texts: Vec<_> = tables.into_iter().flatten().map(|t| t.to_string()).collect();
        texts.join("\n")
    }
}

/// Rates by number of files, in brackets in percent of the rate with the fewest files.
fn files_table(sizes: &[Size]) -> Table {
    let sized = sizes.iter().map(|size| format!("{} files", size.files));
    let mut table = table(["operations per second".to_owned()].into_iter().chain(sized));
    for op in files::Op::ALL {
        let rate = |size: &Size| size.rates.get(&op).map(|rate| rate.median);
        let base = sizes.first().and_then(rate);
        let cells = sizes.iter().map(|size| compared(rate(size), base));
        table.add_row([op.name().to_owned()].into_iter().chain(cells));
    }
    let mut row = |what: &str, cell: fn(&Size) -> String| {
        table.add_row([what.to_owned()].into_iter().chain(sizes.iter().map(cell)));
    };
    row("resident memory", |size| size.memory.resident.to_string());
    row("peak memory", |size| size.memory.peak.to_string());
    row("seconds to create the files", |size| format!("{:.1}", size.fill_seconds));
    right(table, 1)
}

/// Formats a rate with its percentage of `base`.
fn compared(rate: Option<f64>, base: Option<f64>) -> String {
    let Some(rate) = rate else { return "–".to_owned() };
    match base.and_then(|base| percent(rate, base)) {
        Some(percent) => format!("{rate:.0} ({percent} %)"),
        None => format!("{rate:.0}"),
    }
}

fn start_table(starts: &Starts) -> Table {
    let title = format!("seconds, {} files", starts.files);
    let mut table = table([title.as_str(), "median", "worst"]);
    for (what, summary) in [
        ("clean stop", &starts.stop_seconds),
        ("start after a clean stop, to the first answer", &starts.clean_seconds),
        ("start after a kill", &starts.killed_seconds),
    ] {
        let cells = [summary.median, summary.max].map(|seconds| format!("{seconds:.2}"));
        table.add_row([what.to_owned()].into_iter().chain(cells));
    }
    right(table, 1)
}

fn amplification_table(cases: &[Case]) -> Table {
    let titles =
        ["written", "by the user", "by the replica", "per byte", "by the disk", "per byte"];
    let mut table = table(titles);
    for case in cases {
        let cells = [Some(case.written.replica), case.written.disk].into_iter().flat_map(|bytes| {
            let ratio = bytes.filter(|_| case.user_bytes > 0);
            let ratio = ratio.map(|bytes| bytes.median / case.user_bytes as f64);
            let bytes = bytes.map_or_else(dash, |bytes| bytes::show(bytes.median));
            [bytes, ratio.map_or_else(dash, |ratio| format!("{ratio:.2}"))]
        });
        let user = [case.what.clone(), Bytes(case.user_bytes).to_string()];
        table.add_row(user.into_iter().chain(cells));
    }
    right(table, 1)
}

fn dash() -> String {
    "–".to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_compared_with_the_first() {
        assert_eq!(compared(Some(50.4), Some(100.0)), "50 (50 %)");
        assert_eq!(compared(Some(50.4), None), "50");
        assert_eq!(compared(None, Some(1.0)), "–");
    }
}
