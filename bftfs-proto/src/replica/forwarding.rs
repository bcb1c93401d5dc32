//! Backups forward requests that the primary may not have received. The view timeout runs only for
//! these, and for those that it has proposed.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bftfs_state::Digest;

use crate::config::{BATCH_BYTES_MAX, BULK_BYTES, PIPELINE_BATCHES};
use crate::message::{Data, Message};
use crate::service::Service;
use crate::types::{ClientId, Mono};

use super::pool::HeldRequest;
use super::suspicion::{Suspicion, account_of};

/// A request that is not executed after this time is forwarded to the primary, which may not have
/// received it.
pub(super) const FORWARD_NANOS: u64 = 100_000_000;
/// Requests that are forwarded to the primary in one STATUS period, divided among the clients.
const FORWARDED_PER_STATUS_MAX: usize = 8;
/// The number of batches without a request of a waiting client after which it counts as overlooked.
const OVERLOOKED_BATCHES: u64 = 2 * PIPELINE_BATCHES;
/// Large requests are forwarded on arrival only once their session has this fraction of the balance
/// that makes the primary slow.
const URGENT_PART: u64 = 4;

/// Whether forwarding this request would send much.
fn is_costly(body: &HeldRequest) -> bool {
    body.is_waiting() && body.request.bytes() > BULK_BYTES
}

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
                    self.pool.forward_more_of(client);
                }
            }
        }
    }

    /// Repeats the request that was forwarded first, in case it was lost. Those that the primary
    /// rightly ignores by now are passed over.
    fn repeat_oldest(&mut self) {
        while self.pool.oldest_forwarded().is_some_and(|it| !self.must_be_served(&it.digest)) {}
        let Some(oldest) = self.pool.oldest_forwarded() else { return };
        let is_costly = self.pool.get(&oldest.digest).is_some_and(is_costly);
        let pause = if is_costly { self.at.timeout / 2 } else { self.at.distance.pause() };
        if self.at.now >= oldest.since.max(self.suspicions.repeated).after(pause) {
            self.suspicions.repeated = self.at.now;
            self.forward(&oldest.digest);
        }
    }

    /// The oldest requests of each client that have waited and were not forwarded. Large ones that
    /// are merely queued are left out: copies of them would slow the primary down further.
    fn to_forward(&self) -> Vec<Digest> {
        let clients = self.pool.waiting_clients();
        let share = (FORWARDED_PER_STATUS_MAX / clients.max(1)).max(1);
        let mut taken: BTreeMap<ClientId, usize> = BTreeMap::new();
        let (mut under_way, mut bytes) = (BTreeSet::new(), 0);
        let old = self.pool.arrived_by(Mono(self.at.now.0.saturating_sub(FORWARD_NANOS)));
        let due = old.filter(|(_, body)| {
            let client = body.request.client;
            if body.is_forwarded() || !body.is_waiting() {
                under_way.insert(client);
            }
            if is_costly(body) {
                if under_way.contains(&client) || bytes >= BATCH_BYTES_MAX || self.is_queued(body) {
                    return false;
                }
                bytes += body.request.bytes();
            }
            let taken = taken.entry(client).or_default();
            *taken += usize::from(!body.is_forwarded());
            !body.is_forwarded() && *taken <= share
        });
        due.map(|(digest, _)| digest).take(FORWARDED_PER_STATUS_MAX.max(clients)).collect()
    }

    /// Whether the primary probably has this request, which it has not proposed.
    fn is_queued(&self, body: &HeldRequest) -> bool {
        let now = self.at.now;
        let is_served = now < self.pool.decided_at(body.request.client).after(FORWARD_NANOS);
        let is_late =
            self.limits(body.request.client).lateness(self.pool.wait_of(body, now)).is_some();
        self.at.is_catching_up || !is_late && (is_served || self.is_primary_busy())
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
            && (is_own || self.is_worth_a_copy(digest) && self.pool.take_forward_credit(client))
            && self.must_be_served(digest)
        {
            self.forward(digest);
            self.pool.mark_forwarded(digest, self.at.now);
        }
    }

    /// A large request is, if it comes alone and its session is late. Over a thin uplink it may
    /// reach the primary seconds after this replica.
    fn is_worth_a_copy(&self, digest: &Digest) -> bool {
        self.pool.get(digest).filter(|body| body.is_waiting()).is_some_and(|body| {
            let is_alone = self.pool.wait_of(body, self.at.now).bulk_bytes <= body.request.bytes();
            let balance = account_of(body).map_or(0, |it| self.suspicions.lateness.of(it));
            !is_costly(body)
                || is_alone && balance >= self.limits(body.request.client).balance / URGENT_PART
        })
    }

    fn forward(&mut self, digest: &Digest) {
        let waiting = self.pool.get(digest).filter(|body| body.is_waiting());
        // The primary has what is offered, or fetches one copy.
        let is_offered = self.offers.is_some_and(|offers| offers.of(digest).is_some());
        if let Some(body) = waiting.filter(|_| !self.at.is_primary && !is_offered) {
            let message = Message::Data(Data::Request(body.request.clone()));
            self.outputs.send_to(self.at.primary, message);
        }
    }
}
