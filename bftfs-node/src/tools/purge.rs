//! `bftfs-node purge`: has a running replica remove the dead bytes from its packs, its journal and
//! its bucket.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bftfs_fs::REMOVED_FILES_MAX;
use bftfs_host::CheckpointRequests;
use bftfs_node_server::ops::Purging;
use bftfs_ops::{OperatorCommand, ask};
use bftfs_store::{ColdReport, Leftover};
use serde::Deserialize;

use super::former_data;
use super::progress::progress_bar;

const POLL: Duration = Duration::from_millis(200);
/// For how long mounts may take to let removed files go, and anything else to make progress.
const OPEN_PATIENCE: Duration = Duration::from_secs(100);
const PATIENCE: Duration = Duration::from_secs(300);

#[derive(Deserialize)]
struct Status {
    pid: u32,
    checkpoints: CheckpointRequests,
    proofs: Vec<String>,
    store: Store,
    purge: Purging,
}

#[derive(Deserialize)]
struct Store {
    cold: Option<ColdReport>,
}

impl Status {
    fn ask(socket: &Path, begins: bool) -> anyhow::Result<Self> {
        const NEEDS: &str = "`purge` needs a running replica of this release";
        let line = ask(socket, OperatorCommand::Purge { begins }).context(NEEDS)?;
        serde_json::from_str(&line).context(NEEDS)
    }

    /// Whether the store has a checkpoint for each request so far.
    fn is_stored(&self) -> bool {
        let CheckpointRequests { requested, served, seq } = self.checkpoints;
        served >= requested && self.purge.stored_seq >= seq
    }

    /// Whether the bucket was searched for unknown objects since this purge began.
    fn has_searched(&self, request: u64) -> bool {
        self.store.cold.as_ref().is_none_or(|cold| cold.unknown.purge >= request)
    }

    /// The size that the bucket will have when the packs that wait now have gone there.
    fn cold_goal(&self) -> u64 {
        self.store.cold.as_ref().map_or(0, |cold| cold.bytes + cold.waiting_bytes)
    }

    /// Whether the purge waits for the room of packs that are on their way to that `goal`. Later
    /// ones do not count: on a busy replica, some always wait.
    fn awaits_uploads(&self, goal: u64) -> bool {
        let moves =
            |it: &ColdReport| it.bytes < goal && it.waiting_bytes > 0 && it.problem.is_none();
        self.purge.store.awaits == Some(Leftover::NoRoom) && self.store.cold.iter().any(moves)
    }

    fn next(&self, socket: &Path, wants_checkpoint: bool) -> anyhow::Result<Self> {
        if wants_checkpoint {
            ask(socket, OperatorCommand::Checkpoint)?;
        }
        std::thread::sleep(POLL);
        let next = Self::ask(socket, false)?;
        let is_same = next.pid == self.pid && next.checkpoints.served >= self.checkpoints.served;
        ensure!(is_same, "the replica has restarted: run the command again");
        Ok(next)
    }

    /// Waits until the store has all that the cluster has acknowledged.
    fn after_checkpoint(&self, socket: &Path) -> anyhow::Result<Self> {
        let (began, mut now) = (Instant::now(), self.next(socket, true)?);
        while !now.is_stored() {
            ensure!(began.elapsed() < PATIENCE, "{}", describe(Leftover::Checkpoint));
            now = now.next(socket, false)?;
        }
        Ok(now)
    }
}

/// Succeeds if nothing is left.
pub(crate) fn run(socket: &Path, as_json: bool) -> anyhow::Result<ExitCode> {
    let bar = progress_bar("waiting for checkpoints and mounts");
    bar.tick();
    let mut now = Status::ask(socket, false)?.after_checkpoint(socket)?;
    // The contents of a removed file are live until the mounts and later batches have freed them.
    let (began, mut open) = (Instant::now(), now.purge.removed_files.clone());
    while now.purge.has_garbage || !open.is_empty() && began.elapsed() < OPEN_PATIENCE {
        ensure!(began.elapsed() < PATIENCE, "the cluster still frees removed files: try later");
        now = now.next(socket, now.purge.has_garbage && now.is_stored())?;
        if open.len() == REMOVED_FILES_MAX {
            open.clone_from(&now.purge.removed_files);
        }
        let is_partial = now.purge.removed_files.len() == REMOVED_FILES_MAX;
        open.retain(|ino| is_partial || now.purge.removed_files.contains(ino));
    }
    now.after_checkpoint(socket)?;
    now = Status::ask(socket, true)?;
    bar.set_message("purging");
    let (request, mut changed) = (now.purge.store.requested + 1, Instant::now());
    let mut goal = 0;
    let is_done = |now: &Status| now.purge.store.finished >= request;
    let is_over = |now: &Status| now.purge.is_journal_purged && now.has_searched(request);
    while !(is_done(&now) && is_over(&now)) && changed.elapsed() < PATIENCE {
        let is_awaited = now.purge.store.awaits == Some(Leftover::Checkpoint);
        let wants_checkpoint = (is_awaited || !now.purge.is_journal_purged) && now.is_stored();
        let next = now.next(socket, wants_checkpoint)?;
        if next.purge.store != now.purge.store {
            (changed, goal) = (Instant::now(), next.cold_goal());
        } else if next.awaits_uploads(goal) {
            changed = Instant::now();
        }
        now = next;
        bar.set_length(now.purge.store.total_bytes);
        bar.set_position(now.purge.store.done_bytes);
    }
    bar.finish_and_clear();
    let has_searched = now.has_searched(request);
    if let Some(cold) = now.store.cold.as_mut().filter(|_| !has_searched) {
        cold.unknown.error = Some("the bucket does not list its objects".into());
        cold.unknown.is_refused = false;
    }
    // A replica in a container knows its directory by another path.
    let places = [Path::new(&now.purge.data), &socket.with_file_name(".")];
    let former = places.into_iter().filter_map(former_data::count_aside).max();
    if former.is_none() {
        eprintln!("not checked: before-restore-* in the data directory, which is not visible here");
    }
    now.purge.store.left.insert(Leftover::FormerData, former.unwrap_or(0));
    Ok(report(&now, is_done(&now), &open, as_json))
}

/// Says what is left beside the `open` files, and returns the exit status.
fn report(now: &Status, is_done: bool, open: &[u64], as_json: bool) -> ExitCode {
    let (store, cold) = (&now.purge.store, now.store.cold.clone().unwrap_or_default());
    let mut left: BTreeMap<_, _> = store.left.clone();
    left.extend([
        (Leftover::OpenFiles, open.len() as u64),
        (
            Leftover::Evidence,
            now.proofs.iter().filter(|it| it.ends_with("-requests")).count() as u64,
        ),
        (Leftover::Unknown, cold.unknown.objects),
        (Leftover::Journal, (!now.purge.is_journal_purged).into()),
    ]);
    if !is_done {
        left.insert(store.awaits.unwrap_or(Leftover::Bucket), store.undeleted.max(1) as u64);
    }
    left.retain(|_, count| *count > 0);
    // With a key that may not list, a second try would tell no more.
    let is_known = cold.unknown.error.is_none() || cold.unknown.is_refused;
    let (purged, bytes) = (left.is_empty() && is_known, store.done_bytes);
    let status = ExitCode::from(if left.is_empty() { 2 * u8::from(!purged) } else { 1 });
    if as_json {
        let report = serde_json::json!({
            "purged": purged, "visited_bytes": bytes, "left": left, "open_inodes": open,
            "cold_name": cold.name, "listing_error": cold.unknown.error,
        });
        println!("{report}");
        return status;
    }
    left.iter().for_each(|(what, count)| println!("left: {} ({count})", describe(*what)));
    open.iter().for_each(|ino| println!("open: inode {ino}"));
    if let Some(why) = cold.problem.filter(|_| !purged) {
        println!("the bucket fails: {}", why.replace(char::is_control, " "));
    }
    if let Some(why) = cold.unknown.error {
        println!("not checked: unknown objects: {}", why.replace(char::is_control, " "));
    }
    if let Some(name) = cold.name {
        println!("not checked: objects outside {name}/, such as those of a former identity");
    }
    if purged {
        println!("done: packs of {bytes} bytes were rewritten, and no dead bytes are left here");
    } else {
        println!("not done: removed contents may stay there. Then run the command again");
    }
    status
}

fn describe(what: Leftover) -> &'static str {
    match what {
        Leftover::Backup => "packs that a backup or a scrub reads: let it end",
        Leftover::Transfer => "packs that a state transfer may need: let it end",
        Leftover::Damaged => "packs with damaged or refused blocks: see `bftfs-node scrub`",
        Leftover::Bucket => "packs that the bucket does not serve: see `bftfs-node status`",
        Leftover::KeepDead => "dead objects: wait for `keep_dead`, or shorten it",
        Leftover::Unknown => "unknown objects, maybe last copies: see `bftfs-node scrub --help`",
        Leftover::OpenFiles => "removed files that a mount may have open: close them",
        Leftover::Evidence => "requests of a faulty client: see `bftfs-node evidence`",
        Leftover::Checkpoint => "the replica stores no new checkpoint: see `bftfs-node status`",
        Leftover::NoRoom => "packs whose live blocks have no room: free some on the disk",
        Leftover::Undeleted => "packs and objects that could not be deleted: see the log",
        Leftover::Journal => "old segments of the journal: see the log, and the free space",
        Leftover::FormerData => {
            "before-restore-* in the data directory, maybe last copies: remove it"
        }
    }
}
