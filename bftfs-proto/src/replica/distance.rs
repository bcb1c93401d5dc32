//! How far the other replicas are, and how much longer timeouts are for that.
//!
//! What counts is the round trip within which a quorum is reached. Faulty replicas can make their
//! own round trips long, but that makes this one no longer than that of a correct replica. So a
//! primary gets no more time for being far from all others: a nearer one replaces it.

use alloc::vec::Vec;

use crate::config::{Cluster, VIEW_TIMEOUT_NANOS, VIEW_TIMEOUT_NANOS_MAX};
use crate::types::ReplicaId;

/// The round trips that a request may take. A large one may have to be forwarded and then fetched,
/// each time over a connection whose congestion window has to grow first.
const REQUEST_ROUND_TRIPS: u64 = 16;
/// The round trips after which a question or a forwarded request is repeated at the earliest.
const REPEAT_ROUND_TRIPS: u64 = 2;

/// That round trip, in nanoseconds.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Distance(u64);

impl Distance {
    /// Takes the measurements of the links. Without those of a quorum, it stays as it was.
    pub(super) fn measure(&mut self, cluster: &Cluster, me: ReplicaId, all: &[(ReplicaId, u64)]) {
        let of = |id| all.iter().find(|(other, _)| *other == id).map(|(_, nanos)| *nanos);
        let known = cluster.ids().filter_map(|id| if id == me { Some(0) } else { of(id) });
        let mut known: Vec<u64> = known.collect();
        known.sort_unstable();
        if let Some(nanos) = known.get(cluster.quorum() - 1) {
            self.0 = (VIEW_TIMEOUT_NANOS_MAX / REQUEST_ROUND_TRIPS).min(*nanos);
        }
    }

    /// A view timeout for a local network, stretched for this one.
    pub(super) fn stretch(self, timeout: u64) -> u64 {
        let least = self.0 * REQUEST_ROUND_TRIPS;
        (timeout / VIEW_TIMEOUT_NANOS * least).clamp(timeout, VIEW_TIMEOUT_NANOS_MAX)
    }

    /// The shortest pause before a repetition.
    pub(super) const fn pause(self) -> u64 {
        self.0 * REPEAT_ROUND_TRIPS
    }
}
