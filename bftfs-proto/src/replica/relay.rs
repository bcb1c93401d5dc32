//! The one budget for what clients can make a replica send to the others: offers, and forwarded
//! requests.
//!
//! These share a stream with the votes, which never wait here. A replica does not know how fast its
//! uplink is, but a prepared batch shows that votes get through. So that fills the budget, and adds
//! room for the copies of as many small requests. Time alone fills it only as fast as any link can
//! carry. Clients take turns, and those whose next message is short come first.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use core::ops::Bound::{Excluded, Unbounded};

use bftfs_state::Digest;

use crate::types::ClientId;

/// The bytes that may be sent at once, to all replicas together. The last message may exceed them.
const BURST_BYTES: usize = 64 << 10;
/// The bytes that a STATUS period adds: 330 kbit/s.
const PERIOD_BYTES: usize = 4 << 10;

/// The size up to which the copy of a request is short, like an offer.
const SHORT_BYTES: usize = 1 << 10;

/// What the other replicas are told of a request, in the order of size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relayed {
    /// All of them get an offer.
    Offer,
    /// The primary gets a copy, of so many bytes.
    Copy(usize),
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Relay {
    /// None is empty.
    queues: BTreeMap<ClientId, VecDeque<(Relayed, Digest)>>,
    queued: BTreeSet<(Relayed, Digest)>,
    /// The clients that had the last turn for a short message and for a long one.
    last: [ClientId; 2],
    spent_bytes: usize,
    /// What the last batch has added to [`BURST_BYTES`].
    earned_bytes: usize,
}

impl Relay {
    /// Has a message about a client's request sent in its turn, unless one is waiting for that.
    pub(super) fn push(&mut self, client: ClientId, what: Relayed, digest: Digest) {
        if self.queued.insert((what, digest)) {
            self.queues.entry(client).or_default().push_back((what, digest));
        }
    }

    pub(super) fn is_due(&self) -> bool {
        self.spent_bytes < BURST_BYTES + self.earned_bytes && !self.queues.is_empty()
    }

    /// What may be sent next. The caller [charges](Self::charge) its size.
    pub(super) fn pop(&mut self) -> Option<(Relayed, Digest)> {
        let is_long = |queue: &VecDeque<(Relayed, _)>| queue[0].0 > Relayed::Copy(SHORT_BYTES);
        let (kind, client) = (0..2).filter(|_| self.is_due()).find_map(|kind| {
            let later = self.queues.range((Excluded(self.last[kind]), Unbounded));
            let found = later.chain(&self.queues).find(|(_, it)| usize::from(is_long(it)) == kind);
            Some((kind, *found?.0))
        })?;
        self.last[kind] = client;
        let queue = self.queues.get_mut(&client)?;
        let next = queue.pop_front()?;
        if queue.is_empty() {
            self.queues.remove(&client);
        }
        self.queued.remove(&next);
        Some(next)
    }

    pub(super) fn charge(&mut self, bytes: usize) {
        self.spent_bytes += bytes;
    }

    /// A batch with so many bytes of small requests was prepared.
    pub(super) fn on_prepared(&mut self, small_bytes: usize) {
        (self.spent_bytes, self.earned_bytes) = (0, small_bytes);
    }

    pub(super) fn pass_period(&mut self) {
        self.spent_bytes = self.spent_bytes.saturating_sub(PERIOD_BYTES);
    }

    /// Forgets what waits to be sent about other requests.
    pub(super) fn retain(&mut self, keep: impl Fn(&Digest) -> bool) {
        self.queued.retain(|(_, digest)| keep(digest));
        self.queues.retain(|_, queue| {
            queue.retain(|(_, digest)| keep(digest));
            !queue.is_empty()
        });
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// The first bytes of the digests that are sent, if each message takes a quarter of a burst.
    fn drain(relay: &mut Relay) -> Vec<u8> {
        let mut sent = Vec::new();
        while let Some((_, digest)) = relay.pop() {
            relay.charge(BURST_BYTES / 4);
            sent.push(digest.0[0]);
        }
        sent
    }

    #[test]
    fn clients_take_turns_within_one_budget_that_batches_and_time_fill() {
        let relay = &mut Relay::default();
        for number in [10, 11, 10, 12, 13, 14, 15, 16, 20, 30] {
            relay.push(ClientId(u32::from(number / 10)), Relayed::Offer, Digest([number; 32]));
        }
        assert_eq!(drain(relay), [10, 20, 30, 11]);
        relay.pass_period();
        assert_eq!(drain(relay), [12]);
        relay.pass_period();
        assert_eq!(drain(relay), [], "the last message was too large for one period");
        relay.retain(|digest| digest.0[0] != 14);
        relay.on_prepared(0);
        assert_eq!((drain(relay), relay.is_due()), ([13, 15, 16].into(), false));
    }

    #[test]
    fn short_messages_wait_for_no_long_one_of_another_client() {
        let relay = &mut Relay::default();
        for (client, bytes) in [(1, 2000), (2, 2000), (3, 200), (4, 2000), (5, 200)] {
            relay.push(ClientId(client.into()), Relayed::Copy(bytes), Digest([client; 32]));
        }
        assert_eq!(drain(relay), [3, 5, 1, 2]);
    }
}
