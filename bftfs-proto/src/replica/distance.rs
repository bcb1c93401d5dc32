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
    /// The distance of a quorum, given the round trips to all members.
    pub(super) fn of_quorum(cluster: &Cluster, round_trip: impl Fn(ReplicaId) -> u64) -> Self {
        let mut all: Vec<u64> = cluster.ids().map(round_trip).collect();
        all.sort_unstable();
        Self(all[cluster.quorum() - 1].min(VIEW_TIMEOUT_NANOS_MAX / REQUEST_ROUND_TRIPS))
    }

    /// A view timeout for a local network, stretched for this one.
    pub(super) fn stretch(self, timeout: u64) -> u64 {
        let least = self.0 * REQUEST_ROUND_TRIPS;
        (timeout / VIEW_TIMEOUT_NANOS * least).clamp(timeout, VIEW_TIMEOUT_NANOS_MAX)
    }

    pub(super) const fn round_trip(self) -> u64 {
        self.0
    }

    /// The shortest pause before a repetition.
    pub(super) const fn pause(self) -> u64 {
        self.0 * REPEAT_ROUND_TRIPS
    }
}
