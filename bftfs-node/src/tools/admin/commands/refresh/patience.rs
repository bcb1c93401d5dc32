//! How long a round waits for a replica that fetches the state.

use std::time::Duration;

/// How long to wait without progress, unless the operator gives a time.
pub(super) const USUAL: Duration = Duration::from_hours(1);
/// Less is no progress, or a faulty replica could claim a byte each hour.
const STEP_BYTES: u64 = 256 << 20;

/// Times count from the beginning of the wait.
pub(super) struct Patience {
    end: Duration,
    counted_bytes: u64,
    /// No claim above this is believed.
    credible_bytes: u64,
}

impl Patience {
    /// A time that is `given` is not extended.
    pub(super) fn new(given: Option<Duration>, state_bytes: u64) -> Self {
        // Files change during a transfer, and what has changed is fetched again.
        let credible_bytes = if given.is_some() { 0 } else { state_bytes.saturating_mul(2) };
        Self { end: given.unwrap_or(USUAL), counted_bytes: 0, credible_bytes }
    }

    /// The replica says that it has so much.
    pub(super) fn note(&mut self, now: Duration, stored_bytes: u64) {
        let bytes = stored_bytes.min(self.credible_bytes);
        if bytes.saturating_sub(self.counted_bytes) >= STEP_BYTES {
            (self.counted_bytes, self.end) = (bytes, now + USUAL);
        }
    }

    pub(super) fn left(&self, now: Duration) -> Duration {
        self.end.saturating_sub(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    /// After how many minutes it ends for a state of 100 GiB, given the claim at each minute.
    fn minutes(given: Option<Duration>, claim: impl Fn(u64) -> u64) -> Option<u64> {
        let mut patience = Patience::new(given, 100 * GIB);
        (0..100_000).find(|minute| {
            let now = Duration::from_mins(*minute);
            patience.note(now, claim(*minute));
            patience.left(now).is_zero()
        })
    }

    #[test]
    fn it_ends_an_hour_after_the_last_progress() {
        assert_eq!(minutes(None, |_| 0), Some(60));
        assert_eq!(minutes(None, |minute| minute.min(90) * GIB), Some(150));
        // At 1 Mbit/s, a step takes 36 minutes.
        assert_eq!(minutes(None, |minute| minute.min(3600) * 7_500_000), Some(3660));
    }

    #[test]
    fn a_given_time_is_not_extended() {
        assert_eq!(minutes(Some(Duration::from_mins(90)), |minute| minute * GIB), Some(90));
    }

    #[test]
    fn false_progress_comes_to_an_end() {
        assert_eq!(minutes(None, |minute| minute * GIB), Some(260), "twice the state");
        assert_eq!(minutes(None, |_| u64::MAX), Some(60));
        assert_eq!(minutes(None, |minute| minute), Some(60), "a trickle");
        assert_eq!(minutes(None, |minute| minute % 2 * GIB), Some(61), "the same again");
    }
}
