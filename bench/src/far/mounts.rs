//! Many mounts of one cluster on the loopback interface.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountGuard, say};
use serde::Serialize;

use super::Options;
use super::limit::POLL;
use super::tcp::join;
use crate::deployment::{Deployment, Mount};
use crate::figure::turns;
use crate::progress::Progress;
use crate::stats::median;
use crate::table::Table;
use crate::{bytes, interrupt, procstat};

/// The most mounts. Each is a process.
pub(super) const MOUNTS_MAX: i64 = 1000;
/// The size of each file.
const FILE_BYTES: usize = 2000;
/// The name and the option of each kind of mount that puts files into a directory.
const KINDS: [(&str, Option<&str>); 2] = [("default", None), ("cache=read", Some("-ocache=read"))];

fn client(number: u16) -> String {
    format!("user{number}")
}

/// Replaces the mounts by `count` fresh ones, each a client of its own.
fn remount(deployment: &mut Deployment, count: u16, option: Option<&str>) -> Result<()> {
    deployment.unmount()?;
    (0..count).try_for_each(|number| {
        deployment.space().check()?;
        let client = client(number);
        deployment.mount(Mount { arguments: option.as_slice(), ..Mount::by(&client) }).map(drop)
    })
}

fn contents(name: &str) -> Vec<u8> {
    name.bytes().cycle().take(FILE_BYTES).collect()
}

fn compare(dir: &Path, name: &str) -> Result<()> {
    interrupt::check()?;
    let path = dir.join(name);
    let read = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(read == contents(name), "{} differs from what was written", path.display());
    Ok(())
}

/// Returns the median of one figure of `samples`.
fn middle<T>(samples: &[T], figure: impl Fn(&T) -> f64) -> f64 {
    median(&samples.iter().map(figure).collect::<Vec<_>>()).unwrap_or(f64::NAN)
}

/// What some mounts together put into one directory in one round.
#[derive(Debug, Serialize)]
pub(super) struct Dropped {
    files: usize,
    seconds: f64,
    operations: u64,
}

/// Measures mounts that put files into one directory, and prints the table. Returns the rounds by
/// the kind and number of mounts.
///
/// # Errors
/// If a call fails, or a file is missing or differs.
pub(super) fn drops(options: &Options) -> Result<[BTreeMap<u16, Vec<Dropped>>; 2]> {
    let most = options.mounts.iter().copied().max().unwrap_or(1);
    let mut deployment = options.deploy(None, (0..most).map(client), None)?;
    let cases = Vec::from_iter(options.mounts.iter().flat_map(|count| [(*count, 0), (*count, 1)]));
    let (rounds, time) = (usize::from(options.rounds), Duration::from_secs(options.seconds.into()));
    let progress = Progress::new(rounds * cases.len());
    let mut results: [BTreeMap<u16, Vec<Dropped>>; 2] = Default::default();
    for (round, case) in turns(rounds, cases.len()) {
        let (count, kind) = cases[case];
        let (name, option) = KINDS[kind];
        let label = format!("mounts {}/{rounds}: {count} in one directory, {name}", round + 1);
        progress.begin(&label);
        let dropped =
            drop_together(&mut deployment, count, option, &format!("{round}-{case}"), time);
        let dropped = dropped.with_context(|| label.clone())?;
        progress.end(&format!("{label}: {} files", dropped.files));
        results[kind].entry(count).or_default().push(dropped);
    }
    drop(progress);
    let mut table = Table::new(&["mounts in one directory"], ["files/s", "operations per file"]);
    for ((name, _), results) in KINDS.iter().zip(&results) {
        for (count, rounds) in results {
            let rate = middle(rounds, |it| it.files as f64 / it.seconds);
            let cost = middle(rounds, |it| it.operations as f64 / it.files as f64);
            table.row(&[&format!("{name}, {count}")], [format!("{rate:.0}"), format!("{cost:.1}")]);
        }
    }
    say(table);
    Ok(results)
}

/// Has `count` fresh mounts put files into the new directory `name`, and compares them on another.
fn drop_together(
    deployment: &mut Deployment,
    count: u16,
    option: Option<&str>,
    name: &str,
    time: Duration,
) -> Result<Dropped> {
    remount(deployment, count, option)?;
    fs::create_dir(deployment.point().join(name))?;
    let (before, start) = (deployment.operations()?, Instant::now());
    let names = thread::scope(|scope| {
        let spawn = |(number, mount): (usize, &MountGuard)| {
            let dir = mount.point().join(name);
            scope.spawn(move || drop_files(&dir, number, start + time))
        };
        let threads: Vec<_> = deployment.mounts().iter().enumerate().map(spawn).collect();
        threads.into_iter().map(join).collect::<Result<Vec<_>>>()
    });
    let (seconds, names) = (start.elapsed().as_secs_f64(), names?.concat());
    let operations = deployment.operations()? - before;
    remount(deployment, 1, None)?;
    let dir = deployment.point().join(name);
    let there = fs::read_dir(&dir)?.count();
    ensure!(there == names.len(), "{} files were written, but {there} are there", names.len());
    names.iter().try_for_each(|name| compare(&dir, name))?;
    Ok(Dropped { files: names.len(), seconds, operations })
}

/// Puts files into `dir` until `end`, each under a temporary name first. Returns their names.
fn drop_files(dir: &Path, writer: usize, end: Instant) -> Result<Vec<String>> {
    let mut names = Vec::new();
    while Instant::now() < end {
        interrupt::check()?;
        let name = format!("{writer}-{}", names.len());
        let temporary = dir.join(format!("{name}.tmp"));
        let put = || {
            let mut file = File::create_new(&temporary)?;
            file.write_all(&contents(&name))?;
            file.sync_all()?;
            drop(file);
            fs::rename(&temporary, dir.join(&name))
        };
        put().with_context(|| format!("cannot write and rename {}", temporary.display()))?;
        names.push(name);
    }
    Ok(names)
}

/// What the primary of an idle cluster uses in one round.
#[derive(Debug, Serialize)]
pub(super) struct Idle {
    cpu_ms_per_second: f64,
    resident_bytes: u64,
}

/// Measures the primary of a new cluster without sessions and with idle ones, and prints the table.
/// Returns the rounds by the number of sessions. They are not interleaved: a process does not
/// return all memory that it has freed.
///
/// # Errors
/// If a mount fails, or the replica ends.
pub(super) fn idle(options: &Options) -> Result<BTreeMap<u16, Vec<Idle>>> {
    const NAME: &str = "shared";
    let mut deployment = options.deploy(None, (0..options.sessions).map(client), None)?;
    let pid = deployment.pid(0)?;
    let progress = Progress::new(2 * usize::from(options.rounds));
    let watch = |sessions: u16| {
        let round = |round| {
            let label = format!("mounts {round}/{}: {sessions} idle sessions", options.rounds);
            progress.begin(&label);
            usage(pid, options.idle).inspect(|_| progress.end(&label))
        };
        (1..=options.rounds).map(round).collect::<Result<Vec<_>>>().map(|all| (sessions, all))
    };
    let without = watch(0)?;
    progress.begin(&format!("mounting {} times", options.sessions));
    remount(&mut deployment, 1, None)?;
    fs::write(deployment.point().join(NAME), contents(NAME))?;
    remount(&mut deployment, options.sessions, None)?;
    let read = || deployment.mounts().iter().try_for_each(|mount| compare(mount.point(), NAME));
    read()?;
    let results = BTreeMap::from([without, watch(options.sessions)?]);
    read().context("a mount did not survive being idle")?;
    drop(progress);
    let mut table = Table::new(&["idle sessions"], ["primary's CPU, ms/s", "resident memory"]);
    for (sessions, rounds) in &results {
        let cpu = middle(rounds, |it| it.cpu_ms_per_second);
        let memory = middle(rounds, |it| it.resident_bytes as f64);
        table.row(&[&sessions.to_string()], [format!("{cpu:.2}"), bytes::show(memory)]);
    }
    say(table);
    Ok(results)
}

/// Watches the process `pid` for `time`.
fn usage(pid: u32, time: Duration) -> Result<Idle> {
    let (before, start) = (procstat::cpu_time(&[pid])?, Instant::now());
    while start.elapsed() < time {
        interrupt::check()?;
        thread::sleep(POLL);
    }
    let used = procstat::cpu_time(&[pid])?.saturating_sub(before);
    let cpu_ms_per_second = 1e3 * used.div_duration_f64(start.elapsed());
    Ok(Idle { cpu_ms_per_second, resident_bytes: procstat::memory(pid)?.0 })
}
