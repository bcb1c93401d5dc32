//! Programs on the mounts of clusters that differ only in their release and their snapshots.
//!
//! tar runs on a new mount each time, while the replicas' caches stay warm.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{UpOptions, wait_until};
use bftfs_fs::Operation;
use bftfs_fs::history::{HistoryChange, MANUAL_MAX};

use super::{KEEP_SECS, Options, Part, take};
use crate::andrew::{self, Phase};
use crate::client::Client;
use crate::deployment::{Deployment, Mount};
use crate::figure::{Figure, compare, timed};
use crate::fill::Noise;
use crate::interrupt;

const MOUNT: Mount<'_> = Mount::on("mnt");
const TREE: &str = "tree";
const LOG: &str = "logs/log";
const DIRECTORY_FILES: usize = 50;
const FILE_BYTES: usize = 8 << 10;
const WRITE_BYTES: usize = 4 << 10;
/// The interval of schedules, of which only the first snapshot is wanted.
const EVERY_SECS: u64 = 3650 * 24 * 3600;
/// Time in which replicas take the snapshots that are due.
const PATIENCE: Duration = Duration::from_secs(30);

pub(super) fn measure(options: &Options, figures: &mut Vec<Figure>) -> Result<()> {
    if ![Part::Fsync, Part::Andrew, Part::Tar].into_iter().any(|part| options.has(part)) {
        return Ok(());
    }
    let sources = andrew::choose_tree(options.tree.as_deref())?;
    let (mut cases, mut deployments) = (Vec::new(), Vec::new());
    let old = options.old.as_deref().map(|old| ("old".into(), Some(old), false));
    let kept = format!("{} snapshots", options.snapshots);
    let new = [("no snapshot".into(), None, false), (kept, None, true)];
    for (case, programs, has_snapshots) in old.into_iter().chain(new) {
        eprintln!("setting up: {case}");
        let deployment = set_up(options, programs, has_snapshots)?;
        cases.push(case);
        deployments.push(deployment);
    }
    if options.has(Part::Fsync) {
        figures.extend(writes(options, &cases, &deployments, true)?);
        figures.extend(writes(options, &cases, &deployments, false)?);
    }
    if options.has(Part::Andrew) {
        figures.extend(compare("Andrew, until durable", &cases, options.runs, |run, case| {
            let root = deployments[case].point().join(format!("andrew-{run}"));
            timed(&deployments[case].pids(), || {
                Phase::ALL.into_iter().try_for_each(|phase| phase.run(&sources, &root))?;
                Ok(File::open(&root)?.sync_all()?)
            })
        })?);
    }
    if options.has(Part::Tar) {
        let deployment = deployments.last_mut().expect("the one with snapshots");
        // The first read of a live file changes its atime, which would flatter the snapshot.
        tar(deployment.point(), options.files)?;
        let cases = ["live".into(), format!("oldest of {}", options.snapshots)];
        figures.extend(compare("tar c on a new mount", &cases, options.runs, |_, case| {
            deployment.remount(MOUNT)?;
            let dir = deployment.point().join([".", ".snapshots/0"][case]);
            timed(&deployment.pids(), || tar(&dir, options.files))
        })?);
    }
    Ok(())
}

fn file(deployment: &Deployment, number: usize) -> PathBuf {
    deployment.point().join(format!("{TREE}/{}/{number}", number / DIRECTORY_FILES))
}

/// Starts a cluster and writes the tree. Before each snapshot, whether it is taken or not, another
/// share of the files is written anew: the oldest one has nearly nothing of the live tree.
fn set_up(options: &Options, old: Option<&Path>, has_snapshots: bool) -> Result<Deployment> {
    let programs = old.map(Path::to_owned);
    let mut deployment = Deployment::start(&options.paths.dir, |it| UpOptions { programs, ..it })?;
    deployment.mount(MOUNT)?;
    let (admin, noise) = (Client::connect_as(&deployment, "admin")?, Noise::new(0));
    let write = |path: PathBuf, chunk: usize| -> Result<()> {
        interrupt::check()?;
        fs::create_dir_all(path.parent().expect("it is below the mount point"))?;
        Ok(fs::write(path, noise.chunk(chunk as u64, FILE_BYTES))?)
    };
    write(deployment.point().join(LOG), 0)?;
    (0..options.files).try_for_each(|number| write(file(&deployment, number), number))?;
    for step in 0..options.snapshots {
        for number in (step..options.files).step_by(options.snapshots) {
            write(file(&deployment, number), options.files + number)?;
        }
        deployment.sync()?;
        admin.order(match has_snapshots {
            false => Operation::Null,
            true if step < MANUAL_MAX => take(step),
            true => Operation::ChangeHistory(HistoryChange::Schedule {
                name: step.to_string(),
                every_secs: EVERY_SECS,
                keep_secs: KEEP_SECS,
            }),
        })?;
    }
    let has_all = || admin.history().is_ok_and(|it| it.snapshots.len() >= options.snapshots);
    ensure!(!has_snapshots || wait_until(PATIENCE, has_all), "the schedules take no snapshots");
    Ok(deployment)
}

/// Appends to one file, or overwrites the beginning of one file after the other. That is the worst
/// case: each write copies a block that the snapshots keep, until all files have had their turn.
fn writes(
    options: &Options,
    cases: &[String],
    deployments: &[Deployment],
    append: bool,
) -> Result<Vec<Figure>> {
    let (count, noise) = (options.writes, Noise::new(1));
    let what = format!("{count} × {} and fsync", if append { "append" } else { "overwrite" });
    compare(&what, cases, options.short_runs(), |run, case| {
        let deployment = &deployments[case];
        timed(&deployment.pids(), || {
            for number in run * count..(run + 1) * count {
                let path = match append {
                    true => deployment.point().join(LOG),
                    false => file(deployment, number % options.files),
                };
                let mut file = File::options().write(true).append(append).open(path)?;
                file.write_all(&noise.chunk(number as u64, WRITE_BYTES))?;
                file.sync_all()?;
            }
            Ok(())
        })
    })
}

/// Archives the tree into a pipe: for `/dev/null`, tar(1) would read no contents.
fn tar(dir: &Path, files: usize) -> Result<()> {
    let mut tar = Command::new("tar");
    tar.arg("-C").arg(dir).args(["-cf", "-", TREE]).stdout(Stdio::piped());
    let mut child = tar.spawn().context("cannot run tar")?;
    let copied = io::copy(&mut child.stdout.take().expect("it is piped"), &mut io::sink());
    ensure!(child.wait()?.success(), "{tar:?} failed");
    ensure!(copied? > (files * FILE_BYTES) as u64, "{tar:?} has left out files");
    Ok(())
}
