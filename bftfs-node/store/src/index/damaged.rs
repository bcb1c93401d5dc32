//! The blocks that await repair. A lost disk or bucket has more than fit in memory: scrubbing finds
//! the others as room becomes free. Blocks that no replica has sent give up their room.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_state::Digest;

/// Maximum number of blocks that are remembered.
pub(crate) const REMEMBERED_MAX: usize = if cfg!(test) { 256 } else { 1 << 14 };

#[derive(Debug, Default)]
pub(crate) struct DamagedBlocks {
    digests: BTreeSet<Digest>,
    /// Those that may be intact, in objects that the bucket refuses, and its last such answer.
    refused: BTreeSet<Digest>,
    refusal: String,
    /// The damaged blocks that were found to be needed since the counts last changed.
    reviewed: BTreeSet<Digest>,
    /// Those whose repair was requested again, and those for which that was in vain too.
    repeated: BTreeSet<Digest>,
    unanswered: BTreeSet<Digest>,
    /// Packs that cannot be emptied before this block is repaired.
    blocked_packs: BTreeMap<u32, Digest>,
    /// Some damaged blocks were forgotten.
    has_overflowed: bool,
    /// The number of damaged blocks that have an intact copy again.
    repaired: u64,
    /// The same for refused blocks.
    regained: u64,
}

impl DamagedBlocks {
    pub(crate) fn digests(&self) -> &BTreeSet<Digest> {
        &self.digests
    }

    pub(crate) fn contains(&self, digest: &Digest) -> bool {
        self.digests.contains(digest)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.digests.len() >= REMEMBERED_MAX
    }

    /// Whether a further block would displace none that may soon be repaired.
    pub(crate) fn has_room(&self) -> bool {
        !self.is_full() || !self.unanswered.is_empty()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.digests.is_empty() && !self.has_overflowed
    }

    pub(crate) fn repaired(&self) -> u64 {
        self.repaired
    }

    pub(crate) fn regained(&self) -> u64 {
        self.regained
    }

    pub(crate) fn is_refused(&self, digest: &Digest) -> bool {
        self.refused.contains(digest)
    }

    pub(crate) fn refused(&self) -> usize {
        self.refused.len()
    }

    /// Why the refused blocks cannot be read, if there are any.
    pub(crate) fn refusal(&self) -> Option<String> {
        (!self.refused.is_empty()).then(|| self.refusal.clone())
    }

    /// Returns whether the repair of the block must be requested.
    pub(crate) fn insert(&mut self, digest: Digest, refusal: Option<&str>) -> bool {
        let has_room = self.has_room();
        // A reader must see its own block as damaged.
        if self.is_full()
            && !self.contains(&digest)
            && let Some(&other) = self.unanswered.first().or_else(|| self.digests.first())
        {
            self.remove(&other);
            self.has_overflowed = true;
        }
        match refusal {
            // Damage that is known stays so.
            Some(why) if !self.contains(&digest) => {
                self.refused.insert(digest);
                why.clone_into(&mut self.refusal);
            }
            Some(_) => {}
            None => drop(self.refused.remove(&digest)),
        }
        self.digests.insert(digest) && has_room
    }

    fn remove(&mut self, digest: &Digest) -> bool {
        self.refused.remove(digest);
        self.repeated.remove(digest);
        self.unanswered.remove(digest);
        self.digests.remove(digest)
    }

    /// The replica has taken all requests for repairs. Returns the blocks to request again.
    pub(crate) fn repeat(&mut self) -> &BTreeSet<Digest> {
        self.unanswered = std::mem::replace(&mut self.repeated, self.digests.clone());
        &self.digests
    }

    /// The block has an intact copy.
    pub(crate) fn mend(&mut self, digest: &Digest) {
        let was_refused = self.is_refused(digest);
        self.regained += u64::from(was_refused);
        self.repaired += u64::from(self.remove(digest) && !was_refused);
    }

    pub(crate) fn block_pack(&mut self, id: u32, digest: Digest) {
        self.blocked_packs.insert(id, digest);
    }

    pub(crate) fn blocks_pack(&self, id: u32) -> bool {
        self.blocked_packs.contains_key(&id)
    }

    pub(crate) fn unreviewed(&self) -> Vec<Digest> {
        self.digests.difference(&self.reviewed).copied().collect()
    }

    /// A block that is not needed needs no repair.
    pub(crate) fn review(&mut self, digest: Digest, is_needed: bool) {
        if is_needed {
            self.reviewed.insert(digest);
        } else {
            self.remove(&digest);
        }
    }

    pub(crate) fn review_again(&mut self) {
        self.reviewed.clear();
    }

    /// Returns true once when all remembered blocks are repaired, and others were forgotten.
    pub(crate) fn end_review(&mut self) -> bool {
        self.reviewed.retain(|digest| self.digests.contains(digest));
        self.blocked_packs.retain(|_, digest| self.digests.contains(digest));
        self.digests.is_empty() && std::mem::take(&mut self.has_overflowed)
    }
}
