//! When a replica suspects its primary: the primary is too slow, or treats clients unfairly
//! (TOCS'02 section 4.5; Aardvark, NSDI'09, for fairness and throughput).
//!
//! A suspicion is only reported, in STATUS messages. The view changes when w replicas suspect the
//! primary. So no single replica can cause a view change, or leave a view in which all others work.
//!
//! No delay counts while this replica is catching up. A request stays due until a decided batch
//! contains it, even if an undecided one has ended its session. One that was refused and is sent
//! again waits again, at the primary as at the backups.

use alloc::collections::{BTreeMap, BTreeSet};

use bftfs_state::Digest;

use crate::auth::Reject;
use crate::config::{Cluster, PIPELINE_BATCHES, VIEW_TIMEOUT_NANOS_MAX};
use crate::message::{Answer, Request};
use crate::service::Service;
use crate::types::{Mono, ReplicaId, Seq, View};

use super::distance::Distance;
use super::evidence::twins;
use super::faults::Faults;
use super::forwarding::FORWARD_NANOS;
use super::keys::Signatures;
use super::log::{Log, Slot};
use super::offences::Offences;
use super::outputs::Outputs;
use super::pool::{Pool, Signed};
use super::primary_stats::PrimaryStats;
use super::scheduling::Scheduling;
use super::state::{RequestState, State};
use super::tentative::Undecided;

/// A client that has waited for longer, and had no request in [`NEGLECT_BATCHES`], is treated
/// unfairly.
const NEGLECT_NANOS: u64 = 300_000_000;
/// The number of batches without a request of a waiting client after which that is unfair.
const NEGLECT_BATCHES: u64 = 64;
/// How long a proposal with an invalid time counts against its primary.
const BAD_TIME_NANOS: u64 = 1_000_000_000;
/// How long the speed of a new primary does not count.
const GRACE_NANOS: u64 = 2_000_000_000;
/// In so many view timeouts, a primary must bring an epoch that ends one pipeline closer to its
/// end. More than a request gets: the contents of these batches may still be on their way.
const ENDING_TIMEOUTS: u64 = 4;

/// Why a replica suspects its primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    /// It sent an invalid message, or an operator or a recovering replica needs another view.
    Rejected,
    /// It lets requests wait for longer than the rest of the protocol takes.
    Slow,
    /// A request was not executed in time, or an epoch does not reach its end.
    Overdue,
    /// It did not begin its view in time.
    Absent,
    /// It lets a client wait while it serves others.
    Unfair,
    /// It proposes times that are far from this replica's clock.
    Clock,
}

/// What matters about a replica when it judges its primary, at one moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Standing {
    pub(super) now: Mono,
    pub(super) primary: ReplicaId,
    /// Whether this replica is the primary.
    pub(super) is_primary: bool,
    /// Whether the primary acknowledges nothing.
    pub(super) is_gone: bool,
    /// Whether the cluster has no other replica.
    pub(super) is_alone: bool,
    pub(super) may_vote: bool,
    /// Whether this replica lags, so that it cannot judge its primary.
    pub(super) is_catching_up: bool,
    /// Since when it waits for blocks, if that is the only reason.
    pub(super) stalled_since: Option<Mono>,
    /// When its execution last waited for a block. That of the primary may have, too.
    pub(super) stalled_at: Mono,
    /// This and the next two are those of [`Views`](super::views::Views).
    pub(super) active: bool,
    pub(super) since: Mono,
    pub(super) waiting: Option<Mono>,
    /// The view timeout.
    pub(super) timeout: u64,
    pub(super) distance: Distance,
    pub(super) faults: Faults,
}

/// Who suspects the primary of the present view, and what this replica has observed of it.
#[derive(Debug, Default)]
pub(super) struct Suspicions {
    suspects: bool,
    /// Other replicas that suspect it.
    others: BTreeSet<ReplicaId>,
    /// How well it has served so far.
    pub(super) stats: PrimaryStats,
    /// While it owes the batches up to the end of an epoch: what was decided when it last made
    /// enough progress, and when that was.
    ending: Option<(Seq, Mono)>,
    counts: BTreeMap<Reason, u64>,
    /// When a forwarded request was last repeated.
    pub(super) repeated: Mono,
    pub(super) scheduling: Scheduling,
}

impl Suspicions {
    /// Whether this replica suspects the primary.
    pub(super) fn suspects(&self) -> bool {
        self.suspects
    }

    pub(super) fn is_suspected_by(&self, other: ReplicaId) -> bool {
        self.others.contains(&other)
    }

    /// How often this replica suspected a primary since its start.
    pub(super) fn counts(&self) -> &BTreeMap<Reason, u64> {
        &self.counts
    }

    /// Another replica reports whether it suspects the primary. Returns whether it has begun to.
    #[must_use]
    pub(super) fn note(&mut self, from: ReplicaId, suspects: bool) -> bool {
        if !suspects {
            self.others.remove(&from);
        }
        suspects && self.others.insert(from)
    }

    /// Marks the primary as one that must be replaced.
    pub(super) fn reject(&mut self) {
        self.stats.rejected = true;
    }

    /// Forgets everything about the primary, because its view is over.
    pub(super) fn reset(&mut self) {
        self.suspects = false;
        self.others.clear();
        self.stats = PrimaryStats::default();
        self.ending = None;
    }

    /// Notes how far batches are decided, and whether the primary owes more to end the epoch.
    pub(super) fn watch_ending(&mut self, owes: bool, settled: Seq, now: Mono) {
        let last = self.ending.filter(|(last, _)| settled.0 < last.0 + PIPELINE_BATCHES);
        self.ending = owes.then(|| last.unwrap_or((settled, now)));
    }

    /// When this replica will suspect the primary if nothing happens until then.
    pub(super) fn due(&self, at: &Standing, pool: &Pool) -> Option<Mono> {
        if self.suspects || at.is_alone || !at.may_vote {
            return None;
        }
        if self.must_be_replaced(at) {
            return Some(at.since);
        }
        // One long wait for blocks says nothing about the primary. But it can order new ones
        // without a gap, so what was overdue before a wait stays so.
        self.overdue_at(at, pool).filter(|due| !at.is_catching_up || Some(*due) <= at.stalled_since)
    }

    /// When the primary has taken too long, for a replica that keeps up.
    fn overdue_at(&self, at: &Standing, pool: &Pool) -> Option<Mono> {
        let due = |since: Mono, patience| {
            // Within a bound, since a faulty primary can order reads of cold blocks for ever.
            let since = at.stalled_at.clamp(since, since.after(VIEW_TIMEOUT_NANOS_MAX));
            if at.faults.ignores_own_delays() {
                return Mono::after(since, patience);
            }
            self.scheduling.due(since, patience)
        };
        if at.active {
            // A primary that is gone needs no more time.
            let rest = if at.is_gone { 0 } else { at.timeout.saturating_sub(FORWARD_NANOS) };
            let request = pool.oldest_forwarded().map(|oldest| due(oldest.since, rest));
            let ending = self.ending.map(|(_, since)| due(since, ENDING_TIMEOUTS * at.timeout));
            request.into_iter().chain(ending).min()
        } else {
            at.waiting.map(|since| due(since, at.timeout))
        }
    }

    /// Whether the primary must be replaced even if no request waits.
    fn must_be_replaced(&self, at: &Standing) -> bool {
        let past_grace = at.active && at.now >= at.since.after(GRACE_NANOS);
        let judges = past_grace && !at.is_primary && !at.is_catching_up && !self.is_late(at);
        self.stats.rejected || (judges && self.stats.is_slow())
    }

    /// Whether this replica was itself delayed, so that it cannot judge its primary.
    fn is_late(&self, at: &Standing) -> bool {
        self.scheduling.is_late(at.now) && !at.faults.ignores_own_delays()
    }
}

/// The part that judges the primary. It blames the primary only for valid requests that it has
/// forwarded, so it checks and drops requests. It never leaves a view.
pub(super) struct Suspicion<'a, S> {
    pub(super) at: Standing,
    pub(super) me: ReplicaId,
    pub(super) view: View,
    pub(super) cluster: &'a Cluster,
    pub(super) log: &'a Log,
    pub(super) state: &'a State<S>,
    pub(super) undecided: &'a Undecided,
    pub(super) suspicions: &'a mut Suspicions,
    pub(super) pool: &'a mut Pool,
    pub(super) signatures: &'a mut Signatures,
    pub(super) offences: &'a mut Offences,
    pub(super) outputs: &'a mut Outputs,
}

impl<S: Service> Suspicion<'_, S> {
    /// Suspects the primary if that is due. Returns whether it does so from now on.
    #[must_use]
    pub(super) fn review(&mut self) -> bool {
        while self.is_due() {
            let must_be_replaced = self.suspicions.must_be_replaced(&self.at);
            if self.at.active
                && !must_be_replaced
                && let Some(oldest) = self.pool.oldest_forwarded()
                && (!self.must_be_served(&oldest.digest) || self.pool.awaits_turn(&oldest.digest))
            {
                continue;
            }
            self.suspect(match () {
                () if self.suspicions.stats.rejected => Reason::Rejected,
                () if must_be_replaced => Reason::Slow,
                () if self.at.active => Reason::Overdue,
                () => Reason::Absent,
            });
            return true;
        }
        false
    }

    fn is_due(&self) -> bool {
        self.suspicions.due(&self.at, self.pool).is_some_and(|due| due <= self.at.now)
    }

    fn is_late(&self) -> bool {
        self.suspicions.is_late(&self.at)
    }

    fn suspect(&mut self, why: Reason) {
        self.suspicions.suspects = true;
        *self.suspicions.counts.entry(why).or_default() += 1;
    }

    /// Withdraws a suspicion if the primary serves after all, and suspects a primary that is
    /// unfair. Returns whether it suspects the primary from now on.
    #[must_use]
    pub(super) fn observe(&mut self) -> bool {
        if self.suspicions.suspects {
            self.suspicions.suspects = false;
            self.suspicions.suspects = self.is_due() || self.bad_service().is_some();
            return false;
        }
        let Some(why) = self.bad_service() else { return false };
        self.suspect(why);
        true
    }

    fn bad_service(&mut self) -> Option<Reason> {
        let now = self.at.now;
        if !self.at.active || self.at.is_catching_up || self.at.is_primary || self.is_late() {
            return None;
        }
        let bad_time =
            self.suspicions.stats.bad_time_at.is_some_and(|at| now < at.after(BAD_TIME_NANOS));
        if bad_time {
            return Some(Reason::Clock);
        }
        self.is_unfair().then_some(Reason::Unfair)
    }

    /// The primary proposed a time that this replica cannot accept. Either clock may be wrong; if w
    /// replicas agree, it is the primary's. There is no reason to wait. Returns whether this
    /// replica suspects the primary from now on.
    #[must_use]
    pub(super) fn on_bad_time(&mut self) -> bool {
        self.suspicions.stats.bad_time_at = Some(self.at.now);
        let judges = self.at.may_vote && !self.at.is_catching_up && !self.is_late();
        let suspects = judges && !self.suspicions.suspects;
        if suspects {
            self.suspect(Reason::Clock);
        }
        suspects
    }

    /// Whether a client waits while many batches are executed without it.
    fn is_unfair(&mut self) -> bool {
        let served = Seq(self.state.executed().0.saturating_sub(NEGLECT_BATCHES));
        let until = Mono(self.at.now.0.saturating_sub(NEGLECT_NANOS));
        while let Some(digest) = self.pool.neglected(served, until) {
            if self.must_be_served(&digest) {
                return true;
            }
        }
        false
    }

    /// Whether the primary must order this request: it is signed by its client and the next of its
    /// slot. Otherwise the request is dropped, or reconsidered later.
    ///
    /// Signatures are only checked here. With an invalid request, a client must not be able to
    /// depose a primary that rightly ignores it.
    pub(super) fn must_be_served(&mut self, digest: &Digest) -> bool {
        let Some(body) = self.pool.get(digest) else { return false };
        if self.undecided.contains(digest) {
            return true;
        }
        // An empty batch may end a session, and nothing else may wait for its decision.
        let awaits_decision = |request: &Request| {
            self.undecided
                .before()
                .is_some_and(|decided| self.state.has_lost_session(request, decided))
        };
        match self.state.request_state(&body.request) {
            RequestState::Executed(_) => {
                if let Some(evidence) = twins(self.pool, digest) {
                    self.offences.accuse(evidence, self.cluster, self.outputs);
                }
                self.pool.discard(digest);
            }
            RequestState::Refused(answer)
                if !self.at.faults.suspects_for_refused() && !awaits_decision(&body.request) =>
            {
                if answer == Answer::Forgotten {
                    self.pool.discard(digest);
                } else {
                    self.pool.postpone(digest, self.at.now);
                }
            }
            RequestState::Fresh | RequestState::Refused(_)
                if body.is_checked()
                    || self.at.faults.suspects_for_unsigned()
                    || self.signatures.is_signed(self.cluster, digest, &body.request) =>
            {
                self.pool.mark_verified(digest);
                return true;
            }
            RequestState::Fresh | RequestState::Refused(_) => {
                let (client, tag, signed) = (body.request.client, body.request.tag(), body.signed);
                self.pool.discard(digest);
                if signed == Signed::Claimed {
                    let faults = self.at.faults;
                    self.offences.reject_forger(client, tag, self.pool, self.outputs, faults);
                } else {
                    self.offences.count_reject(None, Reject::Signature);
                }
            }
        }
        false
    }

    /// The time since when the primary could propose the requests that are not proposed yet.
    pub(super) fn free(&self) -> Mono {
        if self.is_full_after(self.state.executed()) {
            return self.at.now;
        }
        self.suspicions.stats.full_until.max(self.at.since).max(self.at.stalled_at)
    }

    /// The primary proposes `seq`, and could not before it had executed the first of a pipeline of
    /// batches below it. A backup may never see these in flight together: the last one is still on
    /// its way when it executes the first.
    pub(super) fn note_full_before(&mut self, seq: Seq) {
        let below = seq.0.checked_sub(PIPELINE_BATCHES + 1);
        if below.is_some_and(|below| self.is_full_after(Seq(below))) {
            let stats = &mut self.suspicions.stats;
            stats.full_until = stats.full_until.max(*stats.place_free_at(seq));
        }
    }

    /// Whether the primary had to wait after executing `executed`, because its pipeline was full or
    /// the window ended. Empty batches do not fill the pipeline.
    fn is_full_after(&self, executed: Seq) -> bool {
        let (view, high) = (self.view, self.log.high());
        let next = (1..=PIPELINE_BATCHES).map(|ahead| Seq(executed.0 + ahead));
        let busy = |seq: Seq| self.log.get(seq).is_some_and(|slot| fills_pipeline(slot, view));
        next.into_iter().all(|seq| seq > high || busy(seq))
    }

    /// Measures the primary when a batch of this view was executed. It is responsible for the time
    /// before its pre-prepare. Returns whether half the view timeout would be plenty.
    #[must_use]
    pub(super) fn measure_primary(&mut self, seq: Seq) -> bool {
        let view = self.view;
        *self.suspicions.stats.place_free_at(seq) = self.at.now;
        if self.is_full_after(Seq(seq.0 - 1)) {
            self.suspicions.stats.full_until = self.at.now;
        }
        let here = |slot: &&Slot| slot.accepted.as_ref().is_some_and(|a| a.view == view);
        let Some(slot) = self.log.get(seq).filter(here) else { return false };
        let fast = slot.accepted.as_ref().is_some_and(|accepted| accepted.fast);
        let Some((proposed, waited)) = slot.proposed.filter(|_| !self.is_late()) else {
            return false;
        };
        let stats = &mut self.suspicions.stats;
        // A batch that was proposed early may have waited for one that was proposed late.
        stats.proposed = stats.proposed.max(proposed);
        let rest = self.at.now.0.saturating_sub(stats.proposed.0);
        stats.measure(waited, (!fast).then_some(rest));
        stats.is_fast(self.at.timeout)
    }
}

/// Whether the batch of this slot in `view` contains requests, and passes over no late one. A
/// chosen batch that is missing is assumed to.
fn fills_pipeline(slot: &Slot, view: View) -> bool {
    if slot.proposed.is_some_and(|(_, waited)| waited.is_none()) {
        return false;
    }
    let known = slot.accepted.iter().chain(&slot.proposal);
    let mut known = known.filter(|known| known.view == view);
    match known.next() {
        Some(known) => !known.batch.requests.is_empty(),
        None => slot.chosen.is_some_and(|(of, _)| of == view),
    }
}
