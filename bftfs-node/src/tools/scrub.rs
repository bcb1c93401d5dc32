//! `bftfs-node scrub`: has a running replica check its store, and tidy its bucket.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bftfs_ops::{OperatorCommand, ask};
use bftfs_store::{ColdReport, ScrubReport};
use serde::Deserialize;

use super::progress::progress_bar;

/// Makes a running replica scrub its store and waits for the result. Returns false if there is
/// damage.
///
/// # Errors
/// If no replica answers, or there is no damage but blocks could not be checked.
pub(crate) fn scrub(socket: &Path, removes_unknown: bool) -> anyhow::Result<bool> {
    if removes_unknown {
        // A scrub may take days, so a refusal must come first.
        ask_of_bucket(socket, OperatorCommand::Status)?;
    }
    let before = Scrubbed::parse(&ask(socket, OperatorCommand::Scrub)?)?;
    let bar = progress_bar("scrubbing");
    let (began, mut has_warned) = (Instant::now(), false);
    let after = loop {
        std::thread::sleep(POLL);
        let now = Scrubbed::parse(&ask(socket, OperatorCommand::Status)?)?;
        bar.set_length(now.scrub.total_bytes);
        bar.set_position(now.scrub.done_bytes.min(now.scrub.total_bytes));
        if now.scrub.finished > before.scrub.requested {
            break now;
        }
        // The figure may still be that of an earlier pass.
        let waited = now.scrub.waited_secs.min(began.elapsed().as_secs());
        let why = now.cold.and_then(|cold| cold.problem).unwrap_or_default();
        let why = why.replace(char::is_control, " ");
        ensure!(
            waited < PATIENCE_SECS,
            "the cold packs cannot be checked: {why}. Try again when the bucket serves them"
        );
        if waited >= QUIET_SECS && !std::mem::replace(&mut has_warned, true) {
            bar.suspend(|| eprintln!("waiting up to five minutes for the bucket: {why}"));
        }
    };
    bar.finish_and_clear();
    let (left, repaired) = (after.damaged(), after.repaired - before.repaired.min(after.repaired));
    // While the pass waits for a bad object, its blocks may be found damaged, and repaired.
    let found = after.scrub.damaged.saturating_sub(after.scrub.refused);
    let found = found.max((left + repaired).saturating_sub(before.damaged()));
    let is_clean = found == 0 && left == 0;
    // A repair that began earlier may have mended blocks before the pass reached them.
    let found = if is_clean { 0 } else { found.max(left + repaired) };
    let read = after.scrub.total_bytes;
    println!(
        "{read} bytes read: {found} blocks are damaged; {repaired} have been repaired since, \
         {left} remain"
    );
    let refused = after.scrub.refused.max(after.refused);
    if refused > 0 {
        println!("{refused} blocks could not be checked, because the bucket has refused them");
    }
    let problem = after.cold.and_then(|cold| cold.problem);
    if let Some(problem) = problem.filter(|_| !is_clean || refused > 0) {
        eprintln!("the bucket still fails: {}", problem.replace(char::is_control, " "));
    }
    ensure!(
        !is_clean || refused == 0,
        "they may be intact: try again when the bucket serves them, or they are repaired"
    );
    match (removes_unknown, is_clean) {
        (true, true) => remove_unknown(socket)?,
        (true, false) => eprintln!("no object was removed: try again when the damage is repaired"),
        (false, _) => {}
    }
    Ok(is_clean)
}

fn remove_unknown(socket: &Path) -> anyhow::Result<()> {
    let request = ask_of_bucket(socket, OperatorCommand::RemoveUnknown)?.unknown.requested + 1;
    loop {
        std::thread::sleep(POLL);
        let now = ask_of_bucket(socket, OperatorCommand::Status)?.unknown;
        if now.finished >= request {
            println!("{} unknown objects were removed", now.removed);
            return now.error.map_or(Ok(()), |why| bail!("others may remain: {why}"));
        }
    }
}

fn ask_of_bucket(socket: &Path, command: OperatorCommand) -> anyhow::Result<ColdReport> {
    let cold = Scrubbed::parse(&ask(socket, command)?)?.cold.filter(|cold| cold.name.is_some());
    cold.context("--remove-unknown needs a replica of this release that runs with --cold")
}

/// Interval at which the progress of scrubbing is read.
const POLL: Duration = Duration::from_millis(200);
/// For how long a bucket may fail before that is said, and before the command gives up.
const QUIET_SECS: u64 = 20;
const PATIENCE_SECS: u64 = 300;

/// The store's part of a replica's status.
#[derive(Deserialize)]
struct Scrubbed {
    damaged: u64,
    #[serde(default)]
    refused: u64,
    repaired: u64,
    scrub: ScrubReport,
    cold: Option<ColdReport>,
}

impl Scrubbed {
    /// The blocks that are known to be damaged.
    fn damaged(&self) -> u64 {
        self.damaged.saturating_sub(self.refused)
    }

    fn parse(line: &str) -> anyhow::Result<Self> {
        #[derive(Deserialize)]
        struct Status {
            store: Scrubbed,
        }
        let status: Status = serde_json::from_str(line).context("the answer is malformed")?;
        Ok(status.store)
    }
}
