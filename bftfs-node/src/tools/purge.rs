//! `bftfs-node purge`: has a running replica remove the dead bytes from its packs, its journal and
//! its bucket.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bftfs_fs::REMOVED_FILES_MAX;
use bftfs_host::CheckpointRequests;
use bftfs_node_server::ops::Purging;
use bftfs_ops::{OperatorCommand, ask};
use bftfs_store::{ColdReport, Leftover};
use serde::Deserialize;

use super::progress::progress_bar;
use super::text::plain;

/// The end of `--help`.
pub(crate) const HELP: &str = "It waits for erasures to end, and up to 100 s for mounts to let \
    removed files go. After five minutes without progress it gives up, and the replica goes \
    on. If the replica restarts, run it again. On Amazon S3, the key needs s3:ListBucket and \
    s3:ListBucketVersions. To remove a faulty client's requests, move the files *-requests out \
    of evidence/, and restart the replica.\n\n\
    --json prints `purged`, `left`, `names`, `not_checked`, `open_inodes`, `visited_bytes`, \
    `cold_name` and `listing_error`. `left` counts `open_files`, `backup`, `transfer`, \
    `damaged`, `bucket`, `keep_dead`, `unknown`, `evidence`, `no_room`, `undeleted`, \
    `journal`, `former_data`, `former_names`, `versions`, `snapshots` and `checkpoint`.";
const POLL: Duration = Duration::from_millis(200);
const ATTEMPTS_MAX: usize = 4;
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
        let once = || Ok(serde_json::from_str(&ask(socket, OperatorCommand::Purge { begins })?)?);
        // On a busy machine the command can come so late that the replica sends its plain status.
        let is_late = |it: &anyhow::Result<Self>| {
            it.as_ref().is_err_and(anyhow::Error::is::<serde_json::Error>)
        };
        let found = std::iter::repeat_with(once).take(ATTEMPTS_MAX).find(|it| !is_late(it));
        found.unwrap_or_else(once).context(NEEDS)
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

    /// Waits until erasures have ended, and what was removed by then is freed. Each batch does some
    /// of that.
    fn after_garbage(mut self, socket: &Path) -> anyhow::Result<Self> {
        while self.purge.is_erasing {
            self = self.after_checkpoint(socket)?;
        }
        // The present round may have begun earlier, so the next one has to end too.
        let first = self.purge.garbage_round.unwrap_or(0);
        while self.purge.garbage_round.is_some_and(|it| (first..=first + 1).contains(&it)) {
            self = self.after_checkpoint(socket)?;
        }
        Ok(self)
    }

    /// What changes while the purge gets on, beside the store's report.
    fn progress(&self) -> (Option<u64>, Option<&u64>) {
        (self.store.cold.as_ref().map(|it| it.unknown.pages), self.purge.snapshots.as_ref().err())
    }
}

/// Succeeds if nothing is left. `shared_with` has the cold names of other replicas.
pub(crate) fn run(
    socket: &Path,
    shared_with: &[String],
    as_json: bool,
) -> anyhow::Result<ExitCode> {
    let bar = progress_bar("waiting for checkpoints and mounts");
    bar.tick();
    // An erasure removes further files until it has ended.
    let mut now = Status::ask(socket, false)?.after_checkpoint(socket)?.after_garbage(socket)?;
    // The contents of a removed file are live until the mounts and later batches have freed them.
    let (began, mut open) = (Instant::now(), now.purge.removed_files.clone());
    while !open.is_empty() && began.elapsed() < OPEN_PATIENCE {
        now = now.next(socket, false)?;
        if open.len() == REMOVED_FILES_MAX {
            open.clone_from(&now.purge.removed_files);
        }
        let is_partial = now.purge.removed_files.len() == REMOVED_FILES_MAX;
        open.retain(|ino| is_partial || now.purge.removed_files.contains(ino));
    }
    now.after_garbage(socket)?.after_checkpoint(socket)?;
    now = Status::ask(socket, true)?;
    bar.set_message("purging");
    let (request, mut changed) = (now.purge.store.requested + 1, Instant::now());
    let mut goal = 0;
    let is_done = |now: &Status| now.purge.store.finished >= request;
    let is_over = |now: &Status| {
        now.purge.is_journal_purged && now.has_searched(request) && now.purge.snapshots.is_ok()
    };
    now = now.next(socket, false)?;
    while !(is_done(&now) && is_over(&now)) && changed.elapsed() < PATIENCE {
        let is_awaited = now.purge.store.awaits == Some(Leftover::Checkpoint);
        let wants_checkpoint = (is_awaited || !now.purge.is_journal_purged) && now.is_stored();
        let next = now.next(socket, wants_checkpoint)?;
        if next.purge.store != now.purge.store {
            (changed, goal) = (Instant::now(), next.cold_goal());
        } else if next.awaits_uploads(goal) || next.progress() != now.progress() {
            changed = Instant::now();
        }
        now = next;
        bar.set_length(now.purge.store.total_bytes);
        bar.set_position(now.purge.store.done_bytes);
    }
    bar.finish_and_clear();
    // A replica in a container knows its directory by another path.
    let places = [socket.with_file_name("."), PathBuf::from(&now.purge.data)];
    let data = places.iter().find(|it| it.join("identity").exists());
    let former = data.map_or_else(|| Err(ErrorKind::NotFound.into()), |it| former_data(it));
    let mut findings = Findings::of(&now, request, &open, shared_with);
    match former {
        Ok(all) => findings.name(
            Leftover::FormerData,
            all.iter().map(|it| plain(it.as_os_str().as_encoded_bytes())),
        ),
        Err(why) => findings.unchecked.push(format!(
            "former data in {}: {why}. Run this where the data directory can be read",
            now.purge.data
        )),
    }
    Ok(findings.report(&now, &open, as_json))
}

/// The former data directories at any depth inside a directory.
fn former_data(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in dir.read_dir()? {
        let entry = entry?;
        let name = entry.file_name();
        if !entry.file_type()?.is_dir() || name == "lost+found" {
            continue;
        }
        // A restore of release 0.5.0 moves `identity` last.
        let is_aside = name.as_encoded_bytes().starts_with(b"before-restore-");
        if is_aside || entry.path().join("identity").try_exists()? {
            found.push(entry.path());
        } else {
            found.extend(former_data(&entry.path())?);
        }
    }
    found.sort();
    Ok(found)
}

/// What is left, and what nobody has looked at.
struct Findings {
    left: BTreeMap<Leftover, u64>,
    /// Where that is, for the kinds that have names.
    names: BTreeMap<Leftover, Vec<String>>,
    unchecked: Vec<String>,
}

impl Findings {
    fn name(&mut self, what: Leftover, names: impl Iterator<Item = String>) {
        let names = Vec::from_iter(names);
        if !names.is_empty() {
            self.left.insert(what, names.len() as u64);
            self.names.insert(what, names);
        }
    }

    fn of(now: &Status, request: u64, open: &[u64], shared_with: &[String]) -> Self {
        let (store, cold) = (&now.purge.store, now.store.cold.clone().unwrap_or_default());
        let mut left = store.left.clone();
        let proofs = now.proofs.iter().filter(|it| it.ends_with("-requests"));
        left.extend([
            (Leftover::OpenFiles, open.len() as u64),
            (Leftover::Evidence, proofs.count() as u64),
            (Leftover::Unknown, cold.unknown.objects),
            (Leftover::Journal, (!now.purge.is_journal_purged).into()),
        ]);
        if store.finished < request {
            left.insert(store.awaits.unwrap_or(Leftover::Bucket), store.undeleted.max(1) as u64);
        }
        left.retain(|_, count| *count > 0);
        let silence =
            (!now.has_searched(request)).then(|| "the bucket does not list its objects".into());
        let unchecked = [
            ("unknown objects", silence.or(cold.unknown.error)),
            ("versions and former cold names", store.listing_error.clone()),
            ("snapshots", now.purge.snapshots.is_err().then(|| "the search has not ended".into())),
        ];
        let unchecked =
            unchecked.into_iter().filter_map(|(what, why)| Some(format!("{what}: {}", why?)));
        let mut findings = Self { left, names: BTreeMap::new(), unchecked: unchecked.collect() };
        let is_own = |name: &String| cold.name.as_ref() == Some(name);
        let is_shared = |name: &str| shared_with.iter().any(|it| it.trim_end_matches('/') == name);
        let former = store.cold_names.iter().filter(|it| !is_own(it) && !is_shared(it));
        findings.name(Leftover::FormerNames, former.map(|it| format!("{it}/")));
        let versions = store.versions.keys().filter(|it| is_own(it) || !is_shared(it));
        findings.name(Leftover::Versions, versions.map(|it| format!("{it}/")));
        findings.name(Leftover::Snapshots, now.purge.snapshots.iter().flatten().cloned());
        findings
    }

    /// Says what is left beside the `open` files, and returns the exit status.
    fn report(&self, now: &Status, open: &[u64], as_json: bool) -> ExitCode {
        let Self { left, names, unchecked } = self;
        let (cold, store) = (now.store.cold.clone().unwrap_or_default(), &now.purge.store);
        let (purged, bytes) = (left.is_empty() && unchecked.is_empty(), store.done_bytes);
        let status = ExitCode::from(if left.is_empty() { 2 * u8::from(!purged) } else { 1 });
        if as_json {
            let report = serde_json::json!({
                "purged": purged, "visited_bytes": bytes, "left": left, "names": names,
                "not_checked": unchecked, "open_inodes": open, "cold_name": cold.name,
                "listing_error": cold.unknown.error.as_ref().or(store.listing_error.as_ref()),
            });
            println!("{report}");
            return status;
        }
        for (what, count) in left {
            println!("left: {} ({count})", describe(*what));
            names.get(what).into_iter().flatten().for_each(|name| println!("    {name}"));
        }
        open.iter().for_each(|ino| println!("open: inode {ino}"));
        if let Some(why) = cold.problem.filter(|_| !purged) {
            println!("the bucket fails: {}", why.replace(char::is_control, " "));
        }
        unchecked
            .iter()
            .for_each(|it| println!("not checked: {}", it.replace(char::is_control, " ")));
        if purged {
            println!(
                "done: packs of {bytes} bytes were rewritten, and no dead bytes are left here"
            );
        } else {
            println!("not done: removed contents may stay there. Then run the command again");
        }
        status
    }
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
        Leftover::FormerData => "former data directories, maybe last copies: remove them",
        Leftover::FormerNames => {
            "objects under other cold names, maybe last copies: delete them, or give --shared-with \
             for those of other replicas"
        }
        Leftover::Versions => "deleted objects that the bucket keeps: expire noncurrent versions",
        Leftover::Snapshots => {
            "snapshots with files that were removed and not erased: remove them, or erase those \
             files if they were retained"
        }
    }
}
