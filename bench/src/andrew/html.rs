//! The report as a self-contained HTML page: charts, tables and the settings.

use anyhow::{Result, anyhow};
use maud::{DOCTYPE, Html, html};
use plotters::prelude::*;
use serde_json::Value;

use super::chart::{NARROW, READ_ONLY_IN_STRICT, WIDE, colour, draw};
use super::report::{Report, rows};
use super::table::{self, Detail};
use crate::table::Table;

/// In CSS pixels: the width of a panel without its labels, and that of a letter in them.
const PANEL_WIDTH: u32 = 280;
const LETTER_WIDTH: u32 = 8;
/// The height of a panel, and of each bar in it.
const PANEL_HEIGHT: u32 = 90;
const BAR_HEIGHT: u32 = 20;

const STYLE: &str = "body{font:16px/1.5 system-ui,sans-serif;margin:2rem auto;max-width:80rem;\
    padding:0 1rem}table{border-collapse:collapse;display:block;overflow-x:auto}\
    td,th{padding:.3rem .8rem;border-bottom:1px solid #ccc;text-align:right}\
    td:first-child,th:first-child{text-align:left}\
    .note{margin:.3rem 0;color:#444;white-space:pre-line}\
    svg{max-width:100%;height:auto}dt{font-weight:bold}dd{margin:0 0 .4rem 1rem}\
    td span{white-space:nowrap}dd,.note{overflow-wrap:anywhere}.narrow{display:none}\
    @media(max-width:40rem){body{margin:1rem auto;padding:0 .5rem}table{font-size:11px}\
    td,th{padding:.3rem .15rem}.wide{display:none}.narrow{display:block}}";

/// Renders the page.
///
/// # Errors
/// If the chart cannot be drawn.
pub(crate) fn render(report: &Report) -> Result<String> {
    let json = serde_json::to_value(report)?;
    let opening = draw(&json, WIDE).zip(draw(&json, NARROW));
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width,initial-scale=1";
                title { "bftfs: Andrew benchmark" }
                style { (Html::from_already_escaped_const(STYLE)) }
            }
            body {
                h1 { "Andrew benchmark" }
                p {
                    "Median seconds to make directories, and to copy, stat, read and compile a "
                    "source tree. Lower is better. BFS-nr is the same server without replication."
                }
                @if let Some((wide, narrow)) = &opening {
                    div.wide { (wide) }
                    div.narrow { (narrow) }
                }
                (section(report)?)
                @if opening.is_some() { p { (READ_ONLY_IN_STRICT) } }
            }
        }
    };
    Ok(page.into_string())
}

fn section(report: &Report) -> Result<Html> {
    let charts = charts(report)?;
    Ok(html! {
        @if let Some(network) = report.settings.get("network") {
            p { "Network of bftfs: " (setting(network)) }
        }
        @for sheet in table::sheets(report, Detail::Full) {
            h2 { (sheet.title) }
            @for line in &sheet.answers { p { strong { (line) } } }
            (table(&sheet.table))
            @for line in &sheet.notes { p.note { (line) } }
        }
        @for line in table::remarks(report) { p { (line) } }
        (charts)
        h2 { "How it was measured" }
        (settings(report))
    })
}

fn table(table: &Table) -> Html {
    html! {
        table {
            thead { tr { @for title in &table.header { th { (title) } } } }
            tbody {
                @for line in &table.rows {
                    tr { @for cell in line { td { (cell_in_words(cell)) } } }
                }
            }
        }
    }
}

/// A narrow cell may break before a bracket, but not within it.
fn cell_in_words(cell: &str) -> Html {
    match cell.find('(').map(|at| cell.split_at(at)) {
        Some((before, bracket)) => html! { (before) span { (bracket) } },
        None if cell.ends_with('%') => html! { span { (cell) } },
        None => html! { (cell) },
    }
}

fn settings(report: &Report) -> Html {
    html! {
        dl {
            @for (name, value) in &report.settings {
                dt { (name) }
                dd { (setting(value)) }
            }
            dt { "result of every run" }
            dd {
                (report.result.files) " files and " (report.result.dirs)
                " directories per copy, digest " code { (report.result.digest) }
            }
        }
    }
}

fn setting(value: &Value) -> Html {
    match value {
        Value::String(text) => html! { (text) },
        Value::Object(parts) => html! {
            @for (name, part) in parts { (name) ": " (setting(part)) br; }
        },
        value => html! { (value.to_string()) },
    }
}

/// Draws a chart for each comparison, and one of all columns unless those show them all.
fn charts(report: &Report) -> Result<Html> {
    let mut charts = Vec::new();
    for comparison in report.shown() {
        let bars: Vec<_> = comparison.labels.into_iter().zip(comparison.columns).collect();
        charts.push((comparison.question, chart(report, &bars)?, None));
    }
    if !report.uncompared().is_empty() {
        let names: Vec<_> = report.order.iter().map(String::as_str).collect();
        let bars: Vec<_> = names.iter().map(|name| (*name, *name)).collect();
        charts.push(("All columns", chart(report, &bars)?, report.unlike(&names)));
    }
    Ok(html! {
        @for (title, chart, note) in charts {
            h2 { "Chart: " (title) }
            @if let Some(note) = note { p.note { (note) } }
            (Html::from_already_escaped(chart))
        }
    })
}

/// Draws a panel for each row of the table, each with its own scale, as SVG. `bars` are the labels
/// and the names of the columns.
fn chart(report: &Report, bars: &[(&str, &str)]) -> Result<String> {
    let mut svg = String::new();
    let letters = bars.iter().map(|(label, _)| label.len()).max().unwrap_or_default();
    let width = PANEL_WIDTH + u32::try_from(letters + 1)? * LETTER_WIDTH;
    let size = (width, PANEL_HEIGHT + u32::try_from(bars.len())? * BAR_HEIGHT);
    for row in rows() {
        let mut one = String::new();
        panel(report, bars, row, &SVGBackend::with_string(&mut one, size).into_drawing_area())
            .map_err(|e| anyhow!("cannot draw the chart of {row}: {e}"))?;
        // An XML declaration is not allowed inside an HTML page.
        svg.extend(one.find("<svg").map(|start| &one[start..]));
    }
    Ok(svg)
}

type Area<'a> = DrawingArea<SVGBackend<'a>, plotters::coord::Shift>;

fn panel(
    report: &Report,
    bars: &[(&str, &str)],
    row: &str,
    area: &Area<'_>,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    area.fill(&WHITE)?;
    let mut bars: Vec<(&str, f64, &str)> = bars
        .iter()
        .filter_map(|&(label, name)| Some((label, report.columns.get(name)?.time(row)?, name)))
        .collect();
    // The axis grows upwards, but the table's first column belongs at the top.
    bars.reverse();
    let count = i32::try_from(bars.len())?;
    let top = bars.iter().map(|(_, seconds, _)| *seconds).fold(f64::MIN_POSITIVE, f64::max);
    let mut chart = ChartBuilder::on(area)
        .caption(row, ("sans-serif", 18))
        .margin(10)
        .set_label_area_size(LabelAreaPosition::Left, area.dim_in_pixel().0 - PANEL_WIDTH)
        .set_label_area_size(LabelAreaPosition::Bottom, 30)
        .build_cartesian_2d(0.0..top * 1.15, (0..count - 1).into_segmented())?;
    chart
        .configure_mesh()
        .disable_y_mesh()
        .light_line_style(TRANSPARENT)
        .x_labels(4)
        .label_style(("sans-serif", 15))
        // Rounded, or three steps of 0.05 would be 0.15000000000000002.
        .x_label_formatter(&|seconds| format!("{} s", (seconds * 1e9).round() / 1e9))
        .y_labels(bars.len())
        .y_label_formatter(&|segment| match segment {
            SegmentValue::CenterOf(index) => usize::try_from(*index)
                .ok()
                .and_then(|index| bars.get(index))
                .map_or(String::new(), |(name, ..)| (*name).to_owned()),
            SegmentValue::Exact(_) | SegmentValue::Last => String::new(),
        })
        .draw()?;
    chart.draw_series((0..count).zip(&bars).map(|(index, (_, seconds, name))| {
        let [r, g, b] = colour(name);
        let (from, to) = (SegmentValue::Exact(index), SegmentValue::Exact(index + 1));
        let mut bar = Rectangle::new([(0.0, from), (*seconds, to)], RGBColor(r, g, b).filled());
        bar.set_margin(3, 3, 0, 0);
        bar
    }))?;
    Ok(area.present()?)
}
