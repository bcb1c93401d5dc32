//! Reports: their tables and files.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use comfy_table::{CellAlignment, Table, presets};
use serde::Serialize;
use tempfile::TempDir;

/// Where a benchmark or a suite keeps its data and writes its report.
#[derive(Debug, Args, Serialize)]
pub struct RunPaths {
    /// Data directory of the servers, on a disk
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    pub dir: PathBuf,
    /// Write the report as JSON
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
}

impl RunPaths {
    /// Fails before the measurements if one of them cannot be used.
    pub fn check(&self) -> Result<()> {
        ensure!(self.dir.is_dir(), "--dir {}: that is not a directory", self.dir.display());
        self.json.as_deref().map_or(Ok(()), check_writable)
    }

    /// Makes the directory of a run.
    pub fn temporary(&self) -> Result<TempDir> {
        let dir = tempfile::Builder::new().prefix("bftfs-bench-").tempdir_in(&self.dir);
        dir.with_context(|| format!("--dir {}: cannot make a directory there", self.dir.display()))
    }

    /// Writes a report as JSON, if a file was asked for.
    pub fn write(&self, report: &impl Serialize) -> Result<()> {
        let Some(file) = &self.json else { return Ok(()) };
        write(file, &(serde_json::to_string_pretty(report)? + "\n"))
    }
}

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
