//! Backups forward requests that the primary may not have received. Only these count against it.

use bftfs_state::Digest;

use crate::config::PIPELINE_BATCHES;
use crate::message::{Data, Message};
use crate::service::Service;
use crate::types::{ClientId, Mono};

use super::suspicion::Suspicion;

/// A request that is not executed after this time is forwarded to the primary, which may not have
/// received it. The time that counts against the primary starts then.
pub(super) const FORWARD_NANOS: u64 = 100_000_000;
/// Requests that are forwarded to the primary in one STATUS period, divided among the clients.
const FORWARDED_PER_STATUS_MAX: usize = 8;
/// The number of batches without a request of a waiting client after which it counts as overlooked.
const OVERLOOKED_BATCHES: u64 = 2 * PIPELINE_BATCHES;

impl<S: Service> Suspicion<'_, S> {
    /// Forwards requests that the primary may not have received, a few of each client. Also repeats
    /// the one that was forwarded first, in case it was lost.
    pub(super) fn forward_overdue(&mut self) {
        let now = self.at.now;
        if !self.at.active || now < self.at.since.after(FORWARD_NANOS) {
            return;
        }
        if let Some(oldest) = self.pool.oldest_forwarded()
            && now >= oldest.since.max(self.suspicions.repeated).after(self.at.distance.pause())
        {
            self.suspicions.repeated = now;
            self.forward(&oldest.digest);
        }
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
        let waited = body.waited_here(self.free(), self.at.now);
        let executed = self.state.executed();
        let served = self.pool.served(client).unwrap_or(executed);
        let may_wait = self.suspicions.stats.slow();
        if waited > may_wait || executed.0.saturating_sub(served.0) > OVERLOOKED_BATCHES {
            self.pool.forward_more_of(client);
        }
    }

    /// Checks, for the requests of a proposal that were not forwarded, whether the primary proposed
    /// them in time. If not, it may not receive this client's requests.
    ///
    /// Returns how long the primary has had the others and could have proposed them, or `None` if
    /// that is in time but the proposal passes over a request that is not. Batches that are empty,
    /// or have requests of a faulty primary's own, must not make up for those that it holds back.
    pub(super) fn on_proposal(&mut self, requests: &[Digest]) -> Option<u64> {
        let (free, now) = (self.free(), self.at.now);
        let may_wait = self.suspicions.stats.slow();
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
        let bodies = requests.iter().filter_map(|digest| self.pool.get(digest));
        let waited = bodies.map(|body| body.waited(free, now)).max().unwrap_or(0);
        let is_late = self.pool.next_due().is_some_and(|body| body.waited(free, now) > may_wait);
        (waited > may_wait || !is_late).then_some(waited)
    }

    /// Forwards a request on arrival if the primary has overlooked its client, or if it is this
    /// replica's own, which nobody else is sent.
    pub(super) fn forward_at_once(&mut self, client: ClientId, digest: &Digest) {
        let backup = self.at.active && !self.at.is_primary && self.at.may_vote;
        let is_own = client == self.me.as_client();
        if backup
            && (is_own || self.pool.take_forward_credit(digest))
            && self.must_be_served(digest)
        {
            self.forward(digest);
            self.pool.mark_forwarded(digest, self.at.now);
        }
    }

    fn forward(&mut self, digest: &Digest) {
        let waiting = self.pool.get(digest).filter(|body| body.is_waiting());
        if let (Some(body), false) = (waiting, self.at.is_primary) {
            let message = Message::Data(Data::Request(body.request.clone()));
            self.outputs.send_to(self.at.primary, message);
        }
    }
}
