//! How long the requests in the pool have waited, and which of them the primary is known to have.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem;

use bftfs_state::Digest;

use crate::config::{BATCH_BYTES_MAX, BULK_BYTES, PIPELINE_BATCHES};
use crate::types::{ClientId, Mono, Seq};

use super::{HeldRequest, Pool, Queue};

/// For so many nanoseconds the requests of a client are forwarded to the primary on arrival, after
/// the primary has overlooked one.
const OVERLOOKED_NANOS: u64 = 5_000_000_000;
/// So are at least so many of them, however slowly they come.
const OVERLOOKED_REQUESTS: u32 = 64;
/// The size of the batches in flight.
pub(super) const PIPELINE_BYTES: usize = 4 * BATCH_BYTES_MAX;
const _: () = assert!((PIPELINE_BYTES / BATCH_BYTES_MAX) as u64 == PIPELINE_BATCHES);

/// Of the time in which a backup lacks a request that is in flight, a wait leaves out at most so
/// many nanoseconds. In those, the batches in flight cross a link of 20 Mbit/s.
const COPYING_NANOS_MAX: u64 = 2_500_000_000;

/// A point in time, on the clocks of [`Waits`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Moment {
    /// See [`Wait::until`].
    at: Mono,
    copying_nanos: u64,
}

/// The wait of a request in the present view.
#[derive(Clone, Copy, Debug)]
pub(in crate::replica) struct Wait {
    /// The present time, on a clock that stops while this replica cannot execute.
    pub(in crate::replica) until: Mono,
    /// The length of the wait on that clock, less the time for copies to a backup.
    pub(in crate::replica) nanos: u64,
    /// The size of the large requests that a correct primary may order up to this one, of those
    /// that were undecided when it arrived.
    pub(in crate::replica) bulk_bytes: usize,
}

/// A request that was forwarded to the primary and not executed yet.
#[derive(Clone, Copy, Debug)]
pub(in crate::replica) struct Forwarded {
    pub(in crate::replica) digest: Digest,
    /// Since when the view timeout runs for it.
    pub(in crate::replica) since: Mono,
}

impl HeldRequest {
    /// Its arrival, and the size of the large requests that may have been in flight then.
    pub(in crate::replica) fn arrival(&self) -> (Mono, usize) {
        (self.since, self.bulk_bytes.min(PIPELINE_BYTES))
    }
}

/// What the waits of all requests depend on.
#[derive(Debug, Default)]
pub(super) struct Waits {
    /// For how long this replica could not execute since its start.
    stopped_nanos: u64,
    /// For how much of the remaining time a backup lacked a request that was in flight.
    copying_nanos: u64,
    /// The size of the undecided large requests, for each client that has any.
    bulk_bytes: BTreeMap<ClientId, usize>,
}

impl Waits {
    pub(super) fn clock(&self, now: Mono) -> Mono {
        Mono(now.0.saturating_sub(self.stopped_nanos))
    }

    pub(super) fn moment(&self, now: Mono) -> Moment {
        Moment { at: self.clock(now), copying_nanos: self.copying_nanos }
    }

    /// A request has got ready. Clients take turns, so each other one is ahead of it with no more
    /// than its own client, and the batches in flight. Without large ones of its own client, it
    /// waits only for those batches and [few more](super::turns).
    pub(super) fn begin(&mut self, body: &mut HeldRequest) {
        let (client, bytes) = (body.request.client, body.request.bytes());
        // A primary must not gain time with requests of its own.
        if bytes > BULK_BYTES && client.as_replica().is_none() {
            body.own_bulk_bytes = bytes;
            *self.bulk_bytes.entry(client).or_default() += bytes;
        }
        let own = self.bulk_bytes.get(&client);
        let most = own.unwrap_or(&0) + PIPELINE_BYTES;
        let all: usize = self.bulk_bytes.values().map(|bytes| most.min(*bytes)).sum();
        body.bulk_bytes = if own.is_some() { all } else { all.min(2 * PIPELINE_BYTES) };
        body.began = Some(self.moment(body.since));
    }

    pub(super) fn end(&mut self, body: &mut HeldRequest) {
        let Some(bytes) = self.bulk_bytes.get_mut(&body.request.client) else { return };
        *bytes -= mem::take(&mut body.own_bulk_bytes);
        if *bytes == 0 {
            self.bulk_bytes.remove(&body.request.client);
        }
    }
}

impl Pool {
    /// This replica could not execute for so long, which says nothing about the primary.
    pub(in crate::replica) fn stop_waits(&mut self, nanos: u64) {
        self.waits.stopped_nanos += nanos;
    }

    /// A backup lacked a request in flight for so long, although w replicas had offered it. No
    /// primary can prevent that.
    pub(in crate::replica) fn excuse_copying(&mut self, nanos: u64) {
        self.waits.copying_nanos += nanos;
    }

    /// How much of that time does not count for a request.
    pub(in crate::replica) fn copying_nanos(&self, body: &HeldRequest) -> u64 {
        let since = |began: Moment| self.waits.copying_nanos - began.copying_nanos;
        body.began.map_or(0, since).min(COPYING_NANOS_MAX)
    }

    /// See [`Wait::until`].
    pub(in crate::replica) fn clock(&self, now: Mono) -> Mono {
        self.waits.clock(now)
    }

    pub(in crate::replica) fn wait_of(&self, body: &HeldRequest, now: Mono) -> Wait {
        let (until, copying) = (self.clock(now), self.copying_nanos(body));
        let nanos = body.began.map_or(0, |began| until.0.saturating_sub(began.at.0 + copying));
        Wait { until, nanos, bulk_bytes: body.bulk_bytes }
    }

    /// The part of the wait since this replica accepted the request, if it has in this view. No
    /// time for copies counts: clients cause them, and must not lengthen the common timeout.
    pub(in crate::replica) fn round_of(&self, body: &HeldRequest, now: Mono) -> Option<Wait> {
        let (accepted, until) = (body.accepted?, self.clock(now));
        let copying = self.waits.copying_nanos - accepted.copying_nanos;
        let nanos = until.0.saturating_sub(accepted.at.0 + copying);
        Some(Wait { until, nanos, bulk_bytes: body.arrival().1 })
    }

    /// The undecided requests that were ready by `until`, the oldest first.
    pub(in crate::replica) fn arrived_by(
        &self,
        until: Mono,
    ) -> impl Iterator<Item = (Digest, &HeldRequest)> {
        let old = self.pending.iter().take_while(move |(since, _)| *since <= until);
        old.filter_map(|(_, digest)| Some((*digest, self.get(digest).filter(|it| it.is_ready())?)))
    }

    /// The number of clients with requests that wait to be ordered.
    pub(in crate::replica) fn waiting_clients(&self) -> usize {
        self.queues.values().filter(|queue| queue.count > 0).count()
    }

    /// The request for which the view timeout has run longest.
    pub(in crate::replica) fn oldest_forwarded(&self) -> Option<Forwarded> {
        let (since, digest) = *self.forwarded.first()?;
        Some(Forwarded { digest, since })
    }

    /// Notes that the primary has this request from now on.
    pub(in crate::replica) fn mark_forwarded(&mut self, digest: &Digest, now: Mono) {
        let Some(body) = self.bodies.get_mut(digest) else { return };
        if body.forwarded.is_none() && !body.is_executed() && body.is_ready() {
            body.forwarded = Some(now);
            self.forwarded.insert((now, *digest));
        }
    }

    /// Has the view timeout of a forwarded request run from `since`, if that is later. Returns
    /// whether it is.
    pub(in crate::replica) fn restart_timeout(&mut self, digest: &Digest, since: Mono) -> bool {
        let before = self.bodies.get_mut(digest).and_then(|body| body.forwarded.as_mut());
        let Some(before) = before.filter(|before| **before < since) else { return false };
        self.forwarded.remove(&(mem::replace(before, since), *digest));
        self.forwarded.insert((since, *digest));
        true
    }

    /// Forwards the client's next requests to the primary on arrival. The primary has not proposed
    /// a request of this client until it was forwarded, although it could have. If the primary
    /// ignores a client, or a client does not send to its primary, that now costs a message and no
    /// time.
    pub(in crate::replica) fn forward_more_of(&mut self, client: ClientId, now: Mono) {
        if let Some(queue) = self.queues.get_mut(&client) {
            queue.forwards = (now.after(OVERLOOKED_NANOS), OVERLOOKED_REQUESTS);
        }
    }

    /// Whether a request of this client, which arrives now, is one of those.
    pub(in crate::replica) fn forwards_on_arrival(&self, client: ClientId, now: Mono) -> bool {
        self.queues
            .get(&client)
            .is_some_and(|Queue { forwards, .. }| now < forwards.0 || forwards.1 > 0)
    }

    /// Its ready requests that were neither proposed nor forwarded, the oldest first.
    pub(in crate::replica) fn waiting_requests_of(&self, client: ClientId) -> Vec<Digest> {
        let all = self.queues.get(&client).into_iter().flat_map(|queue| &queue.waiting);
        let waits =
            |it: &Digest| self.get(it).is_some_and(|it| it.is_waiting() && !it.is_forwarded());
        all.copied().filter(waits).collect()
    }

    /// The last batch that served this client.
    pub(in crate::replica) fn served(&self, client: ClientId) -> Option<Seq> {
        self.queues.get(&client).map(|queue| queue.served)
    }

    /// When a request of this client was last decided.
    pub(in crate::replica) fn decided_at(&self, client: ClientId) -> Mono {
        self.queues.get(&client).map_or(Mono(0), |queue| queue.decided_at)
    }

    /// Notes that a request of this client has taken effect in a decided batch.
    pub(in crate::replica) fn note_progress(&mut self, client: ClientId, now: Mono) {
        if let Some(queue) = self.queues.get_mut(&client) {
            queue.decided_at = now;
        }
    }

    /// Restarts the time for a request that cannot be executed, or not yet, as if it had arrived
    /// now.
    pub(in crate::replica) fn postpone(&mut self, digest: &Digest, now: Mono) {
        let Some(body) = self.bodies.get_mut(digest).filter(|it| it.is_ready()) else { return };
        body.forwarded.take().map(|since| self.forwarded.remove(&(since, *digest)));
        if self.pending.remove(&(body.since, *digest)) {
            self.pending.insert((now, *digest));
        }
        (body.since, body.began) = (now, Some(self.waits.moment(now)));
    }
}
