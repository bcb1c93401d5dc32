//! Real workloads on a mount, compared with the same work in a local directory.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bftfs_dev::harness::deployment::{Deployment, Mount};
use bftfs_dev::harness::local_disk;
use bftfs_dev::harness::progress::Progress;
use bftfs_dev::harness::report::{Report, RunPaths};
use bftfs_dev::{MountMode, say};
use clap::Args;

use crate::LIKE_A_DISK;

mod catalog;
mod contents;
mod row;
mod shell;

use catalog::{ALL, Workload};
use row::{Row, State};
use shell::{Done, Shell};

/// Time limit for preparing the input of a workload.
const PREPARE_LIMIT: Duration = Duration::from_secs(120);

/// Options of `bftfs-bench workloads`.
#[derive(Debug, Args)]
pub struct WorkloadsOptions {
    /// Run only these workloads
    #[arg(long, value_name = "NAME,NAME", value_delimiter = ',', value_parser = catalog::find)]
    only: Vec<&'static Workload>,
    /// Leave these workloads out
    #[arg(long, value_name = "NAME,NAME", value_delimiter = ',', value_parser = catalog::find)]
    skip: Vec<&'static Workload>,
    /// Run the full amount of work instead of a few minutes in total
    #[arg(long)]
    full: bool,
    /// Interleaved runs of each workload; medians are reported
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1000))]
    runs: u16,
    /// How the mounts execute reads
    #[arg(long, value_enum, default_value_t)]
    mode: MountMode,
    /// Mount with -o write_behind
    #[arg(long)]
    write_behind: bool,
    /// Print the required Debian packages and programs in the format of scripts/install
    #[arg(long)]
    list_packages: bool,
    /// Print the available workloads
    #[arg(long)]
    list: bool,
    #[command(flatten)]
    paths: RunPaths,
}

impl WorkloadsOptions {
    fn chosen(&self) -> Vec<&'static Workload> {
        let mut chosen =
            if self.only.is_empty() { ALL.iter().collect() } else { self.only.clone() };
        chosen.retain(|workload| self.skip.iter().all(|skipped| skipped.name != workload.name));
        chosen
    }
}

/// Runs the workloads, prints a table of the results and writes the report. `write_lua` writes the
/// sources of Lua, which the workloads use, to a new directory.
///
/// # Errors
/// If the set-up fails, or a workload fails.
pub fn run(options: &WorkloadsOptions, write_lua: fn(&Path) -> Result<()>) -> Result<()> {
    let chosen = options.chosen();
    if options.list {
        let list = chosen.iter().map(|workload| format!("{}: {}", workload.name, workload.about));
        list.for_each(say);
        return Ok(());
    }
    if options.list_packages {
        catalog::packages(&chosen).iter().for_each(say);
        return Ok(());
    }
    let mut report = Report::new(&options.paths)?;
    let workspace = Workspace::new(options, write_lua)?;
    report.set("mode", options.mode.name());
    report.set("write_behind", options.write_behind);
    report.set("full", options.full);
    report.set("runs", options.runs);
    report.set("local", local_disk::file_system(&workspace.local));
    let mut rows = BTreeMap::new();
    let progress = Progress::new(chosen.len());
    for workload in chosen {
        progress.begin(workload.name);
        let row = workspace.work(workload, options.runs)?;
        progress.end(&format!("{}: {}", workload.name, row.summary()));
        rows.insert(workload.name, row);
    }
    workspace.close()?;
    drop(progress);
    let failed = row::print(&rows);
    report.add("workloads", rows);
    report.finish()?;
    ensure!(failed.is_empty(), "failed: {}", failed.join(", "));
    Ok(())
}

/// The directories for the workloads: a local one, and one of a cluster with two mounts.
#[derive(Debug)]
struct Workspace {
    points: [PathBuf; 2],
    local: PathBuf,
    shell: Shell,
    deployment: Deployment,
}

impl Workspace {
    /// Starts a cluster and mounts it.
    fn new(options: &WorkloadsOptions, write_lua: fn(&Path) -> Result<()>) -> Result<Self> {
        let mut deployment = Deployment::start(&options.paths.dir, |defaults| defaults)?;
        let input = deployment.cluster.directory("input")?;
        write_lua(&input.join("lua"))?;
        let shell = Shell::new(&input, &deployment.cluster.directory("logs")?, options.full)?;
        let behind = options.write_behind.then_some("-owrite_behind");
        let arguments = &Vec::from_iter([LIKE_A_DISK].into_iter().chain(behind));
        let mount = Mount { mode: options.mode, arguments, ..Mount::on("mnt") };
        let points =
            [deployment.mount(mount)?, deployment.mount(Mount { name: "mnt-other", ..mount })?];
        for point in &points {
            fs::set_permissions(point, fs::Permissions::from_mode(0o755))?;
        }
        let local = deployment.cluster.directory("local")?;
        Ok(Self { points, local, shell, deployment })
    }

    /// Runs one workload in both directories in turn, `runs` times or until it fails.
    fn work(&self, workload: &Workload, runs: u16) -> Result<Row> {
        let missing = workload.missing(&self.shell);
        if !missing.is_empty() {
            return Ok(Row::none(State::Missing, missing.join(", ")));
        }
        let [one, two] = self.points.each_ref().map(PathBuf::as_path);
        let mut unsupported = Vec::new();
        for feature in workload.wants {
            if !feature.is_supported(one, two)? {
                unsupported.push(feature.name());
            }
        }
        if !unsupported.is_empty() {
            return Ok(Row::none(State::Unsupported, unsupported.join(", ")));
        }
        if let Some(failure) = self.shell.prepare(workload)? {
            return Ok(Row::none(State::Failed, format!("the preparation failed: {failure}")));
        }
        let [local, mounted] = [[self.local.as_path(); 2], [one, two]];
        let mut pairs = Vec::new();
        for _ in 0..runs {
            let pair = [self.work_in(workload, local)?, self.work_in(workload, mounted)?];
            if let Err(error) = compare(&pair) {
                return Ok(Row::timed(State::Failed, error.to_string(), &[pair]));
            }
            pairs.push(pair);
            // The replicas would otherwise remove the files during the next local run.
            fs::File::open(one)?.sync_all()?;
        }
        Ok(Row::timed(State::Passed, String::new(), &pairs))
    }

    /// Runs a workload in a new directory, which is visible at two paths, and removes the
    /// directory.
    fn work_in(&self, workload: &Workload, paths: [&Path; 2]) -> Result<Done> {
        let [here, other] = paths.map(|path| path.join(workload.name));
        fs::create_dir(&here)?;
        // Some programs refuse to work in a directory of another user.
        chown(&here, Some(0), Some(0))?;
        let done = self.shell.work(workload, &here, &other);
        let removed = fs::remove_dir_all(&here);
        let mut done = done?;
        if let Err(error) = removed {
            done.failure.get_or_insert_with(|| format!("its files cannot be removed: {error}"));
        }
        Ok(done)
    }

    fn close(mut self) -> Result<()> {
        self.deployment.unmount()?;
        self.deployment.cluster.down()
    }
}

/// Compares the results of the same work.
fn compare([local, mounted]: &[Done; 2]) -> Result<()> {
    if let Some(failure) = &local.failure {
        bail!("it also fails in the local directory: {failure}");
    }
    if let Some(failure) = &mounted.failure {
        bail!("{failure}");
    }
    contents::ensure_same("the output", &local.output, &mounted.output)?;
    contents::ensure_same("the resulting tree", &local.files, &mounted.files)
}
