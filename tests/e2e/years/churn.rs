//! One mount keeps changing a bounded set of files, and short mounts come and go beside it.
//!
//! It makes a million changes on one mount, half of them retained, beside a thousand short mounts.
//! With small caches, the peak memory of that mount and of each replica may be a tenth and 2 MiB
//! higher in the last third than in the middle one, and the number of open files a tenth and 8.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountMode, say};
use procfs::process::Process;

use crate::admin::admin;
use crate::lab::{Lab, with_cluster};

/// One program works in each of these. Half of them are retained: in `logs` the period has always
/// passed, and in `cases` the grace has not.
const PLACES: [&str; 8] =
    ["logs/0", "logs/1", "cases/0", "cases/1", "work/0", "work/1", "work/2", "work/3"];
/// Each place has so many files.
const LIVE_FILES: u64 = 64;
/// A file is made, written, appended to, given a mode, and later removed.
const CHANGES_PER_FILE: u64 = 5;
/// The run is judged in thirds, and reports after each tenth of one.
const REPORTS: u64 = 30;

/// The anonymous memory of a process in KiB, and its open files.
fn usage(pid: u32) -> Result<[u64; 2]> {
    let process = Process::new(pid.try_into()?)?;
    Ok([process.status()?.rssanon.context("no memory")?, process.fd_count()?.try_into()?])
}

/// Names never repeat, so whatever is remembered by name or inode piles up.
fn replace_file(place: &Path, number: u64) -> Result<()> {
    let path = place.join(number.to_string());
    fs::write(&path, format!("{number:0200}"))?;
    let mut file = File::options().append(true).open(&path)?;
    file.write_all(b"\n")?;
    let mut permissions = file.metadata()?.permissions();
    permissions.set_readonly(true);
    file.set_permissions(permissions)?;
    if let Some(old) = number.checked_sub(LIVE_FILES) {
        fs::remove_file(place.join(old.to_string()))?;
    }
    Ok(())
}

/// A session that reads a file in each place and locks and changes one of its own.
fn visit(lab: &Lab, newest: u64) -> Result<()> {
    let mount = lab.mount_with("short", MountMode::default(), &[])?;
    for place in PLACES {
        let path = mount.point().join(place).join(newest.to_string());
        ensure!(
            fs::read_to_string(path)? == format!("{newest:0200}\n"),
            "{place}/{newest} differs"
        );
    }
    let mut own = File::create(mount.point().join("visitor"))?;
    own.lock()?;
    own.write_all(&newest.to_le_bytes())?;
    drop(own);
    mount.unmount()
}

/// The most that each process uses in the last third is about the most of the middle third.
pub(super) fn levels_off(changes: u64, sessions: u64) {
    with_cluster(4, |lab| {
        // Caches of the default sizes could still be filling at the end.
        for id in 0..4 {
            lab.cluster.set_options(id, &["--cache", "16"])?;
            lab.cluster.restart(id)?;
        }
        admin(lab, &["retain", "logs", "--for", "0", "--append-only"])?;
        admin(lab, &["retain", "cases", "--for", "7y", "--append-only", "--grace", "1d"])?;
        let mount = lab.mount_with("long", MountMode::default(), &["--cache-bytes", "8M"])?;
        let places = PLACES.map(|place| mount.point().join(place));
        places.iter().try_for_each(fs::create_dir_all)?;
        let mut pids = lab.cluster.pids();
        pids.push(mount.process().pid().context("it runs")?);

        let files = changes.div_ceil(sessions * CHANGES_PER_FILE * PLACES.len() as u64);
        let (mut samples, start) = (Vec::new(), Instant::now());
        for session in 1..=sessions {
            let numbers = (session - 1) * files..session * files;
            thread::scope(|scope| {
                let work = |place| numbers.clone().try_for_each(|it| replace_file(place, it));
                let all = places.each_ref().map(|place| scope.spawn(move || work(place)));
                all.into_iter().try_for_each(|it| it.join().expect("it does not panic"))
            })?;
            visit(lab, numbers.end - 1)?;
            let sample = pids.iter().map(|pid| usage(*pid)).collect::<Result<Vec<_>>>()?;
            if session % sessions.div_ceil(REPORTS) == 0 {
                let secs = start.elapsed().as_secs();
                say(format_args!("{session} sessions after {secs} s; KiB and files: {sample:?}"));
            }
            samples.push(sample);
        }
        judge(&samples)
    });
}

/// Each sample has the replicas, and then the mount.
fn judge(samples: &[Vec<[u64; 2]>]) -> Result<()> {
    let third = samples.len() / 3;
    let (middle, last) = samples[third..].split_at(third);
    let mut grown = Vec::new();
    for (process, name) in
        (0..4).map(|id| format!("replica {id}")).chain(["mount".into()]).enumerate()
    {
        for (at, what, slack) in [(0, "KiB", 2048), (1, "open files", 8)] {
            let most = |part: &[Vec<[u64; 2]>]| part.iter().map(|it| it[process][at]).max();
            let (before, after) = most(middle).zip(most(last)).context("no samples")?;
            let figures = format!("{name}: {before} {what} in the middle, {after} at the end");
            say(format_args!("{figures}"));
            if after > before + before / 10 + slack {
                grown.push(figures);
            }
        }
    }
    ensure!(grown.is_empty(), "these still grow: {grown:#?}");
    Ok(())
}
