//! The room that snapshots take.
//!
//! Past records count against the quota, but not in a holder's budget: it knows no snapshots, and
//! what it has acknowledged is never refused. With one byte for each block it can make the replicas
//! copy all its files. So snapshots and delegations exist together only while the disks have room
//! for a second copy of the files, and a holder that sends changes without room is recalled and
//! meets no further snapshot.

use alloc::collections::BTreeMap;

use bftfs_proto::config::weak;
use bftfs_proto::types::ReplicaId;
use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use super::{copied_bytes, keys, past, snapshots};
use crate::attributes::Ino;
use crate::errno::Errno;
use crate::files::data::Piece;
use crate::layout;
use crate::level::Feature;
use crate::objects;
use crate::operation::WRITE_BYTES_MAX;
use crate::sessions::delegation::{unsent_bytes, want_all, wanted};
use crate::state::{Reader, Writer};

/// The most that one operation copies while the disks are short. Replicas measure theirs only
/// between operations.
const COPIED_BYTES_MAX: u64 = 2 * WRITE_BYTES_MAX as u64;
/// With so much copied since the reports of short disks, changes wait for new ones. One batch of
/// small requests could otherwise fill the disks.
const UNREPORTED_BYTES_MAX: u64 = 16 << 20;

/// The replicas whose disks have no room for a second copy of the files, if there are any.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ShortDisks {
    /// Each with [`copied_bytes`] at its last report.
    replicas: BTreeMap<ReplicaId, u64>,
    /// They are so many that one of them is correct.
    is_agreed: bool,
}

fn load(tree: &Tree) -> ShortDisks {
    tree.uncounted(|| layout::load(tree, keys::SHORT_DISKS)).unwrap_or_default()
}

pub(super) fn is_disk_short(tree: &Tree) -> bool {
    load(tree).is_agreed
}

pub(crate) fn has_reported_short(tree: &Tree, replica: ReplicaId) -> bool {
    load(tree).replicas.contains_key(&replica)
}

/// The replicas with short disks since whose reports so many bytes were copied.
fn outdated(tree: &Tree, bytes: u64) -> impl Iterator<Item = ReplicaId> {
    let all = load(tree).replicas.into_iter();
    all.filter_map(move |(id, then)| (copied_bytes(tree).abs_diff(then) >= bytes).then_some(id))
}

/// Whether a replica should report its short disk again, before changes have to wait for that.
pub(crate) fn should_renew(tree: &Tree, replica: ReplicaId) -> bool {
    outdated(tree, UNREPORTED_BYTES_MAX / 4).any(|id| id == replica)
}

impl Reader<'_> {
    /// Whether snapshots leave no room on the disks for holders.
    pub(crate) fn excludes_holders(&self) -> bool {
        is_disk_short(self.tree) && snapshots::newest(self.tree).is_some()
    }

    /// EBUSY until the holders have gone that could copy more than there is room for. Only the
    /// first snapshot on short disks recalls them. Otherwise their own logs have done that.
    pub(super) fn check_room_for_snapshot(&self) -> Result<(), Errno> {
        if unsent_bytes(self.tree) > 0 && is_disk_short(self.tree) {
            self.tree.note_read(objects::ROOM.0);
            return Err(Errno::EBUSY);
        }
        let is_returning = wanted(self.tree).next().is_some();
        if is_returning && !self.has_room(0) { Err(Errno::EBUSY) } else { Ok(()) }
    }
}

impl Writer<'_> {
    /// ENOSPC if a snapshot has this file, and there is no room to keep its inode and so many of
    /// its bytes. EBUSY until short disks were measured again. Removals do not ask.
    pub(crate) fn check_room_to_keep(&self, ino: Ino, bytes: u64) -> Result<(), Errno> {
        if !self.reach.is_shared() || self.keeper_of(&layout::inode_key(ino)).is_none() {
            return Ok(());
        }
        if bytes > COPIED_BYTES_MAX && is_disk_short(self.tree) {
            return Err(Errno::ENOSPC);
        }
        self.tree.uncounted(|| self.reader().check_shared_room(bytes.max(1), 0))?;
        let awaited = outdated(self.tree, UNREPORTED_BYTES_MAX).count();
        if awaited > 0 && awaited >= weak(self.replicas()) { Err(Errno::EBUSY) } else { Ok(()) }
    }

    /// The same for a write of these pieces. From level 6 it needs no room if the snapshot has its
    /// own records of the inode and of their blocks already, as after an allocation.
    pub(crate) fn check_room_to_write(
        &self,
        (ino, fork): (Ino, u64),
        mut pieces: impl Iterator<Item = Piece>,
        bytes: u64,
    ) -> Result<(), Errno> {
        let keeps_nothing = self.newest.is_some_and(|newest| {
            let is_shared =
                |key: &[u8]| self.tree.uncounted(|| past::is_shared(self.tree, key, newest));
            self.has_outside_logs(Feature::StoredZeros)
                && !is_shared(&layout::inode_key(ino))
                && !pieces.any(|piece| is_shared(&layout::block_key(fork, piece.index)))
        });
        if keeps_nothing { Ok(()) } else { self.check_room_to_keep(ino, bytes) }
    }

    /// Records what a replica says of its disk.
    pub(crate) fn note_disk(&mut self, replica: ReplicaId, is_short: bool) {
        let (before, excluded) = (load(self.tree), self.reader().excludes_holders());
        let mut replicas = before.replicas.clone();
        replicas.remove(&replica);
        replicas.extend(is_short.then(|| (replica, copied_bytes(self.tree))));
        if !replicas.is_empty() {
            let is_agreed = replicas.len() >= weak(self.replicas());
            layout::store(self.tree, keys::SHORT_DISKS, &ShortDisks { replicas, is_agreed });
        } else if !before.replicas.is_empty() {
            self.tree.remove(keys::SHORT_DISKS);
        }
        if !excluded && self.reader().excludes_holders() {
            want_all(self.tree, self.now, self.nudges);
        }
    }
}
