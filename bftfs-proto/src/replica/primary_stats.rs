//! How fast a primary serves, as one backup measures it.

use crate::config::PIPELINE_BATCHES;
use crate::types::{Mono, Seq};

/// The number of batches after which the mean counts.
const MEASURED_MIN: u64 = 16;
/// The mean time for which a primary may always let requests wait.
const SLOW_NANOS: u64 = 20_000_000;
/// It may also let them wait for this many times the duration of the rest of the protocol.
const SLOW_FACTOR: u64 = 4;
/// The longest wait that counts, as a multiple of the permitted mean. Three such waits within eight
/// batches make the primary slow; a single one never does.
const OUTLIER_FACTOR: u64 = 4;
/// Requests are executed fast if they take less than this fraction of the view timeout in the mean.
const FAST_PART: u64 = 8;
/// The places in the pipeline.
const PLACES: usize = 4;
const _: () = assert!(PLACES as u64 == PIPELINE_BATCHES);

/// How well the primary of a view has served so far, as measured by one backup.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PrimaryStats {
    /// The mean time from the arrival of a request to its pre-prepare, in nanoseconds.
    waited: u64,
    /// The mean time from there to the execution, for which the primary is not responsible.
    rest: u64,
    measured: u64,
    /// It signed an invalid message, or the operator wants another primary.
    pub(super) rejected: bool,
    /// When it last proposed a time that is too far from this replica's clock.
    pub(super) bad_time_at: Option<Mono>,
    /// When it sent the latest of the proposals that were executed so far.
    pub(super) proposed: Mono,
    /// Until when its pipeline was full, as far as this replica knows. The primary had to wait
    /// itself.
    pub(super) full_until: Mono,
    /// When the last batches were executed here.
    executed_at: [Mono; PLACES],
}

impl PrimaryStats {
    /// When the last batch was executed that had the same place in the pipeline as this one.
    pub(super) fn place_free_at(&mut self, seq: Seq) -> &mut Mono {
        &mut self.executed_at[usize::try_from(seq.0 % PIPELINE_BATCHES).expect("it is small")]
    }

    /// Adds a measurement. The wait does not count of a batch that passes over a late request, and
    /// the `rest` is not known of one that was executed early.
    pub(super) fn measure(&mut self, waited: Option<u64>, rest: Option<u64>) {
        let mean = |old: u64, new: u64| old - old / 8 + new / 8;
        // Limits the effect of a single long wait, which may have any cause.
        let most = self.slow().saturating_mul(OUTLIER_FACTOR);
        self.waited = waited.map_or(self.waited, |waited| mean(self.waited, waited.min(most)));
        self.rest = rest.map_or(self.rest, |rest| mean(self.rest, rest));
        self.measured += 1;
    }

    /// Whether requests are executed so fast that half the timeout would be plenty. True at most
    /// once in [`MEASURED_MIN`] batches.
    pub(super) fn is_fast(&self, timeout: u64) -> bool {
        self.measured.is_multiple_of(MEASURED_MIN)
            && self.waited.saturating_add(self.rest) < timeout / FAST_PART
    }

    pub(super) fn is_slow(&self) -> bool {
        self.measured >= MEASURED_MIN && self.waited > self.slow()
    }

    /// The mean time for which the primary may let requests wait. Grows with the load, so that the
    /// backups of a busy cluster do not forward what the primary has.
    pub(super) fn slow(&self) -> u64 {
        SLOW_NANOS.max(self.rest.saturating_mul(SLOW_FACTOR))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// The batches after which the timeout is halved, if each of `batches` takes this long.
    fn halvings(batches: u64, waited: u64, rest: u64, timeout: u64) -> Vec<u64> {
        let mut primary_stats = PrimaryStats::default();
        let mut halves = || {
            primary_stats.measure(Some(waited), Some(rest));
            primary_stats.is_fast(timeout)
        };
        (1..=batches).filter(|_| halves()).collect()
    }

    #[test]
    fn a_fast_view_halves_the_timeout() {
        assert_eq!(halvings(50, 10, 80, 1000), [16, 32, 48]);
        assert_eq!(halvings(50, 100, 80, 1000), [0; 0], "the primary takes too long");
        assert_eq!(halvings(50, 10, 180, 1000), [0; 0], "all that follows takes too long");
        assert_eq!(halvings(15, 0, 0, 1000), [0; 0], "it has not shown it yet");
    }

    /// Whether a primary is slow after this many recent batches have waited for `waited`.
    fn is_slow_after(outliers: usize, waited: u64) -> bool {
        let mut primary_stats = PrimaryStats::default();
        (0..64).for_each(|_| primary_stats.measure(Some(1_000_000), Some(2_000_000)));
        (0..outliers).for_each(|_| primary_stats.measure(Some(waited), Some(2_000_000)));
        primary_stats.is_slow()
    }

    #[test]
    fn a_primary_is_slow_after_repeated_delays_but_not_after_one() {
        assert!(!is_slow_after(1, 3_600_000_000_000), "a whole hour");
        assert!(is_slow_after(3, 100_000_000));
        assert!(!is_slow_after(64, SLOW_NANOS), "as long as it may");
        assert!(is_slow_after(64, SLOW_NANOS * 2));
    }
}
