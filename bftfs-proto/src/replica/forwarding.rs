//! Backups forward requests that the primary may not have received. The view timeout runs only for
//! these, and for those that it has proposed. [`super::relay`] sends the copies.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bftfs_state::Digest;

use crate::config::PIPELINE_BATCHES;
use crate::service::Service;
use crate::types::{ClientId, Mono};

use super::pool::HeldRequest;
use super::relay::Relayed;
use super::suspicion::Suspicion;

/// A request that is not executed after this time is forwarded to the primary, which may not have
/// received it.
pub(super) const FORWARD_NANOS: u64 = 100_000_000;
/// Requests that are forwarded to the primary in one STATUS period, divided among the clients.
const FORWARDED_PER_STATUS_MAX: usize = 8;
/// The number of batches without a request of a waiting client after which it counts as overlooked.
const OVERLOOKED_BATCHES: u64 = 2 * PIPELINE_BATCHES;

impl<S: Service> Suspicion<'_, S> {
    /// Forwards requests that the primary may not have received, a few of each client.
    pub(super) fn forward_overdue(&mut self) {
        let now = self.at.now;
        if !self.at.active || now < self.at.since.after(FORWARD_NANOS) {
            return;
        }
        self.repeat_oldest();
        for digest in self.to_forward() {
            if self.must_be_served(&digest) {
                self.forward(&digest);
                self.pool.mark_forwarded(&digest, now);
                let overlooked = self.pool.get(&digest).filter(|body| self.is_overlooked(body));
                if let Some(client) = overlooked.map(|body| body.request.client) {
                    self.forward_all_of(client);
                }
            }
        }
    }

    /// Forwards the requests of a client that wait, and for a while those that arrive.
    fn forward_all_of(&mut self, client: ClientId) {
        let is_new = !self.pool.forwards_on_arrival(client, self.at.now);
        self.pool.forward_more_of(client, self.at.now);
        for digest in if is_new { self.pool.waiting_requests_of(client) } else { Vec::new() } {
            self.forward_at_once(client, &digest);
        }
    }

    /// Repeats the request that was forwarded first, in case it was lost. Those that the primary
    /// rightly ignores by now are passed over.
    fn repeat_oldest(&mut self) {
        while self.pool.oldest_forwarded().is_some_and(|it| !self.must_be_served(&it.digest)) {}
        let Some(oldest) = self.pool.oldest_forwarded() else { return };
        let pause = self.at.distance.pause();
        if self.at.now >= oldest.since.max(self.suspicions.repeated).after(pause) {
            self.suspicions.repeated = self.at.now;
            self.forward(&oldest.digest);
        }
    }

    /// The oldest requests of each client that have waited and were not forwarded.
    fn to_forward(&self) -> Vec<Digest> {
        let clients = self.pool.waiting_clients();
        let share = (FORWARDED_PER_STATUS_MAX / clients.max(1)).max(1);
        let mut taken: BTreeMap<ClientId, usize> = BTreeMap::new();
        let old = self.pool.arrived_by(Mono(self.at.now.0.saturating_sub(FORWARD_NANOS)));
        let due = old.filter(|(_, body)| !body.is_forwarded()).filter(|(_, body)| {
            let taken = taken.entry(body.request.client).or_default();
            *taken += 1;
            *taken <= share
        });
        due.map(|(digest, _)| digest).take(FORWARDED_PER_STATUS_MAX.max(clients)).collect()
    }

    fn is_primary_busy(&self) -> bool {
        self.log.get(self.state.executed().next()).is_some_and(|slot| slot.proposed.is_some())
    }

    /// Whether the primary has not proposed this request, although it is idle or serves others.
    fn is_overlooked(&self, body: &HeldRequest) -> bool {
        let executed = self.state.executed();
        let served = self.pool.served(body.request.client).unwrap_or(executed);
        let is_passed_over = executed.0.saturating_sub(served.0) > OVERLOOKED_BATCHES;
        body.is_waiting() && (is_passed_over || !self.is_primary_busy())
    }

    /// Forwards a request on arrival if the primary has overlooked its client, or if it is this
    /// replica's own, which nobody else is sent.
    pub(super) fn forward_at_once(&mut self, client: ClientId, digest: &Digest) {
        let backup = self.at.active && !self.at.is_primary && self.at.may_vote;
        let is_own = client == self.me.as_client();
        if backup
            && self.pool.get(digest).is_some_and(HeldRequest::is_ready)
            && (is_own || self.pool.forwards_on_arrival(client, self.at.now))
            && self.must_be_served(digest)
        {
            self.forward(digest);
            self.pool.mark_forwarded(digest, self.at.now);
        }
    }

    fn forward(&mut self, digest: &Digest) {
        if let Some(body) = self.pool.get(digest).filter(|body| body.is_waiting()) {
            self.relay.push(body.request.client, Relayed::Copy(body.request.bytes()), *digest);
        }
    }
}
