//! Two mounts of one cluster at the same time: what returned on one is seen on the other.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountGuard, MountMode};
use rustix::process::Signal;

use crate::effort::rounds;
use crate::lab::{Lab, with_cluster};

const PAIRS: [(MountMode, MountMode); 4] = [
    (MountMode::Strict, MountMode::Strict),
    (MountMode::Relatime, MountMode::Relatime),
    (MountMode::RoLookup, MountMode::RoLookup),
    (MountMode::Strict, MountMode::RoLookup),
];

#[test]
fn what_one_mount_did_the_other_sees_at_once() {
    with_cluster(4, |lab| {
        for (one, two) in PAIRS {
            let one = lab.mount("one", one)?;
            let two = lab.mount("two", two)?;
            contents_are_seen(one.point(), two.point())?;
            contents_are_seen(two.point(), one.point())?;
            names_are_seen(one.point(), two.point())?;
            names_are_seen(two.point(), one.point())?;
            one.unmount()?;
            two.unmount()?;
        }
        Ok(())
    });
}

#[test]
fn of_two_mounts_that_create_one_name_one_wins() {
    with_cluster(4, |lab| {
        let one = lab.mount("one", MountMode::Strict)?;
        let two = lab.mount("two", MountMode::RoLookup)?;
        let winners = thread::scope(|scope| {
            let points = [one.point().to_owned(), two.point().to_owned()];
            points
                .map(|point| scope.spawn(move || create_all(&point)))
                .map(|thread| thread.join().expect("no panic"))
        });
        let [first, second] = winners;
        for (name, (a, b)) in first?.into_iter().zip(second?).enumerate() {
            ensure!(a != b, "name {name}: the first wins: {a}, the second wins: {b}");
        }
        Ok(())
    });
}

/// The kernel locks a directory while its mount waits for the replicas, which may wait until the
/// other mount has dropped what it knows of that directory.
#[test]
fn mounts_that_change_one_directory_finish_and_show_the_same() {
    with_cluster(4, |lab| change_together(lab, |round, _| round < 60).map(drop));
}

mod long {
    use super::{Duration, change_together, nobody_was_blocked, with_cluster};

    #[test]
    fn mounts_that_change_one_directory_never_block_each_other() {
        let seconds = std::env::var("BFTFS_SECONDS").ok().and_then(|seconds| seconds.parse().ok());
        let time = Duration::from_secs(seconds.unwrap_or(15));
        with_cluster(4, |lab| {
            let mounts = change_together(lab, |_, elapsed| elapsed < time)?;
            nobody_was_blocked(lab, &mounts)
        });
    }
}

/// Has four workers on two mounts [`change`] one directory.
fn change_together(
    lab: &Lab,
    goes_on: impl Fn(u32, Duration) -> bool + Copy + Send,
) -> Result<[MountGuard; 2]> {
    let mounts = [lab.mount("one", MountMode::Relatime)?, lab.mount("two", MountMode::Relatime)?];
    let shared = mounts.each_ref().map(|mount| mount.point().join("shared"));
    fs::create_dir(&shared[0])?;
    let workers = || (0..4).zip(shared.iter().cycle());
    let slowest: Result<Vec<Duration>> = thread::scope(|scope| {
        let running: Vec<_> = workers()
            .map(|(worker, directory)| scope.spawn(move || change(directory, worker, goes_on)))
            .collect();
        running.into_iter().map(|thread| thread.join().expect("no panic")).collect()
    });
    let slowest = slowest?.into_iter().max().context("there are workers")?;
    eprintln!("the longest round took {slowest:?}");
    ensure!(names(&shared[0])? == names(&shared[1])?, "both show the same");
    Ok(mounts)
}

/// A mount that cannot answer a recall blocks the other until its lease runs out. Nothing is lost
/// on these links, so only a late answer makes a mount ask again or give a lease up.
fn nobody_was_blocked(lab: &Lab, mounts: &[MountGuard]) -> Result<()> {
    for replica in lab.cluster.status() {
        let promises = &replica.counters.context("replicas answer")?.other["promises"];
        ensure!(promises["run_out"] == 0, "replica {} waited for a lease: {promises}", replica.id);
    }
    for mount in mounts {
        let counters = mount.counters()?;
        let count = |part: &str, name| counters.other[part][name].as_u64().context("a number");
        ensure!(count("cache", "recalls")? > 0, "nothing was recalled from a mount");
        let operations = counters.operations().context("a mount counts its operations")?;
        for (part, name) in [("operations", "retries"), ("cache", "leases_lost")] {
            let count = count(part, name)?;
            eprintln!("{name}: {count} in {operations} operations");
            ensure!(count <= operations / 10, "{name}: {count} in {operations} operations");
        }
    }
    Ok(())
}

/// Makes, moves, lists and removes names while `goes_on` holds of the rounds and the time so far.
/// Returns the time of the longest round.
fn change(
    directory: &Path,
    worker: u32,
    goes_on: impl Fn(u32, Duration) -> bool,
) -> Result<Duration> {
    let (began, mut longest) = (Instant::now(), Duration::ZERO);
    for round in 0.. {
        let start = Instant::now();
        if !goes_on(round, began.elapsed()) {
            break;
        }
        let name = |what: &str| directory.join(format!("{what}-{worker}-{}", round % 50));
        fs::write(name("new"), [7; 100])?;
        fs::rename(name("new"), name("moved"))?;
        ensure!(names(directory)?.iter().any(|found| name("moved").ends_with(found)));
        if round % 3 > 0 {
            fs::remove_file(name("moved"))?;
        }
        longest = longest.max(start.elapsed());
    }
    Ok(longest)
}

fn names(directory: &Path) -> Result<BTreeSet<OsString>> {
    let names = fs::read_dir(directory)?.map(|entry| entry.map(|entry| entry.file_name()));
    Ok(names.collect::<Result<_, _>>()?)
}

/// A stopped mount cannot answer that it dropped what it had cached. Its lease ends, and when it
/// runs again it serves nothing from before.
#[test]
fn a_mount_that_was_stopped_shows_what_others_changed_meanwhile() {
    with_cluster(4, |lab| {
        let writer = lab.mount("one", MountMode::Relatime)?;
        let stopped = lab.mount("two", MountMode::Relatime)?;
        fs::write(writer.point().join("file"), "old")?;
        for _ in 0..3 {
            ensure!(fs::read_to_string(stopped.point().join("file"))? == "old");
        }
        for round in 0..2 {
            stopped.process().signal(Signal::STOP)?;
            let written = fs::write(writer.point().join("file"), format!("new {round}"));
            stopped.process().signal(Signal::CONT)?;
            written.context("others must not wait for ever")?;
            let seen = fs::read_to_string(stopped.point().join("file"))?;
            ensure!(seen == format!("new {round}"), "the mount shows {seen:?}");
        }
        Ok(())
    });
}

/// Tries to create a hundred files; tells which of them were new.
fn create_all(point: &Path) -> Result<Vec<bool>> {
    let mut new = Vec::new();
    for name in 0..100 {
        let path = point.join(format!("race-{name}"));
        match OpenOptions::new().write(true).create_new(true).open(path) {
            Ok(_) => new.push(true),
            Err(error) if error.kind() == ErrorKind::AlreadyExists => new.push(false),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(new)
}

fn contents_are_seen(writer: &Path, reader: &Path) -> Result<()> {
    let name = "contents";
    fs::write(writer.join(name), "first")?;
    // Held open from before the changes.
    let held = File::open(reader.join(name))?;
    for round in 0..rounds(50) {
        let text = format!("round {round} {}", "x".repeat(usize::try_from(round * 797)?));
        fs::write(writer.join(name), &text)?;
        ensure!(fs::read_to_string(reader.join(name))? == text, "round {round}: opened anew");
        let mut bytes = vec![0; text.len() + 1];
        let read = held.read_at(&mut bytes, 0)?;
        ensure!(bytes[..read] == *text.as_bytes(), "round {round}: held open");
        ensure!(held.metadata()?.len() == text.len() as u64, "round {round}: the size");
        ensure!(fs::metadata(reader.join(name))?.len() == text.len() as u64, "round {round}: stat");
    }
    fs::remove_file(writer.join(name))?;
    Ok(())
}

fn names_are_seen(writer: &Path, reader: &Path) -> Result<()> {
    let missing = |name: &str| {
        fs::symlink_metadata(reader.join(name)).is_err_and(|e| e.kind() == ErrorKind::NotFound)
    };
    for round in 0..rounds(20) {
        ensure!(missing("dir"), "round {round}: it is not there yet");
        fs::create_dir(writer.join("dir"))?;
        ensure!(fs::read_dir(reader.join("dir"))?.next().is_none(), "round {round}: it is empty");
        fs::write(writer.join("dir/file"), "")?;
        ensure!(fs::read_dir(reader.join("dir"))?.count() == 1, "round {round}: it is listed");
        fs::rename(writer.join("dir/file"), writer.join("moved"))?;
        ensure!(missing("dir/file") && !missing("moved"), "round {round}: it was moved");
        fs::remove_file(writer.join("moved"))?;
        fs::remove_dir(writer.join("dir"))?;
        ensure!(missing("moved"), "round {round}: it was removed");
    }
    Ok(())
}
