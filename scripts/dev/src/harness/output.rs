//! Reports: their tables and files.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use comfy_table::{CellAlignment, Table, presets};
use serde::Serialize;

/// An empty table with these titles.
pub fn table(titles: impl IntoIterator<Item = impl Into<String>>) -> Table {
    let mut table = Table::new();
    table.load_style(presets::UTF8_FULL_CONDENSED);
    table.set_header(titles.into_iter().map(Into::<String>::into));
    table
}

/// Aligns the columns from `first` on to the right.
pub fn right(mut table: Table, first: usize) -> Table {
    for column in table.column_iter_mut().skip(first) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

/// Fails before the measurements if a report could not be written after them.
pub fn check_writable(file: &Path) -> Result<()> {
    let parent = file.parent().filter(|dir| !dir.as_os_str().is_empty());
    let dir = parent.unwrap_or_else(|| Path::new("."));
    ensure!(dir.is_dir(), "cannot write {}: {} is not a directory", file.display(), dir.display());
    ensure!(!file.is_dir(), "cannot write {}: it is a directory", file.display());
    Ok(())
}

/// Writes a report and prints its path.
pub fn write(file: &Path, text: &str) -> Result<()> {
    fs::write(file, text).with_context(|| format!("cannot write {}", file.display()))?;
    eprintln!("written: {}", file.display());
    Ok(())
}

/// Writes a report as JSON, if a file was asked for.
pub fn write_json(file: Option<&Path>, report: &impl Serialize) -> Result<()> {
    let Some(file) = file else { return Ok(()) };
    write(file, &(serde_json::to_string_pretty(report)? + "\n"))
}
