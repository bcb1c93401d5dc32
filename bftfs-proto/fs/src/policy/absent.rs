//! Sessions that have locks and whose clients seem to be gone.
//!
//! A batch ages sessions by a second at most, so that an outage closes none. On an idle cluster the
//! locks of a dead mount would therefore stay. A replica that misses a client has batches ordered.
//! If it errs, that does no harm: a living client uses its session in time, as on a busy cluster.

use alloc::collections::BTreeMap;

use bftfs_proto::config::{LEASE_NANOS, SESSION_USE_NANOS};
use bftfs_proto::types::{Mono, SessionId};

use super::Sign;

/// A client without a lease is missed after this time without a request, in nanoseconds.
const UNUSED_NANOS: u64 = SESSION_USE_NANOS + LEASE_NANOS;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Absent {
    /// The last sign of each session, and from when on its client is missed without another.
    sessions: BTreeMap<SessionId, (Sign, Mono)>,
}

impl Absent {
    /// These sessions have locks now.
    pub(super) fn watch(&mut self, now: Mono, lockers: impl Iterator<Item = (SessionId, Sign)>) {
        let missed_from = |session, sign| match (self.sessions.get(&session), sign) {
            (_, Sign::Lease) => Mono(u64::MAX),
            (Some((Sign::Lease, _)), _) => now,
            (Some((before, from)), _) if *before == sign => *from,
            _ => now.after(UNUSED_NANOS),
        };
        let sessions = lockers.map(|(session, sign)| (session, (sign, missed_from(session, sign))));
        self.sessions = sessions.collect();
    }

    /// Whether a client is missed.
    pub(super) fn is_any(&self, now: Mono) -> bool {
        self.sessions.values().any(|(_, from)| *from <= now)
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// The seconds up to 200 in which a client is missed that gives these signs while it has locks.
    fn missed(sign: impl Fn(u64) -> Option<Sign>) -> Vec<u64> {
        let mut absent = Absent::default();
        let is_missed = |second: &u64| {
            let now = Mono(second * 1_000_000_000);
            absent.watch(now, sign(*second).map(|sign| (SessionId(1), sign)).into_iter());
            absent.is_any(now)
        };
        (0..200).filter(is_missed).collect()
    }

    #[test]
    fn a_living_client_is_not_missed_with_a_lease_or_without() {
        assert_eq!(missed(|_| Some(Sign::Lease)), [0; 0]);
        assert_eq!(missed(|second| Some(Sign::Requests(second / 34))), [0; 0]);
    }

    #[test]
    fn a_client_is_missed_from_the_end_of_its_lease_until_its_locks_are_gone() {
        let dies = |second| if second < 10 { Sign::Lease } else { Sign::Requests(3) };
        let found = missed(|second| (second < 100).then(|| dies(second)));
        assert_eq!(found, (10..100).collect::<Vec<_>>());
    }

    #[test]
    fn a_client_without_a_lease_is_missed_when_its_next_request_is_overdue() {
        let found = missed(|second| Some(Sign::Requests(second.min(60) / 30)));
        assert_eq!(found, (96..200).collect::<Vec<_>>());
    }

    #[test]
    fn a_client_that_only_this_replica_cannot_hear_is_missed_until_its_next_request() {
        let sign = |second| if second < 10 { Sign::Lease } else { Sign::Requests(second / 30) };
        assert_eq!(missed(|second| Some(sign(second))), (10..30).collect::<Vec<_>>());
    }
}
