//! When a replica suspects its primary: the primary is too slow, or treats clients unfairly
//! (TOCS'02 section 4.5; Aardvark, NSDI'09, for fairness and throughput).
//!
//! A suspicion is only reported, in STATUS messages. The view changes when w replicas suspect the
//! primary. So no single replica can cause a view change, or leave a view in which all others work.

use bftfs_state::Digest;

use crate::auth::Reject;
use crate::config::PIPELINE_BATCHES;
use crate::message::{Answer, Data, Message};
use crate::service::Service;
use crate::types::{ClientId, Mono, ReplicaId, Seq, View};

use super::Replica;
use super::log::Slot;
use super::pool::Signed;
use super::state::RequestState;

/// A request that is not executed after this time is forwarded to the primary, which may not have
/// received it. The time that counts against the primary starts then.
const FORWARD_NANOS: u64 = 100_000_000;
/// Requests that are forwarded to the primary in one STATUS period, divided among the clients.
const FORWARDED_PER_STATUS_MAX: usize = 8;
/// A client that has waited for longer, and had no request in [`NEGLECT_BATCHES`], is treated
/// unfairly.
const NEGLECT_NANOS: u64 = 300_000_000;
/// The number of batches without a request of a waiting client after which that is unfair.
const NEGLECT_BATCHES: u64 = 64;
/// The number of batches without a request of a waiting client after which it counts as overlooked.
const OVERLOOKED_BATCHES: u64 = 2 * PIPELINE_BATCHES;
/// How long a proposal with an invalid time counts against its primary.
const BAD_TIME_NANOS: u64 = 1_000_000_000;
/// How long the speed of a new primary does not count.
const GRACE_NANOS: u64 = 2_000_000_000;

/// Why a replica suspects its primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suspicion {
    /// It sent an invalid message, or an operator or a recovering replica needs another view.
    Rejected,
    /// It lets requests wait for longer than the rest of the protocol takes.
    Slow,
    /// A request was not executed in time.
    Overdue,
    /// It did not begin its view in time.
    Absent,
    /// It lets a client wait while it serves others.
    Unfair,
    /// It proposes times that are far from this replica's clock.
    Clock,
}

impl<S: Service> Replica<S> {
    /// When this replica will suspect the primary if nothing happens until then.
    pub(super) fn suspicion_due(&self) -> Option<Mono> {
        let views = &self.views;
        if views.suspects || self.cluster.n() == 1 || !self.may_vote() {
            return None;
        }
        if self.must_be_replaced() {
            return Some(views.since);
        }
        if self.is_catching_up() {
            return None;
        }
        let due = |since, patience| {
            if self.faults.ignores_own_delays() {
                return Mono::after(since, patience);
            }
            self.scheduling.due(since, patience)
        };
        if views.active {
            // A primary that is gone needs no more time.
            let gone = self.peers.is_silent(self.cluster.primary(self.view));
            let rest = if gone { 0 } else { views.timeout.saturating_sub(FORWARD_NANOS) };
            self.pool.oldest_forwarded().map(|oldest| due(oldest.since, rest))
        } else {
            views.waiting.map(|since| due(since, views.timeout))
        }
    }

    /// Whether this replica was itself delayed, so that it cannot judge its primary.
    fn is_late(&self) -> bool {
        self.scheduling.is_late(self.now.mono) && !self.faults.ignores_own_delays()
    }

    /// Whether this replica lags, so that it cannot judge its primary.
    fn is_catching_up(&self) -> bool {
        let next = self.log.get(self.settled().next());
        self.transfer.is_some()
            || !self.checkpoints.ahead.is_empty()
            || next.is_some_and(|slot| slot.decided.is_some())
    }

    /// Suspects the primary if that is due, and reports it at once.
    pub(super) fn review_primary(&mut self) {
        let now = self.now.mono;
        let due = |replica: &Self| replica.suspicion_due().is_some_and(|due| due <= now);
        while due(self) {
            if self.views.active
                && !self.must_be_replaced()
                && let Some(oldest) = self.pool.oldest_forwarded()
                && (!self.must_be_served(&oldest.digest) || self.pool.awaits_turn(&oldest.digest))
            {
                continue;
            }
            self.suspect(match () {
                () if self.views.primary_stats.rejected => Suspicion::Rejected,
                () if self.must_be_replaced() => Suspicion::Slow,
                () if self.views.active => Suspicion::Overdue,
                () => Suspicion::Absent,
            });
        }
    }

    fn suspect(&mut self, why: Suspicion) {
        self.views.suspects = true;
        *self.views.suspicions.entry(why).or_default() += 1;
        self.send_status();
        self.consider_leaving();
    }

    /// The primary must be replaced: it did what no correct one does, or its operator asks for it.
    pub(super) fn reject_primary(&mut self) {
        self.views.primary_stats.reject();
        self.review_primary();
    }

    /// Called once in a STATUS period: withdraws a suspicion if the primary serves after all,
    /// suspects a primary that is unfair, and forwards requests that the primary may not have
    /// received.
    pub(super) fn observe_primary(&mut self) {
        if self.cluster.n() == 1 || !self.may_vote() {
            return;
        }
        if self.views.suspects {
            self.views.suspects = false;
            let due = self.suspicion_due().is_some_and(|due| due <= self.now.mono);
            self.views.suspects = due || self.bad_service().is_some();
        } else if let Some(why) = self.bad_service() {
            self.suspect(why);
        }
        self.forward_overdue();
    }

    /// The link to another replica reports that it acknowledges nothing. If it is the primary, what
    /// has waited for long enough counts against it now, not at the next STATUS.
    pub(super) fn on_silence(&mut self, id: ReplicaId) {
        self.peers.get_mut(id).silent = true;
        if id == self.cluster.primary(self.view) && self.may_vote() {
            self.forward_overdue();
            self.review_primary();
        }
    }

    fn bad_service(&mut self) -> Option<Suspicion> {
        let now = self.now.mono;
        if !self.views.active || self.is_catching_up() || self.is_primary() || self.is_late() {
            return None;
        }
        let bad_time =
            self.views.primary_stats.bad_time_at.is_some_and(|at| now < at.after(BAD_TIME_NANOS));
        if bad_time {
            return Some(Suspicion::Clock);
        }
        self.is_unfair().then_some(Suspicion::Unfair)
    }

    /// Whether the primary must be replaced even if no request waits.
    fn must_be_replaced(&self) -> bool {
        let (views, now) = (&self.views, self.now.mono);
        let past_grace = views.active && now >= views.since.after(GRACE_NANOS);
        let judges = past_grace && !self.is_primary() && !self.is_catching_up() && !self.is_late();
        views.primary_stats.rejected || (judges && views.primary_stats.is_slow())
    }

    /// The primary proposed a time that this replica cannot accept. Either clock may be wrong; if w
    /// replicas agree, it is the primary's. There is no reason to wait.
    pub(super) fn suspect_for_time(&mut self) {
        self.views.primary_stats.bad_time_at = Some(self.now.mono);
        if !self.views.suspects && self.may_vote() && !self.is_catching_up() && !self.is_late() {
            self.suspect(Suspicion::Clock);
        }
    }

    /// Whether a client waits while many batches are executed without it.
    fn is_unfair(&mut self) -> bool {
        let served = Seq(self.state.executed().0.saturating_sub(NEGLECT_BATCHES));
        let until = Mono(self.now.mono.0.saturating_sub(NEGLECT_NANOS));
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
    fn must_be_served(&mut self, digest: &Digest) -> bool {
        let Some(body) = self.pool.get(digest) else { return false };
        if self.awaits_decision(digest) {
            return true;
        }
        match self.state.request_state(&body.request) {
            RequestState::Executed(_) => {
                self.judge_request(digest);
                self.pool.executed(digest);
            }
            RequestState::Refused(answer) if !self.faults.suspects_for_refused() => {
                if answer == Answer::Forgotten {
                    self.pool.executed(digest);
                } else {
                    self.pool.postpone(digest, self.now.mono);
                }
            }
            RequestState::Fresh | RequestState::Refused(_)
                if body.is_checked()
                    || self.faults.suspects_for_unsigned()
                    || self.signatures.is_signed(&self.cluster, digest, &body.request) =>
            {
                self.pool.mark_verified(digest);
                return true;
            }
            RequestState::Fresh | RequestState::Refused(_) => {
                let (client, tag, signed) = (body.request.client, body.request.tag(), body.signed);
                self.pool.discard(digest);
                if signed == Signed::Claimed {
                    self.offences.reject_forger(
                        client,
                        tag,
                        &mut self.pool,
                        &mut self.outputs,
                        self.faults,
                    );
                } else {
                    self.offences.count_reject(None, Reject::Signature);
                }
            }
        }
        false
    }

    /// Forwards requests that the primary may not have received, a few of each client. Also repeats
    /// the one that was forwarded first, in case it was lost.
    fn forward_overdue(&mut self) {
        let now = self.now.mono;
        if !self.views.active || now < self.views.since.after(FORWARD_NANOS) {
            return;
        }
        self.pool.oldest_forwarded().into_iter().for_each(|oldest| self.forward(&oldest.digest));
        let until = Mono(now.0.saturating_sub(FORWARD_NANOS));
        for digest in self.pool.not_forwarded(until, FORWARDED_PER_STATUS_MAX) {
            if self.must_be_served(&digest) {
                self.forward(&digest);
                self.pool.mark_forwarded(&digest, now);
                self.consider_overlooked(&digest);
            }
        }
    }

    /// Checks whether the primary ignores the client of this request: the request has waited for
    /// longer than it may although the pipeline had room, or although other clients were served.
    fn consider_overlooked(&mut self, digest: &Digest) {
        let Some(body) = self.pool.get(digest) else { return };
        let client = body.request.client;
        let waited = body.waited_here(self.free(), self.now.mono);
        let executed = self.state.executed();
        let served = self.pool.served(client).unwrap_or(executed);
        let may_wait = self.views.primary_stats.slow();
        if waited > may_wait || executed.0.saturating_sub(served.0) > OVERLOOKED_BATCHES {
            self.pool.forward_more_of(client);
        }
    }

    /// Checks, for the requests of a proposal that were not forwarded, whether the primary proposed
    /// them in time. If not, it may not receive this client's requests.
    pub(super) fn observe_service(&mut self, requests: &[Digest]) {
        let (free, now) = (self.free(), self.now.mono);
        let may_wait = self.views.primary_stats.slow();
        for digest in requests {
            let Some(body) = self.pool.get(digest).filter(|body| !body.is_forwarded()) else {
                continue;
            };
            let (client, waited) = (body.request.client, body.waited_here(free, now));
            if waited > may_wait {
                self.pool.forward_more_of(client);
            } else {
                self.pool.forward_fewer_of(client);
            }
        }
    }

    /// The time since when the primary could propose the requests that are not proposed yet.
    fn free(&self) -> Mono {
        if self.is_full_after(self.state.executed()) {
            return self.now.mono;
        }
        self.views.primary_stats.full_until.max(self.views.since)
    }

    /// Whether the primary had to wait after executing `executed`, because its pipeline was full or
    /// the window ended. Empty batches do not fill the pipeline.
    fn is_full_after(&self, executed: Seq) -> bool {
        let (view, high) = (self.view, self.log.high());
        let next = (1..=PIPELINE_BATCHES).map(|ahead| Seq(executed.0 + ahead));
        let busy = |seq: Seq| self.log.get(seq).is_some_and(|slot| holds_requests(slot, view));
        next.into_iter().all(|seq| seq > high || busy(seq))
    }

    /// Forwards a request on arrival if the primary has overlooked its client, or if it is this
    /// replica's own, which nobody else is sent.
    pub(super) fn forward_at_once(&mut self, client: ClientId, digest: &Digest) {
        let backup = self.views.active && !self.is_primary() && self.may_vote();
        let is_own = client == self.me.as_client();
        if backup
            && (is_own || self.pool.take_forward_credit(digest))
            && self.must_be_served(digest)
        {
            self.forward(digest);
            self.pool.mark_forwarded(digest, self.now.mono);
        }
    }

    fn forward(&mut self, digest: &Digest) {
        let waiting = self.pool.get(digest).filter(|body| body.is_waiting());
        if let (Some(body), false) = (waiting, self.is_primary()) {
            let message = Message::Data(Data::Request(body.request.clone()));
            self.outputs.send_to(self.cluster.primary(self.view), message);
        }
    }

    /// Measures the primary when a batch of this view was executed. It is responsible for the time
    /// before its pre-prepare.
    pub(super) fn measure_primary(&mut self, seq: Seq) {
        let view = self.view;
        if self.is_full_after(Seq(seq.0 - 1)) {
            self.views.primary_stats.full_until = self.now.mono;
        }
        let here = |slot: &&Slot| slot.accepted.as_ref().is_some_and(|a| a.view == view);
        let Some(slot) = self.log.get(seq).filter(here) else { return };
        let fast = slot.accepted.as_ref().is_some_and(|accepted| accepted.fast);
        if let Some((proposed, waited)) = slot.proposed.filter(|_| !self.is_late()) {
            let stats = &mut self.views.primary_stats;
            // A batch that was proposed early may have waited for one that was proposed late.
            stats.proposed = stats.proposed.max(proposed);
            let rest = self.now.mono.0.saturating_sub(stats.proposed.0);
            stats.measure(waited, (!fast).then_some(rest));
            if stats.is_fast(self.views.timeout) {
                self.views.halve_timeout();
            }
        }
    }

    /// Another replica reports whether it suspects the primary of this view.
    pub(super) fn on_suspicion(&mut self, from: ReplicaId, view: View, suspects: bool) {
        if view == self.view && suspects {
            if self.views.suspecting.insert(from) {
                self.consider_leaving();
            }
        } else {
            self.views.suspecting.remove(&from);
        }
    }

    /// How long the primary has had the requests of a batch and could have proposed them.
    pub(super) fn waited(&self, requests: &[Digest]) -> u64 {
        let bodies = requests.iter().filter_map(|digest| self.pool.get(digest));
        bodies.map(|body| body.waited(self.free(), self.now.mono)).max().unwrap_or(0)
    }
}

/// Whether the batch of this slot in `view` contains requests. A chosen batch that is missing is
/// assumed to.
fn holds_requests(slot: &Slot, view: View) -> bool {
    let known = slot.accepted.iter().chain(&slot.proposal);
    let mut known = known.filter(|known| known.view == view);
    match known.next() {
        Some(known) => !known.batch.requests.is_empty(),
        None => slot.chosen.is_some_and(|(of, _)| of == view),
    }
}
