//! A simulated cluster of four with one real replica, and short constructors for its messages.

use std::cell::Cell;
use std::sync::Arc;

use bftfs_proto::auth::{MacKey, PublicKey, Reject, Signature, Signer};
use bftfs_proto::caching::{Caching, Scope};
use bftfs_proto::config::Cluster;
use bftfs_proto::contents::{Contents, PIECE_BYTES, WholePiece};
use bftfs_proto::engine::{Input, Output, Record, To};
use bftfs_proto::evidence::Evidence;
use bftfs_proto::frame::{Verified, verify};
use bftfs_proto::level::{LEVEL, LEVEL_MIN};
use bftfs_proto::members::Members;
use bftfs_proto::message::{
    Answer, Basis, Batch, Body, Checkpoint, Decided, Fetch, Message, Phase, PrePrepare, Promise,
    Read, Reply, Request, StateRoot, Tag, Vote,
};
use bftfs_proto::replica::{Replica, Setup};
use bftfs_proto::service::{Context, Keys, Nudge, Reading, Service};
use bftfs_proto::types::{
    ClientId, Lsn, Mono, Now, Object, Principal, ReplicaId, Seq, SessionId, SlotIndex, View, Wall,
};
use bftfs_proto::{Digest, Tree, codec};
use bftfs_state::Source as _;
use bftfs_state_memory::Memory;
use bytes::Bytes;

/// The clock of every replica when a test begins, in nanoseconds since the epoch.
pub(crate) const EPOCH: u64 = 1_800_000_000_000_000_000;
/// Sequence numbers between two checkpoints.
pub(crate) const K: u64 = 4;
/// Sequence numbers that may be open above the stable checkpoint.
pub(crate) const L: u64 = 8;
/// The operation that reads everything appended so far.
pub(crate) const GET: &[u8] = b"?";

/// A string to which operations append themselves. Their result is the whole string.
#[derive(Debug)]
pub(crate) struct Appends;

impl Appends {
    pub(crate) fn text(tree: &Tree) -> Vec<u8> {
        // The replica discards what follows from a missing value.
        tree.try_get(b"text").ok().flatten().map(|text| text.to_vec()).unwrap_or_default()
    }
}

/// Before the number of a session: the operation nudges it.
pub(crate) const NUDGE: &[u8] = b"nudge ";

/// Before the encoding of new members.
pub(crate) const MEMBERS: &[u8] = b"members ";

/// This operation raises the level to that of the program.
pub(crate) const RAISE: &[u8] = b"raise";

/// This operation gives client 1 a new key.
pub(crate) const NEW_KEY: &[u8] = b"new key";

/// This operation returns the last session that the service was told to forget.
pub(crate) const FORGOTTEN: &[u8] = b"forgotten";

/// The whole string is one object.
pub(crate) const TEXT: Object = Object(1);

impl Caching for Appends {
    fn key(&self, operation: &Bytes) -> Option<Bytes> {
        (&operation[..] == GET).then(|| operation.clone())
    }

    fn scope(&self, _: &Bytes) -> Scope {
        Scope::Objects(vec![TEXT])
    }
}

impl Service for Appends {
    fn genesis(&self, _: &mut Tree) {}

    fn execute(
        &self,
        state: &mut Tree,
        _: &Context,
        operation: &Bytes,
        nudges: &mut Vec<Nudge>,
    ) -> Contents {
        if let Some(&[session]) = operation.strip_prefix(NUDGE) {
            let (session, about) = (SessionId(session.into()), operation.clone());
            nudges.push(Nudge { session, about });
        }
        if let Some(members) = operation.strip_prefix(MEMBERS) {
            state.insert(MEMBERS, members.to_vec());
        } else if &operation[..] == RAISE {
            state.insert(RAISE, Vec::new());
        } else if &operation[..] != GET {
            state.note_changed(if &operation[..] == b"anything" { Object::ALL } else { TEXT }.0);
            state.upsert(b"text", |text| text.extend_from_slice(operation));
        }
        Self::text(state).into()
    }

    fn execute_with_keys(
        &self,
        state: &mut Tree,
        context: &Context,
        operation: &Bytes,
        nudges: &mut Vec<Nudge>,
        keys: &mut Keys<'_>,
    ) -> Contents {
        if operation == FORGOTTEN {
            let session = state.try_get(FORGOTTEN).expect("resident");
            return session.map(|it| it.to_vec()).unwrap_or_default().into();
        }
        keys.changed.extend((operation == NEW_KEY).then_some((ClientId(1), None)));
        self.execute(state, context, operation, nudges)
    }

    fn session_forgotten(&self, state: &mut Tree, session: SessionId) {
        state.insert(FORGOTTEN, session.0.to_string().into_bytes());
    }

    fn query(&self, state: &Tree, context: &Context, operation: &Bytes) -> Option<Reading> {
        state.note_read(TEXT.0);
        let reading = || Reading { result: Self::text(state).into(), version: context.time };
        (&operation[..] == GET).then(reading)
    }

    fn query_digest(&self, state: &Tree, context: &Context, operation: &Bytes) -> Option<Reading> {
        let whole = state.entry(b"text").filter(|text| text.len() == PIECE_BYTES);
        let Some(digest) = whole.and_then(|text| text.away()) else {
            return self.query(state, context, operation);
        };
        state.note_read(TEXT.0);
        let result = Contents::with_pieces("", vec![WholePiece::Unread(digest)]);
        (&operation[..] == GET).then_some(Reading { result, version: context.time })
    }

    fn unreadable(&self) -> Bytes {
        Bytes::from_static(b"unreadable")
    }

    fn session_closed(&self, _: &mut Tree, _: SessionId, _: Wall, _: &mut Vec<Nudge>) {}

    fn resident(&self) -> fn(&[u8]) -> bool {
        |key| [MEMBERS, RAISE, FORGOTTEN].contains(&key)
    }

    fn level(&self, state: &Tree) -> u32 {
        if state.uncounted(|| state.contains(RAISE)) { LEVEL } else { LEVEL_MIN }
    }

    fn is_lasting(&self, result: &Bytes) -> bool {
        !result.ends_with(b"fleeting")
    }

    fn members(&self, state: &Tree, known: u64) -> Option<Members> {
        let members: Members =
            codec::decode(&state.try_get(MEMBERS).expect("resident")?).expect("as written");
        (members.generation > known).then_some(members)
    }
}

pub(crate) fn replica_signer(index: u32) -> Signer {
    signer(0, index)
}

pub(crate) fn client_signer(index: u32) -> Signer {
    signer(1, index)
}

fn signer(kind: u8, index: u32) -> Signer {
    let mut seed = [kind; 32];
    seed[..4].copy_from_slice(&index.to_le_bytes());
    Signer::from_seed(&seed)
}

thread_local! {
    static CHECKS: Cell<u64> = const { Cell::new(0) };
}

fn counted(key: &PublicKey, digest: &Digest, signature: &Signature) -> Result<(), Reject> {
    CHECKS.set(CHECKS.get() + 1);
    key.verify(digest, signature)
}

/// The signatures that the replicas of this test have verified so far.
pub(crate) fn checks() -> u64 {
    CHECKS.get()
}

/// n replicas, and clients 1 and 2.
pub(crate) fn cluster(n: u32) -> Cluster {
    let keys = (0..n).map(|i| replica_signer(i).public()).collect();
    let clients = (1..=2).map(|i| (ClientId(i), client_signer(i).public())).collect();
    let mut cluster = Cluster::new(id(), keys, clients);
    (cluster.checkpoint_interval, cluster.window) = (K, L);
    cluster.verify = counted;
    // Tests of caches set it.
    cluster.lease_nanos = 0;
    cluster
}

/// The id of the cluster.
pub(crate) fn id() -> Digest {
    Digest::of(b"cluster")
}

pub(crate) fn link(from: Principal, to: Principal) -> MacKey {
    MacKey::derive(&[7; 32], &id(), from, to)
}

/// Encodes, seals and verifies a message: the only way to a replica.
pub(crate) fn verified(from: Principal, to: Principal, message: &Message) -> Verified<Message> {
    let key = link(from, to);
    verify(&key, from, &key.seal(&message.encode())).expect("a well-formed message of its sender")
}

pub(crate) const fn replica(index: u32) -> Principal {
    Principal::Replica(ReplicaId(index))
}

pub(crate) const fn client(index: u32) -> Principal {
    Principal::Client(ClientId(index))
}

pub(crate) const fn at(nanos: u64) -> Now {
    Now { mono: Mono(nanos), wall: Wall(EPOCH + nanos) }
}

/// A request signed by its client.
pub(crate) fn signed(client: u32, body: Body) -> Request {
    let request = Request::new(ClientId(client), body, ReplicaId(0));
    request.sign(&id(), &client_signer(client))
}

/// A request to open a session. Its number is one more than the nonce.
pub(crate) fn open(client: u32, nonce: u64) -> Request {
    signed(client, Body::Open(nonce + 1, nonce))
}

/// An operation of client 1 in slot 0 of its session 1.
pub(crate) fn append(number: u64, text: &'static [u8]) -> Request {
    append_in(1, SessionId(1), number, text)
}

pub(crate) fn append_in(
    client: u32,
    session: SessionId,
    number: u64,
    text: &'static [u8],
) -> Request {
    signed(client, Body::Operation(session, SlotIndex(0), number, Bytes::from_static(text)))
}

/// An operation of client 1 that changes the members.
pub(crate) fn change_members(number: u64, members: &Members) -> Request {
    let operation = [MEMBERS, &codec::encode(members)].concat().into();
    signed(1, Body::Operation(SessionId(1), SlotIndex(0), number, operation))
}

pub(crate) fn read(number: u64, operation: &'static [u8]) -> Message {
    let (session, replier) = (SessionId(1), ReplicaId(0));
    Message::Read(Read { session, number, operation: Bytes::from_static(operation), replier })
}

pub(crate) fn batch(requests: &[&Request]) -> Batch {
    let requests = requests.iter().map(|request| request.digest(&id())).collect();
    Batch { requests, time: Wall(EPOCH) }
}

pub(crate) fn pre_prepare(seq: u64, batch: &Batch) -> Message {
    Message::PrePrepare(PrePrepare {
        view: View(0),
        seq: Seq(seq),
        batch: batch.clone(),
        fast: false,
    })
}

pub(crate) fn vote(seq: u64, batch: &Batch) -> Vote {
    Vote { view: View(0), seq: Seq(seq), digest: batch.digest(&id()) }
}

pub(crate) fn prepare(seq: u64, batch: &Batch) -> Message {
    Message::Prepare(vec![vote(seq, batch)])
}

pub(crate) fn commit(seq: u64, batch: &Batch) -> Message {
    Message::Commit(vec![vote(seq, batch)])
}

pub(crate) fn decided(seq: u64, batch: &Batch) -> Message {
    Message::Decided(Decided { batches: vec![(Seq(seq), batch.digest(&id()))] })
}

pub(crate) fn claim(by: u32, seq: u64, state: Digest) -> Checkpoint {
    Checkpoint::sign(&id(), &replica_signer(by), ReplicaId(by), Seq(seq), state)
}

/// A checkpoint of some state.
pub(crate) fn root(seq: u64, time: Wall) -> StateRoot {
    let (sessions, service, members) = (Digest::ZERO, Digest::ZERO, Digest::ZERO);
    StateRoot { seq: Seq(seq), time, sessions, service, members }
}

pub(crate) fn reply(tag: Tag, answer: Answer) -> Message {
    let (digest, size) = (answer.digest(&id()), answer.size());
    let (basis, promise) = (Basis::DECIDED, Promise::default());
    Message::Reply(Reply { tag, basis, digest, answer: Some(answer), size, promise })
}

/// The same before the batch is decided.
pub(crate) fn early(tag: Tag, answer: Answer) -> Message {
    let Message::Reply(mut early) = reply(tag, answer) else { unreachable!("it is a reply") };
    early.basis.phase = Phase::Prepared(View(0));
    Message::Reply(early)
}

/// The answer to the first request to open a session.
pub(crate) const fn opened() -> Answer {
    Answer::Opened(SessionId(1))
}

pub(crate) fn result(text: &'static [u8]) -> Answer {
    Answer::Result(text.into())
}

/// The answer to a fast read, with the time of the last change.
pub(crate) fn reading(text: &'static [u8], version: u64) -> Answer {
    Answer::Read(text.into(), Wall(version), vec![TEXT])
}

/// The parts of an output that tests compare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Out {
    Append(Record),
    Send(To, Message, Lsn),
    Checkpoint(Seq),
    Truncate(Seq),
    Serve(Principal, Digest),
    Close(ClientId, Tag),
    Accuse(Evidence),
}

/// A message to all other replicas, sent after record `after`.
pub(crate) fn to_all(message: Message, after: u64) -> Out {
    Out::Send(To::Replicas, message, Lsn(after))
}

pub(crate) fn to_one(to: Principal, message: Message, after: u64) -> Out {
    Out::Send(To::One(to), message, Lsn(after))
}

pub(crate) fn accepted(seq: u64, batch: &Batch, requests: &[&Request]) -> Out {
    let requests = requests.iter().map(|request| (*request).clone()).collect();
    let (view, seq, batch) = (View(0), Seq(seq), batch.clone());
    Out::Append(Record::Accepted { view, seq, batch, requests })
}

pub(crate) fn prepared(seq: u64, batch: &Batch) -> Out {
    let Vote { view, seq, digest } = vote(seq, batch);
    Out::Append(Record::Prepared { view, seq, digest })
}

/// The answers among `outputs`, each with its tag.
pub(crate) fn answers(outputs: &[Out]) -> Vec<(Tag, Option<Answer>)> {
    let answer = |out: &Out| match out {
        Out::Send(_, Message::Reply(reply), _) => Some((reply.tag, reply.answer.clone())),
        _ => None,
    };
    outputs.iter().filter_map(answer).collect()
}

/// What `outputs` fetch.
pub(crate) fn fetches(outputs: Vec<Out>) -> Vec<Fetch> {
    let wanted = |out| match out {
        Out::Send(_, Message::Fetch(wanted), _) => wanted,
        _ => vec![],
    };
    outputs.into_iter().flat_map(wanted).collect()
}

/// One replica, its clock and its journal.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) replica: Replica<Appends>,
    pub(crate) me: Principal,
    pub(crate) now: Now,
    pub(crate) records: Vec<Record>,
    /// Holds the blocks of its state.
    pub(crate) blocks: Arc<Memory>,
}

impl Node {
    /// A replica of a cluster of four with an empty disk.
    pub(crate) fn new(me: u32) -> Self {
        Self::of(me, 4)
    }

    pub(crate) fn of(me: u32, n: u32) -> Self {
        Self::with_journal(me, n, Vec::new()).0
    }

    /// A replica that finds `records` on its disk, and its first outputs.
    pub(crate) fn with_journal(me: u32, n: u32, records: Vec<Record>) -> (Self, Vec<Out>) {
        Self::begin(me, cluster(n), records, at(0))
    }

    /// The same, in any cluster and at any time.
    pub(crate) fn begin(
        me: u32,
        cluster: Cluster,
        records: Vec<Record>,
        now: Now,
    ) -> (Self, Vec<Out>) {
        Self::with_key(replica_signer(me), me, cluster, records, now)
    }

    /// The same with another key than at first.
    pub(crate) fn with_key(
        signer: Signer,
        me: u32,
        cluster: Cluster,
        records: Vec<Record>,
        now: Now,
    ) -> (Self, Vec<Out>) {
        let source = Memory::new();
        let setup = Setup { cluster, me: ReplicaId(me), signer, source: source.clone() };
        let replica =
            Replica::recover(setup, Appends, now, None, records.clone()).expect("as written");
        let mut node = Self { replica, me: self::replica(me), now, records, blocks: source };
        let outputs = node.drain();
        (node, outputs)
    }

    /// The same replica after a crash that lost nothing, and its first outputs.
    pub(crate) fn restart(self) -> (Self, Vec<Out>) {
        let status = self.replica.status();
        Self::with_journal(status.id, 4, self.records)
    }

    /// Handles a message and returns the outputs.
    pub(crate) fn receive(&mut self, from: Principal, message: &Message) -> Vec<Out> {
        self.input(Input::Message(from, verified(from, self.me, message)))
    }

    /// Handles a proposal of the primary, and its vote for it.
    pub(crate) fn propose(&mut self, seq: u64, batch: &Batch) -> Vec<Out> {
        let mut outputs = self.receive(replica(0), &pre_prepare(seq, batch));
        outputs.extend(self.receive(replica(0), &prepare(seq, batch)));
        outputs
    }

    /// Handles a request on its client's own link.
    pub(crate) fn ask(&mut self, request: &Request) -> Vec<Out> {
        self.receive(Principal::Client(request.client), &Message::Request(request.clone()))
    }

    pub(crate) fn input(&mut self, input: Input) -> Vec<Out> {
        self.replica.handle(self.now, input);
        self.drain()
    }

    /// Advances the clock to the time that the replica asked for.
    pub(crate) fn tick(&mut self) -> Vec<Out> {
        let due = self.replica.poll_timeout().expect("a replica always has a timer");
        self.now = at(due.0.max(self.now.mono.0));
        self.input(Input::Timeout)
    }

    fn drain(&mut self) -> Vec<Out> {
        let mut outputs = Vec::new();
        while let Some(output) = self.replica.poll_output() {
            outputs.push(match output {
                Output::Append(record) => {
                    self.records.push(record.clone());
                    Out::Append(record)
                }
                Output::Send { to, message: Message::Reply(mut reply), after } => {
                    // Other tests compare histories.
                    reply.basis.history = Digest::ZERO;
                    Out::Send(to, Message::Reply(reply), after)
                }
                Output::Send { to, message, after } => Out::Send(to, message, after),
                Output::Checkpoint(snapshots) => {
                    snapshots.added.iter().for_each(|block| self.blocks.keep(block));
                    Out::Checkpoint(snapshots.root.seq)
                }
                Output::Truncate(seq) => Out::Truncate(seq),
                Output::Serve(to, digest) => Out::Serve(to, digest),
                Output::Close(client, tag) => Out::Close(client, tag),
                Output::Accuse(_, evidence) => Out::Accuse(*evidence),
            });
        }
        outputs
    }

    /// Makes backup 1 order and execute `requests` as `seq`, with the votes of the others.
    pub(crate) fn order(&mut self, seq: u64, requests: &[&Request]) -> Vec<Out> {
        let outputs = self.order_only(seq, requests);
        assert_eq!(self.replica.executed(), Seq(seq));
        outputs
    }

    /// The same, whether or not the requests can be executed.
    pub(crate) fn order_only(&mut self, seq: u64, requests: &[&Request]) -> Vec<Out> {
        self.order_batch(seq, &batch(requests), requests)
    }

    /// The same at the present time. All others sign the same checkpoint.
    pub(crate) fn order_on(&mut self, seq: u64, requests: &[&Request]) -> Vec<Out> {
        let batch = Batch { time: self.now.wall, ..batch(requests) };
        let mut outputs: Vec<Out> = requests.iter().flat_map(|request| self.ask(request)).collect();
        outputs.extend(self.propose(seq, &batch));
        outputs.extend(self.decide_on(seq, &batch));
        outputs
    }

    /// Makes backup 1 execute a proposed batch with the votes of the others, which sign the same
    /// checkpoint.
    pub(crate) fn decide_on(&mut self, seq: u64, batch: &Batch) -> Vec<Out> {
        let outputs = self.votes(seq, batch);
        for out in &outputs {
            if let Out::Send(_, Message::Checkpoint(own), _) = out {
                for other in [0, 2] {
                    let claim = claim(other, own.seq.0, own.state);
                    self.receive(replica(other), &Message::Checkpoint(claim));
                }
            }
        }
        outputs
    }

    fn votes(&mut self, seq: u64, batch: &Batch) -> Vec<Out> {
        let votes = [(2, prepare(seq, batch)), (0, commit(seq, batch)), (2, commit(seq, batch))];
        votes.iter().flat_map(|(from, vote)| self.receive(replica(*from), vote)).collect()
    }

    fn order_batch(&mut self, seq: u64, batch: &Batch, requests: &[&Request]) -> Vec<Out> {
        let mut outputs = Vec::new();
        requests.iter().for_each(|request| outputs.extend(self.ask(request)));
        outputs.extend(self.propose(seq, batch));
        outputs.extend(self.votes(seq, batch));
        outputs
    }

    /// Makes backup 1 open client 1's session as number 1, and execute one append for each of the
    /// numbers 2 to `last`.
    pub(crate) fn run_to(&mut self, last: u64) -> Vec<Out> {
        let mut outputs = self.order(1, &[&open(1, 9)]);
        for seq in 2..=last {
            outputs.extend(self.order(seq, &[&append(seq - 1, b"x")]));
        }
        outputs
    }

    /// Replicas 0 and 2 repeat their COMMITs for the batches of [`Self::run_to`].
    pub(crate) fn commit_to(&mut self, last: u64) {
        for seq in 1..=last {
            let request = if seq == 1 { open(1, 9) } else { append(seq - 1, b"x") };
            for by in [0, 2] {
                self.receive(replica(by), &commit(seq, &batch(&[&request])));
            }
        }
    }

    /// The number of rejected messages by reason.
    pub(crate) fn rejects(&self) -> Vec<(String, u64)> {
        self.replica.status().rejects.into_iter().collect()
    }

    /// Handles a message that the replica must reject for this reason only, without any output.
    pub(crate) fn refuses(&mut self, from: Principal, message: &Message, reason: &str) {
        let count = |node: &Self| node.replica.status().rejects.get(reason).copied().unwrap_or(0);
        let before = count(self);
        let outputs = self.receive(from, message);
        let vote = |out: &Out| !matches!(out, Out::Send(_, Message::Status(_), _));
        assert!(!outputs.iter().any(vote), "sends only a STATUS: {outputs:?}");
        assert_eq!(count(self), before + 1, "one more {reason}: {:?}", self.rejects());
    }

    /// Client 1 reads the text, and is told only to have that ordered.
    #[track_caller]
    pub(crate) fn declines_read(&mut self, number: u64) {
        let outputs = self.receive(client(1), &read(number, GET));
        let declined = (Tag::Read(SessionId(1), number), Some(Answer::NotRead));
        assert_eq!(answers(&outputs), [declined]);
    }

    pub(crate) fn text(&self) -> Vec<u8> {
        Appends::text(self.replica.tree())
    }
}
