//! Limits on the work that other members can cause.
//!
//! A faulty replica can cause much work with small messages, each of which may contain certificates
//! to verify, or digests of megabytes to send. So every other replica has a budget for each kind of
//! work, in time of this replica's thread, and work is charged before it is done. The f replicas
//! that may be faulty get an eighth of that time for each kind. Messages over budget are dropped as
//! if they had been lost; their sender repeats them.

use crate::auth::Reject;
use crate::config::Cluster;
use crate::types::{Mono, ReplicaId};

use super::faults::Faults;
use super::peers::Peers;

/// Time to verify a signature, in nanoseconds.
const SIGNATURE_NANOS: u64 = 40_000;
/// Time to look up content by its digest, in nanoseconds.
const SEARCH_NANOS: u64 = 2_000;
/// Time to copy, authenticate, encrypt and send a KiB, in nanoseconds.
const SENT_KIB_NANOS: u64 = 1_500;
/// The f replicas that may be faulty get this fraction of the time for each kind of work.
const FAULTY_PART: u64 = 8;
/// The time that a replica may use at once if it has not used any recently, in nanoseconds.
const BURST_NANOS: u64 = 100_000_000;

/// Work that another replica causes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Work {
    /// Verifying this many signatures.
    Signatures(usize),
    /// Looking up content and sending this many bytes of it.
    Answer(usize),
    /// Having a block read and sent. Its bytes are [charged later](Budgets::charge_served).
    Block,
}

/// The budget of one replica: for each kind of work, the time at which it will have been
/// replenished.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Budget {
    signatures: Mono,
    answers: Mono,
    blocks: Mono,
}

impl Budget {
    /// Charges `work`. Each nanosecond of it takes `part` nanoseconds to be replenished.
    fn take(&mut self, work: Work, part: u64, now: Mono) -> Result<(), Reject> {
        let (spent, nanos) = match work {
            Work::Signatures(count) => {
                (&mut self.signatures, SIGNATURE_NANOS.saturating_mul(count as u64))
            }
            Work::Answer(bytes) => {
                let sent = (bytes as u64 / 1024).saturating_mul(SENT_KIB_NANOS);
                (&mut self.answers, SEARCH_NANOS + sent)
            }
            Work::Block => (&mut self.blocks, SEARCH_NANOS),
        };
        let from = (*spent).max(now);
        if from > now.after(BURST_NANOS.saturating_mul(part)) {
            return Err(Reject::Quota);
        }
        *spent = from.after(nanos.saturating_mul(part));
        Ok(())
    }
}

/// Borrows the other replicas to charge them, and for nothing else.
pub(super) struct Budgets<'a> {
    peers: &'a mut Peers,
    /// Each may use this fraction of the time.
    part: u64,
    now: Mono,
    faults: Faults,
}

impl<'a> Budgets<'a> {
    pub(super) fn of(peers: &'a mut Peers, cluster: &Cluster, now: Mono, faults: Faults) -> Self {
        Self { peers, part: FAULTY_PART * cluster.f().max(1) as u64, now, faults }
    }

    /// Charges work to another replica.
    ///
    /// # Errors
    /// [`Reject::Quota`] if the replica has no budget left. The work must not be done then.
    pub(super) fn charge(&mut self, from: ReplicaId, work: Work) -> Result<(), Reject> {
        if self.faults.ignores_budgets() {
            return Ok(());
        }
        self.peers.get_mut(from).budget.take(work, self.part, self.now)
    }

    /// Charges the bytes that were read for a replica's fetches of blocks. Only the store knows
    /// them, so they are charged afterwards, also beyond the budget.
    pub(super) fn charge_served(&mut self, to: ReplicaId, bytes: u64) {
        let spent = &mut self.peers.get_mut(to).budget.blocks;
        let nanos = bytes.saturating_mul(SENT_KIB_NANOS * self.part) / 1024;
        *spent = (*spent).max(self.now).after(nanos);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many times `work` is done in a second if it is requested every `pause` nanoseconds.
    fn done(work: Work, pause: u64) -> u64 {
        let mut spent = Budget::default();
        let times = (0..1_000_000_000).step_by(usize::try_from(pause).expect("a short time"));
        times.filter(|now| spent.take(work, FAULTY_PART, Mono(*now)).is_ok()).count() as u64
    }

    #[test]
    fn floods_are_limited_and_normal_work_is_not() {
        let share = 1_000_000_000 / FAULTY_PART + BURST_NANOS;
        let signatures = done(Work::Signatures(1), 10_000);
        assert!(signatures * SIGNATURE_NANOS <= share + SIGNATURE_NANOS, "{signatures}");
        assert!(signatures * SIGNATURE_NANOS >= share * 9 / 10, "{signatures}");
        let megabytes = done(Work::Answer(1 << 20), 100_000);
        assert!(megabytes * 1024 * SENT_KIB_NANOS <= share + 2_000_000, "{megabytes}");
        // The largest NEW-VIEW of 19 replicas ten times a second, and all bodies of a full
        // pipeline.
        assert_eq!(done(Work::Signatures(13 * 14 + 1), 100_000_000), 10);
        assert_eq!(done(Work::Answer(1 << 20), 20_000_000), 50);
    }
}
