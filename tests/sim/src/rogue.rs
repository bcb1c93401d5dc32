//! A Byzantine client: two operations with one number, bodies sent to only some replicas,
//! signatures that are wrong for all or for some, and floods.

use std::sync::Arc;

use bftfs_proto::auth::{Signature, Signer};
use bftfs_proto::caching::Caching;
use bftfs_proto::client::{Client, ClientInput, ClientOutput, How};
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::To;
use bftfs_proto::frame::Verified;
use bftfs_proto::message::{Body, Message, Read, Request, sign_together};
use bftfs_proto::types::{ClientId, Mono, Now, Principal, ReplicaId, SessionId, SlotIndex};
use bytes::Bytes;
use fastrand::Rng;

/// Requests of one flood.
const FLOOD_REQUESTS: u64 = 60;
/// Requests of one wave of a deluge.
const WAVE_REQUESTS: u64 = 400;
/// Waves of a deluge: more than any replica has memory for.
const WAVES: u64 = 40;

/// Ticks between bursts of unsigned requests.
const FORGED_TICKS: u64 = 32;
/// The longest delay of an answer to a recall, in nanoseconds: about that of a lease.
const DROPPED_NANOS: u64 = 400_000_000;
/// Unsigned requests per burst.
const FORGED_REQUESTS: u64 = 200;

/// A Byzantine client around a correct one, which maintains its session and numbers.
#[derive(Debug)]
pub struct Rogue {
    id: ClientId,
    client: Client,
    cluster: Cluster,
    signer: Signer,
    rng: Rng,
    ticket: u64,
    /// Remaining waves of a deluge, which few of these clients have.
    waves: u64,
    /// It holds promises, and answers recalls late or never.
    caches: bool,
    /// It answers none at all, but extends its leases.
    ignores_recalls: bool,
    /// Answers to recalls, and when they are sent.
    late: Vec<(Mono, ReplicaId, Message)>,
}

impl Rogue {
    /// The Byzantine client `id`.
    #[must_use]
    pub fn new(cluster: Cluster, id: ClientId, signer: Signer, now: Now, seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let client = Client::new(cluster.clone(), id, signer.clone(), rng.u64(..), now);
        let waves = if rng.u8(0..40) == 0 { WAVES } else { 0 };
        let (caches, ignores_recalls, late) = (false, false, Vec::new());
        Self { id, client, cluster, signer, rng, ticket: 0, waves, caches, ignores_recalls, late }
    }

    /// Has it ask for promises, as a client that caches the answers of `service`.
    #[must_use]
    pub fn with_cache(mut self, service: Arc<dyn Caching + Send + Sync>) -> Self {
        self.client = self.client.with_cache(service, 1 << 20);
        self.caches = true;
        self.ignores_recalls = self.rng.bool();
        self
    }

    /// Returns its id.
    #[must_use]
    pub fn id(&self) -> ClientId {
        self.id
    }

    /// Handles a verified message.
    pub fn receive(&mut self, now: Now, from: ReplicaId, message: Verified<Message>) {
        self.client.handle(now, ClientInput::Message(from, message));
    }

    /// Submits operations, which `operation` creates. Call it about every 50 ms.
    pub fn tick(
        &mut self,
        now: Now,
        mut operation: impl FnMut(&mut Rng) -> Bytes,
    ) -> Vec<(ReplicaId, Message)> {
        if self.client.poll_timeout().is_some_and(|due| due <= now.mono) {
            self.client.handle(now, ClientInput::Timeout);
        }
        let (ticket, deadline) = (self.ticket, Mono(now.mono.0 + 1_000_000_000));
        let reads = self.caches && self.rng.bool();
        let how = if reads { How::Read } else { How::Ordered };
        let submitted = operation(&mut self.rng);
        let submit = ClientInput::Submit { ticket, operation: submitted, how, deadline };
        self.client.handle(now, submit);
        self.ticket += 1;
        let mut outgoing = Vec::new();
        while let Some(output) = self.client.poll_output() {
            let ClientOutput::Send { to, message } = output else { continue };
            if let (To::Replicas, Message::Request(request)) = (to, &message) {
                let twin = operation(&mut self.rng);
                outgoing.append(&mut self.tampered(request, twin));
            } else if self.caches {
                outgoing.append(&mut self.hold(now.mono, to, &message));
            }
        }
        let due = self.late.extract_if(.., |(at, ..)| *at <= now.mono);
        outgoing.extend(due.map(|(_, to, message)| (to, message)));
        if self.rng.u8(0..20) == 0 {
            let operation = operation(&mut self.rng);
            outgoing.append(&mut self.flood(&operation));
        }
        if self.ticket.is_multiple_of(FORGED_TICKS) {
            outgoing.extend(self.forgeries());
        }
        if self.waves > 0 {
            self.waves -= 1;
            let operation = operation(&mut self.rng);
            outgoing.append(&mut self.wave(&operation));
        }
        outgoing
    }

    /// Passes reads and renewals on, so that it gets promises. Answers half of the recalls late, or
    /// none at all.
    fn hold(&mut self, now: Mono, to: To, message: &Message) -> Vec<(ReplicaId, Message)> {
        match (to, message) {
            (To::One(Principal::Replica(id)), Message::Dropped(..)) => {
                if !self.ignores_recalls && self.rng.bool() {
                    let at = now.after(self.rng.u64(0..DROPPED_NANOS));
                    self.late.push((at, id, message.clone()));
                }
                Vec::new()
            }
            (To::One(Principal::Replica(id)), _) => vec![(id, message.clone())],
            (To::Replicas, _) => self.cluster.ids().map(|id| (id, message.clone())).collect(),
            (To::One(Principal::Client(_)), _) => Vec::new(),
        }
    }

    /// Unsigned requests that would otherwise be valid, to all replicas.
    fn forgeries(&self) -> impl Iterator<Item = (ReplicaId, Message)> {
        let (client, first) = (self.id, self.ticket * FORGED_REQUESTS);
        let request = move |k| {
            let body = Body::Open(1000 + first + k, first + k);
            Message::Request(Request::new(client, body, ReplicaId(0)))
        };
        let ids: Vec<ReplicaId> = self.cluster.ids().collect();
        (0..FORGED_REQUESTS)
            .flat_map(move |k| ids.clone().into_iter().map(move |id| (id, request(k))))
    }

    /// Unsigned requests, each for a different session, to one replica.
    fn wave(&mut self, operation: &Bytes) -> Vec<(ReplicaId, Message)> {
        let client = self.id;
        let to = self.cluster.ids().last().unwrap_or_default();
        let first = 1000 + self.waves * WAVE_REQUESTS;
        let request = |k| {
            let body = Body::Operation(SessionId(first + k), SlotIndex(0), 1, operation.clone());
            (to, Message::Request(Request::new(client, body, ReplicaId(0))))
        };
        (0..WAVE_REQUESTS).map(request).collect()
    }

    /// Returns what is sent instead of one correct request to all.
    fn tampered(&mut self, honest: &Request, twin: Bytes) -> Vec<(ReplicaId, Message)> {
        let ids: Vec<ReplicaId> = self.cluster.ids().collect();
        let one = self.rng.choice(&ids).copied().unwrap_or(ReplicaId(0));
        let other = self.other_body(honest, twin);
        let unsigned = Request { signature: Signature::NONE, ..honest.clone() };
        let kind = self.rng.u8(0..7);
        let to = |id: &ReplicaId| {
            let request = match kind {
                0 if id.0.is_multiple_of(2) => Some(other.clone()),
                1 => (*id == one).then(|| honest.clone()),
                2 => (*id != one).then(|| honest.clone()),
                3 => Some(unsigned.clone()),
                4 if *id == one => Some(unsigned.clone()),
                5 if *id != one => Some(unsigned.clone()),
                _ => Some(honest.clone()),
            };
            request.map(|request| (*id, Message::Request(request)))
        };
        ids.iter().filter_map(to).collect()
    }

    /// Another operation with the same number, with a valid signature: half of the time with one
    /// that covers both.
    fn other_body(&self, honest: &Request, twin: Bytes) -> Request {
        let mut other = honest.clone();
        if let Body::Operation(.., operation) = &mut other.body {
            *operation = twin;
        }
        if self.ticket.is_multiple_of(2) {
            let mut both = [&mut honest.clone(), &mut other];
            sign_together(&self.cluster.id, &self.signer, &mut both);
            return other;
        }
        self.sign(other)
    }

    fn sign(&self, request: Request) -> Request {
        request.sign(&self.cluster.id, &self.signer)
    }

    /// Many requests that are out of order, many sessions, many reads; some with invalid
    /// signatures.
    fn flood(&mut self, operation: &Bytes) -> Vec<(ReplicaId, Message)> {
        let ids: Vec<ReplicaId> = self.cluster.ids().collect();
        let mut outgoing = Vec::new();
        for k in 0..FLOOD_REQUESTS {
            let any = SessionId(self.rng.u64(0..9));
            let session = self.client.session().unwrap_or(any);
            let slot = SlotIndex(self.rng.u16(0..64));
            let body = match k % 4 {
                0 => Body::Open(self.rng.u64(1..99), self.rng.u64(..)),
                1 => Body::Close(SessionId(self.rng.u64(0..9)), slot, 1),
                _ => Body::Operation(session, slot, self.rng.u64(1..99), operation.clone()),
            };
            let replier = ReplicaId(0);
            let request = Request::new(self.id, body, replier);
            let request = if self.rng.bool() { self.sign(request) } else { request };
            let operation = operation.clone();
            let read = Message::Read(Read { session, number: k, operation, replier });
            let message = if k % 8 == 7 { read } else { Message::Request(request) };
            outgoing.extend(self.rng.choice(&ids).map(|to| (*to, message)));
        }
        outgoing
    }
}
