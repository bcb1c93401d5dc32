//! Which replica is designated to send a large answer (decision 0037).
//!
//! Those are left out that failed to send one, and then those whose answers are twice as late as
//! the best. The nearest of the rest take turns. Now and then another one is tried. One that reads
//! from its bucket keeps its turn: it reads ahead there, and so would each of the others.
//!
//! Times are divided by the bytes that *all* replicas sent meanwhile. So a replica is not blamed
//! for a link that it shares, nor for the answers that it had to send first.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::config::{BULK_BYTES, Cluster};
use crate::types::{Mono, ReplicaId};

/// A replica that is less late is never left out, in nanoseconds for a KiB.
const LATENESS_MIN: u64 = 4_000;
/// A smaller answer may be as late as one of this size.
pub(super) const PIECE_BYTES: u64 = 64 << 10;
/// Round trips that differ by less count as equal, in nanoseconds.
const NEAR_NANOS: u64 = 2_000_000;
/// One of so many calls is a trial. A prime, so that no loop of a program hides its large reads.
const TRIAL_CALLS: u64 = 31;
/// A wait of so many nanoseconds counts as a call, so that a slow replier soon has a rival.
const CALL_NANOS: u64 = 50_000_000;
/// A replica is not tried for so many times as long as it was last waited for.
const REST_FACTOR: u64 = 8;
/// The least such time after a failure, in nanoseconds. Doubles with each further one.
const REST_NANOS: u64 = 500_000_000;
const FAILURES_MAX: u32 = 8;
/// For so many calls after it last waited for its bucket, a replier keeps its turn.
const KEPT_CALLS: u32 = 256;

/// A time, and the bytes of large answers that had arrived by then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark {
    pub(super) at: Mono,
    bytes: u64,
}

impl Mark {
    /// The nanoseconds and bytes since an earlier mark.
    fn since(self, start: Self) -> (u64, u64) {
        (self.at.0.saturating_sub(start.at.0), self.bytes.saturating_sub(start.bytes))
    }
}

/// Sums in which earlier answers count less and less.
#[derive(Clone, Copy, Debug, Default)]
struct Meter {
    nanos: u64,
    bytes: u64,
}

impl Meter {
    fn add(&mut self, (nanos, bytes): (u64, u64)) {
        self.nanos = (self.nanos / 8 * 7).saturating_add(nanos);
        self.bytes = (self.bytes / 8 * 7).saturating_add(bytes);
    }

    /// Nanoseconds for a KiB, if anything was measured.
    fn pace(self) -> Option<u64> {
        self.nanos.checked_div(self.bytes >> 10)
    }
}

/// What is known of one replica.
#[derive(Clone, Copy, Debug, Default)]
struct Replier {
    /// About the shortest of its recent round trips, in nanoseconds.
    round_trip: Option<u64>,
    /// From the digests of the others to its answer. This leaves out the distance, which read-ahead
    /// hides.
    lateness: Meter,
    /// From the question to an answer that is bulk. The link is at least so fast.
    link: Meter,
    /// When its last large answer arrived, the bytes of that, and when it was asked for.
    delivered: Mark,
    last_bytes: u64,
    last_asked: Mono,
    /// When a part of one last did.
    heard: Option<Mono>,
    /// Failures in a row. Those within one rest count once.
    failures: u32,
    rests_until: Mono,
    /// The bytes of its large answers that were accepted.
    accepted: u64,
    /// When the last of them that is bulk was accepted, and asked for.
    served: Mono,
    served_asked: Mono,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Repliers {
    known: BTreeMap<ReplicaId, Replier>,
    /// See [`Mark`].
    bytes: u64,
    /// Whose turn it was last, and whose trial.
    turn: u32,
    trial: u32,
    /// The calls since that trial.
    calls: u64,
    /// Who keeps the turn while it is among the best, and for how many more calls.
    keeper: Option<(ReplicaId, u32)>,
}

/// The next of these replicas after `last`, which it replaces.
fn take_turn(last: &mut u32, ids: &[ReplicaId]) -> Option<ReplicaId> {
    let next = *ids.iter().find(|id| id.0 > *last).or_else(|| ids.first())?;
    *last = next.0;
    Some(next)
}

impl Repliers {
    fn of(&self, id: ReplicaId) -> Replier {
        self.known.get(&id).copied().unwrap_or_default()
    }

    pub(super) fn mark(&self, at: Mono) -> Mark {
        Mark { at, bytes: self.bytes }
    }

    /// The replier of a new call. `is_alone` tells that no other call is under way.
    pub(super) fn pick(&mut self, cluster: &Cluster, is_alone: bool, now: Mono) -> ReplicaId {
        let best = self.best(cluster.ids().collect(), cluster.weak());
        self.calls += 1;
        // Until a correct replica has sent bulk, one that trickles looks like a slow link.
        let is_unmeasured = self.pace(cluster.weak(), None).is_none();
        let needs_rival = is_unmeasured && !is_alone && best.len() < cluster.weak();
        if self.calls >= TRIAL_CALLS || needs_rival {
            let has_turns = |id| best.contains(&id) && self.keeper.is_none_or(|it| it.0 == id);
            let is_due = |id: &ReplicaId| !has_turns(*id) && self.of(*id).rests_until <= now;
            let due: Vec<ReplicaId> = cluster.ids().filter(is_due).collect();
            if let Some(tried) = take_turn(&mut self.trial, &due) {
                self.calls = 0;
                return tried;
            }
            // Skips a turn, or a loop of a program could leave all bulk to one replica.
            if is_unmeasured {
                self.calls = 0;
                take_turn(&mut self.turn, &best);
            }
        }
        let keeper = self.keeper.filter(|(id, _)| best.contains(id));
        self.keeper = keeper.and_then(|(id, calls)| Some((id, calls.checked_sub(1)?)));
        // Without others to compare it with, one that trickles would stay among the best.
        let keeper = self.keeper.map(|(id, _)| id).filter(|_| !is_unmeasured);
        keeper.or_else(|| take_turn(&mut self.turn, &best)).unwrap_or(ReplicaId(0))
    }

    /// A replier waits for its bucket.
    pub(super) fn parked(&mut self, by: ReplicaId) {
        if self.keeper.is_none_or(|(id, _)| id == by) {
            self.keeper = Some((by, KEPT_CALLS));
        }
    }

    /// The one of these replicas that takes over from a replier that failed.
    pub(super) fn pick_among(&mut self, ids: Vec<ReplicaId>, weak: usize) -> Option<ReplicaId> {
        let best = self.best(ids, weak);
        take_turn(&mut self.turn, &best)
    }

    fn best(&self, mut ids: Vec<ReplicaId>, weak: usize) -> Vec<ReplicaId> {
        let fewest = ids.iter().map(|id| self.of(*id).failures).min();
        ids.retain(|id| Some(self.of(*id).failures) == fewest);
        let lateness = |id: &ReplicaId| self.of(*id).lateness.pace();
        // A correct replica must be among those that are compared.
        if ids.iter().filter_map(lateness).count() < weak {
            return ids;
        }
        let least = ids.iter().filter_map(lateness).min().unwrap_or(0);
        ids.retain(|id| lateness(id).unwrap_or(0) <= least.saturating_mul(2).max(LATENESS_MIN));
        let round_trip = |id: &ReplicaId| self.of(*id).round_trip.unwrap_or(u64::MAX);
        let nearest = ids.iter().map(round_trip).min().unwrap_or(0);
        ids.retain(|id| round_trip(id) <= nearest.saturating_mul(2).saturating_add(NEAR_NANOS));
        ids
    }

    /// A replica replied to a fast read after so many nanoseconds.
    pub(super) fn replied(&mut self, by: ReplicaId, took: u64, is_large: bool) {
        let round_trip = &mut self.known.entry(by).or_default().round_trip;
        let most = |old: u64| if is_large { old } else { old.saturating_add(old / 16 + 1) };
        *round_trip = Some(round_trip.map_or(took, most).min(took));
    }

    /// Learns the pace of the link from a large answer, before that counts as
    /// [delivered](Self::delivered).
    pub(super) fn measure_link(&mut self, by: ReplicaId, bytes: usize, asked: Mark, now: Mono) {
        if bytes <= BULK_BYTES {
            return;
        }
        let start = asked.max(self.of(by).delivered);
        // Of a longer answer that has ended meanwhile, the excess may have come before.
        let ended = self.known.values().filter(|it| it.delivered.bytes > start.bytes);
        let earlier: u64 = ended.map(|it| it.last_bytes.saturating_sub(bytes as u64)).sum();
        let (took, others) = self.mark(now).since(start);
        let carried = (others + bytes as u64).saturating_sub(earlier);
        self.known.entry(by).or_default().link.add((took, carried));
    }

    /// A large answer has arrived, which was `asked` for then, and `missed` since then.
    pub(super) fn delivered(
        &mut self,
        by: ReplicaId,
        bytes: usize,
        (asked, missed): (Mark, Option<Mark>),
        now: Mono,
    ) {
        let missed = missed.unwrap_or_else(|| self.mark(now));
        self.bytes += bytes as u64;
        let end = self.mark(now);
        let start = asked.max(self.of(by).delivered);
        let replier = self.known.entry(by).or_default();
        (replier.delivered, replier.last_bytes, replier.last_asked) = (end, bytes as u64, asked.at);
        // One that took over is late by a round trip, through no fault of its own.
        if asked >= missed {
            return;
        }
        let (waited, carried) = end.since(start.max(missed));
        replier.lateness.add((waited, carried.max(PIECE_BYTES)));
        self.calls += waited / CALL_NANOS;
        if replier.failures == 0 {
            replier.rest(now, waited.saturating_mul(REST_FACTOR));
        }
    }

    /// A quorum vouches for a large answer of this replica. That ends no rest, or a replica could
    /// withhold every other answer.
    pub(super) fn accept(&mut self, by: ReplicaId, bytes: usize, now: Mono) {
        let replier = self.known.entry(by).or_default();
        replier.accepted += bytes as u64;
        if bytes > BULK_BYTES {
            (replier.served, replier.served_asked) = (now, replier.last_asked);
        }
        if replier.rests_until <= now {
            replier.failures = 0;
        }
    }

    /// A replica has not sent the right answer within so many nanoseconds.
    pub(super) fn failed(&mut self, id: ReplicaId, waited: u64, now: Mono) {
        let replier = self.known.entry(id).or_default();
        if replier.failures == 0 || replier.rests_until <= now {
            replier.failures = (replier.failures + 1).min(FAILURES_MAX);
        }
        let least = REST_NANOS << (replier.failures - 1);
        replier.rest(now, waited.saturating_mul(REST_FACTOR).max(least));
    }

    /// The pace of the link by the fastest replica, in nanoseconds for a KiB, if `count` besides
    /// `except` were measured. One that has failed counts only if all have.
    pub(super) fn pace(&self, count: usize, except: Option<ReplicaId>) -> Option<u64> {
        let others = self.known.iter().filter(|(id, _)| Some(**id) != except);
        let paces = others.filter_map(|(_, it)| Some((it.failures > 0, it.link.pace()?)));
        paces.clone().min().filter(|_| paces.count() >= count).map(|(_, pace)| pace)
    }

    /// The link has become slower.
    pub(super) fn forget_pace(&mut self) {
        self.known.values_mut().for_each(|it| it.link = Meter::default());
    }

    /// When bulk of this replica was last accepted.
    pub(super) fn served(&self, by: ReplicaId) -> Mono {
        self.of(by).served
    }

    /// When that was asked for.
    pub(super) fn served_asked(&self, by: ReplicaId) -> Mono {
        self.of(by).served_asked
    }

    /// When bulk of any replica was last accepted.
    pub(super) fn last_served(&self) -> Mono {
        self.known.values().map(|it| it.served).max().unwrap_or_default()
    }

    /// Whether bulk that was `asked` for after one time was `accepted` after another.
    pub(super) fn has_served(&self, asked: Mono, accepted: Mono) -> bool {
        self.known.values().any(|it| it.served_asked > asked && it.served > accepted)
    }

    pub(super) fn hear(&mut self, from: ReplicaId, at: Mono) {
        self.known.entry(from).or_default().heard = Some(at);
    }

    /// Whether bulk has come from this replica after that time.
    pub(super) fn is_heard_since(&self, from: ReplicaId, since: Mono) -> bool {
        self.of(from).heard > Some(since)
    }

    /// The round trip within which `weak` replicas reply to a read, in nanoseconds.
    pub(super) fn round_trip(&self, weak: usize) -> Option<u64> {
        let mut all: Vec<u64> = self.known.values().filter_map(|it| it.round_trip).collect();
        all.sort_unstable();
        all.get(weak - 1).copied()
    }

    /// The last time since which bulk has come from so many replicas.
    pub(super) fn heard(&self, count: usize) -> Option<Mono> {
        let mut times: Vec<Mono> = self.known.values().filter_map(|it| it.heard).collect();
        times.sort_unstable();
        times.into_iter().nth_back(count.saturating_sub(1))
    }

    /// The replica is another machine now, or none.
    pub(super) fn forget(&mut self, id: ReplicaId) {
        self.known.insert(id, Replier { accepted: self.of(id).accepted, ..Replier::default() });
    }

    pub(super) fn accepted(&self) -> BTreeMap<ReplicaId, u64> {
        let all = self.known.iter().map(|(id, it)| (*id, it.accepted));
        all.filter(|(_, bytes)| *bytes > 0).collect()
    }
}

impl Replier {
    fn rest(&mut self, now: Mono, nanos: u64) {
        self.rests_until = self.rests_until.max(now.after(nanos.min(REST_NANOS << FAILURES_MAX)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    #[test]
    fn a_replier_that_claims_to_wait_for_its_bucket_is_compared_with_the_others() {
        let keys = (0..4).map(|n| crate::auth::Signer::from_seed(&[n; 32]).public());
        let cluster = Cluster::new(bftfs_state::Digest::ZERO, keys.collect(), BTreeMap::new());
        let (mut repliers, mut now, liar) = (Repliers::default(), Mono(0), ReplicaId(1));
        let read = |call| {
            let (by, asked) = (repliers.pick(&cluster, true, now), repliers.mark(now));
            let missed = repliers.mark(now.after(1));
            now = now.after(if call < 100 || by == liar { SECOND / 25 } else { SECOND / 1000 });
            repliers.measure_link(by, 1 << 20, asked, now);
            repliers.delivered(by, 1 << 20, (asked, Some(missed)), now);
            if call > 50 && by == liar {
                repliers.parked(liar);
            }
            by
        };
        let picked: Vec<_> = (0..2000).map(read).collect();
        assert!(picked[1500..].iter().filter(|by| **by == liar).count() < 50);
    }

    #[test]
    fn a_short_answer_across_the_end_of_a_long_one_does_not_make_the_link_look_fast() {
        let mut repliers = Repliers::default();
        let [long, short] = [0, 8 * SECOND].map(|at| (repliers.mark(Mono(at)), None));
        repliers.measure_link(ReplicaId(0), 1 << 20, long.0, Mono(8 * SECOND + 1));
        repliers.delivered(ReplicaId(0), 1 << 20, long, Mono(8 * SECOND + 1));
        repliers.measure_link(ReplicaId(1), 64 << 10, short.0, Mono(9 * SECOND));
        assert_eq!(repliers.pace(2, None), Some(SECOND / 128));
    }
}
