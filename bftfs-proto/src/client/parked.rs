//! Fast reads that replicas have parked, because they wait for cold blocks.
//!
//! Ordering such a read makes it no faster, and below level 4 stalls all others. So it is repeated,
//! in rounds, while replicas say in each that they wait. Fewer than w may lie, and get only a few.
//!
//! A read whose answers differ is still ordered.

use alloc::collections::BTreeSet;
use core::mem;

use crate::engine::To;
use crate::message::Tag;
use crate::types::{Principal, ReplicaId};

use super::retry::{ASKS_MAX, RETRY_NANOS};
use super::{Client, ClientOutput};

/// The time that the first replier gets for cold blocks before another is asked, in nanoseconds.
const COLD_NANOS: u64 = 250_000_000;
/// Rounds in a row on the word of fewer than w replicas. A correct one has asked the others for its
/// blocks well before their end.
const DOUBTFUL_ROUNDS_MAX: u32 = 4;

/// Who has parked a read.
#[derive(Debug, Default)]
pub(super) struct Parking {
    /// The replicas that have said so in this round.
    pub(super) by: BTreeSet<ReplicaId>,
    doubtful_rounds: u32,
}

impl Parking {
    /// Ends a round. Returns whether another one follows.
    fn next_round(&mut self, weak: usize) -> bool {
        let waiting = mem::take(&mut self.by).len();
        self.doubtful_rounds = if waiting < weak { self.doubtful_rounds + 1 } else { 0 };
        waiting > 0 && self.doubtful_rounds <= DOUBTFUL_ROUNDS_MAX
    }
}

impl Client {
    /// The time of a call has run out. Returns whether it is a parked read that gets more.
    pub(super) fn awaits_parked(&mut self, tag: Tag) -> bool {
        let (Some(call), weak) = (self.calls.get_mut(&tag), self.cluster.weak()) else {
            return false;
        };
        if let Some(agreed) = call.agreed {
            if call.asks >= ASKS_MAX && call.parking.next_round(weak) {
                // Each replier gets another turn.
                call.repliers.retain(|id, _| *id == call.question.replier());
                (call.asks, call.pause) = (0, 0);
            }
            let until = agreed.after(COLD_NANOS);
            let is_parked = call.parking.by.contains(&call.question.replier());
            let waits = is_parked && call.owed_since().is_some() && self.now < until;
            if waits {
                self.calls.retry_at(tag, until);
            }
            return waits;
        }
        call.parking.by.retain(|id| !call.tally.has_voted(*id));
        // If a quorum has answered and differs, those who are left may all be faulty.
        if call.tally.has_quorum(&self.cluster) || !call.parking.next_round(weak) {
            return false;
        }
        for id in self.cluster.ids().filter(|id| !call.tally.has_voted(*id)) {
            let (to, message) = (To::One(Principal::Replica(id)), call.question.message());
            self.outputs.push_back(ClientOutput::Send { to, message });
        }
        let is_doubtful =
            call.parking.doubtful_rounds > 0 && call.tally.has_correct_vote(&self.cluster);
        let measured = if is_doubtful { self.now } else { self.retry_at(tag) };
        self.calls.retry_at(tag, measured.max(self.now.after(RETRY_NANOS)));
        true
    }
}
