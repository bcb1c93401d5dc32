//! Making a backup beside a running replica.

use std::cell::{Cell, RefCell};
use std::fs;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bftfs_config::ClusterFile;
use bftfs_host::CheckpointRequests;
use bftfs_node_server::block_socket::Held;
use bftfs_node_server::certified::Certified;
use bftfs_ops::{OperatorCommand, ask};
use bftfs_state::{Difference, Differing, Digest, Met, Side};
use bftfs_store::disk::IdentityFile;
use bftfs_store::{Owner, system};
use bytes::Bytes;
use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};
use tracing::{info, warn};

use super::catalog::{Catalog, Outdated, Rechecked, claim};
use super::changes::{net, with_kinds};
use super::directory::{Directory, Leftovers};
use super::packs::{Kind, PackWriter, sentinel};
use super::share::Share;
use super::summary::Summary;
use super::unchecked::{any_copy, is_unchecked};
use crate::tools::progress::progress_count;
use crate::tools::scratch::ScratchError;

/// Interval at which the replica and its store are looked at.
const POLL: Duration = Duration::from_millis(50);

const STOPPED: &str = "a backup needs a running replica, because a quorum has to sign it. For a \
                       stopped one there is `bftfs-node export`, whose archive is not signed";

/// Reads a block of the replica's checkpoint, and verifies it.
pub(super) type ReadBlock<'a> = dyn Fn(&Digest) -> anyhow::Result<Bytes> + 'a;

/// A backup that was made.
#[derive(Debug, Serialize)]
pub(super) struct Taken {
    #[serde(flatten)]
    pub(super) backup: Summary,
    /// The size of all its blocks.
    pub(super) bytes: u64,
    /// What was added to the directory.
    pub(super) written_bytes: u64,
    #[serde(flatten)]
    pub(super) rechecked: Rechecked,
}

/// The part of a replica's status that a backup needs.
#[derive(Deserialize)]
struct Status {
    pid: u32,
    id: u32,
    diverged: bool,
    recovering: bool,
    unready: Option<String>,
    checkpoints: CheckpointRequests,
    certified: Option<Certified>,
}

impl Status {
    fn ask(socket: &Path, command: OperatorCommand) -> anyhow::Result<Self> {
        let line = ask(socket, command).context(STOPPED)?;
        let other = || format!("{} is not the socket of a replica", socket.display());
        serde_json::from_str(&line).with_context(other)
    }
}

/// Has the cluster reach a checkpoint with everything that it has acknowledged so far, and holds
/// that in the replica's store.
pub(super) fn fresh_checkpoint(
    file: &ClusterFile,
    (data, socket): (&Path, &Path),
    patience: Duration,
) -> anyhow::Result<(Certified, Box<ReadBlock<'static>>)> {
    let start = Instant::now();
    let first = Status::ask(socket, OperatorCommand::Status)?;
    ensure!(
        !first.diverged && !first.recovering,
        "replica {} cannot be backed up, because {}: make the backup beside another one",
        first.id,
        first.unready.unwrap_or_default()
    );
    let owner = Owner { cluster: file.id, replica: first.id };
    // Finds a wrong directory before the cluster has any work.
    IdentityFile::read(&system::disk(data), &owner)?;
    let before = Status::ask(socket, OperatorCommand::Checkpoint)?.checkpoints.requested;
    let bar = ProgressBar::new_spinner().with_message("waiting for a quorum to sign a checkpoint");
    let certificate = |seq| Status::ask(socket, OperatorCommand::Certificate { seq });
    let mut least = None;
    loop {
        let status = Status::ask(socket, OperatorCommand::Status)?;
        ensure!(status.pid == first.pid, "the replica was restarted meanwhile: try again");
        let requests = status.checkpoints;
        least = least.or_else(|| (requests.served > before).then_some(requests.seq));
        if let Some(least) = least
            && let held = Held::connect(data)?
            && held.seq >= least
            && let Some(certified) = certificate(held.seq)?.certified
        {
            let unproven = || format!("{} does not prove the checkpoint", file.path.display());
            certified.check(file).with_context(unproven)?;
            return Ok((certified, Box::new(move |digest| held.read(digest))));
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
    let previous = match any_copy(dir.names()?.iter().rev(), |name| dir.read(name)) {
        Err(Some(why)) if is_unchecked(&why) => {
            return Err(why.context("cannot tell which cluster the earlier backups are of"));
        }
        other => other.ok(),
    };
    ensure!(
        previous.as_ref().is_none_or(|previous| previous.cluster == file.id),
        "{} has the backups of another cluster, or of this one before a restore or a new id: use a \
         new directory, or a new prefix in a bucket",
        dir.folders.shown
    );
    dir.if_reachable(Ok(previous))
}

/// Copies the blocks that the directory lacks, and then adds the backup. It also lacks those that
/// are damaged in the packs of `share`. `home` is the place of its catalog. Files of earlier
/// backups that have lost their second copy get it back.
pub(super) fn take(
    dir: &Directory,
    backup: &Certified,
    read: &ReadBlock<'_>,
    home: Option<&Path>,
    share: Share,
) -> anyhow::Result<Taken> {
    let claimed = home.filter(|_| dir.folders.packs.is_remote()).map(claim).transpose();
    let claimed = claimed.inspect_err(|why| warn!("looking for all blocks, because {why}"));
    let home = home.filter(|_| claimed.is_ok());
    let mut names = dir.names()?;
    let Leftovers { pruned, unchecked } = dir.drop_leftovers(&mut names, None)?;
    let has_leftovers = !pruned.is_empty() || !unchecked.is_empty();
    names.retain(|name| !unchecked.contains(name));
    let (root, mut written_bytes) = (backup.root.service, dir.mend(&names, share)?);
    let mut attempt = |catalog: Catalog| {
        let mut writer = dir.writer();
        writer.has_leftovers = has_leftovers;
        let copied = catalog.follow_packs(&mut writer).and_then(|catalog| {
            let mut catalog = copy(catalog, root, read, &mut writer)?;
            let rechecked = catalog
                .recheck(|digest| Ok(writer.add(Kind::Contents, digest, &read(digest)?)?))?;
            writer.finish()?;
            Ok((catalog, rechecked))
        });
        written_bytes += writer.bytes;
        dir.if_reachable(copied).map(|(catalog, rechecked)| (catalog, rechecked, writer.hashes))
    };
    let known = home.filter(|home| !share.is_all() && home.exists());
    let copied = match known.map(|home| attempt(Catalog::open(&dir.folders.packs, home, share)?)) {
        Some(Err(why)) if why.is::<Outdated>() || why.is::<ScratchError>() => {
            info!("{why}: looking for all blocks");
            None
        }
        other => other,
    };
    let (catalog, rechecked, packs) =
        copied.unwrap_or_else(|| attempt(Catalog::create(&dir.folders.packs, home, share)?))?;
    let bytes = catalog.bytes();
    if !has_leftovers && dir.folders.packs.key().is_none() {
        written_bytes += sentinel::mend(&dir.folders.packs, share)?;
    }
    written_bytes += dir.add(backup)?;
    if let Some(home) = home
        && let Err(why) = catalog.save(root, packs)
    {
        warn!("{why}; the next backup takes longer");
        let _frees_the_disk = fs::remove_dir_all(home);
    }
    Ok(Taken { backup: Summary::of(backup), bytes, written_bytes, rechecked })
}

/// Goes from the tree that the catalog counts to that of `root`, and writes what no pack has.
fn copy(
    catalog: Catalog,
    root: Digest,
    read: &ReadBlock<'_>,
    writer: &mut PackWriter,
) -> anyhow::Result<Catalog> {
    let (old, catalog, failure) = (catalog.root(), RefCell::new(catalog), Cell::new(None));
    let page = |digest: &Digest| {
        let counted = catalog.borrow().read_counted(digest).transpose();
        counted.unwrap_or_else(|| read(digest)).map_err(|why| failure.set(Some(why))).ok()
    };
    let bar = progress_count("copying");
    let blocks = net(with_kinds(Difference::new(old, Some(root), page)));
    for (Differing { side, digest, met, .. }, kind) in blocks {
        let (len, page) = match met {
            Met::Page { bytes, .. } => (bytes.len() as u64, Some(bytes)),
            Met::Value { len } => (len, None),
            Met::Unreadable(why) => return Err(failure.take().unwrap_or_else(|| why.into())),
        };
        let block = (digest, u32::try_from(len)?);
        if side == Side::Old {
            catalog.borrow_mut().subtract(block)?;
            continue;
        }
        catalog.borrow_mut().add(block, kind, || {
            Ok(writer.add(kind, &digest, &page.map_or_else(|| read(&digest), Ok)?)?)
        })?;
        bar.inc(len);
    }
    Ok(catalog.into_inner())
}
