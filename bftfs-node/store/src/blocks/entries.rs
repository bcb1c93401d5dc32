//! Changing the entries of the index.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use bftfs_state::Digest;
use tracing::warn;

use super::map::BlockMap;
use crate::index::rules::Index;
use crate::table::{Entries, IndexEntry};

/// The right to change entries. A store has one, so no entry changes between a look and a change.
#[derive(Debug)]
pub(crate) struct EntryWriter {
    map: Arc<BlockMap>,
    /// A tool could not write its temporary table.
    stays_in_memory: Cell<bool>,
}

impl EntryWriter {
    pub(super) fn new(map: Arc<BlockMap>) -> Self {
        Self { map, stays_in_memory: Cell::new(false) }
    }

    pub(crate) fn map(&self) -> &Arc<BlockMap> {
        &self.map
    }

    /// Changes an entry under the lock of the index.
    pub(crate) fn update<T>(
        &self,
        digest: Digest,
        change: impl FnOnce(&mut IndexEntry, &mut Index) -> T,
    ) -> io::Result<T> {
        let old = self.map.entry(&digest)?;
        let (mut new, mut index) = (old, self.map.index());
        let result = change(&mut new, &mut index);
        if new != old {
            index.replace(digest, &old, new);
        }
        Ok(result)
    }

    fn sorted_changes(&self) -> Vec<(Digest, IndexEntry)> {
        let mut changed = self.map.index().changed.to_vec();
        changed.sort_unstable_by_key(|(digest, _)| digest.0);
        changed
    }

    /// All entries as they are now.
    pub(crate) fn entries(&self) -> io::Result<Entries> {
        let (changed, map) = (self.sorted_changes(), self.map.clone());
        let recent = changed.clone().into_iter().filter(|(_, it)| *it != IndexEntry::default());
        let is_changed = move |of: Digest| changed.binary_search_by_key(&of.0, |it| it.0.0).is_ok();
        let written = map
            .with_table(|table| Ok(table.scan()))?
            .filter(move |found| !found.as_ref().is_ok_and(|(digest, _)| is_changed(*digest)))
            .map(move |found| found.or_else(|error| map.with_table(|_| Err(error))));
        Ok(Box::new(recent.map(Ok).chain(written)))
    }

    /// Moves the changed entries to the table. With an empty stamp, a start rebuilds the index.
    pub(crate) fn write_entries(&self, stamp: &[u8]) -> io::Result<()> {
        let changed = self.sorted_changes();
        self.map.with_table(|table| table.write(&changed, stamp))?;
        let mut index = self.map.index();
        assert_eq!(index.changed.len(), changed.len(), "nobody else changes entries");
        index.changed.clear(self.map.options.changed_entries, !stamp.is_empty());
        Ok(())
    }

    /// Bounds the memory of a change that may concern all blocks. A tool goes on without that if it
    /// cannot write its table: it may run on a rescue system, or beside a full disk.
    pub(crate) fn spill(&self) -> io::Result<()> {
        let most = 3 * self.map.options.changed_entries;
        if self.stays_in_memory.get() || self.map.index().changed.len() < most {
            return Ok(());
        }
        match self.write_entries(&[]) {
            Err(error) if self.map.options.read_only => {
                warn!("using more memory: {error}");
                self.stays_in_memory.set(true);
                Ok(())
            }
            written => written,
        }
    }

    /// Forgets damaged blocks that nothing needs any more, and looks for further ones when all
    /// known ones are repaired. A state transfer may need any block.
    pub(crate) fn review_damage(&self) -> io::Result<()> {
        let unreviewed = self.map.index().damaged.unreviewed();
        for digest in unreviewed.into_iter().take_while(|_| !self.map.index().is_transferring()) {
            self.update(digest, |entry, index| {
                if index.is_needed(&digest, entry) {
                    index.damaged.review(digest, true);
                } else if !index.is_transferring() {
                    index.damaged.review(digest, false);
                    *entry = IndexEntry::default();
                }
            })?;
        }
        if self.map.index().damaged.end_review() {
            self.map.request_scrub();
            if !self.map.options.others {
                // Until the scrub finds them, the cleaner would drop the short pack that had them.
                self.mark_all_lost()?;
            }
        }
        Ok(())
    }

    fn mark_all_lost(&self) -> io::Result<()> {
        for found in self.entries()? {
            let (digest, entry) = found?;
            if self.map.index().is_lost(&entry) {
                self.map.mark_lost(digest);
            }
        }
        Ok(())
    }
}
