//! How long a round waits for a replica that fetches the state, or scrubs.

use std::time::Duration;

/// How long to wait without progress, unless the operator gives a time.
pub(super) const USUAL: Duration = Duration::from_hours(1);
/// Less is no progress, or a faulty replica could claim a byte each hour.
const STEP_BYTES: u64 = 256 << 20;
/// After its vote, a replica has another hour for each so many bytes, to count their references.
const COUNTED_BYTES: u64 = 1 << 40;

/// Times count from the beginning of the wait.
pub(super) struct Patience {
    end: Duration,
    /// What is left at least after progress.
    renewal: Duration,
    counted_bytes: u64,
    /// No claim above this is believed.
    credible_bytes: u64,
    /// What is granted once, when the replica votes.
    counting: Option<Duration>,
}

impl Patience {
    /// A time that is `given` is not extended.
    pub(super) fn new(given: Option<Duration>, state_bytes: u64) -> Self {
        // Files change during a transfer, and what has changed is fetched again.
        let credible_bytes = if given.is_some() { 0 } else { state_bytes.saturating_mul(2) };
        let hours = u32::try_from(1 + state_bytes / COUNTED_BYTES).unwrap_or(u32::MAX);
        let counting = given.is_none().then(|| USUAL * hours);
        let end = given.unwrap_or(USUAL);
        Self { end, renewal: USUAL, counted_bytes: 0, credible_bytes, counting }
    }

    /// A scrub keeps its rate, so it may take much longer than a transfer, and a time that is
    /// `given` begins anew with progress too. It shows none while it counts references.
    pub(super) fn for_scrub(given: Option<Duration>, state_bytes: u64) -> Self {
        let usual = Self::new(None, state_bytes);
        let renewal = given.or(usual.counting).unwrap_or(USUAL);
        Self { end: renewal, renewal, ..usual }
    }

    /// The replica votes. Its store grows no more while it finds out what it lacks.
    pub(super) fn note_vote(&mut self, now: Duration) {
        self.end = self.counting.take().map_or(self.end, |counting| now + counting);
    }

    /// The replica says that it has so much.
    pub(super) fn note(&mut self, now: Duration, stored_bytes: u64) {
        let bytes = stored_bytes.min(self.credible_bytes);
        if bytes.saturating_sub(self.counted_bytes) >= STEP_BYTES {
            (self.counted_bytes, self.end) = (bytes, self.end.max(now + self.renewal));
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
    fn a_scrub_may_go_without_progress_for_the_given_time_or_for_counting() {
        let hours = Duration::from_hours;
        for (given, left) in [(None, 6), (Some(hours(3)), 3)] {
            let mut patience = Patience::for_scrub(given, 5 << 40);
            patience.note(hours(2), GIB);
            assert_eq!(patience.left(hours(2)), hours(left));
        }
    }

    #[test]
    fn a_vote_gives_time_once_to_count_a_large_state() {
        let hours = Duration::from_hours;
        for (given, left) in [(None, 5), (Some(hours(3)), 1)] {
            let mut patience = Patience::new(given, 5 << 40);
            (1..=2).for_each(|hour| patience.note_vote(hours(hour)));
            patience.note(hours(2), GIB);
            assert_eq!(patience.left(hours(2)), hours(left));
        }
    }

    #[test]
    fn false_progress_comes_to_an_end() {
        assert_eq!(minutes(None, |minute| minute * GIB), Some(260), "twice the state");
        assert_eq!(minutes(None, |_| u64::MAX), Some(60));
        assert_eq!(minutes(None, |minute| minute), Some(60), "a trickle");
        assert_eq!(minutes(None, |minute| minute % 2 * GIB), Some(61), "the same again");
    }
}
