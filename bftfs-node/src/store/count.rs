//! Counting the references to blocks: from what a tree reports, or from stored pages.

use std::collections::HashSet;
use std::io;

use bftfs_state::{Block, Difference, Differing, Digest, Met, Side};

use super::append::Appender;
use super::shared::Shared;
use crate::store::progress::LongWork;

/// Maximum number of unreadable pages that a count names.
const UNREADABLE_MAX: usize = 4096;

/// The blocks in which two checkpoints differ.
pub(super) fn difference<'a>(
    shared: &'a Shared,
    old: &'a [Digest],
    new: &'a [Digest],
) -> impl Iterator<Item = Differing> + 'a {
    (0..old.len().max(new.len())).flat_map(|tree| {
        let read = |page: &Digest| shared.read(page).ok().flatten();
        Difference::new(old.get(tree).copied(), new.get(tree).copied(), read)
    })
}

/// Changes counts. Nobody else sees them half done.
pub(super) struct Counting<'a> {
    pub(super) shared: &'a Shared,
    pub(super) writing: &'a Appender,
}

impl Counting<'_> {
    fn refer(&self, digest: Digest) -> io::Result<()> {
        let is_lost = self.shared.update(self.writing, digest, |entry, index| {
            entry.references += 1;
            index.is_lost(entry)
        })?;
        if is_lost {
            self.shared.mark_lost(digest);
        }
        Ok(())
    }

    /// Returns false if the block had no reference.
    fn release(&self, digest: Digest) -> io::Result<bool> {
        self.shared.update(self.writing, digest, |entry, index| {
            let had = entry.references > 0;
            if had {
                (entry.references, entry.retired_in) = (entry.references - 1, index.round);
            }
            had
        })
    }

    /// Follows the changes that lead to the next checkpoint. Fails if they cannot be the right
    /// ones, or the counts were wrong.
    pub(super) fn extend(
        &self,
        added: &[Block],
        freed: &[Digest],
        roots: &[Digest],
    ) -> io::Result<Result<(), String>> {
        let was_counted = self.shared.index().counted.is_some();
        for block in added {
            self.refer(block.digest)?;
            self.shared.index().unpin(&block.digest);
        }
        for digest in freed {
            if !self.release(*digest)? && was_counted {
                return Ok(Err(format!("block {digest} is freed more often than added")));
            }
        }
        for root in roots {
            if self.shared.entry(root)?.references == 0 && was_counted {
                return Ok(Err(format!("the checkpoint's root {root} was not added")));
            }
        }
        self.shared.index().counted = was_counted.then(|| roots.to_vec());
        Ok(Ok(()))
    }

    /// Brings the counts to other trees, and visits only what differs. Returns the pages that
    /// cannot be read: with any, the counts are unknown.
    pub(super) fn follow(&self, roots: &[Digest]) -> io::Result<HashSet<Digest>> {
        let (mut unreadable, mut fits) = (HashSet::new(), true);
        let Some(old) = self.shared.index().counted.clone() else { return Ok(unreadable) };
        let mut work = LongWork::new("counting references");
        for block in difference(self.shared, &old, roots) {
            match block.side {
                Side::New => self.refer(block.digest)?,
                Side::Old => fits &= self.release(block.digest)?,
            }
            if matches!(block.met, Met::Unreadable(_)) {
                // It may not have had a reference when it was read.
                self.shared.mark_lost(block.digest);
                unreadable.extend((unreadable.len() < UNREADABLE_MAX).then_some(block.digest));
            }
            self.shared.spill(self.writing)?;
            work.step();
        }
        self.shared.index().counted = (fits && unreadable.is_empty()).then(|| roots.to_vec());
        Ok(unreadable)
    }

    /// Counts all references again. Returns as [`Self::follow`].
    pub(super) fn recount(
        &self,
        roots: &[Digest],
        before: &[Digest],
    ) -> io::Result<HashSet<Digest>> {
        self.shared.index().counted = None;
        for found in self.shared.entries(self.writing)? {
            self.shared.update(self.writing, found?.0, |entry, _| entry.references = 0)?;
            self.shared.spill(self.writing)?;
        }
        let mut index = self.shared.index();
        index.packs.values_mut().for_each(|pack| pack.sizes.referenced = 0);
        index.cold.values_mut().for_each(|pack| pack.sizes.referenced = 0);
        index.counted = Some(Vec::new());
        index.damaged.reviewed.clear();
        drop(index);
        let unreadable = self.follow(roots)?;
        self.retire(roots, before)?;
        Ok(unreadable)
    }

    /// Keeps the blocks of the previous checkpoint for this round. It is only served to others,
    /// who cannot get below a damaged page either.
    pub(super) fn retire(&self, newest: &[Digest], before: &[Digest]) -> io::Result<()> {
        let newest = &newest[..before.len().min(newest.len())];
        for block in difference(self.shared, newest, before).filter(|it| it.side == Side::New) {
            self.shared.update(self.writing, block.digest, |entry, index| {
                if entry.references == 0 && entry.pack != 0 {
                    entry.retired_in = index.round;
                }
            })?;
            self.shared.spill(self.writing)?;
        }
        Ok(())
    }
}
