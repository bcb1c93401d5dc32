//! The part of the index that is in memory: packs, recent changes of entries, and everything that
//! keeps a block without references from being removed.
//!
//! An entry stays until its pack is cleaned. So there is no list of dead blocks.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bftfs_state::Digest;
use serde::{Deserialize, Serialize};

use super::cold::ObjectName;
use super::damaged::DamagedBlocks;
use super::pack;
use super::queue::WriteQueue;
use super::table::IndexEntry;
use crate::disk::DiskFile;

/// Number of checkpoints after which a pinned block is released if none of them contained it. More
/// than can be in progress at once.
const PIN_CHECKPOINTS: u64 = 64;

/// Where a pack is.
#[derive(Clone, Debug)]
pub(super) enum PackHome {
    Local(Arc<DiskFile>),
    Cold(ObjectName),
}

/// Sizes within a pack, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PackSizes {
    /// What was written to it.
    pub(super) len: u64,
    /// What its file has lost at the end.
    pub(super) missing: u64,
    /// Its whole blocks of contents, live or not.
    pub(super) contents: u64,
    /// Its blocks that the newest checkpoint refers to.
    pub(super) referenced: u64,
    /// Those that only the previous checkpoint had in round `retired_in`.
    retired: u64,
    retired_in: u64,
}

impl PackSizes {
    pub(super) fn of(len: u64, missing: u64) -> Self {
        Self { len, missing, ..Self::default() }
    }

    /// Size of the blocks of both checkpoints.
    pub(super) fn live(&self, round: u64) -> u64 {
        self.referenced + if self.retired_in == round { self.retired } else { 0 }
    }

    /// Whether it has nothing that must stay on the local disk.
    pub(super) fn has_only_contents(&self) -> bool {
        self.contents == self.len && self.len > 0
    }
}

/// A pack that the index refers to.
#[derive(Clone, Debug)]
pub(super) struct Pack {
    pub(super) home: PackHome,
    pub(super) sizes: PackSizes,
    /// No more blocks are appended to it.
    pub(super) full: bool,
    /// Its length according to the newest superblock.
    pub(super) stored: u64,
}

/// A copy of a pack that is removed when no superblock needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obsolete {
    File(u32),
    Object(ObjectName),
}

/// A block that left the tree's memory and is in no written checkpoint yet.
#[derive(Debug)]
struct Pin {
    /// How often it was stored.
    count: u32,
    /// The round in which it was last stored.
    since: u64,
}

/// Protected by a lock that is never held during I/O.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// The entries that differ from those on disk.
    pub(super) changed: HashMap<Digest, IndexEntry>,
    /// Some were written without a stamp, because they were too many.
    pub(super) spilled: bool,
    /// A tool could not write them.
    pub(super) stays_in_memory: bool,
    pub(super) packs: BTreeMap<u32, Pack>,
    /// Apart from the others, because they may be millions and no checkpoint visits them.
    pub(super) cold: BTreeMap<u32, Pack>,
    /// What the next superblock does without.
    pub(super) leaving: Vec<Obsolete>,
    /// The roots whose references the entries count; `None` while the counts are unknown.
    pub(super) counted: Option<Vec<Digest>>,
    /// Rises with each checkpoint, from 1.
    pub(super) round: u64,
    /// Rises when a block may have gone that a state transfer has seen, from 1.
    pub(super) removals: u64,
    /// A page of the newest checkpoint is damaged, so a state transfer must visit all.
    pub(super) lacks_page: bool,
    /// A state transfer needs all blocks until a checkpoint from this number on is stored.
    pub(super) held_until: Option<u64>,
    /// Backups and scrubs that read a checkpoint.
    pub(super) readers: usize,
    /// The last pack that may have one of their blocks.
    read_to: u32,
    /// The round in which the first of them began.
    read_since: u64,
    /// Readers no longer keep local blocks.
    pub(super) disk_is_short: bool,
    /// The free space below which it is.
    pub(super) needed_bytes: u64,
    /// What the next checkpoints will add.
    pub(super) unstored_bytes: u64,
    /// The disk is full, so packs go cold even if no checkpoint has their blocks yet.
    pub(super) awaits_room: bool,
    pins: HashMap<Digest, Pin>,
    pub(super) queue: WriteQueue,
    pub(super) damaged: DamagedBlocks,
    /// Bytes moved out of mostly dead packs.
    pub(super) moved: u64,
    /// The generation of the newest superblock, and the number of its checkpoint.
    pub(super) generation: u64,
    pub(super) seq: Option<u64>,
    /// The error of a failed background write.
    pub(super) failure: Option<String>,
    pub(super) closing: bool,
}

impl Index {
    pub(super) fn pack(&self, id: u32) -> Option<&Pack> {
        self.packs.get(&id).or_else(|| self.cold.get(&id))
    }

    pub(super) fn pack_mut(&mut self, id: u32) -> Option<&mut Pack> {
        self.packs.get_mut(&id).or_else(|| self.cold.get_mut(&id))
    }

    /// Whether a pack has a copy that is not known to be damaged.
    pub(super) fn is_placed(&self, digest: &Digest, entry: &IndexEntry) -> bool {
        self.pack(entry.pack).is_some() && !self.damaged.contains(digest)
    }

    /// Whether the newest checkpoint needs a block that is in no pack.
    pub(super) fn is_lost(&self, entry: &IndexEntry) -> bool {
        entry.references > 0 && self.pack(entry.pack).is_none()
    }

    /// Whether one of the two checkpoints is known to have the block.
    pub(super) fn is_live(&self, entry: &IndexEntry) -> bool {
        entry.references > 0 || entry.retired_in == self.round
    }

    /// Whether the block belongs to a state of this replica, or may.
    pub(super) fn is_needed(&self, digest: &Digest, entry: &IndexEntry) -> bool {
        self.is_live(entry) || self.is_pinned(digest) || self.counted.is_none()
    }

    pub(super) fn is_transferring(&self) -> bool {
        self.held_until.is_some()
    }

    /// Whether blocks that are not needed may be removed from this pack now.
    pub(super) fn may_remove(&self, id: u32) -> bool {
        let is_in_the_way = self.disk_is_short && self.packs.contains_key(&id);
        let is_read = self.readers > 0 && id <= self.read_to && !is_in_the_way;
        self.counted.is_some() && !self.is_transferring() && !is_read
    }

    pub(super) fn add_reader(&mut self) {
        if self.readers == 0 {
            self.read_since = self.round;
        }
        let last = self.packs.keys().next_back().max(self.cold.keys().next_back());
        (self.readers, self.read_to) = (self.readers + 1, last.copied().unwrap_or(0));
    }

    /// Whether the block may belong to the checkpoint of a reader.
    pub(super) fn may_be_read(&self, entry: &IndexEntry) -> bool {
        let was_live = entry.references > 0 || entry.retired_in >= self.read_since;
        self.readers > 0 && entry.pack <= self.read_to && was_live
    }

    /// Replaces an entry, and keeps the sizes of the packs true.
    pub(super) fn replace(&mut self, digest: Digest, old: &IndexEntry, new: IndexEntry) {
        if let Some(bytes) = self.sum_with(old) {
            // The entry may come from a damaged index, which a scrub finds.
            *bytes = bytes.saturating_sub(pack::size(old.len));
        }
        if let Some(bytes) = self.sum_with(&new) {
            *bytes += pack::size(new.len);
        }
        self.removals += u64::from(old.pack != 0 && new.pack == 0);
        if self.may_be_read(old) {
            self.read_to = self.read_to.max(new.pack);
        }
        self.changed.insert(digest, new);
    }

    /// The size of its pack that an entry is part of.
    fn sum_with(&mut self, entry: &IndexEntry) -> Option<&mut u64> {
        let round = self.round;
        let sizes = &mut self.pack_mut(entry.pack)?.sizes;
        if entry.references > 0 {
            return Some(&mut sizes.referenced);
        }
        if sizes.retired_in != round {
            (sizes.retired, sizes.retired_in) = (0, round);
        }
        (entry.retired_in == round).then_some(&mut sizes.retired)
    }

    /// Forgets the previous checkpoint, and blocks that were pinned for checkpoints that were never
    /// written, for example because a fetched state replaced them.
    pub(super) fn next_round(&mut self) {
        self.round += 1;
        self.damaged.reviewed.clear();
        self.pins.retain(|_, pin| self.round < pin.since + PIN_CHECKPOINTS);
    }

    /// Takes a pack without live blocks out of the store.
    pub(super) fn drop_pack(&mut self, id: u32) {
        let pack = self.packs.remove(&id).or_else(|| self.cold.remove(&id));
        self.removals += 1;
        self.leaving.extend(pack.map(|pack| match pack.home {
            PackHome::Local(_) => Obsolete::File(id),
            PackHome::Cold(name) => Obsolete::Object(name),
        }));
    }

    /// Keeps a block until a checkpoint contains it.
    pub(super) fn pin(&mut self, digest: Digest) {
        let since = self.round;
        let pin = self.pins.entry(digest).or_insert(Pin { count: 0, since });
        (pin.count, pin.since) = (pin.count.saturating_add(1), since);
    }

    pub(super) fn is_pinned(&self, digest: &Digest) -> bool {
        self.pins.contains_key(digest)
    }

    /// Number of blocks that wait for a checkpoint.
    pub(super) fn pinned(&self) -> usize {
        self.pins.len()
    }

    /// A checkpoint now contains the block.
    pub(super) fn unpin(&mut self, digest: &Digest) {
        if let Some(pin) = self.pins.get_mut(digest) {
            pin.count -= 1;
            if pin.count == 0 {
                self.pins.remove(digest);
            }
        }
    }

    /// Queues a block of a tree. One that is pinned is written or queued already.
    pub(super) fn offer(&mut self, block: &bftfs_state::Block) {
        if !self.is_pinned(&block.digest) || self.damaged.contains(&block.digest) {
            self.queue.push_block(block, false);
        }
    }

    pub(super) fn tier(&self, tier: Tier) -> &BTreeMap<u32, Pack> {
        match tier {
            Tier::Local => &self.packs,
            Tier::Cold => &self.cold,
        }
    }

    /// Returns the total size of these packs and the size of their live blocks.
    pub(super) fn bytes(&self, tier: Tier) -> (u64, u64) {
        let all = self.tier(tier).values().map(|pack| pack.sizes);
        all.fold((0, 0), |(len, live), pack| (len + pack.len, live + pack.live(self.round)))
    }
}

/// The packs on the local disk, or those in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tier {
    Local,
    Cold,
}
