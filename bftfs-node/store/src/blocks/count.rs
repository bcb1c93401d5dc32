//! Counting the references to blocks: from what a tree reports, or from stored pages.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bftfs_state::{Block, Difference, Differing, Digest, Met, Side};

use super::entries::EntryWriter;
use super::map::BlockMap;
use super::progress::LongWork;

/// Maximum number of unreadable pages that a count names.
const UNREADABLE_MAX: usize = 4096;

/// The blocks in which two checkpoints differ.
pub(crate) fn difference(
    map: &Arc<BlockMap>,
    old: &[Digest],
    new: &[Digest],
) -> impl Iterator<Item = Differing> + use<> {
    let trees = (0..old.len().max(new.len())).map(|tree| {
        let map = map.clone();
        let read = move |page: &Digest| map.read(page).ok().flatten();
        Difference::new(old.get(tree).copied(), new.get(tree).copied(), read)
    });
    trees.collect::<Vec<_>>().into_iter().flatten()
}

impl EntryWriter {
    fn refer(&self, digest: Digest) -> io::Result<()> {
        let is_lost = self.update(digest, |entry, index| {
            entry.references += 1;
            index.is_lost(entry)
        })?;
        if is_lost {
            self.map().mark_lost(digest);
        }
        Ok(())
    }

    /// Returns false if the block had no reference.
    fn release(&self, digest: Digest) -> io::Result<bool> {
        self.update(digest, |entry, index| {
            let had = entry.references > 0;
            if had {
                (entry.references, entry.retired_in) = (entry.references - 1, index.packs.round());
            }
            had
        })
    }

    /// Follows the changes that lead to the next checkpoint. Fails if they cannot be the right
    /// ones, or the counts were wrong.
    pub(crate) fn extend(
        &self,
        added: &[Block],
        freed: &[Digest],
        roots: &[Digest],
    ) -> io::Result<Result<(), String>> {
        let was_counted = self.map().index().counts.are_known();
        for block in added {
            self.refer(block.digest)?;
            self.map().index().holds.unpin(&block.digest);
        }
        for digest in freed {
            if !self.release(*digest)? && was_counted {
                return Ok(Err(format!("block {digest} is freed more often than added")));
            }
        }
        for root in roots {
            if self.map().entry(root)?.references == 0 && was_counted {
                return Ok(Err(format!("the checkpoint's root {root} was not added")));
            }
        }
        self.map().index().counts.set_roots(was_counted.then_some(roots));
        Ok(Ok(()))
    }

    /// Brings the counts to other trees, and visits only what differs. Returns the pages that
    /// cannot be read: with any, the counts are unknown.
    pub(crate) fn follow(&self, roots: &[Digest]) -> io::Result<BTreeSet<Digest>> {
        let (mut unreadable, mut fits) = (BTreeSet::new(), true);
        let Some(old) = self.map().index().counts.roots() else { return Ok(unreadable) };
        let mut work = LongWork::new(&*self.map().runtime, "counting references");
        for block in difference(self.map(), &old, roots) {
            match block.side {
                Side::New => self.refer(block.digest)?,
                Side::Old => fits &= self.release(block.digest)?,
            }
            if matches!(block.met, Met::Unreadable(_)) {
                // It may not have had a reference when it was read.
                self.map().mark_lost(block.digest);
                unreadable.extend((unreadable.len() < UNREADABLE_MAX).then_some(block.digest));
            }
            self.spill()?;
            work.step();
        }
        self.map().index().counts.set_roots((fits && unreadable.is_empty()).then_some(roots));
        Ok(unreadable)
    }

    /// Counts all references again. Returns as [`Self::follow`].
    pub(crate) fn recount(
        &self,
        roots: &[Digest],
        before: &[Digest],
    ) -> io::Result<BTreeSet<Digest>> {
        self.map().index().counts.set_roots(None);
        for found in self.entries()? {
            self.update(found?.0, |entry, _| entry.references = 0)?;
            self.spill()?;
        }
        let mut index = self.map().index();
        index.packs.clear_references();
        index.counts.set_roots(Some(&[]));
        index.damaged.review_again();
        drop(index);
        let unreadable = self.follow(roots)?;
        self.retire(roots, before)?;
        Ok(unreadable)
    }

    /// Keeps the blocks of the previous checkpoint for this round. It is only served to others,
    /// who cannot get below a damaged page either.
    pub(crate) fn retire(&self, newest: &[Digest], before: &[Digest]) -> io::Result<()> {
        let newest = &newest[..before.len().min(newest.len())];
        for block in difference(self.map(), newest, before).filter(|it| it.side == Side::New) {
            self.update(block.digest, |entry, index| {
                if entry.references == 0 && entry.pack != 0 {
                    entry.retired_in = index.packs.round();
                }
            })?;
            self.spill()?;
        }
        Ok(())
    }
}
