//! Queries and transactions, by sqlite3(1).

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::thread;
use std::time::Duration;

use super::{HOLD, Tried, finish, list, tried};
use crate::history::{Clock, Failure, Outcome, Span};

/// How long transactions keep their lock before they write, so that recalls and faults meet it.
const HOLDS: [Duration; 4] = [Duration::ZERO, HOLD, HOLD, Duration::from_secs(1)];

/// Runs statements. Returns the numbers that they select.
pub(super) fn sqlite(database: &Path, statements: &str) -> Tried<Outcome> {
    outcome(&tried("sqlite3", shell(database).arg(statements).stdin(Stdio::null()).output())?)
}

/// Adds a row in a transaction.
pub(super) fn commit(database: &Path, id: u32, clock: Clock) -> Tried<Outcome> {
    // Removing the journal commits. SQLite would not report every failure to sync that.
    let directory = tried("open", File::open(database.parent().unwrap_or(database)))?;
    let mut command = shell(database);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut process = tried("sqlite3", command.spawn())?;
    let committed = transact(&mut process, id, clock);
    match (outcome(&tried("sqlite3", process.wait_with_output())?)?, committed) {
        (Outcome::List(_), Some(committed)) => finish(directory, true).map(|()| committed),
        (Outcome::List(_), None) => Err(failure("it ended within the transaction".to_owned())),
        (other, _) => Ok(other),
    }
}

/// Returns `None` if the process ends before it has committed.
fn transact(process: &mut Child, id: u32, clock: Clock) -> Option<Outcome> {
    let mut input = process.stdin.take()?;
    let mut lines = BufReader::new(process.stdout.as_mut()?).lines();
    let mut run = |statement: &str| {
        input.write_all(format!("{statement}\n.print ok\n").as_bytes()).ok()?;
        lines.next()?.ok().map(|_| clock.now())
    };
    let opened = run("")?;
    let start = run("BEGIN IMMEDIATE;")?;
    thread::sleep(HOLDS[id as usize % HOLDS.len()]);
    // This writes the journal, so it returns only after an absence of the mount.
    let end = run(&format!("INSERT INTO t VALUES({id}, randomblob(1500));"))?;
    run("COMMIT;")?;
    Some(Outcome::Committed { waited: start - opened, held: Span { start, end } })
}

fn shell(database: &Path) -> Command {
    let mut command = Command::new("sqlite3");
    command.args(["-bail", "-init", "/dev/null", "-cmd", ".timeout 2000"]).arg(database);
    command
}

fn outcome(output: &Output) -> Tried<Outcome> {
    let text = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    if output.status.success() {
        Ok(list(String::from_utf8_lossy(&output.stdout).lines().filter(|line| *line != "ok")))
    } else if text.contains("database is locked") {
        Ok(Outcome::Busy)
    } else {
        Err(failure(text))
    }
}

fn failure(text: String) -> Failure {
    Failure { call: "sqlite3".to_owned(), errno: None, text }
}
