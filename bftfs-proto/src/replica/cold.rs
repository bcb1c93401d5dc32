//! Waiting for blocks that the source reads from slow storage (`docs/protocol.md`, cold blocks).
//!
//! A batch or a parked call runs to its end, so that all its reads start together. It runs again
//! when the last of them has ended. Other replicas are asked for a block that is late.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bftfs_state::Digest;

use crate::config::BATCH_REQUESTS_MAX;
use crate::message::{Batch, Fetch, Message, Request};
use crate::service::Service;
use crate::types::{Mono, ReplicaId, Seq};

use super::Replica;
use super::fetch::Fetching;

/// How long a batch or request waits for a block before other replicas are asked, in nanoseconds.
pub(super) const BATCH_PATIENCE_NANOS: u64 = 200_000_000;
/// The same for a fast read. Its client can ask others itself.
pub(super) const READ_PATIENCE_NANOS: u64 = 1_000_000_000;
/// Cold blocks for which other replicas are asked at once.
const ASKED_MAX: usize = 32;

/// The cold blocks that are awaited.
#[derive(Debug, Default)]
pub(super) struct Cold {
    /// Each with the time at which it is late.
    awaited: BTreeMap<Digest, Mono>,
    /// Those for which other replicas are still to be asked, by that time.
    unasked: BTreeSet<(Mono, Digest)>,
    asked: BTreeSet<Digest>,
}

impl Cold {
    pub(super) fn is_asked_for(&self, digest: &Digest) -> bool {
        self.asked.contains(digest)
    }

    /// When other replicas are asked for the next one.
    pub(super) fn due(&self) -> Option<Mono> {
        self.unasked.first().filter(|_| self.asked.len() < ASKED_MAX).map(|(late, _)| *late)
    }

    pub(super) fn remove(&mut self, digest: &Digest) {
        if let Some(late) = self.awaited.remove(digest) {
            self.unasked.remove(&(late, *digest));
            self.asked.remove(digest);
        }
    }
}

impl Fetching<'_> {
    /// Waits for a block that is coming, and asks others for it after `patience` nanoseconds.
    pub(super) fn await_cold(&mut self, digest: Digest, patience: u64) {
        let (cold, late) = (&mut self.repair.cold, self.now.after(patience));
        if cold.awaited.get(&digest).is_none_or(|known| late < *known) {
            cold.remove(&digest);
            cold.awaited.insert(digest, late);
            cold.unasked.extend((self.cluster.n() > 1).then_some((late, digest)));
        }
    }

    /// Asks one replica at once for awaited blocks, and the others if it does not send them.
    pub(super) fn fetch_from(&mut self, holder: ReplicaId, blocks: BTreeSet<Digest>) {
        let (cold, mut wanted) = (&mut self.repair.cold, Vec::new());
        for digest in blocks.into_iter().take(BATCH_REQUESTS_MAX) {
            if cold.awaited.get(&digest).is_some_and(|late| cold.unasked.remove(&(*late, digest))) {
                cold.asked.insert(digest);
                self.fetches.add(Fetch::Block(digest), self.now.after(BATCH_PATIENCE_NANOS));
            }
            wanted.push(Fetch::Block(digest));
        }
        self.outputs.send_to(holder, Message::Fetch(wanted));
    }

    pub(super) fn fetch_late_blocks(&mut self) {
        while self.repair.cold.due().is_some_and(|due| due <= self.now)
            && let Some((_, digest)) = self.repair.cold.unasked.pop_first()
        {
            self.repair.cold.asked.insert(digest);
            self.fetch(Fetch::Block(digest));
        }
    }
}

impl<S: Service> Replica<S> {
    /// Whether execution waits for cold or damaged blocks. Meanwhile the source must keep those
    /// that have arrived: the batch needs all of them at once.
    #[must_use]
    pub fn awaits_block(&self) -> bool {
        self.repair.is_stalled()
    }

    /// Whether this is one of them. A source should read those first.
    #[must_use]
    pub fn awaits(&self, block: &Digest) -> bool {
        self.repair.stalled.contains(block)
    }

    /// Whether any block of this replica is cold, or known to be damaged.
    #[must_use]
    pub fn may_lack_blocks(&self) -> bool {
        self.source.may_lack()
    }

    /// The last batch that has read a full block from the source; 0 if none has since the start.
    /// Shorter blocks never go cold.
    #[must_use]
    pub fn last_full_read(&self) -> Seq {
        self.execution.full_read
    }

    /// For how long it has waited from its start to its last input, in nanoseconds.
    #[must_use]
    pub fn awaited_nanos(&self) -> u64 {
        self.repair.stalled_nanos
    }

    /// For how many nanoseconds the next batch has waited for blocks, and its requests.
    #[must_use]
    pub fn stalled_batch(&self) -> Option<(u64, Vec<Request>)> {
        Some((self.repair.batch_nanos, self.pool.copies(&self.waiting_batch()?.requests)))
    }

    /// The batch that has missed blocks, unless it is no longer the next one.
    fn waiting_batch(&self) -> Option<&Batch> {
        let slot = self.log.get(self.state.executed().next()).filter(|_| self.awaits_block())?;
        let digest = slot.decided.or_else(|| Some(slot.executable()?.1));
        slot.batch(&digest.filter(|digest| Some(*digest) == self.repair.batch)?)
    }

    /// The read of a cold block has ended.
    pub(super) fn on_arrived(&mut self, digest: Digest) {
        if self.repair.cold.awaited.contains_key(&digest) && self.is_here_or_damaged(&digest) {
            self.end_waits(&[digest]);
        }
    }

    /// If neither, another read is under way afterwards.
    fn is_here_or_damaged(&self, digest: &Digest) -> bool {
        self.source.get(digest).is_some() || !self.source.is_coming(digest)
    }

    /// Called once in a STATUS period. Forgets the blocks that nothing waits for, and looks after
    /// those of which no read is under way.
    pub(super) fn review_cold_blocks(&mut self) {
        self.parked.expire(self.now.mono);
        if self.waiting_batch().is_none() {
            self.repair.stalled.clear();
        }
        let of_calls = self.parked.blocks();
        self.repair.of_parked.retain(|digest| of_calls.contains(digest));
        let is_over = |digest: &Digest| {
            let is_needed = self.repair.stalled.contains(digest) || of_calls.contains(digest);
            !is_needed || !self.source.is_coming(digest) && self.is_here_or_damaged(digest)
        };
        let over: Vec<Digest> = self.repair.cold.awaited.keys().copied().filter(is_over).collect();
        self.end_waits(&over);
    }

    /// Runs again what has waited only for these blocks. That finds the damaged ones.
    pub(super) fn end_waits(&mut self, blocks: &[Digest]) {
        let was_stalled = self.awaits_block();
        blocks.iter().for_each(|digest| self.fetching().forget_block(digest));
        self.resume_parked(blocks);
        if was_stalled && !self.awaits_block() {
            self.execute_ready();
        }
    }
}
