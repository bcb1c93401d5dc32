//! The stamp says which state of the store the index on disk describes. A start catches up from
//! there: it adds the ends of the packs, and counts the difference of the trees. A rebuild is the
//! same, from the stamp of an empty store.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use bftfs_state::Digest;
use serde::{Deserialize, Serialize};

use super::entries::EntryWriter;
use super::listing;
use super::map::BlockMap;
use super::progress::LongWork;
use crate::disk::Seal;
use crate::index::counts::Counts;
use crate::index::packs::{Pack, PackHome, PackSizes};
use crate::index::rules::Index;
use crate::layout::pack;
use crate::layout::superblock::{Superblock, roots_of};
use crate::table::IndexEntry;

/// Changes with the encoding of stamps or entries. An index of another version is rebuilt.
const VERSION: u32 = 1;

/// What the [`Index`] knew besides its entries, at the superblock of one generation.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct IndexStamp {
    generation: u64,
    roots: Vec<Digest>,
    round: u64,
    removals: u64,
    pub(crate) held_until: Option<u64>,
    has_damage: bool,
    pub(crate) packs: BTreeMap<u32, PackSizes>,
}

fn stale(why: &str) -> io::Error {
    io::Error::other(why.to_owned())
}

impl IndexStamp {
    /// That of an index whose packs are as the newest superblock says, if its counts are known.
    pub(crate) fn of(index: &Index, generation: u64) -> Option<Self> {
        let (roots, removals) = (index.counts.roots()?, index.counts.removals());
        let (round, held_until) = (index.packs.round(), index.holds.transfer());
        let has_damage = !index.damaged.is_empty();
        let packs = index.packs.all().map(|(id, pack)| (*id, pack.sizes)).collect();
        Some(Self { generation, roots, round, removals, held_until, has_damage, packs })
    }

    pub(crate) fn encode(&self, seal: &Seal) -> Vec<u8> {
        postcard::to_vec(&(VERSION, seal.tag, self)).expect("a stamp can be encoded")
    }

    pub(crate) fn decode(bytes: &[u8], seal: &Seal) -> io::Result<Self> {
        match postcard::from_bytes::<(u32, [u8; 16], Self)>(bytes) {
            Ok((VERSION, tag, stamp)) if tag == seal.tag => Ok(stamp),
            _ if bytes.is_empty() => Err(stale("it was not complete")),
            _ => Err(stale("it is of another data directory or another release")),
        }
    }

    /// Brings the entries to `newest`, whose packs the index has. Returns the pages that cannot be
    /// read.
    pub(crate) fn catch_up(
        &self,
        writer: &EntryWriter,
        newest: &Superblock,
    ) -> io::Result<BTreeSet<Digest>> {
        let map = writer.map();
        let dropped = self.restore(map, newest)?;
        self.add_ends(map, writer)?;
        let mut unreadable = BTreeSet::new();
        let roots = roots_of(&newest.newest);
        if self.generation != newest.generation || self.roots != roots {
            unreadable = writer.follow(roots)?;
            map.index().next_round();
            writer.retire(roots, roots_of(&newest.before))?;
        }
        dropped.into_iter().try_for_each(|id| forget(map, writer, id))?;
        map.recall_doubts(self.has_damage);
        if self.has_damage {
            for found in writer.entries()? {
                let (digest, entry) = found?;
                if map.index().is_lost(&entry) {
                    // Its only repair is a copy of the pack that was put back.
                    if !map.options.others {
                        return Err(stale("it lacks blocks"));
                    }
                    map.mark_lost(digest);
                }
            }
        }
        Ok(unreadable)
    }

    /// Gives the index what the stamp says. Returns the packs that were dropped since, and adds
    /// them for their old pages.
    fn restore(&self, map: &BlockMap, newest: &Superblock) -> io::Result<Vec<u32>> {
        if self.generation > newest.generation {
            return Err(stale("it is newer than the superblock"));
        }
        let (mut index, mut dropped) = (map.index(), Vec::new());
        index.packs.begin_round(self.round.max(1));
        index.counts = Counts::new(self.roots.clone(), self.removals.max(1));
        let seq = newest.newest.as_ref().map(|checkpoint| checkpoint.seq);
        if self.held_until > seq {
            // A transfer that is still needed says so again.
            index.holds.begin_transfer(seq.unwrap_or(0) + 1);
        }
        for (&id, &sizes) in &self.packs {
            let Some(mut pack) = index.packs.get(id).cloned() else {
                let file = map.disk.open(&pack::name(id)).map_err(|_| stale("a pack is gone"))?;
                let home = PackHome::Local(Arc::new(file));
                index
                    .packs
                    .insert(id, Pack { home, sizes, full: true, stored: 0, uploaded: false });
                dropped.push(id);
                continue;
            };
            let len = pack.sizes.len;
            if len < sizes.len || pack.sizes.missing != sizes.missing {
                return Err(stale("a pack has another length"));
            }
            pack.sizes = sizes;
            pack.sizes.len = len;
            index.packs.insert(id, pack);
        }
        Ok(dropped)
    }

    /// Adds the blocks that were written since. Of several copies the last one counts, because it
    /// is the repaired one.
    fn add_ends(&self, map: &BlockMap, writer: &EntryWriter) -> io::Result<()> {
        let known = |id| self.packs.get(&id).map_or(0, |sizes| sizes.len);
        let index = map.index();
        let grown = index.packs.all().filter(|(id, pack)| pack.sizes.len > known(**id));
        let grown: Vec<_> = grown.map(|(id, pack)| (*id, pack.clone())).collect();
        drop(index);
        let mut work = LongWork::new(&*map.runtime, "reading the lists of packs");
        for (id, pack) in grown {
            for block in
                listing::list_at_start(map, id, &pack)?.iter().filter(|block| block.at > known(id))
            {
                writer.update(block.digest, |entry, index| {
                    index.packs.grow(id, pack.sizes.len, block.contents());
                    if (entry.pack, entry.at) < (id, block.at)
                        || index.packs.get(entry.pack).is_none()
                    {
                        (entry.pack, entry.at, entry.len) = (id, block.at, block.len);
                    }
                })?;
                work.step();
            }
            writer.spill()?;
        }
        Ok(())
    }
}

/// Removes a pack that no superblock lists any more, with its entries.
fn forget(map: &BlockMap, writer: &EntryWriter, id: u32) -> io::Result<()> {
    let pack = map.index().forget_pack(id);
    if pack.sizes.referenced > 0 {
        return Err(stale("a pack that it needs was dropped"));
    }
    listing::list_at_start(map, id, &pack)?.iter().try_for_each(|block| {
        writer.update(block.digest, |entry, _| {
            if entry.pack == id {
                *entry = IndexEntry::default();
            }
        })
    })
}
