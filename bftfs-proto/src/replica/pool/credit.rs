//! How many bytes of small requests the primary may have in flight, for which it has no offers.
//!
//! A backup may lack them, and then all clients wait for the copies. So each client has a *credit*,
//! which works like a congestion window. It grows while the backups get the client's requests by
//! themselves, and shrinks when a batch has waited long for a copy from the primary. So does
//! the credit of all clients together.

use alloc::collections::{BTreeMap, BTreeSet};

use bftfs_state::Digest;

use crate::config::{FETCH_PAUSE_NANOS, REPLICAS_MAX, UNOFFERED_BYTES_MAX};
use crate::replica::distance::Distance;
use crate::types::{ClientId, Mono, ReplicaId};

use super::{HeldRequest, Pool};

/// The least credit, in bytes.
const BYTES_MIN: usize = 4 << 10;
/// The least of all clients together. Three copies take 0.6 s at 20 Mbit/s.
const COMMON_BYTES_MIN: usize = 512 << 10;
/// The most of either.
const BYTES_MAX: usize = 1536 << 10;
/// A wait is long if the copies take over so many nanoseconds, beside the time to ask for them.
const COPIES_NANOS: u64 = 20_000_000;
/// A request adds this fraction of its size to the credit. A wait leaves this fraction of it.
const PART: usize = 4;

const _: () = assert!(REPLICAS_MAX <= u32::BITS as usize, "a set of replicas fits a number");

/// The credit of one client under the present primary, in bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Credit(usize);

impl Default for Credit {
    fn default() -> Self {
        Self(UNOFFERED_BYTES_MAX)
    }
}

/// The same for all clients together.
#[derive(Debug)]
pub(super) struct CommonCredit(usize);

impl Default for CommonCredit {
    fn default() -> Self {
        Self(COMMON_BYTES_MIN)
    }
}

/// The size of the requests that were proposed on credit, and are not prepared.
#[derive(Debug, Default)]
pub(in crate::replica) struct InFlight {
    of_clients: BTreeMap<ClientId, usize>,
    all: usize,
}

impl InFlight {
    pub(in crate::replica) fn bytes(&self) -> usize {
        self.all
    }

    pub(super) fn add(&mut self, body: &HeldRequest) {
        let bytes = if body.is_unoffered { body.request.bytes() } else { 0 };
        *self.of_clients.entry(body.request.client).or_default() += bytes;
        self.all += bytes;
    }
}

fn bit(id: ReplicaId) -> u32 {
    1_u32.checked_shl(id.0).unwrap_or(0)
}

impl Pool {
    pub(in crate::replica) fn credit_of(&self, client: ClientId) -> usize {
        self.queues.get(&client).map(|queue| queue.credit).unwrap_or_default().0
    }

    /// Adds up these requests, which are proposed and not prepared.
    pub(in crate::replica) fn in_flight<'a>(
        &self,
        requests: impl Iterator<Item = &'a Digest>,
    ) -> InFlight {
        let mut flight = InFlight::default();
        requests.filter_map(|digest| self.get(digest)).for_each(|body| flight.add(body));
        flight
    }

    /// Whether another small request of this one's client may be proposed, of whatever size.
    pub(in crate::replica) fn has_credit(&self, flight: &InFlight, digest: &Digest) -> bool {
        self.get(digest).filter(|body| body.is_unoffered).is_none_or(|body| {
            let client = body.request.client;
            let own = flight.of_clients.get(&client).copied().unwrap_or(0);
            own < self.credit_of(client) && self.has_common_credit(flight)
        })
    }

    pub(super) fn has_common_credit(&self, flight: &InFlight) -> bool {
        flight.all < self.common_credit.0
    }

    pub(in crate::replica) fn note_fetch(&mut self, digest: &Digest, by: ReplicaId) {
        if let Some(body) = self.bodies.get_mut(digest) {
            body.fetched_by |= bit(by);
        }
    }

    /// A batch of this primary with these requests was prepared by the votes of these replicas.
    pub(in crate::replica) fn settle_credit(
        &mut self,
        requests: &[Digest],
        voters: impl Iterator<Item = ReplicaId>,
        now: Mono,
        distance: Distance,
    ) {
        let prompt = FETCH_PAUSE_NANOS + 2 * distance.round_trip() + COPIES_NANOS;
        let (voters, mut late) = (voters.map(bit).fold(0, |all, one| all | one), BTreeSet::new());
        for body in requests.iter().filter_map(|digest| self.bodies.get(digest)) {
            let is_slow = self.round_of(body, now).is_some_and(|round| round.nanos > prompt);
            let Some(queue) = self.queues.get_mut(&body.request.client) else { continue };
            let Credit(bytes) = &mut queue.credit;
            if !body.is_unoffered || !is_slow || body.fetched_by & voters == 0 {
                let more = body.request.bytes().min(UNOFFERED_BYTES_MAX) / PART;
                *bytes = BYTES_MAX.min(*bytes + more);
                self.common_credit.0 = BYTES_MAX.min(self.common_credit.0 + more);
            } else if late.insert(body.request.client) {
                *bytes = BYTES_MIN.max(*bytes / PART);
                self.common_credit = CommonCredit::default();
            }
        }
    }
}
