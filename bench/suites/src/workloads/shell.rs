//! Runs the scripts of the workloads.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;

use super::catalog::Workload;
use super::{PREPARE_LIMIT, contents};
use crate::limited::run;

/// Prelude of every script.
const COMMON: &str = include_str!("../../workloads/common.sh");
/// The directory whose contents are compared, if a script creates it.
const KEPT: &str = "keep";
/// Debian's directory for the programs of a PostgreSQL server, which is not in PATH.
const POSTGRES: &str = "/usr/lib/postgresql";

/// The result of a workload in one directory.
#[derive(Debug)]
pub(super) struct Done {
    /// The failure, if there was one.
    pub(super) failure: Option<String>,
    pub(super) seconds: f64,
    /// Throughput, if the running time is fixed.
    pub(super) figure: Option<f64>,
    /// Standard output.
    pub(super) output: String,
    /// Description of the files in the directory `keep`.
    pub(super) files: String,
}

/// The environment of the scripts.
#[derive(Debug)]
pub(super) struct Shell {
    input: PathBuf,
    logs: PathBuf,
    path: OsString,
    full: bool,
}

impl Shell {
    /// Scripts find their input in `input`. Their output goes to `logs`.
    pub(super) fn new(input: &Path, logs: &Path, full: bool) -> Result<Self> {
        let mut folders: Vec<PathBuf> =
            env::split_paths(&env::var_os("PATH").unwrap_or_default()).collect();
        folders.extend(postgres_folders());
        let path = env::join_paths(folders)?;
        Ok(Self { input: input.to_owned(), logs: logs.to_owned(), path, full })
    }

    /// Returns whether a program is available.
    pub(super) fn has(&self, program: &str) -> bool {
        env::split_paths(&self.path).any(|folder| folder.join(program).is_file())
    }

    /// Prepares the input of a workload. Returns the failure, if there was one.
    pub(super) fn prepare(&self, workload: &Workload) -> Result<Option<String>> {
        let log = self.logs.join(format!("{}-prepare", workload.name));
        let finished =
            run(&mut self.command(workload, "prepare", &self.input), &log, PREPARE_LIMIT)?;
        Ok((!finished.success()).then(|| finished.failure_message()))
    }

    /// Runs the workload in `here`, which is also visible as `other`.
    pub(super) fn work(&self, workload: &Workload, here: &Path, other: &Path) -> Result<Done> {
        let figure = self.logs.join("figure");
        let _ = fs::remove_file(&figure);
        let mut command = self.command(workload, "work", here);
        command.env("OTHER", other).env("FIGURE", &figure);
        let limit = Duration::from_secs(workload.seconds[usize::from(self.full)]);
        let finished = run(&mut command, &self.logs.join(workload.name), limit)?;
        let kept = here.join(KEPT);
        let left = if kept.exists() { contents::describe(&kept)? } else { String::new() };
        let figure = fs::read_to_string(&figure).ok().and_then(|text| text.trim().parse().ok());
        Ok(Done {
            failure: (!finished.success()).then(|| finished.failure_message()),
            seconds: finished.took.as_secs_f64(),
            figure,
            output: finished.out()?,
            files: left,
        })
    }

    fn command(&self, workload: &Workload, what: &str, dir: &Path) -> Command {
        let mut bash = Command::new("bash");
        bash.arg("-c").arg(format!("{COMMON}\n{}\n{what}\n", workload.script)).current_dir(dir);
        bash.env("IN", &self.input).env("PATH", &self.path);
        bash.env("FULL", if self.full { "1" } else { "" });
        // Remove the user's settings, so that the work is the same on every machine.
        for name in ["CARGO_TARGET_DIR", "RUSTFLAGS", "MAKEFLAGS", "MFLAGS", "CARGO_BUILD_TARGET"] {
            bash.env_remove(name);
        }
        bash.envs([
            ("LC_ALL", "C.UTF-8"),
            ("TZ", "UTC"),
            ("GIT_CONFIG_GLOBAL", "/dev/null"),
            ("GIT_CONFIG_NOSYSTEM", "1"),
            ("GIT_AUTHOR_NAME", "A"),
            ("GIT_AUTHOR_EMAIL", "a@example.org"),
            ("GIT_COMMITTER_NAME", "C"),
            ("GIT_COMMITTER_EMAIL", "c@example.org"),
            ("GIT_AUTHOR_DATE", "2000-01-01T00:00:00Z"),
            ("GIT_COMMITTER_DATE", "2000-01-01T00:00:00Z"),
        ]);
        bash
    }
}

/// Returns the directories of the server programs of all installed PostgreSQL releases.
fn postgres_folders() -> impl Iterator<Item = PathBuf> {
    let releases = fs::read_dir(POSTGRES).into_iter().flatten().flatten();
    releases.map(|release| release.path().join("bin"))
}
