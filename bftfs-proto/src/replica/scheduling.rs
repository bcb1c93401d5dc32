//! Whether this replica was scheduled in time.
//!
//! On an overloaded machine it is not. Then it cannot judge its primary: the messages that it waits
//! for may be in its own queues, and time has passed that it did not observe. So its view timeout
//! does not expire for a while.
//!
//! Only time in which the replica did not run at all counts. Members cannot delay it by keeping it
//! busy with messages, and no request waits forever ([`EXCUSED_FACTOR`]).

use crate::config::VIEW_TIMEOUT_NANOS_MAX;
use crate::types::Mono;

/// A replica that runs this much later than requested was delayed, in nanoseconds.
const LATE_NANOS: u64 = 10_000_000;
/// The maximum time that delays can add, as a multiple of the original timeout.
const EXCUSED_FACTOR: u64 = 8;

/// Until when the primary is not suspected.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scheduling {
    excused_until: Mono,
}

impl Scheduling {
    /// The replica runs at `now`. It last ran at `before` and had asked to run at `due`. If it was
    /// delayed, it must first handle the queued messages, so for one timeout it does not judge its
    /// primary. Returns whether it was.
    pub(super) fn on_run(
        &mut self,
        before: Mono,
        due: Option<Mono>,
        now: Mono,
        patience: u64,
    ) -> bool {
        let due = due.map_or(now, |due| due.max(before));
        let is_delayed = now >= due.after(LATE_NANOS);
        if is_delayed {
            self.excused_until = now.after(patience);
        }
        is_delayed
    }

    /// Whether the replica was delayed recently.
    pub(super) fn is_late(&self, now: Mono) -> bool {
        now < self.excused_until
    }

    /// When a timeout expires that started at `since`. Delays never take it past the longest view
    /// timeout, or a faulty primary could stop the cluster for minutes.
    pub(super) fn due(&self, since: Mono, patience: u64) -> Mono {
        let last = since.after(patience.saturating_mul(EXCUSED_FACTOR).min(VIEW_TIMEOUT_NANOS_MAX));
        since.after(patience).max(self.excused_until.min(last))
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    const MILLI: u64 = 1_000_000;

    fn at(millis: u64) -> Mono {
        Mono(millis * MILLI)
    }

    /// When the timeout of a request expires that arrived at time 0, if the replica runs at these
    /// times and had asked for others. In milliseconds, with a timeout of 500.
    fn due(wakes: &[(u64, u64)]) -> u64 {
        let (mut scheduling, mut before) = (Scheduling::default(), at(0));
        for (asked, woken) in wakes {
            scheduling.on_run(before, Some(at(*asked)), at(*woken), 500 * MILLI);
            before = at(*woken);
        }
        scheduling.due(at(0), 500 * MILLI).0 / MILLI
    }

    #[test]
    fn a_delayed_replica_waits_longer_but_not_forever() {
        assert_eq!(due(&[(100, 101), (200, 205)]), 500, "that is no delay");
        assert_eq!(due(&[(100, 200)]), 700);
        assert_eq!(due(&[(100, 200), (300, 900)]), 1400);
        let always: Vec<_> = (1..100).map(|k| (100 * k - 50, 100 * k)).collect();
        assert_eq!(due(&always), 4000);
    }

    #[test]
    fn delays_do_not_multiply_a_timeout_that_view_changes_have_doubled() {
        let always_late = Scheduling { excused_until: at(1_000_000) };
        let due = |millis| always_late.due(at(0), millis * MILLI).0 / MILLI;
        assert_eq!([1_000, 4_000, 16_000].map(due), [8_000, 16_000, 16_000]);
        assert_eq!(due(64_000), 64_000, "the end of an epoch keeps its longer timeout");
    }

    #[test]
    fn a_busy_replica_does_not_count_as_delayed() {
        let flood: Vec<_> = (1..400).map(|k| (100, k)).collect();
        assert_eq!(due(&flood), 500, "it ran all the time");
        let idle = [(0, 0)];
        assert_eq!(due(&idle), 500);
    }
}
