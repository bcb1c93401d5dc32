//! Locks that a mount grants itself, in a directory that is delegated to it.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountGuard, MountMode, MountRequest};
use rustix::process::Signal;

use crate::lab::{Lab, with_cluster};
use crate::locker::Locker;

const EAGAIN: &str = "error 11";
/// Statements or locks that are counted together.
const ROUNDS: u64 = 5;

pub(crate) fn ordered(mount: &MountGuard) -> Result<u64> {
    let count = mount.counters()?.other["operations"]["ordered"].as_u64();
    count.context("a mount counts its operations")
}

/// Repeats some work until it takes no more ordered operations than this. Renewals and the timer of
/// the log add some now and then.
fn takes(mount: &MountGuard, most: u64, mut work: impl FnMut() -> Result<()>) -> Result<()> {
    let mut counts = Vec::new();
    while counts.last().is_none_or(|count| *count > most * ROUNDS) {
        ensure!(counts.len() < 20, "{ROUNDS} take {counts:?} operations, not {most} each");
        let before = ordered(mount)?;
        (0..ROUNDS).try_for_each(|_| work())?;
        counts.push(ordered(mount)? - before);
    }
    println!("{ROUNDS} take {counts:?} operations");
    Ok(())
}

/// The shell of SQLite. It ends with its input.
struct Sqlite(Child, BufReader<ChildStdout>);

impl Sqlite {
    fn open(database: &Path) -> Result<Self> {
        let mut command = Command::new("sqlite3");
        command.arg("-bail").arg(database).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().context("cannot run sqlite3")?;
        let output = BufReader::new(child.stdout.take().context("it is piped")?);
        Ok(Self(child, output))
    }

    /// Runs statements that print this line.
    fn run(&mut self, statements: &str, printed: &str) -> Result<()> {
        writeln!(self.0.stdin.as_mut().context("it is piped")?, "{statements}")?;
        let mut line = String::new();
        self.1.read_line(&mut line)?;
        ensure!(line.trim_end() == printed, "{statements} prints {line:?}");
        Ok(())
    }
}

#[test]
fn a_commit_of_sqlite_orders_only_its_fsyncs_and_names_and_a_query_nothing() {
    with_cluster(4, |lab| {
        // On a busy machine, the timer of the log would send writes before each fsync.
        let mount = lab.mount_with("mnt", MountMode::default(), &["-ocommit=3600"])?;
        for (mode, operations) in [("delete", 5), ("wal", 1)] {
            fs::create_dir(mount.point().join(mode))?;
            let mut db = Sqlite::open(&mount.point().join(mode).join("db"))?;
            db.run(&format!("PRAGMA synchronous=FULL; PRAGMA journal_mode={mode};"), mode)?;
            db.run("CREATE TABLE t(n); SELECT 1;", "1")?;
            takes(&mount, operations, || db.run("INSERT INTO t VALUES(7); SELECT 1;", "1"))?;
            takes(&mount, 0, || db.run("SELECT max(n) FROM t;", "7"))?;
            ensure!(db.0.wait()?.success());
        }
        Ok(())
    });
}

/// A process on one mount has locks that the replicas do not know. One on a mount with these
/// programs is refused them, also if the first mount `is_frozen` until it has lost the delegation.
pub(crate) fn excludes(lab: &Lab, programs: Option<PathBuf>, is_frozen: bool) -> Result<()> {
    let here = lab.mount("here", MountMode::default())?;
    let request = MountRequest::new(&lab.directory("there")?, MountMode::default());
    let there = lab.cluster.mount(&MountRequest { programs, ..request })?;
    fs::create_dir(here.point().join("d"))?;
    let [one, two] = [&here, &there].map(|mount| mount.point().join("d/f"));
    let mut holder = Locker::with(&one);
    takes(&here, 0, || {
        let orders = ["set 3 u 0 0", "flock 3 8", "set 3 w 0 1", "flock 3 6"];
        ensure!(orders.map(|order| holder.ask(order)) == ["ok"; 4]);
        Ok(())
    })?;
    ensure!(holder.ask("set 3 w 5 1") == "ok" && holder.ask("set 3 u 0 1") == "ok");
    if is_frozen {
        here.process().signal(Signal::STOP)?;
    }
    fs::metadata(&two)?;
    let mut other = Locker::with(&two);
    other.tell("set 3 w 5 1");
    let early = other.answer_within(Duration::from_secs(1));
    here.process().signal(Signal::CONT)?;
    ensure!(early.unwrap_or_else(|| other.answer()) == EAGAIN);
    ensure!(other.ask("flock 3 6") == EAGAIN && other.ask("set 3 w 0 1") == "ok");
    ensure!(holder.ask("set 3 w 0 1") == EAGAIN && holder.ask("set 3 u 0 0") == "ok");
    ensure!(other.ask("set 3 w 5 1") == "ok");
    Ok(())
}

#[test]
fn local_locks_exclude_another_mount() {
    with_cluster(4, |lab| excludes(lab, None, false));
}
