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
use crate::types::Mono;

use super::cold::{BATCH_PATIENCE_NANOS, Cold};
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
    /// Those that parked calls wait for. They take no room from the others.
    pub(super) of_parked: BTreeSet<Digest>,
    pub(super) cold: Cold,
    /// The damaged and cold blocks that execution waits for.
    pub(super) stalled: BTreeSet<Digest>,
    /// The batch that last missed any.
    pub(super) batch: Option<Digest>,
    /// For how long it has waited since the start, in nanoseconds.
    pub(super) stalled_nanos: u64,
    /// The same for that batch.
    pub(super) batch_nanos: u64,
    /// When it last waited.
    pub(super) stalled_at: Mono,
    /// The number of blocks that were repaired.
    pub(super) repaired: u64,
}

impl Repair {
    /// Drops all repairs, because another state replaces the damaged one.
    pub(super) fn drop_all(&mut self) {
        self.damaged.clear();
        self.stalled.clear();
    }

    pub(super) fn is_stalled(&self) -> bool {
        !self.stalled.is_empty()
    }

    /// Counts the time between two inputs.
    pub(super) fn pass_time(&mut self, before: Mono, now: Mono) {
        if self.is_stalled() {
            self.stalled_nanos += now.0.saturating_sub(before.0);
            self.batch_nanos += now.0.saturating_sub(before.0);
            self.stalled_at = now;
        }
    }

    /// Whether other replicas are asked for this block.
    pub(super) fn awaits(&self, digest: &Digest) -> bool {
        self.is_damaged(digest) || self.cold.is_asked_for(digest)
    }

    fn is_damaged(&self, digest: &Digest) -> bool {
        self.damaged.contains(digest) || self.of_parked.contains(digest)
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

    /// Fetches a damaged block for as long as a parked call waits for it.
    pub(super) fn repair_for_parked(&mut self, digest: Digest) {
        self.repair.of_parked.insert(digest);
        self.fetch(Fetch::Block(digest));
    }

    /// Whether to stop fetching `what`: a damaged block that no replica seems to have and that
    /// nothing waits for.
    pub(super) fn gives_up_on(&mut self, what: &Fetch, attempts: u32) -> bool {
        let Fetch::Block(digest) = what else { return false };
        let fetched = self.lag.misses(digest) || self.repair.cold.is_asked_for(digest);
        if attempts < ATTEMPTS_MAX || fetched || self.repair.stalled.contains(digest) {
            return false;
        }
        self.repair.damaged.remove(digest);
        !self.repair.of_parked.contains(digest)
    }

    /// Suspends execution until these blocks are here. The next attempt finds the damaged ones
    /// again for which there is no room now.
    pub(super) fn stall_for(&mut self, batch: Digest, missed: BTreeSet<Digest>) {
        if self.repair.batch.replace(batch) != Some(batch) {
            self.repair.batch_nanos = 0;
        }
        for digest in missed {
            if self.source.is_coming(&digest) {
                self.await_cold(digest, BATCH_PATIENCE_NANOS);
            } else if self.cluster.n() > 1 && (self.repair.has_room() || !self.repair.is_stalled())
            {
                self.repair.damaged.insert(digest);
                self.fetch(Fetch::Block(digest));
            } else {
                continue;
            }
            self.repair.stalled.insert(digest);
        }
    }

    /// Neither repairs this block any longer, nor waits for it.
    pub(super) fn forget_block(&mut self, digest: &Digest) {
        self.repair.damaged.remove(digest);
        self.repair.of_parked.remove(digest);
        self.repair.stalled.remove(digest);
        self.repair.cold.remove(digest);
        if !self.lag.misses(digest) {
            self.fetches.remove(&Fetch::Block(*digest));
        }
    }

    /// A block of this replica's state arrived. It is used iff it is under repair and has that
    /// digest.
    pub(super) fn store_repaired(&mut self, digest: Digest, bytes: Bytes) -> Result<(), Reject> {
        if !self.repair.awaits(&digest) {
            return Err(Reject::Unasked);
        }
        if !is_block(&digest, &bytes) && !self.faults.accepts_any_block() {
            return Err(Reject::Hash);
        }
        self.repair.repaired += u64::from(self.repair.is_damaged(&digest));
        self.source.keep_fetched(&Block { digest, bytes });
        Ok(())
    }
}
