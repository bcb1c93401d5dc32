//! Measured delays, from which timeouts are derived.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::config::LAST_ANSWER_NANOS;
use crate::types::{Mono, ReplicaId};

/// The mean of a delay and its mean deviation (RFC 6298).
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Delay {
    mean: u64,
    deviation: u64,
}

impl Delay {
    /// Adds a measurement in nanoseconds.
    pub(super) fn measure(&mut self, took: u64) {
        if self.mean == 0 {
            *self = Self { mean: took, deviation: took / 2 };
        } else {
            self.deviation = self.deviation / 4 * 3 + self.mean.abs_diff(took) / 4;
            self.mean = self.mean / 8 * 7 + took / 8;
        }
    }

    pub(super) fn mean(&self) -> u64 {
        self.mean
    }

    /// The time after which a message counts as lost, in nanoseconds.
    pub(super) fn timeout(&self) -> u64 {
        self.mean.saturating_add(self.deviation.saturating_mul(4))
    }
}

/// How long each replica takes to deliver a large answer after a quorum has agreed on its digest.
#[derive(Debug, Default)]
pub(super) struct Deliveries(BTreeMap<ReplicaId, Delay>);

impl Deliveries {
    pub(super) fn measure(&mut self, by: ReplicaId, took: u64) {
        self.0.entry(by).or_default().measure(took);
    }

    /// The timeout for a delivery: that of the `weak` fastest replicas. One of these is correct, so
    /// faulty replicas cannot prolong it.
    pub(super) fn timeout(&self, weak: usize) -> u64 {
        let mut all: Vec<u64> = self.0.values().map(Delay::timeout).collect();
        all.sort_unstable();
        all.get(weak.saturating_sub(1)).copied().unwrap_or(0)
    }
}

/// How much longer recent operations took on the fast path than they would have taken without it,
/// in nanoseconds. A timeout alone would let a replica be almost too late every time.
#[derive(Debug, Default)]
pub(super) struct Loss(u64);

impl Loss {
    /// Adds an operation. Another sync and hop would have added half of what the quorum took.
    pub(super) fn measure(&mut self, sent: Mono, quorum: Mono, all: Mono) {
        let (took, waited) = (quorum.0.saturating_sub(sent.0), all.0.saturating_sub(quorum.0));
        self.0 = self.0.saturating_add(waited).saturating_sub(took / 2);
    }

    /// Whether it is more than chance explains. Then it begins anew.
    pub(super) fn take_excess(&mut self) -> bool {
        let is_excessive = self.0 > 2 * LAST_ANSWER_NANOS;
        if is_excessive {
            self.0 = 0;
        }
        is_excessive
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_follow_the_measurements() {
        let mut delay = Delay::default();
        assert_eq!(delay.timeout(), 0);
        delay.measure(1000);
        assert_eq!(delay.timeout(), 3000);
        (0..100).for_each(|_| delay.measure(8000));
        assert!((8000..9000).contains(&delay.timeout()), "{delay:?}");
        delay.measure(16_000);
        assert!(delay.timeout() > 16_000, "one that is late makes it careful: {delay:?}");
        (0..200).for_each(|_| delay.measure(800));
        assert!(delay.timeout() < 1000, "{delay:?}");
    }

    #[test]
    fn a_slow_replica_does_not_prolong_the_timeout() {
        let mut deliveries = Deliveries::default();
        deliveries.measure(ReplicaId(3), 1_000_000);
        assert_eq!(deliveries.timeout(2), 0, "one replica may say anything");
        (0..3).for_each(|by| deliveries.measure(ReplicaId(by), 100));
        assert_eq!(deliveries.timeout(2), 300);
    }
}
