//! The time in which this replica could have ordered the request of any client.
//!
//! Only a decided batch shows that there is a quorum. So time counts in arrears, from one decision
//! to the next, and only if the replica ran and voted in one view in between. The time for which
//! its execution waited for blocks counts little: a slow bucket is not the fault of a holder.

use bftfs_proto::types::{Mono, Seq, View};

use super::TICK_NANOS;

/// The most that one decision counts for, in nanoseconds.
const STEP_NANOS: u64 = 1_000_000_000;
/// After a longer time between two ticks the replica did not run, in nanoseconds.
const LATE_NANOS: u64 = 5 * TICK_NANOS;
/// A longer time in which nothing counted is an outage, in nanoseconds.
const OUTAGE_NANOS: u64 = 5_000_000_000;
/// One part in so many of a wait for blocks counts, since a client can cause such waits for ever.
const AWAITED_PART: u64 = 8;

/// The time since the last tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Passed {
    /// So many nanoseconds count.
    Nanos(u64),
    /// An outage has ended. Clients may have to connect again.
    Outage,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct OrderingTime {
    /// The last tick, with the view in which the replica voted and what it had executed.
    last: (Mono, Option<View>, Seq),
    /// The last tick that found a new decision.
    decided_at: Mono,
    /// The last one at which time counted.
    counted_at: Mono,
    /// The last one that found the replica unable to order, or late.
    broken_at: Mono,
    /// For how long execution has waited for blocks, in nanoseconds.
    awaited: u64,
    /// The same at the later one of `counted_at` and `broken_at`.
    awaited_before: u64,
}

impl OrderingTime {
    /// Before a tick: execution has waited for so many nanoseconds since the start.
    pub(super) fn note_awaited(&mut self, nanos: u64) {
        self.awaited = nanos;
    }

    /// `view` is the one in which the replica votes and answers, if it does.
    pub(super) fn tick(&mut self, now: Mono, view: Option<View>, executed: Seq) -> Passed {
        let (ticked, voted, before) = core::mem::replace(&mut self.last, (now, view, executed));
        if executed > before {
            self.decided_at = now;
        }
        if view.is_none() || view != voted || now > ticked.after(LATE_NANOS) {
            (self.broken_at, self.awaited_before) = (now, self.awaited);
        }
        if self.decided_at < now || self.broken_at == now {
            return Passed::Nanos(0);
        }
        let counted_at = core::mem::replace(&mut self.counted_at, now);
        let awaited = self.awaited - core::mem::replace(&mut self.awaited_before, self.awaited);
        if now > counted_at.after(OUTAGE_NANOS + awaited) {
            return Passed::Outage;
        }
        let passed = now.0.saturating_sub(counted_at.max(self.broken_at).0);
        Passed::Nanos(passed.saturating_sub(awaited - awaited / AWAITED_PART).min(STEP_NANOS))
    }

    /// Whether time has counted a moment ago, and nothing has happened since that stops it.
    pub(super) fn is_running(&self, now: Mono) -> bool {
        self.broken_at < self.counted_at && now <= self.counted_at.after(STEP_NANOS)
    }

    /// When the replica last learned of a decision.
    pub(super) fn decided_at(&self) -> Mono {
        self.decided_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// A replica in view 0 whose time runs.
    struct Run {
        time: OrderingTime,
        now: Mono,
        executed: Seq,
    }

    impl Run {
        fn new() -> Self {
            let mut run = Self { time: OrderingTime::default(), now: Mono(0), executed: Seq(0) };
            run.ticks(5, Some(0), true);
            run
        }

        fn tick(&mut self, after: u64, view: Option<u64>, decides: bool) -> Passed {
            self.now = self.now.after(after);
            self.executed.0 += u64::from(decides);
            self.time.tick(self.now, view.map(View), self.executed)
        }

        /// The nanoseconds that count in so many ticks.
        fn ticks(&mut self, count: u64, view: Option<u64>, decides: bool) -> u64 {
            let counted = (0..count).map(|_| match self.tick(TICK_NANOS, view, decides) {
                Passed::Nanos(nanos) => nanos,
                Passed::Outage => panic!("there was no outage"),
            });
            counted.sum()
        }
    }

    #[test]
    fn time_counts_from_one_decision_to_the_next_up_to_a_second() {
        let mut run = Run::new();
        assert_eq!(run.ticks(50, Some(0), true), 10 * SECOND);
        assert_eq!(run.ticks(3, Some(0), false), 0);
        assert_eq!(run.ticks(1, Some(0), true), 4 * TICK_NANOS);
        assert_eq!(run.ticks(20, Some(0), false) + run.ticks(1, Some(0), true), SECOND);
    }

    #[test]
    fn no_time_counts_without_a_quorum() {
        let mut run = Run::new();
        assert!(run.time.is_running(run.now));
        assert_eq!(run.ticks(150, Some(0), false), 0);
        assert!(!run.time.is_running(run.now));
        assert_eq!(run.tick(TICK_NANOS, Some(0), true), Passed::Outage);
        assert_eq!(run.ticks(5, Some(0), true), SECOND);
    }

    #[test]
    fn no_time_counts_in_which_the_replica_did_not_run() {
        let mut run = Run::new();
        assert_eq!(run.tick(2 * SECOND, Some(0), true), Passed::Nanos(0));
        assert!(!run.time.is_running(run.now));
        assert_eq!(run.ticks(1, Some(0), true), TICK_NANOS);
        assert_eq!(run.tick(30 * SECOND, Some(0), true), Passed::Nanos(0));
        assert_eq!(run.tick(TICK_NANOS, Some(0), true), Passed::Outage);
    }

    #[test]
    fn no_time_counts_in_which_the_replica_does_not_vote_or_the_view_changes() {
        let mut run = Run::new();
        assert_eq!(run.ticks(15, None, true), 0, "although others decide");
        assert_eq!(run.ticks(2, Some(0), true), TICK_NANOS);
        assert_eq!(run.ticks(3, Some(0), false), 0);
        assert_eq!(run.ticks(2, Some(1), true), TICK_NANOS, "it changed between two ticks");
    }
}
