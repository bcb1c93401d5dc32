//! The files of reports.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use serde::Serialize;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::machine;
use crate::say;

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

/// The machine, the settings and the results of a run, as `--json` writes them. Each part prints
/// its own [`Table`](super::table::Table) as soon as it is measured.
#[derive(Debug)]
pub struct Report<'a> {
    paths: &'a RunPaths,
    json: Value,
}

impl<'a> Report<'a> {
    /// Begins with a description of the machine.
    ///
    /// # Errors
    /// If one of the paths cannot be used, so that nothing is measured in vain.
    pub fn new(paths: &'a RunPaths) -> Result<Self> {
        paths.check()?;
        Ok(Self { paths, json: json!({"settings": machine::describe()}) })
    }

    /// Records a setting.
    pub fn set(&mut self, name: &str, value: impl Serialize) {
        self.json["settings"][name] = json!(value);
    }

    /// Records the results of a part.
    pub fn add(&mut self, name: &str, results: impl Serialize) {
        self.json[name] = json!(results);
    }

    /// Prints the CPUs that were used, and writes the file if one was asked for.
    pub fn finish(self) -> Result<()> {
        say(machine::pinning());
        self.paths.write(&self.json)
    }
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
