//! How a replica lends its data to its parts, and what it does about their results.
//!
//! A part is made for one call. It borrows what it may touch, and calls no other duty: it returns
//! what happened. So everything that leads from a part to another duty is here, or at the call.

use crate::service::Service;
use crate::types::ReplicaId;

use super::Replica;
use super::fetch::Fetching;
use super::suspicion::{Standing, Suspicion};

impl<S: Service> Replica<S> {
    pub(super) fn suspicion(&mut self) -> Suspicion<'_, S> {
        Suspicion {
            at: self.standing(),
            me: self.me,
            view: self.view,
            cluster: &self.cluster,
            log: &self.log,
            state: &self.state,
            undecided: &self.undecided,
            suspicions: &mut self.suspicions,
            pool: &mut self.pool,
            signatures: &mut self.signatures,
            offences: &mut self.offences,
            outputs: &mut self.outputs,
        }
    }

    pub(super) fn standing(&self) -> Standing {
        let primary = self.cluster.primary(self.view);
        let next = self.log.get(self.settled().next());
        let lags = self.transfer.is_some() || !self.checkpoints.ahead.is_empty();
        Standing {
            now: self.now.mono,
            primary,
            is_primary: primary == self.me,
            is_gone: self.peers.is_silent(primary),
            is_alone: self.cluster.n() == 1,
            may_vote: self.may_vote(),
            is_catching_up: lags || next.is_some_and(|slot| slot.decided.is_some()),
            active: self.views.active,
            since: self.views.since,
            waiting: self.views.waiting,
            timeout: self.views.timeout,
            faults: self.faults,
        }
    }

    /// This replica has begun to suspect the primary, and says so at once.
    pub(super) fn report_suspicion(&mut self) {
        self.send_status();
        self.consider_leaving();
    }

    /// Suspects the primary if that is due, and the next one if the view changes because of that.
    pub(super) fn review_primary(&mut self) {
        while self.suspicion().review() {
            self.report_suspicion();
        }
    }

    /// The primary must be replaced: it did what no correct one does, or its operator asks for it.
    pub(super) fn reject_primary(&mut self) {
        self.suspicions.reject();
        self.review_primary();
    }

    /// Called once in a STATUS period: judges the primary anew, and forwards requests that it may
    /// not have received.
    pub(super) fn observe_primary(&mut self) {
        if self.cluster.n() == 1 || !self.may_vote() {
            return;
        }
        if self.suspicion().observe() {
            self.report_suspicion();
        }
        self.suspicion().forward_overdue();
    }

    /// The link to another replica reports that it acknowledges nothing. If it is the primary, what
    /// has waited for long enough counts against it now, not at the next STATUS.
    pub(super) fn on_silence(&mut self, id: ReplicaId) {
        self.peers.get_mut(id).silent = true;
        if id == self.cluster.primary(self.view) && self.may_vote() {
            self.suspicion().forward_overdue();
            self.review_primary();
        }
    }

    pub(super) fn fetching(&mut self) -> Fetching<'_> {
        Fetching {
            now: self.now.mono,
            me: self.me,
            view: self.view,
            faults: self.faults,
            cluster: &self.cluster,
            log: &self.log,
            pool: &self.pool,
            transfer: self.transfer.as_ref(),
            source: &*self.source,
            fetches: &mut self.fetches,
            repair: &mut self.repair,
            outputs: &mut self.outputs,
        }
    }
}
