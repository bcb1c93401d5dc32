//! Complaints about ordered requests that some replicas have answered, but no quorum.
//!
//! A faulty primary can answer no client and keep one backup behind. Calls then wait for that
//! backup, while the other backups see every request decided in time. Only the client can tell them
//! otherwise (decision 0039).

use alloc::collections::BTreeMap;

use crate::engine::To;
use crate::message::{Complaint, Message, Tag};
use crate::types::{Mono, Principal, ReplicaId};

use super::{Client, ClientOutput};

/// The shortest pause before a complaint, in nanoseconds. Replicas learn nothing of a shorter wait.
const PAUSE_NANOS: u64 = 40_000_000;
/// Later pauses are this fraction of the wait so far.
const PAUSE_PART: u64 = 4;

/// The timer for the complaints about one call.
#[derive(Debug, Default)]
pub(super) struct Complaints {
    /// When the first reply of each replica arrived.
    replied_at: BTreeMap<ReplicaId, Mono>,
    pub(super) due: Option<Mono>,
}

impl Complaints {
    /// Sets the timer for the next complaint. Returns how long ago each replica replied, without
    /// the time by which the timer was late: a stopped process may have the other replies queued.
    fn next_round(&mut self, now: Mono) -> BTreeMap<ReplicaId, u64> {
        let late = self.due.map_or(0, |due| now.0.saturating_sub(due.0));
        self.replied_at.values_mut().for_each(|at| *at = at.after(late).min(now));
        let waits: BTreeMap<_, _> =
            self.replied_at.iter().map(|(id, at)| (*id, now.0 - at.0)).collect();
        let longest = waits.values().max();
        self.due = longest.map(|nanos| now.after(PAUSE_NANOS.max(nanos / PAUSE_PART)));
        waits
    }
}

impl Client {
    /// A replica has replied. A fast read needs no complaint: without a quorum it is ordered.
    pub(super) fn plan_complaint(&mut self, from: ReplicaId, tag: Tag) {
        let Some(call) = self.calls.get_mut(&tag) else { return };
        if matches!(tag, Tag::Read(..)) || call.agreed.is_some() {
            return;
        }
        call.complaints.replied_at.entry(from).or_insert(self.now);
        if call.complaints.due.is_none() {
            call.complaints.due = Some(self.now.after(PAUSE_NANOS));
            self.calls.reschedule(tag);
        }
    }

    /// Sends the complaints that are due, to the replicas that have replied.
    pub(super) fn complain(&mut self) {
        for tag in self.calls.due_by(self.now) {
            let Some(call) = self.calls.get_mut(&tag) else { continue };
            if call.complaints.due.is_none_or(|due| due > self.now) {
                continue;
            }
            // The reply with a large answer takes as long as the client's link needs.
            let sender = call.announced.map(|_| call.question.replier());
            for (to, waited_nanos) in call.complaints.next_round(self.now) {
                let is_missing = |id: &_| Some(*id) != sender && !call.tally.confirms(*id, to);
                let missing = self.cluster.ids().filter(is_missing).collect();
                let message = Message::Complaint(Complaint { tag, waited_nanos, missing });
                let to = To::One(Principal::Replica(to));
                self.outputs.push_back(ClientOutput::Send { to, message });
            }
            self.calls.reschedule(tag);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLI: u64 = 1_000_000;

    /// The milliseconds that are reported to a replica if the timers are late by so many.
    fn reported<const N: usize>(late_millis: [u64; N]) -> [u64; N] {
        let replied_at = [(ReplicaId(1), Mono(0))].into();
        let mut complaints = Complaints { replied_at, due: Some(Mono(PAUSE_NANOS)) };
        late_millis.map(|late| {
            let now = complaints.due.unwrap().after(late * MILLI);
            complaints.next_round(now)[&ReplicaId(1)] / MILLI
        })
    }

    #[test]
    fn complaints_become_rarer() {
        assert_eq!(reported([0; 7]), [40, 80, 120, 160, 200, 250, 312]);
    }

    #[test]
    fn a_client_that_was_stopped_blames_nobody_for_that_time() {
        assert_eq!(reported([0, 60_000, 0]), [40, 80, 120]);
    }
}
