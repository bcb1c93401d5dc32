//! The rules that need several parts of the index.
//!
//! # When a pack is deleted
//!
//! 1. The pack is full, and nothing holds it as a whole ([`Index::may_remove`]).
//! 2. The cleaner (`tasks/clean.rs`) appends each of its blocks that [is needed](Index::is_needed)
//!    to an open pack, and forgets the others. A needed block that is damaged keeps the pack.
//! 3. [`Index::drop_if_dead`] takes the pack out of the index. Its copy is then *leaving*. So is
//!    the file of a pack that has gone cold (`tasks/mover.rs`).
//! 4. The next superblock makes the moved blocks durable, and needs that copy no more. The copy is
//!    then *obsolete*, but a start may still fall back to the other superblock.
//! 5. After one more superblock, `Store::commit` removes the file. For an object it makes the list
//!    loose (`layout/object.rs`), and the mover deletes the object after `keep_dead`.
//!
//! At a start, a file that the newest superblock does not list is obsolete. An upload whose pack
//! was dropped before it went cold is dead at once. The store of a failed import is deleted.

use std::collections::BTreeSet;

use bftfs_state::{Block, Digest};

use super::changes::ChangedEntries;
use super::counts::Counts;
use super::damaged::DamagedBlocks;
use super::holds::Holds;
use super::packs::{Obsolete, Pack, PackHome, Packs, Tier};
use super::queue::WriteQueue;
use super::space::Space;
use crate::table::IndexEntry;

/// The parts, under one lock that only a start holds during I/O. An entry stays until its pack is
/// cleaned, so there is no list of dead blocks.
#[derive(Debug, Default)]
pub(crate) struct Index {
    pub(crate) packs: Packs,
    pub(crate) changed: ChangedEntries,
    pub(crate) counts: Counts,
    pub(crate) holds: Holds,
    pub(crate) space: Space,
    pub(crate) queue: WriteQueue,
    pub(crate) damaged: DamagedBlocks,
    /// The cold packs with former copies of blocks that readers may need. A short disk does not
    /// keep the new copies for them.
    pub(crate) former_homes: BTreeSet<u32>,
    /// The packs that a single replica did not find, with their lengths. Its superblocks go on
    /// listing them, and their uploads stay, so that they can be put back.
    pub(crate) absent: Vec<(u32, u64)>,
    /// Only in tests: [`crate::device::StoreDefect::ShortDiskDropsObjects`].
    drops_objects: bool,
}

impl Index {
    pub(crate) fn new(packs: Packs, drops_objects: bool) -> Self {
        Self { packs, drops_objects, ..Self::default() }
    }

    /// Whether a pack has a copy of the block that is not known to be damaged.
    pub(crate) fn is_placed(&self, digest: &Digest, entry: &IndexEntry) -> bool {
        self.packs.get(entry.pack).is_some() && !self.damaged.contains(digest)
    }

    /// Whether the newest checkpoint needs a block that is in no pack.
    pub(crate) fn is_lost(&self, entry: &IndexEntry) -> bool {
        entry.references > 0 && self.packs.get(entry.pack).is_none()
    }

    /// Whether one of the two checkpoints is known to have the block.
    pub(crate) fn is_live(&self, entry: &IndexEntry) -> bool {
        entry.references > 0 || entry.retired_in == self.packs.round()
    }

    /// Whether the block belongs to a state of this replica, or may.
    pub(crate) fn is_needed(&self, digest: &Digest, entry: &IndexEntry) -> bool {
        self.is_live(entry) || self.holds.is_pinned(digest) || !self.counts.are_known()
    }

    pub(crate) fn is_transferring(&self) -> bool {
        self.holds.transfer().is_some()
    }

    /// Whether blocks that are not needed may be removed from this pack now. While the disk is
    /// short, readers keep no local pack: a failed backup is better than a full disk.
    pub(crate) fn may_remove(&self, id: u32) -> bool {
        let frees_room = self.packs.of(Tier::Local).contains_key(&id) || self.drops_objects;
        let is_read = self.holds.is_read(id) && !(frees_room && self.space.demand().is_short);
        self.counts.are_known() && !self.is_transferring() && !is_read
    }

    /// Has a pack leave that the cleaner has emptied.
    pub(crate) fn drop_if_dead(&mut self, id: u32) {
        if self.packs.get(id).is_some_and(|it| self.packs.live(it) == 0) && self.may_remove(id) {
            match self.forget_pack(id).home {
                PackHome::Local(_) => self.packs.leave(Obsolete::File(id)),
                PackHome::Cold(name) => self.packs.leave(Obsolete::Object(name)),
            }
        }
    }

    pub(crate) fn forget_pack(&mut self, id: u32) -> Pack {
        let pack = self.packs.remove(id);
        assert!(pack.full, "pack {id} is still being filled");
        self.former_homes.remove(&id);
        self.counts.count_removal();
        pack
    }

    /// The local packs that should be cold. Those that are mostly dead are left to the cleaner,
    /// unless their blocks may wait for a checkpoint that cannot come before there is room.
    pub(crate) fn going_cold(&self) -> impl Iterator<Item = (&u32, &Pack)> {
        let takes_all = self.is_transferring() || self.space.is_awaited();
        self.packs.of(Tier::Local).iter().filter(move |(_, Pack { sizes, full, stored, .. })| {
            let is_dense = takes_all || 2 * sizes.referenced >= sizes.len;
            *full && *stored == sizes.len && sizes.has_only_contents() && is_dense
        })
    }

    pub(crate) fn add_reader(&mut self) {
        let last = self.packs.last(Tier::Local).max(self.packs.last(Tier::Cold));
        self.holds.add_reader(self.packs.round(), last.unwrap_or(0));
    }

    /// Replaces the entry of a block, and keeps the other parts true.
    pub(crate) fn replace(&mut self, digest: Digest, old: &IndexEntry, new: IndexEntry) {
        self.packs.account(old, &new);
        let leaves_bucket =
            old.pack != new.pack && self.packs.of(Tier::Cold).contains_key(&old.pack);
        if leaves_bucket && self.holds.may_be_read(old) {
            self.former_homes.insert(old.pack);
        }
        self.holds.follow_block(old, &new);
        if old.pack != 0 && new.pack == 0 {
            self.counts.count_removal();
        }
        self.changed.insert(digest, new);
    }

    /// Forgets the previous checkpoint.
    pub(crate) fn next_round(&mut self) {
        self.packs.begin_round(self.packs.round() + 1);
        self.damaged.review_again();
        self.holds.expire_pins(self.packs.round());
    }

    /// Queues a block of a tree. One that is pinned is written or queued already.
    pub(crate) fn offer(&mut self, block: &Block) {
        if !self.holds.is_pinned(&block.digest) || self.damaged.contains(&block.digest) {
            self.queue.push_block(block, false);
        }
    }
}
