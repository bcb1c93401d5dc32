//! File clients and the file service, with virtual time, and requests that a test controls.
//!
//! A request is executed and answered at once, unless the test holds its kind. There are no
//! deadlines: the test decides what times out. As in the core's client, a fenced request waits for
//! those that timed out and may still be executed.

mod cache;
pub(crate) mod calls;

use std::collections::BTreeMap;

use bftfs_file_client::{
    AnswerStore, BehindSettings, FileCall, FileClient, FileOutput, Notice, ReadPolicy, Rescue,
};
use bftfs_fs::{
    Call, Errno, FileSystem, Ino, LEVEL, Operation, Outcome, check, decode_outcome, encode_outcome,
};
use bftfs_proto::Tree;
use bftfs_proto::caching::Caching;
use bftfs_proto::client::{ClientEvent, Failure, How};
use bftfs_proto::service::{Context, Nudge, Service};
use bftfs_proto::types::{ClientId, Mono, Now, Object, ReplicaId, Seq, SessionId, Wall};
use bytes::Bytes;

use self::cache::Cache;
use self::calls::as_root;

pub(crate) const MILLI: u64 = 1_000_000;
pub(crate) const SECOND: u64 = 1000 * MILLI;
const ADMIN: ClientId = ClientId(2);

/// A set of operations.
pub(crate) type Kind = fn(&Operation) -> bool;

/// The [`Kind`] with these variants of [`Operation`].
macro_rules! kind {
    ($($variant:ident)|+) => {
        |operation| matches!(operation, $(bftfs_fs::Operation::$variant { .. })|+)
    };
}
pub(crate) use kind;

/// A client, and what its driver keeps.
pub(crate) struct Host {
    pub(crate) client: FileClient,
    pub(crate) policy: ReadPolicy,
    pub(crate) notices: Vec<Notice>,
    /// How far its clock is behind that of the replicas, in nanoseconds.
    pub(crate) lag: u64,
    session: SessionId,
    cache: Cache,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Queued,
    Held,
    /// It has timed out, and may still be executed.
    Late,
    Over,
}

pub(crate) struct Request {
    pub(crate) operation: Operation,
    pub(crate) how: How,
    pub(crate) sent_at: u64,
    at: usize,
    number: u64,
    pub(crate) encoded: Bytes,
    state: State,
    result: Option<Result<Bytes, Failure>>,
}

/// Clients are named by their index in `hosts`, and requests by theirs in `requests`.
pub(crate) struct Rig {
    pub(crate) hosts: Vec<Host>,
    pub(crate) requests: Vec<Request>,
    pub(crate) rescues: Vec<Rescue>,
    pub(crate) now: u64,
    pub(crate) drops_nudges: bool,
    /// A request that is withdrawn stays on its way until the test ends it.
    pub(crate) delays_withdrawals: bool,
    service: FileSystem,
    tree: Tree,
    /// The time of the replicas. Each call and each operation advances it a little.
    wall: u64,
    holds: Kind,
    nudges: Vec<Nudge>,
    results: BTreeMap<u64, Result<Outcome, Failure>>,
    /// The last number of a ticket, a handle or a session.
    numbers: u64,
}

impl Rig {
    /// Three clients without a cache.
    pub(crate) fn new() -> Self {
        Self::with(false, false)
    }

    pub(crate) fn caching() -> Self {
        Self::with(true, false)
    }

    pub(crate) fn writing_behind() -> Self {
        Self::with(true, true)
    }

    pub(crate) fn with(caches: bool, delegates: bool) -> Self {
        let service = FileSystem {
            founders: 4,
            administrators: vec![ADMIN],
            ..FileSystem::new(1 << 40, 1 << 20)
        };
        let mut tree = Tree::new();
        service.genesis(&mut tree);
        service.begin_at_level(&mut tree, LEVEL);
        let (commit_nanos, patience_nanos, bytes_max) = (SECOND, 30 * SECOND, 1 << 24);
        let settings = BehindSettings { delegates, commit_nanos, patience_nanos, bytes_max };
        let policy = ReadPolicy { caches, ..ReadPolicy::default() };
        let host = |session| Host {
            client: FileClient::new(settings),
            policy,
            notices: Vec::new(),
            lag: 0,
            session: SessionId(session),
            cache: Cache::default(),
        };
        Self {
            hosts: (1..=3).map(host).collect(),
            requests: Vec::new(),
            rescues: Vec::new(),
            now: 0,
            drops_nudges: false,
            delays_withdrawals: false,
            service,
            tree,
            wall: 1_700_000_000 * SECOND,
            holds: |_| false,
            nudges: Vec::new(),
            results: BTreeMap::new(),
            numbers: 100,
        }
    }

    pub(crate) fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Gives a client an input, and goes on until nothing is left to do at once.
    pub(crate) fn step(
        &mut self,
        at: usize,
        input: impl FnOnce(&mut FileClient, Mono, &dyn AnswerStore),
    ) {
        let Host { client, cache, .. } = &mut self.hosts[at];
        input(client, Mono(self.now), cache);
        self.settle();
    }

    fn settle(&mut self) {
        for _ in 0..100_000 {
            (0..self.hosts.len()).for_each(|at| self.take_outputs(at));
            let now = Mono(self.now);
            let is_due =
                |host: &&mut Host| host.client.poll_timeout().is_some_and(|due| due <= now);
            if let Some(id) = self.requests.iter().position(|request| self.may_go(request)) {
                self.requests[id].state = State::Held;
                if !(self.holds)(&self.requests[id].operation) {
                    self.answer(id);
                }
            } else if !self.nudges.is_empty() {
                let Nudge { session, about } = self.nudges.remove(0);
                let host = self.hosts.iter_mut().find(|host| host.session == session);
                if let Some(host) = host.filter(|_| !self.drops_nudges) {
                    host.client.handle(now, &ClientEvent::Nudge(about), &host.cache);
                }
            } else if let Some(host) = self.hosts.iter_mut().find(is_due) {
                host.client.on_timeout(now, &host.cache);
            } else {
                return;
            }
        }
        panic!("a client never rests");
    }

    fn may_go(&self, request: &Request) -> bool {
        let is_late = |other: &Request| other.at == request.at && other.state == State::Late;
        request.state == State::Queued
            && !(request.how == How::Fenced && self.requests.iter().any(is_late))
    }

    fn take_outputs(&mut self, at: usize) {
        while let Some(output) = self.hosts[at].client.poll_output() {
            match output {
                FileOutput::Send { request: number, operation: encoded, how, .. } => {
                    let operation = Call::decode(&encoded).unwrap().operation;
                    let (sent_at, state, result) = (self.now, State::Queued, None);
                    let sent =
                        Request { operation, how, sent_at, at, number, encoded, state, result };
                    self.requests.push(sent);
                }
                FileOutput::Withdraw(_) if self.delays_withdrawals => {}
                FileOutput::Withdraw(number) => {
                    let id = self.requests.iter().position(|it| (it.at, it.number) == (at, number));
                    self.give_up(id.expect("it was sent"));
                }
                FileOutput::Complete { ticket, result } => {
                    assert!(ticket <= self.numbers, "no call has the ticket {ticket}");
                    assert_eq!(self.results.insert(ticket, result), None, "a call ends once");
                }
                FileOutput::Undecodable => panic!("outcomes are well-formed"),
                FileOutput::Rescue(rescue) => self.rescues.push(*rescue),
                FileOutput::Lost { .. } | FileOutput::Late(_) => {}
            }
        }
        let Host { client, notices, .. } = &mut self.hosts[at];
        notices.extend(std::iter::from_fn(|| client.poll_notice()));
    }

    /// So many nanoseconds pass.
    pub(crate) fn pass(&mut self, nanos: u64) {
        let end = self.now + nanos;
        while self.now < end {
            let dues = self.hosts.iter().filter_map(|host| host.client.poll_timeout());
            let next = dues.fold(end, |next, due| next.min(due.0)).max(self.now);
            (self.wall, self.now) = (self.wall + next - self.now, next);
            self.settle();
        }
    }

    /// Starts a call, and returns its ticket.
    pub(crate) fn start(&mut self, at: usize, call: FileCall) -> u64 {
        self.wall += 1000;
        let (ticket, host) = (self.number(), &self.hosts[at]);
        let (wall, call) = (Wall(self.wall - host.lag), (call, host.policy));
        self.step(at, |client, mono, cache| client.start(Now { mono, wall }, ticket, call, cache));
        ticket
    }

    /// `None` while the call has not ended.
    pub(crate) fn result(&self, ticket: u64) -> Option<Result<Outcome, Failure>> {
        self.results.get(&ticket).cloned()
    }

    /// The outcome of a call that must have one.
    #[track_caller]
    pub(crate) fn outcome(&self, ticket: u64) -> Outcome {
        self.result(ticket).expect("the call has ended").expect("the replicas have answered")
    }

    /// A call that must end before any time passes.
    #[track_caller]
    pub(crate) fn call(&mut self, at: usize, call: FileCall) -> Outcome {
        let ticket = self.start(at, call);
        self.outcome(ticket)
    }

    pub(crate) fn cancel(&mut self, at: usize, ticket: u64) {
        self.step(at, |client, now, cache| client.cancel(now, ticket, cache));
    }

    pub(crate) fn event(&mut self, at: usize, event: &ClientEvent) {
        self.step(at, |client, now, cache| client.handle(now, event, cache));
    }
}

// Requests.
impl Rig {
    /// From now on these requests are held, and no others. Those that are held already stay so.
    pub(crate) fn hold(&mut self, kind: Kind) {
        self.holds = kind;
    }

    pub(crate) fn all_held(&self) -> Vec<usize> {
        (0..self.requests.len()).filter(|id| self.requests[*id].state == State::Held).collect()
    }

    /// The requests that are held, oldest first. There must be `N`.
    #[track_caller]
    pub(crate) fn held<const N: usize>(&self) -> [usize; N] {
        let held = self.all_held();
        let operations: Vec<_> = held.iter().map(|id| &self.requests[*id].operation).collect();
        assert_eq!(held.len(), N, "{operations:?}");
        held.try_into().unwrap()
    }

    /// How many such requests the clients have made.
    pub(crate) fn sent(&self, kind: Kind) -> usize {
        self.requests.iter().filter(|request| kind(&request.operation)).count()
    }

    /// Holds no more, and delivers what is held.
    pub(crate) fn resume(&mut self) {
        self.hold(|_| false);
        while let Some(&id) = self.all_held().first() {
            self.deliver(id);
        }
    }

    /// Executes a request unless that was done, and answers it: late, if it has timed out.
    pub(crate) fn deliver(&mut self, id: usize) {
        self.answer(id);
        self.settle();
    }

    /// A request times out. It may still be delivered.
    pub(crate) fn time_out(&mut self, id: usize) {
        self.give_up(id);
        self.settle();
    }

    /// A request fails, and is not executed afterwards.
    pub(crate) fn fail(&mut self, id: usize, failure: Failure) {
        self.end(id, Err(failure));
        self.settle();
    }

    /// The only request that is held times out, and is not executed afterwards.
    #[track_caller]
    pub(crate) fn drop_held(&mut self) {
        let [id] = self.held();
        self.fail(id, Failure::Deadline);
    }

    /// The only request that is held gets this answer, and is not executed.
    pub(crate) fn answer_held(&mut self, outcome: &Outcome) {
        let [id] = self.held();
        self.end(id, Ok(encode_outcome(outcome)));
        self.settle();
    }

    /// Answers a held request with this error, without executing it.
    pub(crate) fn refuse(&mut self, id: usize, errno: Errno) {
        self.end(id, Ok(encode_outcome(&Err(errno))));
        self.settle();
    }

    fn answer(&mut self, id: usize) {
        if self.requests[id].result.is_none() {
            self.execute(id);
        }
        self.end(id, self.requests[id].result.clone().unwrap());
    }

    fn give_up(&mut self, id: usize) {
        let Request { state, how, .. } = self.requests[id];
        self.end(id, Err(Failure::Deadline));
        if matches!(state, State::Held | State::Late) && !how.is_read() {
            self.requests[id].state = State::Late;
        }
    }

    fn end(&mut self, id: usize, result: Result<Bytes, Failure>) {
        let (request, now) = (&mut self.requests[id], Mono(self.now));
        let Host { client, cache, .. } = &mut self.hosts[request.at];
        match (std::mem::replace(&mut request.state, State::Over), result) {
            (State::Queued | State::Held, result) => {
                if result.is_ok() {
                    cache.arrived(id);
                }
                client.answered(now, request.number, result, cache);
            }
            (State::Late, Ok(result)) => client.handle(now, &ClientEvent::Late(result), cache),
            (State::Late | State::Over, _) => {}
        }
    }
}

// The replicas.
impl Rig {
    /// Executes a request, and keeps its answer back.
    pub(crate) fn execute(&mut self, id: usize) {
        let Request { at, how, state, ref encoded, .. } = self.requests[id];
        assert!(matches!(state, State::Held | State::Late), "it is not on its way");
        let call = encoded.clone();
        let result = self.serve(ClientId(1), self.hosts[at].session, &call, how);
        let objects = self.invalidate();
        if let Some(result) = result.as_ref().filter(|_| self.hosts[at].policy.caches) {
            self.hosts[at].cache.expect(id, self.service.known(&call, result, &objects));
        }
        self.requests[id].result = Some(result.ok_or(Failure::NotRead));
    }

    fn serve(
        &mut self,
        client: ClientId,
        session: SessionId,
        call: &Bytes,
        how: How,
    ) -> Option<Bytes> {
        self.wall += 1000;
        let context = Context { client, session, time: Wall(self.wall), seq: Seq(0) };
        let read = how.is_read().then(|| self.service.query(&self.tree, &context, call)).flatten();
        if read.is_some() || how == How::Guess {
            return read.map(|reading| reading.result.to_bytes());
        }
        Some(self.service.execute(&mut self.tree, &context, call, &mut self.nudges).to_bytes())
    }

    /// Takes what the last operation changed out of all caches. Returns all objects that it used.
    fn invalidate(&mut self) -> Vec<Object> {
        let objects = self.tree.objects();
        self.hosts.iter_mut().for_each(|host| host.cache.invalidate(&objects.changed));
        assert_eq!(check(&self.tree), []);
        self.tree.objects();
        objects.read.into_iter().chain(objects.changed).map(Object).collect()
    }

    fn order_as(&mut self, client: ClientId, operation: Operation) -> Outcome {
        let result = self.serve(client, SessionId(99), &as_root(operation).encode(), How::Ordered);
        self.invalidate();
        decode_outcome(&result.unwrap()).unwrap()
    }

    /// An operation of a session that belongs to none of the clients.
    pub(crate) fn outside(&mut self, operation: Operation) -> Outcome {
        let outcome = self.order_as(ClientId(1), operation);
        self.settle();
        outcome
    }

    pub(crate) fn administer(&mut self, operation: Operation) -> Outcome {
        self.order_as(ADMIN, operation)
    }

    /// The replicas take a delegation away. Its holder has not heard that it was wanted.
    pub(crate) fn reclaim(&mut self, top: Ino) {
        let before = self.nudges.len();
        self.order_as(ClientId(1), Operation::Getattr { ino: top }).expect_err("it is delegated");
        for id in 0..3 {
            self.order_as(ReplicaId(id).as_client(), Operation::Reclaim { ino: top }).unwrap();
        }
        self.nudges.truncate(before);
    }

    /// The replicas close the session of a client. The requests that were on their way fail.
    pub(crate) fn lose_session(&mut self, at: usize) {
        self.wall += 1000;
        let new = SessionId(self.number());
        let old = std::mem::replace(&mut self.hosts[at].session, new);
        self.service.session_closed(&mut self.tree, old, Wall(self.wall), &mut self.nudges);
        self.invalidate();
        let Host { client, cache, .. } = &mut self.hosts[at];
        *cache = Cache::default();
        client.handle(Mono(self.now), &ClientEvent::SessionLost, cache);
        for id in 0..self.requests.len() {
            if self.requests[id].at == at && self.requests[id].state != State::Queued {
                self.end(id, Err(Failure::SessionLost));
            }
        }
        self.settle();
    }
}
