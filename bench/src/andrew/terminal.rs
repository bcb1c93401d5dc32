//! The report as text for the terminal.

use super::report::Report;
use super::table::{self, Detail, Sheet};
use crate::{guarantees, output};

/// Draws all tables, each below its conclusions, and then the remarks.
pub(crate) fn render(report: &Report, detail: Detail) -> String {
    let mut lines = Vec::new();
    for sheet in table::sheets(report, detail) {
        let table = draw(&sheet);
        lines.extend([String::new(), sheet.title]);
        lines.extend(sheet.answers.into_iter().chain([table]).chain(sheet.notes));
    }
    lines.push(String::new());
    lines.extend(table::remarks(report));
    lines.join("\n")
}

fn draw(sheet: &Sheet) -> String {
    if sheet.header == guarantees::TITLES {
        return guarantees::draw(&sheet.lines);
    }
    let mut table = output::table(sheet.header.clone());
    table.add_rows(sheet.lines.clone());
    output::right(table, 1).to_string()
}
