//! The tables of reports.

use std::fmt;

use comfy_table::{CellAlignment, ContentArrangement, presets};

/// A cell without a figure.
const UNKNOWN: &str = "–";
/// The width of a table whose cells contain sentences.
const TEXT_WIDTH: u16 = 170;

/// Rows that begin with labels, which are followed by figures. It is displayed for a terminal.
#[derive(Clone, Debug, Default)]
pub struct Table {
    /// The titles of all columns.
    pub header: Vec<String>,
    /// The cells below them.
    pub rows: Vec<Vec<String>>,
    /// The columns of labels.
    labels: usize,
}

impl Table {
    /// An empty table with these titles.
    pub fn new(labels: &[&str], figures: impl IntoIterator<Item = impl ToString>) -> Self {
        let header = strings(labels).chain(figures.into_iter().map(|title| title.to_string()));
        Self { header: header.collect(), rows: Vec::new(), labels: labels.len() }
    }

    /// A table without figures, which wraps long cells.
    pub fn of_text<const N: usize>(
        titles: [&str; N],
        rows: impl IntoIterator<Item = [String; N]>,
    ) -> Self {
        let rows = rows.into_iter().map(Vec::from).collect();
        Self { header: strings(&titles).collect(), rows, labels: N }
    }

    /// Adds a row. A figure that is `None` is shown as a dash.
    pub fn row(
        &mut self,
        labels: &[&str],
        figures: impl IntoIterator<Item = impl Into<Option<String>>>,
    ) {
        let figures = figures.into_iter().map(|it| it.into().unwrap_or_else(|| UNKNOWN.to_owned()));
        self.rows.push(strings(labels).chain(figures).collect());
    }
}

fn strings(texts: &[&str]) -> impl Iterator<Item = String> {
    texts.iter().map(|&text| text.to_owned())
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = comfy_table::Table::new();
        table.load_style(presets::UTF8_FULL_CONDENSED);
        table.set_header(&self.header).add_rows(&self.rows);
        for column in table.column_iter_mut().skip(self.labels) {
            column.set_cell_alignment(CellAlignment::Right);
        }
        if self.labels == self.header.len() {
            table.set_content_arrangement(ContentArrangement::Dynamic).set_width(TEXT_WIDTH);
        }
        table.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_left_figures_right_and_unknown_ones_a_dash() {
        let mut table = Table::new(&["step"], ["wall", "CPU"]);
        table.row(&["a"], [Some("1".to_owned()), None]);
        assert_eq!(table.to_string().lines().nth(3), Some("│ a    ┆    1 ┆   – │"));
    }
}
