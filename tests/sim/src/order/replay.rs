//! Executes the decided batches once more, without agreement: which request is executed, at what
//! agreed time, in which session, with what answer (`docs/protocol.md`, sessions).
//!
//! It shares the service with the replicas, but no code of their session table, so that each is a
//! check of the other.

use std::collections::BTreeMap;

use bftfs_proto::config::{
    CLIENT_SESSIONS_MAX, Cluster, PIPELINE_BATCHES, RESULT_CACHED_BYTES_MAX,
};
use bftfs_proto::expired::LastRequest;
use bftfs_proto::level::{LEVEL_MIN, first_level};
use bftfs_proto::message::{Answer, Batch, Body, Request, Tag};
use bftfs_proto::service::{Context, Keys, Reading, Service};
use bftfs_proto::types::{ClientId, Object, Seq, SessionId, SlotIndex, Wall};
use bftfs_proto::{Digest, Tree, codec};
use bytes::Bytes;

use super::{Order, State, Step};

/// The maximum by which one batch advances the sessions' clock, in nanoseconds.
const STEP_NANOS: u64 = 1_000_000_000;
/// From level 2 on, an opening above this number may skip only so many.
const FREE_NUMBER_MAX: u64 = 1 << 63;
const SKIPPED_NUMBERS_MAX: u64 = 1 << 16;
/// From this level on, a session that expires leaves a record.
const RECORDS_LEVEL: u32 = 6;
/// The records of each client, and the bytes of a result in one.
const RECORDS_MAX: usize = 64;
const RECORDED_BYTES_MAX: usize = 256;

#[derive(Debug)]
struct Session {
    client: ClientId,
    nonce: u64,
    /// When it was last used, by the sessions' clock.
    active: u64,
    last: BTreeMap<SlotIndex, u64>,
    /// The result of the last operation of each slot, unless that was too large to be kept.
    results: BTreeMap<SlotIndex, Option<Bytes>>,
}

/// What an expired session has left.
#[derive(Debug)]
struct Record {
    session: SessionId,
    requests: Vec<LastRequest>,
    /// The batch that has removed it.
    removed: Option<Seq>,
}

/// A server that is given the decided batches.
#[derive(Debug)]
pub(crate) struct Replay<S> {
    pub(crate) order: Order,
    service: S,
    /// As it was made.
    cluster: Cluster,
    tree: Tree,
    time: Wall,
    seq: Seq,
    sessions: BTreeMap<SessionId, Session>,
    /// The number of each client's last opening, after each batch that changed it.
    openings: BTreeMap<ClientId, Vec<(Seq, u64)>>,
    /// The first batch in which a client with a new key may open a session.
    barriers: BTreeMap<ClientId, Seq>,
    /// The sessions' clock, in nanoseconds, and its smallest lead over real time.
    clock: u64,
    least: i64,
    /// By sequence number, from 0.
    states: Vec<State>,
    answers: BTreeMap<(ClientId, Tag), Vec<(Seq, Digest)>>,
    /// Sessions are numbered from 1, so 0 is closed from the beginning.
    closed: BTreeMap<SessionId, Seq>,
    /// Oldest first.
    records: BTreeMap<ClientId, Vec<Record>>,
}

impl<S: Service> Replay<S> {
    /// A server in the initial state of a cluster that was just made.
    pub(crate) fn new(service: S, cluster: Cluster) -> Self {
        let (mut tree, level) = (Tree::new(), first_level(&cluster.id));
        service.genesis(&mut tree);
        if level > LEVEL_MIN {
            service.begin_at_level(&mut tree, level);
        }
        let first = State { tree: tree.clone(), time: Wall(0) };
        Self {
            order: Order { outcomes: vec![(Bytes::new(), first.clone())], ..Order::default() },
            service,
            cluster,
            tree,
            time: Wall(0),
            seq: Seq(0),
            sessions: BTreeMap::new(),
            openings: BTreeMap::new(),
            barriers: BTreeMap::new(),
            clock: 0,
            least: i64::MAX,
            states: vec![first],
            answers: BTreeMap::new(),
            closed: [(SessionId(0), Seq(0))].into(),
            records: BTreeMap::new(),
        }
    }

    /// Executes the next batch. Operation k is executed k nanoseconds after the proposed time, or
    /// after the previous operation if that was later (OSDI'99 section 6.2). `now` is the real time
    /// when the batch was first executed.
    pub(crate) fn append(&mut self, batch: &Batch, requests: &[Request], now: u64) {
        self.seq = self.seq.next();
        let first = batch.time.max(Wall(self.time.0 + 1));
        self.expire(first, now);
        self.time = Wall(first.0 + requests.len() as u64);
        for (k, request) in (0..).zip(requests) {
            if let Some(answer) = self.execute(request, Wall(first.0 + k)) {
                let given = self.answers.entry((request.client, request.tag())).or_default();
                given.push((self.seq, answer.digest(&self.cluster.id)));
            }
        }
        self.end_epoch();
        self.states.push(State { tree: self.tree.clone(), time: self.time });
    }

    /// The state after the last batch.
    pub(crate) fn tree(&self) -> &Tree {
        &self.tree
    }

    /// Whether the batches up to `seq` give this answer to an ordered request: they executed or
    /// refused it, or make its refusal final.
    pub(crate) fn has_answered(&self, seq: Seq, client: ClientId, tag: Tag, with: Digest) -> bool {
        let is = |answer: Answer| answer.digest(&self.cluster.id) == with;
        let mut given = self.answers.get(&(client, tag)).into_iter().flatten();
        let mut openings = self.openings.get(&client).into_iter().flatten().rev();
        given.any(|(at, digest)| *at <= seq && *digest == with)
            || match tag.session() {
                Some(id) => {
                    self.closed.get(&id).is_some_and(|at| *at <= seq) && is(Answer::NoSession)
                }
                None => openings.any(|(at, last)| *at <= seq && is(Answer::Outdated(*last))),
            }
    }

    /// The answer to a fast read after batch `seq`.
    pub(crate) fn read(
        &self,
        seq: Seq,
        (client, session): (ClientId, SessionId),
        operation: &Bytes,
    ) -> Option<Digest> {
        if operation.is_empty() && self.closed.get(&session).is_some_and(|at| *at <= seq) {
            return Some(self.record(seq, client, session).digest(&self.cluster.id));
        }
        let State { tree, time } = self.states.get(usize::try_from(seq.0).ok()?)?;
        tree.objects();
        let context = Context { client, session, time: *time, seq };
        let Reading { result, version } = self.service.query(tree, &context, operation)?;
        let mut objects: Vec<Object> = tree.objects().read.into_iter().map(Object).collect();
        objects.sort_unstable();
        objects.dedup();
        Some(Answer::Read(result, version, objects).digest(&self.cluster.id))
    }

    /// The answer to an empty read in a session that has ended.
    fn record(&self, seq: Seq, client: ClientId, session: SessionId) -> Answer {
        let mut records = self.records.get(&client).into_iter().flatten();
        let found =
            records.find(|it| it.session == session && it.removed.is_none_or(|at| seq < at));
        let encoded = found.map(|record| Bytes::from(codec::encode(&record.requests)));
        encoded.map_or(Answer::NoSession, |record| Answer::Result(record.into()))
    }

    /// Keeps the last requests of a session, except those known to have had no lasting effect.
    fn leave_record(&mut self, id: SessionId, time: Wall) {
        let Session { client, last, results, .. } = &self.sessions[&id];
        if client.as_replica().is_some() || self.service.level(&self.tree) < RECORDS_LEVEL {
            return;
        }
        let lasts = |result: &Bytes| self.service.is_lasting(result);
        let lasting = results.iter().filter(|(_, result)| result.as_ref().is_none_or(lasts));
        let requests = lasting.map(|(slot, result)| LastRequest {
            slot: *slot,
            number: last[slot],
            result: result.clone().filter(|result| result.len() <= RECORDED_BYTES_MAX),
        });
        let (client, record) =
            (*client, Record { session: id, requests: requests.collect(), removed: None });
        self.records.entry(client).or_default().push(record);
        self.remove_records(client, RECORDS_MAX);
        self.service.session_expires(&mut self.tree, (client, id), time, &mut Vec::new());
    }

    /// Has the records name no request.
    #[cfg(test)]
    pub(crate) fn empty_records(&mut self) {
        self.records.values_mut().flatten().for_each(|record| record.requests.clear());
    }

    /// Leaves so many of the newest.
    fn remove_records(&mut self, client: ClientId, kept: usize) {
        for record in self.records.get_mut(&client).into_iter().flatten().rev().skip(kept) {
            record.removed.get_or_insert(self.seq);
            self.service.session_forgotten(&mut self.tree, record.session);
        }
    }

    /// Closes sessions that were unused for too long, checked ninety times in that period. While
    /// nothing is decided, the sessions' clock advances by at most a second.
    fn expire(&mut self, time: Wall, now: u64) {
        let (before, patience) = (self.clock, self.cluster.session_nanos);
        self.clock += (time.0 - self.time.0).min(STEP_NANOS);
        let ahead = self.clock.cast_signed() - now.cast_signed();
        self.least = self.least.min(ahead);
        self.order.leap = self.order.leap.max(ahead - self.least);
        let (clock, stride) = (self.clock, patience / 90);
        if before / stride != clock / stride {
            for id in self.sessions_with(|session| clock - session.active > patience) {
                self.leave_record(id, time);
                self.close(id, time);
            }
        }
    }

    /// Returns the answer, unless the request was the last one of its slot.
    fn execute(&mut self, request: &Request, time: Wall) -> Option<Answer> {
        let client = request.client;
        let (id, slot, number) = match request.body {
            Body::Open(number, nonce) => return self.open(client, number, nonce),
            Body::Operation(id, slot, number, _) | Body::Close(id, slot, number) => {
                (id, slot, number)
            }
        };
        let Some(session) = self.sessions.get_mut(&id).filter(|of| of.client == client) else {
            return Some(Answer::NoSession);
        };
        match session.last.get(&slot).copied().unwrap_or(0) {
            last if number == last + 1 => session.last.insert(slot, number),
            last if number == last && last > 0 => return None,
            last if number <= last => return Some(Answer::Forgotten),
            _ => return Some(Answer::OutOfOrder),
        };
        if self.clock - session.active > self.cluster.session_nanos / 9 {
            session.active = self.clock;
        }
        let Body::Operation(.., operation) = &request.body else {
            self.close(id, time);
            return Some(Answer::Closed);
        };
        let answer = self.operate(Context { client, session: id, time, seq: self.seq }, operation);
        if let (Some(session), Answer::Result(result)) = (self.sessions.get_mut(&id), &answer) {
            let is_kept = answer.bytes() <= RESULT_CACHED_BYTES_MAX;
            session.results.insert(slot, is_kept.then(|| result.to_bytes()));
        }
        Some(answer)
    }

    fn operate(&mut self, context: Context, operation: &Bytes) -> Answer {
        let (mut keys, nudges) = (Keys::new(&self.cluster.replicas), &mut Vec::new());
        let result =
            self.service.execute_with_keys(&mut self.tree, &context, operation, nudges, &mut keys);
        let changed = keys.changed;
        self.note(Step::Operation(context, operation.clone()), result.to_bytes(), context.time);
        for (client, _) in changed {
            self.end_key(client, context.time);
            self.barriers.insert(client, Seq(self.seq.0 + PIPELINE_BATCHES));
        }
        Answer::Result(result)
    }

    fn note(&mut self, step: Step, result: Bytes, time: Wall) {
        self.tree.objects();
        self.order.steps.push(step);
        self.order.outcomes.push((result, State { tree: self.tree.clone(), time }));
    }

    fn last_opening(&self, client: ClientId) -> u64 {
        self.openings.get(&client).and_then(|all| all.last()).map_or(0, |(_, last)| *last)
    }

    fn open(&mut self, client: ClientId, number: u64, nonce: u64) -> Option<Answer> {
        let mine = || self.sessions.values().filter(|session| session.client == client);
        if mine().any(|session| session.nonce == nonce) {
            return None;
        }
        let (last, sessions) = (self.last_opening(client), mine().count());
        let skips = number.saturating_sub(last.max(FREE_NUMBER_MAX)) > SKIPPED_NUMBERS_MAX;
        if number <= last || skips && self.service.level(&self.tree) >= 2 {
            return Some(Answer::Outdated(last));
        }
        self.openings.entry(client).or_default().push((self.seq, number));
        if self.barriers.get(&client).is_some_and(|barrier| self.seq < *barrier) {
            return Some(Answer::Outdated(number));
        }
        if sessions >= CLIENT_SESSIONS_MAX {
            return Some(Answer::TooManySessions);
        }
        self.order.opened += 1;
        let (last, results) = Default::default();
        let session = Session { client, nonce, active: self.clock, last, results };
        self.sessions.insert(SessionId(self.order.opened), session);
        Some(Answer::Opened(SessionId(self.order.opened)))
    }

    /// From level 2 on, the key of a replica that leaves ends with the last batch of its epoch.
    fn end_epoch(&mut self) {
        let change = self.service.members(&self.tree, 0).and_then(|members| members.last_change());
        if let Some(change) = change.filter(|change| change.key != change.former.key)
            && self.cluster.in_effect(change.former.until) == self.seq
            && self.service.level(&self.tree) >= 2
        {
            self.end_key(change.replica.as_client(), self.time);
        }
    }

    fn end_key(&mut self, client: ClientId, time: Wall) {
        let ended = self.sessions_with(|session| session.client == client);
        ended.into_iter().for_each(|id| self.close(id, time));
        self.remove_records(client, 0);
        if self.last_opening(client) > FREE_NUMBER_MAX {
            self.openings.entry(client).or_default().push((self.seq, FREE_NUMBER_MAX));
        }
    }

    fn sessions_with(&self, holds: impl Fn(&Session) -> bool) -> Vec<SessionId> {
        self.sessions.iter().filter(|(_, session)| holds(session)).map(|(id, _)| *id).collect()
    }

    fn close(&mut self, id: SessionId, time: Wall) {
        self.sessions.remove(&id);
        self.closed.insert(id, self.seq);
        self.service.session_closed(&mut self.tree, id, time, &mut Vec::new());
        self.note(Step::Closed(id), Bytes::new(), time);
    }
}
