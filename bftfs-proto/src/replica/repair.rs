//! Repair of damaged or missing blocks of this replica's own state.
//!
//! A damaged block is fetched from the others, as in a state transfer. Until it arrives, nothing
//! that needs it is executed; everything else continues. If the others no longer have the block,
//! their next stable state replaces this one.

use alloc::collections::BTreeSet;

use bftfs_state::{Block, Digest, is_block};
use bytes::Bytes;

use crate::auth::Reject;
use crate::message::Fetch;

use super::fetch::Fetching;

/// The maximum number of blocks under repair. Further damage is reported again later.
const DAMAGED_MAX: usize = 32;
/// After this many attempts, some seconds, a block that execution does not need is given up.
/// Perhaps no state contains it any more. If one does, the damage is found and reported again.
const ATTEMPTS_MAX: u32 = 6;

/// The blocks under repair.
#[derive(Debug, Default)]
pub(super) struct Repair {
    /// Damaged blocks.
    damaged: BTreeSet<Digest>,
    /// The block that execution waits for.
    pub(super) stalled: Option<Digest>,
    /// The number of blocks that were repaired.
    pub(super) repaired: u64,
}

impl Repair {
    /// Drops all repairs, because another state replaces the damaged one.
    pub(super) fn drop_all(&mut self) {
        self.damaged.clear();
        self.stalled = None;
    }

    /// Whether this block is under repair.
    pub(super) fn awaits(&self, digest: &Digest) -> bool {
        self.damaged.contains(digest)
    }

    /// Drops the repair of a block that a state transfer has fetched.
    pub(super) fn forget(&mut self, digest: &Digest) {
        self.damaged.remove(digest);
    }

    /// The number of blocks under repair.
    pub(super) fn len(&self) -> usize {
        self.damaged.len()
    }

    /// Whether another block can be repaired now.
    pub(super) fn has_room(&self) -> bool {
        self.damaged.len() < DAMAGED_MAX
    }
}

impl Fetching<'_> {
    /// Fetches a damaged block.
    pub(super) fn repair_block(&mut self, digest: Digest) {
        if self.cluster.n() > 1 && self.repair.has_room() {
            self.repair.damaged.insert(digest);
            self.fetch(Fetch::Block(digest));
        }
    }

    /// Whether to stop fetching `what`: a damaged block that no replica seems to have and that
    /// nothing waits for.
    pub(super) fn gives_up_on(&mut self, what: &Fetch, attempts: u32) -> bool {
        let Fetch::Block(digest) = what else { return false };
        let fetched = self.lag.misses(digest);
        if attempts < ATTEMPTS_MAX || fetched || self.repair.stalled == Some(*digest) {
            return false;
        }
        self.repair.damaged.remove(digest);
        true
    }

    /// Suspends execution until this block is repaired.
    pub(super) fn stall_for(&mut self, digest: Digest) {
        self.repair.stalled = Some(digest);
        self.repair.damaged.insert(digest);
        self.fetch(Fetch::Block(digest));
    }

    /// A block of this replica's state arrived. It is used iff it is under repair and has that
    /// digest. Returns whether execution waited for it.
    pub(super) fn store_repaired(&mut self, digest: Digest, bytes: Bytes) -> Result<bool, Reject> {
        if !self.repair.awaits(&digest) {
            return Err(Reject::Unasked);
        }
        if !is_block(&digest, &bytes) && !self.faults.accepts_any_block() {
            return Err(Reject::Hash);
        }
        self.repair.damaged.remove(&digest);
        self.repair.repaired += 1;
        self.fetches.remove(&Fetch::Block(digest));
        self.source.keep_fetched(&Block { digest, bytes });
        Ok(self.repair.stalled.take_if(|stalled| *stalled == digest).is_some())
    }
}
