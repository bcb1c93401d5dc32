//! A real replica with the file service, which learns from the others what was decided.
//!
//! It plays the steps of a stream, and says what came of each:
//! ```text
//! begin ID ADMINISTRATORS                   a new cluster, at the level that its id tells
//! order TIME                                a batch, with these requests:
//!   open CLIENT NUMBER NONCE
//!   call CLIENT SESSION SLOT NUMBER NAME BYTES
//!   close CLIENT SESSION SLOT NUMBER
//! idle TIME BATCHES PAUSE                   batches without requests
//! read                                      a fast read:
//!   call CLIENT SESSION 0 0 NAME BYTES
//! restore LEVEL                             what an import and a restore make of a copy
//! adopt BACKUP LOST...                      go on from a backup, or with zeros from an archive,
//!                                           in which the blocks with these indexes are lost.
//!                                           Extended attributes are counted after the blocks
//! repeat TIME ROUNDS                        batches that repeat these calls of one session,
//!                                           with the round in place of `#####`
//! lease CLIENT SESSION                      the session caches what it reads from now on
//! lack                                      all contents are damaged, and these calls arrive
//! ```
//! Times are in nanoseconds. NAME is for people. Before any `begin`, the cluster is [`LEVEL_1`].

use std::collections::BTreeSet;
use std::sync::Arc;

use bftfs_fs::salvage::{ATTRIBUTES, CONTENTS, mark_lost};
use bftfs_fs::succession::Refoundation;
use bftfs_fs::{FileSystem, LockNudge, decode_outcome, nudged_delegation, nudged_owner};
use bftfs_host::HostedService as _;
use bftfs_proto::auth::{MacKey, Signer};
use bftfs_proto::config::Cluster;
use bftfs_proto::engine::{Input, Output, Record, Snapshots};
use bftfs_proto::message::{
    Answer, Batch, Body, Checkpoint, Data, Decided, Lease, Message, Read, Reply, Request,
    StateRoot, Tag,
};
use bftfs_proto::replica::{Loaded, Replica, Setup};
use bftfs_proto::service::Service as _;
use bftfs_proto::types::{
    ClientId, Mono, Now, Principal, ReplicaId, Seq, SessionId, SlotIndex, Wall,
};
use bftfs_proto::{Digest, codec, frame};
use bftfs_state::{Source as _, Tree};
use bftfs_state_memory::Memory;
use bytes::Bytes;

use crate::text::{Entry, hex, unhex, variant};

/// The id of a cluster that begins at level 1.
pub(crate) const LEVEL_1: Digest = Digest([0xc2; 32]);
pub(crate) const ME: ReplicaId = ReplicaId(1);
/// The clients of the cluster file are 1 to this. The first ones are administrators.
const CLIENTS: u8 = 9;
/// Stands for the round in the calls of `repeat`.
pub(crate) const ROUND: &str = "#####";
/// The requests in its batches. The replica looks at all of them whenever one arrives.
const REPEATED_AT_ONCE: usize = 16;

/// Replicas have the keys 0 to 3 at first, and clients those from 101 on.
pub(crate) fn signer(number: u8) -> Signer {
    Signer::from_seed(&[number; 32])
}

fn service(administrators: u32) -> FileSystem {
    let mut service = FileSystem::new(1 << 40, 1 << 20);
    service.administrators = (1..=administrators).map(ClientId).collect();
    (service.founders, service.memory_bytes) = (4, 1 << 30);
    service
}

pub(crate) struct Player {
    id: Digest,
    replica: Replica<FileSystem>,
    blocks: Arc<Memory>,
    now: Now,
    replies: Vec<Reply>,
    /// Nudges and checkpoints of the present step.
    said: Vec<String>,
    /// The answers to the requests of the last step.
    pub(crate) answers: Vec<Answer>,
    /// The last nudge about locks in doubt.
    pub(crate) lock_nudge: Option<LockNudge>,
    /// All that the replica gave to its journal and its store.
    pub(crate) records: Vec<Record>,
    pub(crate) checkpoints: Vec<Snapshots>,
    /// The tables of the file service that have had a record.
    pub(crate) tables: BTreeSet<u8>,
}

impl Player {
    pub(crate) fn new() -> Self {
        Self::of(LEVEL_1, 1, Memory::new(), None)
    }

    /// A new cluster of four.
    fn of(id: Digest, administrators: u32, blocks: Arc<Memory>, loaded: Option<Loaded>) -> Self {
        let replicas = (0..4).map(|id| signer(id).public()).collect();
        let clients = (1..=CLIENTS).map(|id| (ClientId(id.into()), signer(100 + id).public()));
        let mut cluster = Cluster::new(id, replicas, clients.collect());
        // Signatures are not part of the state.
        cluster.verify = |_, _, _| Ok(());
        let now = Now::default();
        let setup = Setup { cluster, me: ME, signer: signer(1), source: blocks.clone() };
        Self {
            id,
            replica: Replica::recover(setup, service(administrators), now, loaded, Vec::new())
                .unwrap(),
            blocks,
            now,
            replies: Vec::new(),
            said: Vec::new(),
            answers: Vec::new(),
            lock_nudge: None,
            records: Vec::new(),
            checkpoints: Vec::new(),
            tables: BTreeSet::new(),
        }
    }

    /// Returns a line for each request, then nudges and checkpoints, then the digest of the state.
    pub(crate) fn play(&mut self, step: &Entry) -> Vec<String> {
        if let Some(cluster) = step.head.strip_prefix("begin ") {
            let (id, administrators) = split(cluster, 1);
            let id = Digest(unhex(id).try_into().unwrap());
            let new = Self::of(id, administrators[0].try_into().unwrap(), Memory::new(), None);
            *self = Self { tables: std::mem::take(&mut self.tables), ..new };
            return vec![self.state()];
        }
        if let Some(source) = step.head.strip_prefix("adopt ") {
            let (backup, lost) = split(source, usize::MAX);
            self.adopt(Digest(unhex(backup).try_into().unwrap()), &lost, false);
            return vec![self.state()];
        }
        if let Some(origin) = step.head.strip_prefix("inherit ") {
            self.adopt(Digest(unhex(origin).try_into().unwrap()), &[], true);
            return vec![self.state()];
        }
        let requests: Vec<Request> = step.given.iter().map(|line| request(line)).collect();
        let mut tags: Vec<Tag> = requests.iter().map(Request::tag).collect();
        let (verb, numbers) = split(&step.head, 3);
        match (verb, &numbers[..]) {
            ("order", &[time]) => self.decide(time, &requests),
            ("idle", &[time, batches, pause]) => {
                (0..batches).for_each(|batch| self.decide(time + batch * pause, &[]));
            }
            ("restore", &[level]) => return self.restore(level.try_into().unwrap()),
            ("repeat", &[time, rounds]) => tags = self.repeat(time, rounds, &requests),
            ("lease", &[client, session]) => {
                let lease = Lease { number: 0, asked: self.now.mono };
                let from = Principal::Client(ClientId(client.try_into().unwrap()));
                self.receive(from, &Message::Renew(SessionId(session), lease));
            }
            ("lack", []) => self.lack(requests),
            ("read", []) => tags = requests.iter().map(|request| self.read(request)).collect(),
            _ => panic!("{}: this is no step", step.place),
        }
        self.answers.clear();
        let mut lines: Vec<String> = tags.into_iter().map(|tag| self.take_reply(tag)).collect();
        lines.append(&mut self.said);
        if verb != "read" {
            lines.push(self.state());
            let mut next = vec![0];
            while let Some((&[table, ..], _)) = self.replica.tree().first_at_or_after(&next) {
                self.tables.insert(table);
                next = vec![table + 1];
            }
        }
        lines
    }

    fn state(&self) -> String {
        format!("state {:?}", self.replica.digest_from_scratch())
    }

    /// All replicas of a new cluster have to begin with the same state, whatever their releases.
    fn restore(&self, level: u32) -> Vec<String> {
        let states = [FileSystem::begin_anew, FileSystem::begin_restored].map(|begin| {
            let (service, mut tree) = (service(1), self.replica.tree().clone());
            begin(&service, &mut tree, self.replica.time());
            service.begin_at_level(&mut tree, level);
            format!("begins with {:?}", tree.digest_from_scratch())
        });
        states.into()
    }

    fn adopt(&mut self, members: Digest, lost: &[u64], is_closed: bool) {
        let (mut tree, mut sessions) = (self.replica.tree().clone(), Tree::new());
        let time = self.replica.time();
        let values = tree.prefix(CONTENTS[0]).chain(tree.prefix(ATTRIBUTES[0]));
        let keys: Vec<_> = values.map(|(key, _)| key.to_vec()).collect();
        for index in lost {
            mark_lost(&mut tree, &keys[usize::try_from(*index).unwrap()], time);
        }
        if is_closed {
            let succession = Refoundation {
                origin: members,
                time,
                level: 6,
                replicas: 4,
                is_joint: false,
                administrators: vec![ClientId(1)],
                listed: [(ClientId(2), "listed".into())].into(),
                former_names: [].into(),
            };
            succession.apply(&mut tree).unwrap();
        }
        let roots = [sessions.seal().root, tree.seal().root];
        let root = StateRoot { seq: Seq(0), time, sessions: roots[0], service: roots[1], members };
        let mut loaded = Loaded { root, sessions, service: tree };
        service(1).adopt(&mut loaded);
        let new = Self::of(self.id, 1, self.blocks.clone(), Some(loaded));
        *self = Self { tables: std::mem::take(&mut self.tables), ..new };
        self.replica.forget_earlier_promises();
    }

    /// Returns the tags of the last round. The other replies are dropped.
    fn repeat(&mut self, time: u64, rounds: u64, calls: &[Request]) -> Vec<Tag> {
        let in_round = |call: &Request, round: u64| {
            let Body::Operation(session, slot, first, bytes) = &call.body else {
                panic!("only calls are repeated");
            };
            let (mut bytes, number) = (bytes.to_vec(), first + round * calls.len() as u64);
            if let Some(at) = bytes.windows(ROUND.len()).position(|it| it == ROUND.as_bytes()) {
                bytes[at..at + ROUND.len()].copy_from_slice(format!("{round:05}").as_bytes());
            }
            Request::new(call.client, Body::Operation(*session, *slot, number, bytes.into()), ME)
        };
        let all = (0..rounds).flat_map(|round| calls.iter().map(move |it| in_round(it, round)));
        let all: Vec<Request> = all.collect();
        let last: Vec<Tag> = all[all.len() - calls.len()..].iter().map(Request::tag).collect();
        for (time, batch) in (time..).step_by(1000).zip(all.chunks(REPEATED_AT_ONCE)) {
            self.decide(time, batch);
            self.replies.retain(|reply| last.contains(&reply.tag));
        }
        last
    }

    fn lack(&mut self, requests: Vec<Request>) {
        let contents = self.replica.tree().prefix(CONTENTS[0]);
        contents.filter_map(|(_, block)| block.away()).for_each(|it| self.blocks.damage(it));
        for request in requests {
            self.receive(Principal::Client(request.client), &Message::Request(request));
        }
    }

    fn decide(&mut self, time: u64, requests: &[Request]) {
        // Slowly enough that an epoch outlasts a lease. Otherwise answers would wait.
        self.now = Now { mono: Mono(self.now.mono.0 + 10_000_000), wall: Wall(time) };
        let seq = self.replica.executed().next();
        let digests = requests.iter().map(|request| request.digest(&self.id)).collect();
        let batch = Batch { requests: digests, time: Wall(time) };
        let claim = Message::Decided(Decided { batches: vec![(seq, batch.digest(&self.id))] });
        let [one, other] = [0, 2].map(|id| Principal::Replica(ReplicaId(id)));
        self.receive(one, &claim);
        self.receive(other, &claim);
        self.receive(one, &Message::Data(Data::Batch(batch)));
        for request in requests {
            self.receive(one, &Message::Data(Data::Request(request.clone())));
        }
        assert_eq!(self.replica.executed(), seq, "{:?}", self.replica.status());
    }

    fn read(&mut self, request: &Request) -> Tag {
        let Body::Operation(session, _, number, operation) = request.body.clone() else {
            panic!("only calls are read");
        };
        let read = Read { session, number, operation, replier: ME };
        self.receive(Principal::Client(request.client), &Message::Read(read));
        Tag::Read(session, number)
    }

    fn receive(&mut self, from: Principal, message: &Message) {
        let key = MacKey::derive(&[0; 32], &self.id, from, Principal::Replica(ME));
        let verified = frame::verify(&key, from, &key.seal(&message.encode())).unwrap();
        self.replica.handle(self.now, Input::Message(from, verified));
        let (mut claims, mut dropped) = (Vec::new(), Vec::new());
        while let Some(output) = self.replica.poll_output() {
            match output {
                Output::Send { message: Message::Reply(reply), .. } => self.replies.push(reply),
                Output::Send { message: Message::Nudge(session, about), .. } => {
                    self.said.push(nudge(session, &about));
                    self.lock_nudge = LockNudge::decode(&about).or(self.lock_nudge);
                }
                Output::Send { message: Message::Checkpoint(claim), .. } => claims.push(claim),
                Output::Send { message: Message::Recall(session, number, objects), .. } => {
                    let what = if objects.is_empty() { "all" } else { "some" };
                    self.said.push(format!("recall {what} from {}", session.0));
                    dropped.push((session, number));
                }
                Output::Send { message: Message::Lacks(_, Some(block)), .. } => {
                    self.said.push(format!("lacks {block}"));
                }
                Output::Append(record) => self.records.push(record),
                Output::Checkpoint(snapshots) => {
                    snapshots.added.iter().for_each(|block| self.blocks.keep(block));
                    self.checkpoints.push(*snapshots);
                }
                _ => {}
            }
        }
        for (session, number) in dropped {
            let client = Principal::Client(self.replica.client_of(session).unwrap());
            self.receive(client, &Message::Dropped(session, number));
        }
        for claim in claims {
            self.said.push(format!("checkpoint {} {}", claim.seq, claim.state));
            // Enough for five replicas, too.
            for replica in [0, 2, 3].map(ReplicaId) {
                let same = Message::Checkpoint(Checkpoint { replica, ..claim.clone() });
                self.receive(Principal::Replica(replica), &same);
            }
        }
    }

    /// The digest by which clients compare the reply, and its answer.
    fn take_reply(&mut self, tag: Tag) -> String {
        let Some(at) = self.replies.iter().position(|reply| reply.tag == tag) else {
            return "no reply".to_owned();
        };
        let Reply { digest, answer, .. } = self.replies.remove(at);
        let answer = answer.expect("this replica is the replier");
        let shown = match &answer {
            Answer::Result(bytes) => result(&bytes.to_bytes()),
            Answer::Read(bytes, version, objects) => {
                let objects: Vec<String> = objects.iter().map(|it| format!("{:x}", it.0)).collect();
                let objects = objects.join(",");
                format!("version {version} of [{objects}] {}", result(&bytes.to_bytes()))
            }
            other => format!("answer {} {}", variant(other), hex(&codec::encode(other))),
        };
        self.answers.push(answer);
        format!("{} {shown}", hex(&digest.0[..3]))
    }
}

fn result(bytes: &Bytes) -> String {
    match decode_outcome(bytes) {
        Ok(Ok(response)) => format!("ok {} {}", variant(&response), hex(bytes)),
        Ok(Err(errno)) => format!("error {errno:?} {}", hex(bytes)),
        Err(_) => format!("malformed {}", hex(bytes)),
    }
}

/// A nudge, and what a mount takes it for.
fn nudge(SessionId(session): SessionId, about: &[u8]) -> String {
    let delegation = nudged_delegation(about).map(|top| format!(" delegation {top}"));
    let lock = nudged_owner(about).map(|(ino, owner)| format!(" lock {ino} owner {owner}"));
    let doubt = LockNudge::decode(about).map(|nudge| match nudge {
        LockNudge::Question(asked) => format!(" question {} owner {}", asked.ino, asked.owner),
        LockNudge::Answer { number, is_held } => format!(" answer {number} held {is_held}"),
    });
    let meaning = [delegation, lock, doubt].map(Option::unwrap_or_default).concat();
    format!("nudge {session}{meaning} {}", hex(about))
}

/// The first word, and at most so many numbers after it.
fn split(line: &str, most: usize) -> (&str, Vec<u64>) {
    let mut words = line.split(' ');
    (words.next().unwrap(), words.take(most).map(|word| word.parse().unwrap()).collect())
}

pub(crate) fn request(line: &str) -> Request {
    let (verb, numbers) = split(line, 4);
    let slot = |slot: u64| SlotIndex(slot.try_into().unwrap());
    let body = match (verb, &numbers[1..]) {
        ("open", &[number, nonce]) => Body::Open(number, nonce),
        ("close", &[session, index, number]) => {
            Body::Close(SessionId(session), slot(index), number)
        }
        ("call", &[session, index, number]) => {
            let bytes = unhex(line.rsplit(' ').next().unwrap());
            Body::Operation(SessionId(session), slot(index), number, bytes.into())
        }
        _ => panic!("this is no request: {line}"),
    };
    Request::new(ClientId(numbers[0].try_into().unwrap()), body, ME)
}
