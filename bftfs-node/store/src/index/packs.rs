//! The packs of a store, and how much of each is live.
//!
//! A *round* is the time from one checkpoint to the next. A block that the newest checkpoint has
//! freed is *retired*: it stays live for the rest of the round, for the previous checkpoint.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::disk::DiskFile;
use crate::layout::object::ObjectName;
use crate::layout::pack;
use crate::table::IndexEntry;

/// The packs on the local disk, or those in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tier {
    Local,
    Cold,
}

/// Where a pack is.
#[derive(Clone, Debug)]
pub(crate) enum PackHome {
    Local(Arc<DiskFile>),
    Cold(ObjectName),
}

/// Sizes within a pack, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PackSizes {
    /// What was written to the pack.
    pub(crate) len: u64,
    /// What its file has lost at the end.
    pub(crate) missing: u64,
    /// Its whole blocks of contents, live or not.
    pub(crate) contents: u64,
    /// Its blocks that the newest checkpoint refers to.
    pub(crate) referenced: u64,
    /// Those that only the previous checkpoint had in round `retired_in`.
    retired: u64,
    retired_in: u64,
}

impl PackSizes {
    pub(crate) fn of(len: u64, missing: u64) -> Self {
        Self { len, missing, ..Self::default() }
    }

    /// Whether it has nothing that must stay on the local disk.
    pub(crate) fn has_only_contents(&self) -> bool {
        self.contents == self.len && self.len > 0
    }
}

/// A pack that the index refers to.
#[derive(Clone, Debug)]
pub(crate) struct Pack {
    pub(crate) home: PackHome,
    pub(crate) sizes: PackSizes,
    /// No more blocks are appended.
    pub(crate) full: bool,
    /// Its length according to the newest superblock.
    pub(crate) stored: u64,
    /// It was uploaded since the start, so it may go cold at any time.
    pub(crate) uploaded: bool,
}

/// A copy of a pack that is removed when no superblock needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obsolete {
    File(u32),
    Object(ObjectName),
}

/// All packs that blocks may be read from.
#[derive(Debug, Default)]
pub(crate) struct Packs {
    local: BTreeMap<u32, Pack>,
    /// Apart from the local ones, because they may be millions and no checkpoint visits them.
    cold: BTreeMap<u32, Pack>,
    /// The copies that the next superblock does without.
    leaving: Vec<Obsolete>,
    /// The present round, from 1.
    round: u64,
}

impl Packs {
    pub(crate) fn get(&self, id: u32) -> Option<&Pack> {
        self.local.get(&id).or_else(|| self.cold.get(&id))
    }

    fn get_mut(&mut self, id: u32) -> Option<&mut Pack> {
        self.local.get_mut(&id).or_else(|| self.cold.get_mut(&id))
    }

    pub(crate) fn of(&self, tier: Tier) -> &BTreeMap<u32, Pack> {
        if tier == Tier::Local { &self.local } else { &self.cold }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = (&u32, &Pack)> {
        self.local.iter().chain(&self.cold)
    }

    pub(crate) fn last(&self, tier: Tier) -> Option<u32> {
        self.of(tier).keys().next_back().copied()
    }

    pub(crate) fn round(&self) -> u64 {
        self.round
    }

    pub(crate) fn begin_round(&mut self, round: u64) {
        assert!(round > self.round, "a block that was retired earlier would be live again");
        self.round = round;
    }

    /// Size of the blocks that either checkpoint has in a pack.
    pub(crate) fn live(&self, Pack { sizes, .. }: &Pack) -> u64 {
        sizes.referenced + if sizes.retired_in == self.round { sizes.retired } else { 0 }
    }

    /// The total size of these packs, and the size of their live blocks.
    pub(crate) fn bytes(&self, tier: Tier) -> (u64, u64) {
        self.of(tier)
            .values()
            .fold((0, 0), |(len, live), it| (len + it.sizes.len, live + self.live(it)))
    }

    /// Adds a pack, or corrects one during the start.
    pub(crate) fn insert(&mut self, id: u32, pack: Pack) {
        match pack.home {
            PackHome::Local(_) if self.cold.contains_key(&id) => panic!("pack {id} is cold"),
            PackHome::Local(_) => self.local.insert(id, pack),
            PackHome::Cold(_) => self.cold.insert(id, pack),
        };
    }

    /// A pack now has this length, and so many more bytes of whole blocks of contents.
    pub(crate) fn grow(&mut self, id: u32, len: u64, contents: u64) {
        let Pack { sizes, full, .. } = self.get_mut(id).expect("a pack that grows stays");
        assert!(len == sizes.len || !*full && len > sizes.len, "only open packs grow: {id}");
        (sizes.len, sizes.contents) = (len, sizes.contents + contents);
    }

    pub(crate) fn mark_full(&mut self, id: u32) {
        self.local.get_mut(&id).expect("an open pack is local").full = true;
    }

    pub(crate) fn mark_uploaded(&mut self, id: u32) {
        self.local.get_mut(&id).into_iter().for_each(|pack| pack.uploaded = true);
    }

    /// A superblock is durable that gives a pack this length.
    pub(crate) fn mark_stored(&mut self, id: u32, len: u64) {
        if let Some(pack) = self.local.get_mut(&id) {
            assert!(pack.stored <= len && len <= pack.sizes.len, "{pack:?} is stored as {len}");
            pack.stored = len;
        }
    }

    /// Keeps the live sizes true when the entry of a block changes.
    pub(super) fn account(&mut self, old: &IndexEntry, new: &IndexEntry) {
        if let Some(bytes) = self.sum_with(old) {
            // The entry may come from a damaged index, which a scrub finds.
            *bytes = bytes.saturating_sub(pack::size(old.len));
        }
        if let Some(bytes) = self.sum_with(new) {
            *bytes += pack::size(new.len);
        }
    }

    /// The size of its pack that an entry is part of.
    fn sum_with(&mut self, entry: &IndexEntry) -> Option<&mut u64> {
        let round = self.round;
        let sizes = &mut self.get_mut(entry.pack)?.sizes;
        if entry.references > 0 {
            return Some(&mut sizes.referenced);
        }
        if sizes.retired_in != round {
            (sizes.retired, sizes.retired_in) = (0, round);
        }
        (entry.retired_in == round).then_some(&mut sizes.retired)
    }

    /// All references are about to be counted again.
    pub(crate) fn clear_references(&mut self) {
        self.local
            .values_mut()
            .chain(self.cold.values_mut())
            .for_each(|it| it.sizes.referenced = 0);
    }

    /// From now on a pack is read from its object. If it was dropped meanwhile, the object leaves.
    pub(crate) fn make_cold(&mut self, name: ObjectName) {
        let Some(mut pack) = self.local.remove(&name.id) else {
            return self.leave(Obsolete::Object(name));
        };
        assert!(pack.full && pack.stored == name.len, "{name:?} is not all of {pack:?}");
        (pack.home, pack.sizes.missing) = (PackHome::Cold(name), 0);
        self.insert(name.id, pack);
        self.leave(Obsolete::File(name.id));
    }

    pub(super) fn remove(&mut self, id: u32) -> Pack {
        self.local.remove(&id).or_else(|| self.cold.remove(&id)).expect("a pack is removed once")
    }

    pub(crate) fn leave(&mut self, copy: Obsolete) {
        self.leaving.push(copy);
    }

    pub(crate) fn has_leaving(&self) -> bool {
        !self.leaving.is_empty()
    }

    pub(crate) fn take_leaving(&mut self) -> Vec<Obsolete> {
        mem::take(&mut self.leaving)
    }
}
