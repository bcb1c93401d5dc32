//! The chart of strict, r/o lookup and BFS-nr beside the paper's. It is drawn from a report's JSON,
//! so that the page and `bftfs-bench chart` show the same.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use bftfs_dev::say;
use clap::Args;
use maud::{Html, html};
use serde_json::Value;

use super::comparison::{LABELS, PAPER, PAPER_CLIENT, PAPER_SECONDS, overhead, signed};
use super::report::TOTAL;
use crate::setting::Setting;

/// What `ReadPolicy::how` of the file client does in strict.
pub(crate) const READ_ONLY_IN_STRICT: &str = "Even in strict, calls that only read attributes take \
    the read-only path: stat, access, open without O_TRUNC, opendir, statfs, getxattr, listxattr, \
    SEEK_DATA, SEEK_HOLE and F_GETLK. Strict orders lookups of names, also for these calls, and \
    read, readdir and readlink. r/o lookup orders only changes.";

const WRITING_BACK: [&str; 3] = [
    "strict-actimeo-async-write-replicated",
    "ro-lookup-nocache-actimeo-async-write-replicated",
    "nr-actimeo-async-write-replicated",
];
/// Our groups of bars, with their columns.
const GROUPS: [(&str, [&str; 3]); 3] = [
    ("bftfs, caching as NFS does", PAPER_CLIENT),
    ("bftfs, caching and writing back as NFS does (-o async_write)", WRITING_BACK),
    ("bftfs, without caches", PAPER),
];

/// The height of a line, in pixels.
const LINE: usize = 24;

/// In pixels: the width of a chart, the start of its bars, and the longest bar.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape {
    width: usize,
    left: f64,
    longest: f64,
}

pub(crate) const WIDE: Shape = Shape { width: 720, left: 110.0, longest: 460.0 };
/// For a phone.
pub(crate) const NARROW: Shape = Shape { width: 380, left: 92.0, longest: 160.0 };

/// The colour of a column in all charts: that of its mode, or that of other file systems.
pub(crate) fn colour(column: &str) -> [u8; 3] {
    match column.split(['-', '+']).next() {
        Some("strict") => [0x00, 0x72, 0xb2],
        Some("ro") => [0x56, 0xb4, 0xe9],
        Some("nr") => [0x99, 0x99, 0x99],
        Some("relatime") => [0x00, 0x9e, 0x73],
        _ => [0xe6, 0x9f, 0x00],
    }
}

/// Options of `bftfs-bench chart`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// A file that `andrew --json` has written
    report: PathBuf,
}

/// Prints the chart of a report.
///
/// # Errors
/// If the report cannot be read, or lacks the columns.
pub(crate) fn run(options: &Options) -> Result<()> {
    let read = || -> Result<Html> {
        let report = serde_json::from_slice(&fs::read(&options.report)?)?;
        draw(&report, WIDE).with_context(|| {
            format!("it is no report of `andrew --columns {}`", PAPER_CLIENT.join(","))
        })
    };
    let chart = read().with_context(|| format!("cannot draw {}", options.report.display()))?;
    say(chart.into_string());
    Ok(())
}

/// Draws the totals as SVG, each relative to the BFS-nr of its group. Returns `None` if the report
/// has none of the groups.
pub(crate) fn draw(report: &Value, shape: Shape) -> Option<Html> {
    let total = |name: &str| {
        let column = &report["columns"][name];
        // A directory of the user may have any name.
        column[TOTAL].as_f64().filter(|it| *it > 0.0 && column["cache"] != Setting::UNKNOWN.cache)
    };
    let measured =
        |(title, [a, b, c]): (_, [&str; 3])| Some((title, [total(a)?, total(b)?, total(c)?]));
    let mut groups: Vec<_> = GROUPS.into_iter().filter_map(measured).collect();
    if groups.is_empty() {
        return None;
    }
    let paper = PAPER_SECONDS.map(|[.., total]| total);
    groups.push(("The paper (Castro and Liskov, 1999), with a machine for each process", paper));
    let most = groups.iter().map(|(_, [a, b, alone])| a.max(*b) / alone).fold(1.0, f64::max);
    let [runs, cpus, copies] = ["runs", "cpus", "copies"].map(|it| &report["settings"][it]);
    let busy = if report["contention"]["busy"] == true { ", on a busy machine" } else { "" };
    let title = format!("Total time, relative to one server (BFS-nr){busy}");
    let method = format!(
        "bftfs: medians, with all processes on one machine (CPUs: {cpus}; runs: {runs}; copies of \
         the tree: {copies})."
    );
    let mut pen = Pen { shape, y: 0 };
    let body = html! {
        g font-size="16" font-weight="bold" { (pen.lines(&title, 10)) }
        @for (title, seconds) in groups {
            g font-weight="bold" { (pen.gap().lines(title, 9)) }
            (pen.bars(seconds, shape.longest / most))
        }
        g font-size="12" fill="#444" { (pen.gap().lines(&method, 7)) }
    };
    let (width, height) = (shape.width, pen.y + LINE * 2 / 3);
    Some(html! {
        svg xmlns="http://www.w3.org/2000/svg" width=(width) height=(height)
            viewBox={ "0 0 " (width) " " (height) } font-family="sans-serif" font-size="14" {
            rect width="100%" height="100%" fill="white" {}
            (body)
        }
    })
}

/// Draws a chart line by line.
struct Pen {
    shape: Shape,
    /// The baseline of the last line.
    y: usize,
}

impl Pen {
    fn next_line(&mut self) -> usize {
        self.y += LINE;
        self.y
    }

    fn gap(&mut self) -> &mut Self {
        self.y += LINE / 2;
        self
    }

    /// Draws a text whose letters are about `letter` pixels wide, in as many lines as it needs.
    fn lines(&mut self, text: &str, letter: usize) -> Html {
        let mut lines: Vec<String> = Vec::new();
        for word in text.split_inclusive(' ') {
            match lines.last_mut() {
                Some(line) if (line.len() + word.len()) * letter <= self.shape.width => {
                    line.push_str(word);
                }
                _ => lines.push(word.to_owned()),
            }
        }
        html! { @for line in lines { text x="12" y=(self.next_line()) { (line) } } }
    }

    /// Draws the three bars of a group. That of BFS-nr is `unit` pixels long.
    fn bars(&mut self, seconds: [f64; 3], unit: f64) -> Html {
        let ([.., alone], left) = (seconds, self.shape.left);
        html! {
            @for (at, seconds) in seconds.into_iter().enumerate() {
                @let (y, length) = (self.next_line(), (seconds / alone * unit).round());
                @let [r, g, b] = colour(PAPER[at]);
                text x=(left - 8.0) y=(y) text-anchor="end" { (LABELS[at]) }
                rect x=(left) y=(y - 15) width=(length) height=(LINE - 4)
                    fill=(format!("#{r:02X}{g:02X}{b:02X}")) {}
                text x=(left + length + 8.0) y=(y) {
                    (format!("{seconds:.1} s"))
                    @if let Some(percent) = overhead(seconds, alone).filter(|_| at < 2) {
                        " (" (signed(percent)) ")"
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::clusters::ClusterColumn;

    fn report(groups: &[([&str; 3], [f64; 3])]) -> Value {
        let mut report = json!({});
        for (name, total) in groups.iter().flat_map(|(names, totals)| names.iter().zip(totals)) {
            let column = ClusterColumn::parse(name).expect("a column");
            report["columns"][column.name()] =
                json!({ "total": total, "cache": column.setting().cache });
        }
        report
    }

    #[test]
    fn each_group_is_relative_to_its_own_server_and_the_paper_comes_last() {
        let report = report(&[(PAPER_CLIENT, [16.0, 12.0, 8.0]), (WRITING_BACK, [5.0, 4.4, 4.0])]);
        let svg = draw(&report, WIDE).expect("a chart").into_string();
        let bars = svg.split("<rect x").skip(1).filter_map(|bar| {
            let length = bar.split("width=\"").nth(1)?.split('"').next()?;
            Some(format!("{length}: {}", bar.split("</text>").next()?.rsplit('>').next()?))
        });
        let wanted = [
            ["460: 16.0 s (+100 %)", "345: 12.0 s (+50 %)", "230: 8.0 s"],
            ["288: 5.0 s (+25 %)", "253: 4.4 s (+10 %)", "230: 4.0 s"],
            ["290: 64.5 s (+26 %)", "275: 61.1 s (+20 %)", "230: 51.1 s"],
        ];
        assert_eq!(Vec::from_iter(bars), wanted.concat());
    }

    #[test]
    fn a_busy_machine_is_named_and_a_directory_of_the_user_is_no_column() {
        let mut report = report(&[(PAPER_CLIENT, [3.0, 2.0, 1.0])]);
        for busy in [false, true] {
            report["contention"] = json!({ "busy": busy });
            assert_eq!(
                draw(&report, WIDE).expect("a chart").into_string().contains("busy machine"),
                busy
            );
        }
        report["columns"][PAPER_CLIENT[1]]["cache"] = json!(Setting::UNKNOWN.cache);
        assert!(draw(&report, WIDE).is_none());
    }
}
