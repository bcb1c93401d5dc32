//! The entries that differ from those in the table. They collect in memory, where most changes
//! cancel out.

use std::collections::HashMap;

use bftfs_state::Digest;

use crate::table::IndexEntry;

#[derive(Debug, Default)]
pub(crate) struct ChangedEntries {
    entries: HashMap<Digest, IndexEntry>,
    /// The table has no stamp, or one that may vouch for wrong counts.
    needs_stamp: bool,
}

impl ChangedEntries {
    pub(crate) fn get(&self, digest: &Digest) -> Option<IndexEntry> {
        self.entries.get(digest).copied()
    }

    pub(crate) fn insert(&mut self, digest: Digest, entry: IndexEntry) {
        self.entries.insert(digest, entry);
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// All of them, in no order.
    pub(crate) fn to_vec(&self) -> Vec<(Digest, IndexEntry)> {
        self.entries.iter().map(|(digest, entry)| (*digest, *entry)).collect()
    }

    /// The table has them all. Memory for `capacity` entries stays.
    pub(crate) fn clear(&mut self, capacity: usize, is_stamped: bool) {
        self.entries.clear();
        self.entries.shrink_to(capacity);
        self.needs_stamp = !is_stamped;
    }

    pub(crate) fn needs_stamp(&self) -> bool {
        self.needs_stamp
    }

    pub(crate) fn distrust_stamp(&mut self) {
        self.needs_stamp = true;
    }
}
