//! The requests that a replica holds: from their arrival until the checkpoint after their execution
//! is stable.

mod credit;
mod turns;
mod waits;

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::mem;

use bftfs_state::Digest;

use crate::auth::Reject;
use crate::config::{
    CLIENT_PENDING_BYTES_MAX, CLIENT_PENDING_REQUESTS_MAX, REPLICA_PENDING_BYTES_MAX,
    REPLICA_PENDING_REQUESTS_MAX, UNOFFERED_BYTES_MAX,
};
use crate::message::{Batch, Request};
use crate::types::{ClientId, Mono, Seq};

use credit::{CommonCredit, Credit};
use turns::Turns;
pub(super) use waits::Wait;
use waits::{Moment, PIPELINE_BYTES, Waits};

/// The progress of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Not proposed yet.
    Waiting,
    /// Part of a batch that this replica has accepted in the present view.
    Ordered,
    /// Executed, now or earlier.
    Executed,
}

/// What is known about a request's signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Signed {
    /// Not checked. Received from another replica or read from the journal, so a wrong signature
    /// says nothing about the client.
    Unknown,
    /// Not checked. Received from the client itself, so a wrong signature proves the client faulty.
    Claimed,
    /// Valid. The request may be proposed and forwarded.
    Checked,
}

/// A request and its state.
#[derive(Debug)]
pub(super) struct HeldRequest {
    pub(super) request: Request,
    pub(super) signed: Signed,
    /// When it arrived, or got ready if that was later.
    since: Mono,
    /// Orders the requests that got ready at the same time.
    place: u64,
    /// When its wait began. None while it is not [ready](super::readiness).
    began: Option<Moment>,
    /// When this replica accepted it in the present view.
    accepted: Option<Moment>,
    /// Its size while it counts as a large request that is not decided, else 0.
    own_bulk_bytes: usize,
    /// Whether it is small and was ready on arrival, so that it is proposed on [credit].
    is_unoffered: bool,
    /// A bit for each replica that has fetched it from this one.
    fetched_by: u32,
    /// See [`Wait::bulk_bytes`].
    bulk_bytes: usize,
    /// Set once the primary of the present view has it: since when the view timeout runs for it.
    forwarded: Option<Mono>,
    stage: Stage,
    /// The last sequence number under which it was ordered. It is held until that is stable.
    held: Option<Seq>,
}

impl HeldRequest {
    /// A request that has just arrived, and is not ready.
    fn new(request: Request, signed: Signed, now: Mono) -> Self {
        Self {
            request,
            signed,
            since: now,
            place: 0,
            forwarded: None,
            began: None,
            accepted: None,
            own_bulk_bytes: 0,
            is_unoffered: false,
            fetched_by: 0,
            bulk_bytes: 0,
            stage: Stage::Waiting,
            held: None,
        }
    }

    /// Whether it is still to be proposed.
    pub(super) fn is_waiting(&self) -> bool {
        self.stage == Stage::Waiting
    }

    /// Whether it needs no further offers.
    pub(super) fn is_ready(&self) -> bool {
        self.began.is_some()
    }

    /// Whether its signature was found to be valid.
    pub(super) fn is_checked(&self) -> bool {
        self.signed == Signed::Checked
    }

    /// Whether it was executed.
    pub(super) fn is_executed(&self) -> bool {
        self.stage == Stage::Executed
    }

    /// Whether it was forwarded to the primary.
    pub(super) fn is_forwarded(&self) -> bool {
        self.forwarded.is_some()
    }
}

/// The requests of one client that are not ordered yet, oldest first.
#[derive(Debug, Default)]
struct Queue {
    /// Those that are ready.
    waiting: VecDeque<Digest>,
    count: usize,
    bytes: usize,
    credit: Credit,
    /// See [`Turns::clocks`].
    turns: [u64; 2],
    /// The last batch that contained a request of this client, or the last one executed when the
    /// client began to wait.
    served: Seq,
    /// Until when its requests are forwarded on arrival, and for how many more decided ones.
    forwards: (Mono, u32),
    /// When a request of this client was last decided that had waited here.
    decided_at: Mono,
}

/// All requests, and for each client the queue of those to be proposed.
#[derive(Debug, Default)]
pub(super) struct Pool {
    bodies: BTreeMap<Digest, HeldRequest>,
    /// The requests that were not executed, by their time of arrival.
    pending: BTreeSet<(Mono, Digest)>,
    /// Those of them that were forwarded to the primary, by the time since when it is expected to
    /// order them. A client may have sent the others only to backups, so they say nothing about the
    /// primary.
    forwarded: BTreeSet<(Mono, Digest)>,
    queues: BTreeMap<ClientId, Queue>,
    turns: Turns,
    common_credit: CommonCredit,
    /// The number of requests that have got ready.
    places: u64,
    waits: Waits,
}

impl Pool {
    pub(super) fn get(&self, digest: &Digest) -> Option<&HeldRequest> {
        self.bodies.get(digest)
    }

    /// Copies of these requests, as far as they are here.
    pub(super) fn copies<'a>(&self, digests: impl IntoIterator<Item = &'a Digest>) -> Vec<Request> {
        let bodies = digests.into_iter().filter_map(|digest| self.get(digest));
        bodies.map(|body| body.request.clone()).collect()
    }

    /// The requests of `batch` that are not here.
    pub(super) fn missing_of(&self, batch: &Batch) -> Vec<Digest> {
        batch.requests.iter().filter(|digest| self.get(digest).is_none()).copied().collect()
    }

    /// The total size of these requests, as far as they are here.
    pub(super) fn bytes_of(&self, requests: &[Digest]) -> usize {
        let bodies = requests.iter().filter_map(|digest| self.get(digest));
        bodies.map(|body| body.request.bytes()).sum()
    }

    /// The number of requests that wait to be ordered.
    pub(super) fn waiting(&self) -> usize {
        self.queues.values().map(|queue| queue.count).sum()
    }

    /// The same for one client.
    pub(super) fn waiting_of(&self, client: ClientId) -> usize {
        self.queues.get(&client).map_or(0, |queue| queue.count)
    }

    /// Whether this request is here, and in no batch up to `seq`.
    pub(super) fn is_after(&self, digest: &Digest, seq: Seq) -> bool {
        self.get(digest).is_some_and(|body| body.held.is_none_or(|held| held > seq))
    }

    /// The number of requests held.
    pub(super) fn len(&self) -> usize {
        self.bodies.len()
    }

    /// The number of requests that wait to be ordered of the client that has most.
    pub(super) fn most_pending(&self) -> usize {
        self.queues.values().map(|queue| queue.count).max().unwrap_or(0)
    }

    /// Whether every request was executed.
    pub(super) fn is_idle(&self) -> bool {
        self.pending.is_empty()
    }

    /// Notes that the signature is valid.
    pub(super) fn mark_verified(&mut self, digest: &Digest) {
        if let Some(body) = self.bodies.get_mut(digest) {
            body.signed = Signed::Checked;
        }
    }

    /// Whether the client stays within its quota with this request, which so many replicas offer.
    ///
    /// Each offer gives it more room. Otherwise the mounts of a client could fill each pool with
    /// other requests, so that a quorum has none of them.
    pub(super) fn has_room(&self, request: &Request, offers: usize) -> bool {
        self.is_within_quota(request.client, (1, request.bytes()), offers)
    }

    /// The oldest unready requests of its client that `may_go`, as many as make room for this one.
    pub(super) fn room_for(
        &self,
        request: &Request,
        offers: usize,
        may_go: impl Fn(&Digest) -> bool,
    ) -> Option<Vec<Digest>> {
        let client = request.client;
        let (count, mut bytes) = self.charged(client, (1, request.bytes()), offers);
        let mut others = self.pending.iter().filter_map(|(_, digest)| {
            let body = self.get(digest).filter(|it| it.request.client == client)?;
            (!body.is_ready() && may_go(digest)).then(|| (*digest, body.request.bytes()))
        });
        let mut surplus = Vec::new();
        while !is_within_quota(client, count - surplus.len(), bytes) {
            let (digest, freed) = others.next()?;
            surplus.push(digest);
            bytes = bytes.saturating_sub(freed);
        }
        Some(surplus)
    }

    fn is_within_quota(&self, client: ClientId, more: (usize, usize), offers: usize) -> bool {
        let (count, bytes) = self.charged(client, more, offers);
        is_within_quota(client, count, bytes)
    }

    /// The requests and bytes that count against a client's quota, with so many `more`.
    fn charged(&self, client: ClientId, more: (usize, usize), offers: usize) -> (usize, usize) {
        let (count, bytes) = self.queues.get(&client).map_or((0, 0), |it| (it.count, it.bytes));
        (count + more.0, (bytes + more.1).saturating_sub(offers * PIPELINE_BYTES))
    }

    /// Adds a request. `executed` is the last sequence number executed. If the request is already
    /// here, the copy whose signature is known better replaces the other: the same request may
    /// arrive with different signatures.
    pub(super) fn add(
        &mut self,
        digest: Digest,
        request: Request,
        signed: Signed,
        (now, executed): (Mono, Seq),
        is_ready: bool,
    ) -> Result<(), Reject> {
        if let Some(body) = self.bodies.get_mut(&digest) {
            if signed > body.signed {
                (body.request, body.signed) = (request, signed);
            }
            return Err(Reject::Stale);
        }
        // Requests may come and be dropped for ever while no checkpoint is taken.
        let is_long =
            |queue: &Queue| queue.waiting.len() > queue.count + CLIENT_PENDING_REQUESTS_MAX;
        if self.queues.get(&request.client).is_some_and(is_long) {
            self.compact_queues();
        }
        let queue = self.queues.entry(request.client).or_default();
        let bytes = request.bytes();
        if queue.count == 0 {
            queue.served = queue.served.max(executed);
        }
        (queue.count, queue.bytes) = (queue.count + 1, queue.bytes + bytes);
        self.pending.insert((now, digest));
        let body = HeldRequest::new(request, signed, now);
        let is_unoffered = is_ready && bytes <= UNOFFERED_BYTES_MAX;
        self.bodies.insert(digest, HeldRequest { is_unoffered, ..body });
        if is_ready {
            self.make_ready(&digest, now);
        }
        Ok(())
    }

    /// The request may be proposed, and its wait begins.
    pub(super) fn make_ready(&mut self, digest: &Digest, now: Mono) {
        let Some(body) = self.bodies.get_mut(digest).filter(|it| !it.is_ready()) else { return };
        self.pending.remove(&(mem::replace(&mut body.since, now), *digest));
        self.pending.insert((now, *digest));
        self.places += 1;
        body.place = self.places;
        self.waits.begin(body);
        self.queues.entry(body.request.client).or_default().waiting.push_back(*digest);
    }

    /// The requests that are not ready, in the order of their arrival.
    pub(super) fn unready(&self) -> Vec<Digest> {
        let is_unready = |digest: &Digest| self.get(digest).is_some_and(|body| !body.is_ready());
        self.pending.iter().map(|(_, digest)| *digest).filter(is_unready).collect()
    }

    /// Restores a request that this replica accepted under `seq` before a restart.
    pub(super) fn restore(&mut self, digest: Digest, request: Request, seq: Seq, now: Mono) {
        let held = self.bodies.get(&digest).and_then(|body| body.held).max(Some(seq));
        self.pending.insert((now, digest));
        let body = HeldRequest::new(request, Signed::Unknown, now);
        let began = Some(self.waits.moment(now));
        self.bodies.insert(digest, HeldRequest { stage: Stage::Ordered, held, began, ..body });
    }

    /// Notes that this replica has accepted the request in the batch `seq`.
    pub(super) fn accept(&mut self, digest: &Digest, seq: Seq, now: Mono) {
        self.make_ready(digest, now);
        self.order(digest, seq);
        if let Some(body) = self.bodies.get_mut(digest) {
            body.accepted = Some(self.waits.moment(now));
        }
    }

    /// Notes that the request was put into the batch `seq`. It is held until that is stable.
    pub(super) fn order(&mut self, digest: &Digest, seq: Seq) {
        let Some(body) = self.bodies.get_mut(digest) else { return };
        if body.stage == Stage::Waiting {
            leave(&mut self.queues, &body.request);
            body.stage = Stage::Ordered;
        }
        if let Some(queue) = self.queues.get_mut(&body.request.client) {
            queue.served = queue.served.max(seq);
        }
        body.held = body.held.max(Some(seq));
    }

    /// Notes that the request was executed.
    pub(super) fn executed(&mut self, digest: &Digest) {
        let Some(body) = self.bodies.get_mut(digest) else { return };
        if body.stage == Stage::Waiting {
            leave(&mut self.queues, &body.request);
        }
        body.stage = Stage::Executed;
        body.began.get_or_insert_with(|| self.waits.moment(body.since));
        self.pending.remove(&(body.since, *digest));
        body.forwarded.take().map(|since| self.forwarded.remove(&(since, *digest)));
        self.waits.end(body);
    }

    /// Notes that the request was executed in batch `seq`, which is decided.
    pub(super) fn decided(&mut self, digest: &Digest, seq: Seq, now: Mono) {
        // Proposing an old request again is no progress.
        if let Some(body) = self.bodies.get(digest).filter(|body| !body.is_executed())
            && let Some(queue) = self.queues.get_mut(&body.request.client)
        {
            queue.decided_at = now;
            queue.forwards.1 = queue.forwards.1.saturating_sub(1);
        }
        self.order(digest, seq);
        self.executed(digest);
    }

    /// Keeps a request for batch `seq`, although nobody waits for it.
    pub(super) fn only_hold(&mut self, digest: &Digest, seq: Seq) {
        self.executed(digest);
        if let Some(body) = self.bodies.get_mut(digest) {
            body.held = body.held.max(Some(seq));
        }
    }

    /// The batch that contained this request was undone, so the request waits again.
    pub(super) fn wait_again(&mut self, digest: &Digest) {
        let Some(body) = self.bodies.get_mut(digest) else { return };
        if body.stage != Stage::Waiting {
            body.stage = Stage::Waiting;
            self.pending.insert((body.since, *digest));
            let queue = self.queues.entry(body.request.client).or_default();
            queue.enter(*digest, body.request.bytes());
        }
    }

    /// Begins a new view: requests that an earlier view ordered and that were not executed wait
    /// again, in the order of their arrival. Nothing was forwarded to the new primary yet.
    pub(super) fn requeue(&mut self, now: Mono) {
        self.forwarded.clear();
        self.common_credit = CommonCredit::default();
        let queues = &mut self.queues;
        for queue in queues.values_mut() {
            queue.waiting.clear();
            (queue.forwards, queue.credit) = Default::default();
        }
        let mut pending: Vec<_> = self.pending.iter().collect();
        pending.sort_by_key(|(since, digest)| (*since, self.bodies.get(digest).map(|it| it.place)));
        for (_, digest) in pending {
            let Some(body) = self.bodies.get_mut(digest).filter(|it| it.is_ready()) else {
                continue;
            };
            (body.forwarded, body.accepted) = (None, None);
            body.began = Some(self.waits.moment(now));
            let queue = queues.entry(body.request.client).or_default();
            if body.stage == Stage::Waiting {
                queue.waiting.push_back(*digest);
            } else {
                body.stage = Stage::Waiting;
                queue.enter(*digest, body.request.bytes());
            }
        }
    }

    /// Drops a request that is invalid or was executed earlier, unless this replica has accepted a
    /// batch that contains it. A client may send its request signed to the primary and unsigned to
    /// all others. If the primary's disk is then lost, only the replicas that accepted the batch
    /// still have the request.
    pub(super) fn discard(&mut self, digest: &Digest) {
        self.executed(digest);
        if self.bodies.get(digest).is_some_and(|body| body.held.is_none()) {
            self.bodies.remove(digest);
        }
    }

    /// Drops the executed requests whose checkpoint is stable. Requests that were not executed
    /// stay.
    pub(super) fn release(&mut self, stable: Seq) {
        let needed = |body: &HeldRequest| body.held.is_some_and(|seq| seq > stable);
        self.bodies.retain(|_, body| body.stage != Stage::Executed || needed(body));
    }

    /// Drops the latest requests of clients above their quota. They came with proposals that lost,
    /// and a faulty primary can make any number of those. Those stay that are `awaited`, or held
    /// above `stable`, or have room for their `offers`.
    pub(super) fn enforce_quotas<'a>(
        &mut self,
        stable: Seq,
        awaited: impl Iterator<Item = &'a Digest>,
        offers: impl Fn(&Digest, ClientId) -> usize,
    ) {
        if self.queues.keys().all(|client| self.is_within_quota(*client, (0, 0), 0)) {
            return;
        }
        let awaited: BTreeSet<&Digest> = awaited.collect();
        for (_, digest) in self.pending.clone().iter().rev() {
            let is_surplus = self.bodies.get(digest).is_some_and(|body| {
                let is_free = body.is_waiting() && body.held <= Some(stable);
                let client = body.request.client;
                is_free
                    && !awaited.contains(digest)
                    && !self.is_within_quota(client, (0, 0), offers(digest, client))
            });
            if is_surplus {
                self.executed(digest);
                self.bodies.remove(digest);
            }
        }
        self.compact_queues();
    }

    /// Drops the requests that were executed on other replicas.
    pub(super) fn discard_if(&mut self, done: impl Fn(&Request) -> bool) {
        self.pending_that(done).iter().for_each(|digest| self.discard(digest));
    }

    /// Drops the unchecked requests that this client sent.
    pub(super) fn discard_unchecked(&mut self, client: ClientId) {
        let claimed = |digest: &Digest| {
            let body = self.bodies.get(digest).filter(|body| body.is_waiting());
            body.is_some_and(|b| b.request.client == client && b.signed == Signed::Claimed)
        };
        let all = self.pending.iter().map(|(_, digest)| *digest);
        let claimed: Vec<Digest> = all.filter(claimed).collect();
        claimed.iter().for_each(|digest| self.discard(digest));
    }

    /// Forgets which signatures of this client were found to be valid.
    pub(super) fn forget_checks(&mut self, client: ClientId) {
        let own = self.bodies.values_mut().filter(|body| body.request.client == client);
        own.filter(|body| body.is_checked()).for_each(|body| body.signed = Signed::Unknown);
    }

    /// Forgets that these requests were signed. Those that wait do so no longer, and are held until
    /// `seq` is stable.
    pub(super) fn void_if(&mut self, seq: Seq, mut void: impl FnMut(&Digest, &Request) -> bool) {
        for (_, digest) in self.pending.clone() {
            let body = self.bodies.get_mut(&digest);
            let Some(body) = body.filter(|body| void(&digest, &body.request)) else { continue };
            body.signed = Signed::Unknown;
            if body.is_waiting() {
                self.only_hold(&digest, seq);
            }
        }
    }

    /// Marks requests as executed. They are held for replicas that lag.
    pub(super) fn mark_executed_if(&mut self, done: impl Fn(&Request) -> bool) {
        self.pending_that(done).iter().for_each(|digest| self.executed(digest));
    }

    /// All requests that are here.
    pub(super) fn requests(&self) -> impl Iterator<Item = (&Digest, &Request)> {
        self.bodies.iter().map(|(digest, body)| (digest, &body.request))
    }

    /// The earliest arrival of such a request.
    pub(super) fn first_arrival(&self, such: impl Fn(&Request) -> bool) -> Option<Mono> {
        self.bodies.values().filter(|body| such(&body.request)).map(|body| body.since).min()
    }

    /// The requests that were not executed.
    pub(super) fn pending(&self) -> impl Iterator<Item = &Request> {
        let bodies = self.pending.iter().filter_map(|(_, digest)| self.bodies.get(digest));
        bodies.map(|body| &body.request)
    }

    /// The digests of such requests that were not executed.
    pub(super) fn pending_that(&self, done: impl Fn(&Request) -> bool) -> Vec<Digest> {
        let is_done =
            |digest: &Digest| self.bodies.get(digest).is_none_or(|body| done(&body.request));
        self.pending.iter().map(|(_, digest)| *digest).filter(is_done).collect()
    }

    /// Drops ordered requests from the queues. A primary does that when it takes a batch; backups
    /// do it here, from time to time.
    pub(super) fn compact_queues(&mut self) {
        let bodies = &self.bodies;
        let waits =
            |digest: &Digest| bodies.get(digest).is_some_and(|body| body.stage == Stage::Waiting);
        self.queues.values_mut().for_each(|queue| queue.waiting.retain(waits));
    }
}

/// Whether so many requests of this total size may wait for one client.
pub(super) fn is_within_quota(client: ClientId, count: usize, bytes: usize) -> bool {
    match client.as_replica() {
        Some(_) => count <= REPLICA_PENDING_REQUESTS_MAX && bytes <= REPLICA_PENDING_BYTES_MAX,
        None => count <= CLIENT_PENDING_REQUESTS_MAX && bytes <= CLIENT_PENDING_BYTES_MAX,
    }
}

impl Queue {
    fn enter(&mut self, digest: Digest, bytes: usize) {
        self.waiting.push_back(digest);
        self.count += 1;
        self.bytes += bytes;
    }
}

fn leave(queues: &mut BTreeMap<ClientId, Queue>, request: &Request) {
    if let Some(queue) = queues.get_mut(&request.client) {
        queue.count -= 1;
        queue.bytes -= request.bytes();
    }
}

#[cfg(test)]
mod tests;
