//! The stamp says which state of the store the index on disk describes. A start catches up from
//! there: it adds the ends of the packs, and counts the difference of the trees. A rebuild is the
//! same, from the stamp of an empty store.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::Arc;

use bftfs_state::Digest;
use serde::{Deserialize, Serialize};

use super::append::Appender;
use super::count::Counting;
use super::index::{Index, Pack, PackHome, PackSizes};
use super::progress::LongWork;
use super::shared::Shared;
use super::superblock::Superblock;
use super::table::IndexEntry;
use super::{pack, roots_of};
use crate::disk::Seal;

/// Changes with the encoding of stamps or entries. An index of another version is rebuilt.
const VERSION: u32 = 1;

/// See the module. The fields are those of [`Index`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct IndexStamp {
    generation: u64,
    roots: Vec<Digest>,
    round: u64,
    removals: u64,
    pub(super) held_until: Option<u64>,
    has_damage: bool,
    pub(super) packs: BTreeMap<u32, PackSizes>,
}

fn stale(why: &str) -> io::Error {
    io::Error::other(why.to_owned())
}

impl IndexStamp {
    /// That of an index whose packs are as the newest superblock says, if its counts are known.
    pub(super) fn of(index: &Index) -> Option<Self> {
        let Index { generation, round, removals, held_until, .. } = *index;
        let roots = index.counted.clone()?;
        let has_damage = !index.damaged.digests.is_empty() || index.damaged.overflowed;
        let packs = index.packs.iter().chain(&index.cold).map(|(id, it)| (*id, it.sizes)).collect();
        Some(Self { generation, roots, round, removals, held_until, has_damage, packs })
    }

    pub(super) fn encode(&self, seal: &Seal) -> Vec<u8> {
        postcard::to_allocvec(&(VERSION, seal.tag, self)).expect("a stamp can be encoded")
    }

    pub(super) fn decode(bytes: &[u8], seal: &Seal) -> io::Result<Self> {
        match postcard::from_bytes::<(u32, [u8; 16], Self)>(bytes) {
            Ok((VERSION, tag, stamp)) if tag == seal.tag => Ok(stamp),
            _ if bytes.is_empty() => Err(stale("it was not complete")),
            _ => Err(stale("it is of another data directory or another release")),
        }
    }

    /// Brings the entries to `newest`, whose packs the index has. Returns the pages that cannot be
    /// read.
    pub(super) fn catch_up(
        &self,
        shared: &Shared,
        newest: &Superblock,
    ) -> io::Result<HashSet<Digest>> {
        let writing = &*shared.appender();
        let dropped = self.restore(shared, newest)?;
        self.add_ends(shared, writing)?;
        let mut unreadable = HashSet::new();
        let (counting, roots) = (Counting { shared, writing }, roots_of(&newest.newest));
        if self.generation != newest.generation || self.roots != roots {
            unreadable = counting.follow(roots)?;
            shared.index().next_round();
            counting.retire(roots, roots_of(&newest.before))?;
        }
        dropped.into_iter().try_for_each(|id| forget(shared, writing, id))?;
        if self.has_damage {
            for found in shared.entries(writing)? {
                let (digest, entry) = found?;
                if shared.index().is_lost(&entry) {
                    // Its only repair is a copy of the pack that was put back.
                    if !shared.options.others {
                        return Err(stale("it lacks blocks"));
                    }
                    shared.mark_lost(digest);
                }
            }
        }
        Ok(unreadable)
    }

    /// Gives the index what the stamp says. Returns the packs that were dropped since, and adds
    /// them for their old pages.
    fn restore(&self, shared: &Shared, newest: &Superblock) -> io::Result<Vec<u32>> {
        if self.generation > newest.generation {
            return Err(stale("it is newer than the superblock"));
        }
        let (mut index, mut dropped) = (shared.index(), Vec::new());
        (index.round, index.removals) = (self.round.max(1), self.removals.max(1));
        index.counted = Some(self.roots.clone());
        // A transfer that is still needed says so again.
        index.held_until = (self.held_until > index.seq).then_some(index.seq.unwrap_or(0) + 1);
        for (&id, &sizes) in &self.packs {
            let Some(pack) = index.pack_mut(id) else {
                let file =
                    shared.disk.open(&pack::name(id)).map_err(|_| stale("a pack is gone"))?;
                let home = PackHome::Local(Arc::new(file));
                index.packs.insert(id, Pack { home, sizes, full: true, stored: 0 });
                dropped.push(id);
                continue;
            };
            let len = pack.sizes.len;
            if len < sizes.len || pack.sizes.missing != sizes.missing {
                return Err(stale("a pack has another length"));
            }
            pack.sizes = sizes;
            pack.sizes.len = len;
        }
        Ok(dropped)
    }

    /// Adds the blocks that were written since. Of several copies the last one counts, because it
    /// is the repaired one.
    fn add_ends(&self, shared: &Shared, writing: &Appender) -> io::Result<()> {
        let known = |id| self.packs.get(&id).map_or(0, |sizes| sizes.len);
        let index = shared.index();
        let all = index.packs.iter().chain(&index.cold);
        let grown = all.filter(|(id, pack)| pack.sizes.len > known(**id));
        let grown: Vec<_> = grown.map(|(id, pack)| (*id, pack.clone())).collect();
        drop(index);
        let mut work = LongWork::new("reading the lists of packs");
        for (id, pack) in grown {
            for block in shared.list(id, &pack)?.iter().filter(|block| block.at > known(id)) {
                shared.update(writing, block.digest, |entry, index| {
                    let pack = index.pack_mut(id).expect("it was found above");
                    pack.sizes.contents += block.contents();
                    if (entry.pack, entry.at) < (id, block.at) || index.pack(entry.pack).is_none() {
                        (entry.pack, entry.at, entry.len) = (id, block.at, block.len);
                    }
                })?;
                work.step();
            }
            shared.spill(writing)?;
        }
        Ok(())
    }
}

/// Removes a pack that no superblock lists any more, with its entries.
fn forget(shared: &Shared, writing: &Appender, id: u32) -> io::Result<()> {
    let pack = shared.index().packs.remove(&id).expect("it was added");
    if pack.sizes.referenced > 0 {
        return Err(stale("a pack that it needs was dropped"));
    }
    shared.index().removals += 1;
    shared.list(id, &pack)?.iter().try_for_each(|block| {
        shared.update(writing, block.digest, |entry, _| {
            if entry.pack == id {
                *entry = IndexEntry::default();
            }
        })
    })
}
