//! Making a backup beside a running replica.

use std::collections::HashSet;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bftfs_net::ClusterFile;
use bftfs_ops::{OperatorCommand, ask};
use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::directory::Directory;
use super::packs::blocks_of;
use super::summary::Summary;
use crate::certified::Certified;
use crate::certifier::CheckpointRequests;
use crate::data::Owner;
use crate::store::{Pinned, PinnedBlocks};
use crate::tools::progress_bar;

/// Interval at which the replica and its store are looked at.
const POLL: Duration = Duration::from_millis(50);

const STOPPED: &str = "a backup needs a running replica, because a quorum has to sign it. For a \
                       stopped one there is `bftfs-node export`, whose archive is not signed";
const DAMAGED: &str = "the replica's store is damaged: run `bftfs-node scrub` and try again, or \
                       make the backup beside another replica";

/// A backup that was made.
#[derive(Debug, Serialize)]
pub(super) struct Taken {
    #[serde(flatten)]
    pub(super) backup: Summary,
    /// The size of all its blocks.
    pub(super) bytes: u64,
    /// What was added to the directory.
    pub(super) written_bytes: u64,
}

/// The part of a replica's status that a backup needs.
#[derive(Deserialize)]
struct Status {
    pid: u32,
    id: u32,
    diverged: bool,
    #[serde(default)]
    recovering: bool,
    unready: Option<String>,
    checkpoints: Option<CheckpointRequests>,
    certified: Option<Certified>,
}

impl Status {
    fn ask(socket: &Path, command: OperatorCommand) -> anyhow::Result<Self> {
        let line = ask(socket, command).context(STOPPED)?;
        let other = || format!("{} is not the socket of a replica", socket.display());
        serde_json::from_str(&line).with_context(other)
    }

    fn requests(&self) -> anyhow::Result<CheckpointRequests> {
        self.checkpoints.context(
            "the replica runs a release without backups: restart it with this program, or stop it \
             and use `bftfs-node export`",
        )
    }
}

/// Has the cluster reach a checkpoint with everything that it has acknowledged so far, and pins
/// that in the replica's store.
pub(super) fn fresh_checkpoint(
    file: &ClusterFile,
    (data, socket): (&Path, &Path),
    patience: Duration,
) -> anyhow::Result<(Certified, PinnedBlocks)> {
    let start = Instant::now();
    let first = Status::ask(socket, OperatorCommand::Status)?;
    first.requests()?;
    ensure!(
        !first.diverged && !first.recovering,
        "replica {} cannot be backed up, because {}: make the backup beside another one",
        first.id,
        first.unready.unwrap_or_default()
    );
    let owner = Owner { cluster: file.id, replica: first.id };
    // Finds a wrong directory before the cluster has any work.
    Pinned::open(data, &owner, u64::MAX)?;
    let before = Status::ask(socket, OperatorCommand::Checkpoint)?.requests()?.requested;
    let bar = ProgressBar::new_spinner().with_message("waiting for a quorum to sign a checkpoint");
    let certificate = |seq| Status::ask(socket, OperatorCommand::Certificate { seq });
    let mut least = None;
    loop {
        let status = Status::ask(socket, OperatorCommand::Status)?;
        ensure!(status.pid == first.pid, "the replica was restarted meanwhile: try again");
        let requests = status.requests()?;
        least = least.or_else(|| (requests.served > before).then_some(requests.seq));
        if let Some(least) = least
            && let Some(pinned) = Pinned::open(data, &owner, least)?
            && let Some(certified) = certificate(pinned.seq)?.certified
        {
            let unproven = || format!("{} does not prove the checkpoint", file.path.display());
            certified.check(file).with_context(unproven)?;
            return Ok((certified, pinned.index()));
        }
        ensure!(
            start.elapsed() < patience,
            "no quorum has signed a new checkpoint within {}{}. See `bftfs-node status`. Without a \
             quorum, stop the replica and use `bftfs-node export`",
            humantime::format_duration(patience),
            status.unready.map(|why| format!(", and {why}")).unwrap_or_default()
        );
        bar.tick();
        sleep(POLL);
    }
}

/// The newest backup that can be read. It must be of this cluster.
pub(super) fn previous(dir: &Directory, file: &ClusterFile) -> anyhow::Result<Option<Certified>> {
    let previous = dir.names()?.iter().rev().find_map(|name| dir.read(name).ok());
    ensure!(
        previous.as_ref().is_none_or(|previous| previous.cluster == file.id),
        "{} has the backups of another cluster, or of this one before `bftfs-certs new-id`: use a \
         new directory",
        dir.path.display()
    );
    Ok(previous)
}

/// Copies the blocks that the directory lacks, and then adds the backup. With `recheck`, it also
/// lacks those that are damaged there.
pub(super) fn take(
    dir: &Directory,
    backup: &Certified,
    store: &PinnedBlocks,
    recheck: bool,
) -> anyhow::Result<Taken> {
    let packs = dir.packs()?;
    packs.unusable.iter().for_each(|(_, why)| warn!("{why}; run `bftfs-node backup verify`"));
    let read = |digest: &_| store.read(digest).context(DAMAGED);
    // Every block is looked for, also below a page that is there: a pack may have been lost.
    let mut blocks = blocks_of(backup.root.service, &mut HashSet::new(), read)?;
    let bytes = blocks.iter().map(|digest| store.size(digest)).sum();
    blocks.retain(|digest| recheck || packs.copies(digest).is_empty());
    let bar = progress_bar("copying");
    bar.set_length(blocks.iter().map(|digest| store.size(digest)).sum());
    let mut writer = dir.writer();
    for digest in &blocks {
        if !recheck || packs.read(digest).is_err() {
            writer.add(digest, &read(digest)?)?;
        }
        bar.inc(store.size(digest));
    }
    writer.finish()?;
    let written_bytes = writer.bytes + dir.add(backup)?;
    Ok(Taken { backup: Summary::of(backup), bytes, written_bytes })
}
