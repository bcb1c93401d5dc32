//! Real workloads, beside a local directory or beside an earlier release.

use std::path::{Path, PathBuf};

use anyhow::Result;
use bftfs_suites::workloads::{self, WorkloadsOptions, Workspace};
use clap::Args;
use serde_json::json;

use crate::andrew::Tree;
use crate::clusters::check_old;
use crate::figure::{self, compare_quantities, timed};

const QUANTITIES: [&str; 3] = ["wall seconds", "CPU seconds", "the mounts' received bytes"];
const NOTES: &str =
    "CPU time is of four replicas and two mounts. Costs include removing the files.";

/// Options of `bftfs-bench workloads`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    suite: WorkloadsOptions,
    /// Compare costs with the programs of an earlier release in DIR, not with a local directory
    #[arg(long, value_name = "DIR")]
    old: Option<PathBuf>,
}

/// Runs the workloads, prints their table and writes its file.
pub(crate) fn run(Options { suite, old }: &Options) -> Result<()> {
    let write_lua = |dir: &Path| Tree::lua().write(dir);
    let Some(old) = old.as_deref().filter(|_| !suite.only_lists()) else {
        return workloads::run(suite, write_lua);
    };
    check_old(old)?;
    let start = |folder| Workspace::new(suite, folder, write_lua);
    let (spaces, cases) = ([start(Some(old))?, start(None)?], ["old", "new"].map(String::from));
    let (mut figures, runs) = (Vec::new(), suite.runs.into());
    for name in suite.names() {
        let jobs = [spaces[0].job(name)?, spaces[1].job(name)?];
        figures.extend(compare_quantities([name], QUANTITIES, &cases, runs, |_, case| {
            let before = spaces[case].received_bytes()?;
            let [wall, cpu] = timed(&spaces[case].pids(), &jobs[case])?;
            Ok(vec![[wall, cpu, (spaces[case].received_bytes()? - before) as f64]])
        })?);
    }
    let options = json!({ "old": old, "runs": runs, "full": suite.full, "size": suite.size });
    figure::report(&figures, NOTES, &options, &suite.paths)
}
