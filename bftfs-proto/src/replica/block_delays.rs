//! How long other replicas take to send a block.
//!
//! On a slow link a block waits behind the others that were fetched. If it were asked for again
//! meanwhile, the copies would make the queue longer still, and soon fill the link.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::config::weak;
use crate::types::ReplicaId;

/// The longest time that counts, in nanoseconds.
const DELAY_NANOS_MAX: u64 = 10_000_000_000;

/// About the longest recent time of each replica, in nanoseconds.
#[derive(Debug, Default)]
pub(super) struct BlockDelays(BTreeMap<ReplicaId, u64>);

impl BlockDelays {
    pub(super) fn add(&mut self, from: ReplicaId, nanos: u64) {
        let longest = self.0.entry(from).or_default();
        *longest = (*longest).max(nanos.min(DELAY_NANOS_MAX));
    }

    /// Called about once a second.
    pub(super) fn age(&mut self) {
        self.0.values_mut().for_each(|longest| *longest -= *longest / 8);
    }

    /// The least time that a replica gets for a block. Faulty ones cannot make it longer.
    pub(super) fn pause(&self, n: usize) -> u64 {
        let mut all: Vec<u64> = self.0.values().copied().collect();
        all.sort_unstable();
        3 * all.into_iter().nth_back(weak(n) - 1).unwrap_or(0)
    }
}
