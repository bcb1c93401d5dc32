//! The blocks that await repair. A lost disk or bucket has more than fit in memory: scrubbing finds
//! the others as room becomes free.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bftfs_state::Digest;
use tracing::warn;

use super::append::Appender;
use super::shared::Shared;
use super::table::IndexEntry;

/// Maximum number of blocks that are remembered.
pub(super) const REMEMBERED_MAX: usize = if cfg!(test) { 256 } else { 1 << 14 };
/// While more than this many await repair, further ones are not logged.
const LOGGED_MAX: usize = 100;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct DamagedBlocks {
    pub(super) digests: BTreeSet<Digest>,
    /// Those that were found to be needed since the counts last changed.
    pub(super) reviewed: BTreeSet<Digest>,
    /// Packs that cannot be emptied before this block is repaired.
    pub(super) blocking: BTreeMap<u32, Digest>,
    /// Some were forgotten.
    pub(super) overflowed: bool,
    /// Damaged blocks that have an intact copy again.
    pub(super) repaired: u64,
}

impl DamagedBlocks {
    pub(super) fn contains(&self, digest: &Digest) -> bool {
        self.digests.contains(digest)
    }

    pub(super) fn is_full(&self) -> bool {
        self.digests.len() >= REMEMBERED_MAX
    }

    /// There is an intact copy.
    pub(super) fn mend(&mut self, digest: &Digest) {
        self.repaired += u64::from(self.digests.remove(digest));
    }
}

impl Shared {
    /// Requests the repair of a damaged block, unless that has already been done.
    pub(super) fn mark_damaged(&self, digest: Digest, what: &str) {
        let damaged = &mut self.index().damaged;
        if damaged.contains(&digest) {
            return;
        }
        if damaged.is_full() {
            // A reader must see its own block as damaged.
            damaged.digests.pop_first();
            damaged.overflowed = true;
        } else if !self.options.quiet {
            if damaged.digests.len() < LOGGED_MAX {
                warn!("{what}; it will be fetched from another replica");
            }
            // Without a receiver, a later run finds the damage again.
            let _ = self.repairs.send(digest);
        }
        damaged.digests.insert(digest);
    }

    pub(super) fn mark_lost(&self, digest: Digest) {
        self.mark_damaged(digest, &format!("block {digest} is lost"));
    }

    /// Forgets damaged blocks that nothing needs any more, and looks for further ones when all
    /// known ones are repaired.
    pub(super) fn review_damage(&self, writing: &Appender) -> io::Result<()> {
        let index = self.index();
        let new = index.damaged.digests.difference(&index.damaged.reviewed);
        let new: Vec<_> = new.copied().filter(|_| !index.is_transferring()).collect();
        drop(index);
        for digest in new {
            self.update(writing, digest, |entry, index| {
                if index.is_needed(&digest, entry) {
                    index.damaged.reviewed.insert(digest);
                } else if !index.is_transferring() {
                    index.damaged.digests.remove(&digest);
                    *entry = IndexEntry::default();
                }
            })?;
        }
        let damaged = &mut self.index().damaged;
        damaged.reviewed.retain(|digest| damaged.digests.contains(digest));
        damaged.blocking.retain(|_, digest| damaged.digests.contains(digest));
        if damaged.digests.is_empty() && std::mem::take(&mut damaged.overflowed) {
            self.request_scrub();
        }
        Ok(())
    }
}
