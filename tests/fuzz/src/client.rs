//! A client of replicas that may send any reply.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_proto::Digest;
use bftfs_proto::client::{Client, ClientEvent, ClientInput, ClientOutput, Failure, How};
use bftfs_proto::codec;
use bftfs_proto::config::{NUDGE_BYTES_MAX, OPERATION_BYTES_MAX};
use bftfs_proto::engine::To;
use bftfs_proto::expired::{ExpiredSession, LastRequest};
use bftfs_proto::message::{Answer, Basis, Body, Message, Promise, Reply, Request, Tag};
use bftfs_proto::types::{Mono, Principal, ReplicaId, SessionId, SlotIndex, Wall};
use bytes::Bytes;

use crate::cast::{self, at, client, client_signer, cluster, deliver, replica};
use crate::pick::Pick;

const ME: u32 = 1;
const NONCE: u64 = 100;
/// Time for which a client searches for a large result that a quorum agrees on and nobody sends, in
/// ns. Meanwhile others are served, and requests that wait for a slot get a new timeout.
const LOST_NANOS: u64 = 60_000_000_000;
/// Number of timeouts after which every request must have ended.
const TIMEOUTS_MAX: usize = 20_000;

/// A client, its requests and its replies.
struct World {
    n: u32,
    client: Client,
    now: u64,
    /// The tags of its requests, oldest first.
    tags: Vec<Tag>,
    /// The last number in each slot, with the digest of its request.
    slots: BTreeMap<(SessionId, SlotIndex), (u64, Digest)>,
    /// The last reply of each replica.
    said: BTreeMap<Tag, BTreeMap<ReplicaId, Digest>>,
    /// The records of expired sessions that were made up.
    records: Vec<ExpiredSession>,
    /// The longest time that a user waits.
    patience: u64,
    submitted: u64,
    completed: BTreeSet<u64>,
    leaves: bool,
}

/// Submits requests and delivers replies, timeouts and reconnections in any order.
pub fn run(data: &[u8]) {
    let mut pick = Pick::new(data);
    let n = [4, 1, 7][pick.index(3)];
    let client = Client::new(
        cluster(n).clone(),
        bftfs_proto::types::ClientId(ME),
        client_signer(ME).clone(),
        NONCE,
        at(0),
    );
    let mut world = World {
        n,
        client,
        now: 0,
        tags: Vec::new(),
        slots: BTreeMap::new(),
        said: BTreeMap::new(),
        records: Vec::new(),
        patience: 0,
        submitted: 0,
        completed: BTreeSet::new(),
        leaves: false,
    };
    world.drain();
    while !pick.is_empty() {
        world.step(&mut pick);
    }
    world.give_up();
}

fn record_answer(record: &ExpiredSession) -> Answer {
    Answer::Result(Bytes::from(codec::encode(record)).into())
}

impl World {
    fn step(&mut self, pick: &mut Pick<'_>) {
        match pick.below(16) {
            0..=3 => self.submit(pick),
            4..=6 => {
                let from = self.replica(pick);
                let reply = self.reply(pick);
                self.hear(from, &reply);
            }
            7..=10 => {
                let reply = self.reply(pick);
                let silent = if pick.flip() { self.replica(pick) } else { u32::MAX };
                (0..self.n).filter(|id| *id != silent).for_each(|id| self.hear(id, &reply));
            }
            11 => {
                let from = self.replica(pick);
                if let Ok(message) = codec::decode::<Message>(&pick.bytes(64)) {
                    self.hear(from, &message);
                }
            }
            12 if pick.flip() => {
                self.input(ClientInput::Withdraw(pick.below(self.submitted + 1)));
            }
            12 => {
                let replica = self.replica(pick);
                self.input(ClientInput::Connected(ReplicaId(replica)));
            }
            13 if pick.rarely(8) => {
                self.leaves = true;
                self.input(ClientInput::Leave);
            }
            13 => self.now = self.now.saturating_add(pick.below(1 << 32)),
            _ => self.tick(),
        }
    }

    fn replica(&self, pick: &mut Pick<'_>) -> u32 {
        u32::try_from(pick.below(u64::from(self.n))).unwrap_or(0)
    }

    fn submit(&mut self, pick: &mut Pick<'_>) {
        let too_large = pick.rarely(64);
        let len = if too_large { OPERATION_BYTES_MAX + 1 } else { pick.index(8) };
        let how = if pick.flip() { How::Read } else { How::Ordered };
        let patience = pick.below(1 << 34);
        let deadline = self.now.saturating_add(patience);
        self.patience = self.patience.max(patience);
        self.submitted += 1;
        let (ticket, operation) = (self.submitted, vec![pick.byte(); len].into());
        self.input(ClientInput::Submit { ticket, operation, how, deadline: Mono(deadline) });
    }

    /// A reply to an earlier request, most often to a recent one.
    fn reply(&mut self, pick: &mut Pick<'_>) -> Message {
        let recent = self.tags.len().min(8);
        let of =
            if pick.rarely(8) { &self.tags[..] } else { &self.tags[self.tags.len() - recent..] };
        let tag = pick.one(of).copied().unwrap_or(Tag::Open(NONCE));
        let told = |bytes: Vec<u8>, version: u8| match tag {
            Tag::Read(..) => Answer::Read(bytes.into(), Wall(version.into()), Vec::new()),
            Tag::Ordered(..) | Tag::Open(_) => Answer::Result(bytes.into()),
        };
        let answer = match (pick.byte() % 32, tag) {
            // A new nonce gets a new session, even if everything else is wrong.
            (0..=23, Tag::Open(nonce)) => Answer::Opened(SessionId(nonce)),
            (20..=25, Tag::Read(session, _)) => self.record(pick, session),
            (0..=25, _) => {
                let byte = pick.byte();
                told(vec![byte % 3], byte >> 7)
            }
            (26, _) => told(vec![1; 2000], 0),
            (27, _) => Answer::NoSession,
            (28, _) => Answer::Forgotten,
            (29, _) => Answer::OutOfOrder,
            (30, _) => Answer::NotRead,
            _ => Answer::Closed,
        };
        let mut digest = answer.digest(&cast::id());
        if pick.rarely(16) {
            digest.0[0] ^= 1;
        }
        let (whole, size) = (!pick.rarely(4), answer.size());
        let (basis, answer, promise) =
            (Basis::DECIDED, whole.then_some(answer), Promise::default());
        Message::Reply(Reply { tag, basis, digest, answer, size, promise })
    }

    /// A record in which the last request of each slot of a session is executed or not.
    fn record(&mut self, pick: &mut Pick<'_>, session: SessionId) -> Answer {
        let slots = self.slots.iter().filter(|((of, _), _)| *of == session);
        let executed = slots.filter_map(|(&(_, slot), &(number, _))| {
            let result = (!pick.rarely(8)).then(|| vec![3 + pick.byte() % 3].into());
            pick.flip().then_some(LastRequest { slot, number, result })
        });
        let record = executed.collect();
        let answer = record_answer(&record);
        self.records.push(record);
        answer
    }

    fn hear(&mut self, from: u32, message: &Message) {
        let Ok(verified) = deliver(replica(from), client(ME), message) else { return };
        if let Message::Reply(reply) = message {
            self.said.entry(reply.tag).or_default().insert(ReplicaId(from), reply.digest);
        }
        self.input(ClientInput::Message(ReplicaId(from), verified));
    }

    fn tick(&mut self) {
        let Some(due) = self.client.poll_timeout() else { return };
        self.now = self.now.max(due.0);
        self.input(ClientInput::Timeout);
        let next = self.client.poll_timeout();
        assert!(next.is_none_or(|next| next.0 > self.now), "a handled timeout is no longer due");
    }

    fn input(&mut self, input: ClientInput) {
        self.client.handle(at(self.now), input);
        self.drain();
    }

    fn drain(&mut self) {
        while let Some(output) = self.client.poll_output() {
            match output {
                ClientOutput::Send { to, message } => self.check_sent(to, &message),
                ClientOutput::Event(ClientEvent::Nudge(about)) => {
                    assert!(about.len() <= NUDGE_BYTES_MAX);
                }
                ClientOutput::Event(ClientEvent::SessionLost { .. } | ClientEvent::Late(_)) => {}
                ClientOutput::Left => assert!(self.leaves, "only a closed client has left"),
                ClientOutput::Members(members) => assert_eq!(members.check(), Ok(())),
                ClientOutput::Complete { ticket, result } => self.check_result(ticket, result),
            }
        }
    }

    /// Checks that messages are well-formed and signed, and that each number of a slot has one
    /// request.
    fn check_sent(&mut self, to: To, message: &Message) {
        assert!(matches!(to, To::Replicas | To::One(Principal::Replica(_))));
        assert_eq!(message.check(client(ME)), Ok(()));
        let tag = match message {
            Message::Request(request) => {
                self.check_request(request);
                request.tag()
            }
            Message::Read(read) => Tag::Read(read.session, read.number),
            Message::Ask(tag) | Message::Offer(tag, _) => *tag,
            Message::AskMembers(_) | Message::Offers(_) => return,
            _ => panic!("a client does not send {message:?}"),
        };
        if !self.tags.contains(&tag) {
            self.tags.push(tag);
        }
    }

    fn check_request(&mut self, request: &Request) {
        let key = client_signer(ME).public();
        let signed = key.verify(&request.signed(&cast::id()), &request.signature);
        assert!(signed.is_ok() || self.n == 1);
        let digest = request.digest(&cast::id());
        let (Body::Operation(session, slot, number, _) | Body::Close(session, slot, number)) =
            &request.body
        else {
            return;
        };
        let last = self.slots.entry((*session, *slot)).or_insert((*number, digest));
        let again = *last == (*number, digest);
        let next = again || *number == last.0 + 1;
        assert!(next, "each number of a slot has one request: {last:?}, then {request:?}");
        *last = (*number, digest);
    }

    /// Checks that each result is reported once and that a quorum agrees on it.
    fn check_result(&mut self, ticket: u64, result: Result<Bytes, Failure>) {
        assert!((1..=self.submitted).contains(&ticket) && self.completed.insert(ticket));
        let Ok(result) = result else { return };
        let read = |version| Answer::Read(result.clone().into(), Wall(version), Vec::new());
        let mut answers = vec![Answer::Result(result.clone().into()), read(0), read(1)];
        let has_it =
            |all: &&ExpiredSession| all.iter().any(|it| it.result.as_ref() == Some(&result));
        answers.extend(self.records.iter().filter(has_it).map(record_answer));
        let quorum = cluster(self.n).quorum();
        let agree = |said: &BTreeMap<ReplicaId, Digest>, answer: &Answer| {
            let digest = answer.digest(&cast::id());
            said.values().filter(|said| **said == digest).count() >= quorum
        };
        let believed = |said| answers.iter().any(|answer| agree(said, answer));
        assert!(self.said.values().any(believed), "a quorum agrees on the result");
    }

    /// Checks that every submitted request ends, at the latest at its timeout.
    fn give_up(&mut self) {
        let end = self.now.saturating_add(LOST_NANOS).saturating_add(self.patience);
        let timeouts = (0..TIMEOUTS_MAX).take_while(|_| {
            self.tick();
            self.now <= end && self.client.poll_timeout().is_some()
        });
        assert!(timeouts.count() < TIMEOUTS_MAX, "timeouts do not repeat without end");
        assert_eq!(self.completed.len() as u64, self.submitted, "every request ends");
    }
}
