//! A client behind a link of limited bandwidth, on virtual time. Many operations may be under way,
//! and no data is sent twice.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_proto::client::{Client, ClientInput, ClientOutput, How};
use bftfs_proto::config::BULK_BYTES;
use bftfs_proto::engine::To;
use bftfs_proto::message::{Answer, Basis, Message, Promise, Reply, Tag};
use bftfs_proto::types::{ClientId, Mono, Principal, ReplicaId, SessionId, Wall};
use bytes::Bytes;

use super::support::*;

const N: u32 = 4;
const QUORUM: usize = 3;
const SECOND: u64 = 1_000_000_000;
/// The latency of the link in one direction, in nanoseconds.
const DELAY: u64 = SECOND / 100;
/// Size of one write or read.
const PIECE: usize = 1 << 20;
/// Writes or reads in one run.
const PIECES: u64 = 16;

enum Event {
    Client(ReplicaId, Message),
    Replica(ReplicaId, Message),
    Timer,
}

/// One direction of the link, shared by the connections to all replicas. Small messages overtake
/// large ones.
#[derive(Default)]
struct Lane {
    free: u64,
    bytes: u64,
    /// What an offer weighs beside its own size.
    offered_bytes: u64,
}

impl Lane {
    /// Returns when a message arrives that is sent at `now`.
    fn carry(&mut self, now: u64, rate: u64, message: &Message) -> u64 {
        let is_offer = matches!(message, Message::Offer(..));
        let bytes = message.encode().len() as u64 + if is_offer { self.offered_bytes } else { 0 };
        self.bytes += bytes;
        if bytes <= BULK_BYTES as u64 && !is_offer {
            return now + DELAY;
        }
        self.free = self.free.max(now) + bytes * SECOND / rate;
        self.free + DELAY
    }
}

/// The client, its link, and replicas that execute a request as soon as a quorum has it.
struct World {
    client: Client,
    now: u64,
    /// Bandwidth of each direction in bytes per second.
    rate: u64,
    up: Lane,
    down: Lane,
    events: BTreeMap<(u64, u64), Event>,
    count: u64,
    /// The replicas that have each request.
    have: BTreeMap<Tag, BTreeSet<ReplicaId>>,
    how: How,
    submitted: u64,
    completed: u64,
}

impl World {
    /// A client with a session. A request that it repeats takes `offered_bytes` of the link.
    fn new(rate: u64, how: How, offered_bytes: u64) -> Self {
        let client = Client::new(cluster(N), ClientId(1), client_signer(1), 9, at(0));
        let (up, down) = (Lane { offered_bytes, ..Lane::default() }, Lane::default());
        let (events, have) = (BTreeMap::new(), BTreeMap::new());
        let (submitted, completed, count, now) = (0, 0, 0, 0);
        let mut world =
            Self { client, now, rate, up, down, events, count, have, how, submitted, completed };
        world.drain();
        while world.client.session().is_none() {
            world.step();
        }
        world
    }

    fn after(&mut self, at: u64, event: Event) {
        self.count += 1;
        self.events.insert((at, self.count), event);
    }

    fn step(&mut self) {
        let ((at, _), event) = self.events.pop_first().expect("something is under way");
        self.now = at;
        match event {
            Event::Client(from, message) => {
                let message = verified(replica(from.0), client(1), &message);
                self.input(ClientInput::Message(from, message));
            }
            Event::Replica(to, message) => self.receive(to, &message),
            Event::Timer => self.input(ClientInput::Timeout),
        }
    }

    fn input(&mut self, input: ClientInput) {
        self.client.handle(at(self.now), input);
        self.drain();
    }

    fn drain(&mut self) {
        while let Some(output) = self.client.poll_output() {
            match output {
                ClientOutput::Send { to, message } => {
                    for id in (0..N).map(ReplicaId) {
                        if to == To::Replicas || to == To::One(Principal::Replica(id)) {
                            let at = self.up.carry(self.now, self.rate, &message);
                            self.after(at, Event::Replica(id, message.clone()));
                        }
                    }
                }
                ClientOutput::Complete { result, .. } => {
                    assert!(result.is_ok(), "{result:?}");
                    self.completed += 1;
                    self.submit();
                }
                ClientOutput::Event(_) | ClientOutput::Left | ClientOutput::Members(_) => {}
            }
        }
        if let Some(due) = self.client.poll_timeout() {
            self.after(due.0.max(self.now + 1), Event::Timer);
        }
    }

    fn submit(&mut self) {
        if self.submitted < PIECES {
            self.submitted += 1;
            let bytes = if self.how == How::Read { 1 } else { PIECE };
            let operation = Bytes::from(vec![0; bytes]);
            let (ticket, how, deadline) = (self.submitted, self.how, Mono(u64::MAX));
            self.input(ClientInput::Submit { ticket, operation, how, deadline });
        }
    }

    fn receive(&mut self, id: ReplicaId, message: &Message) {
        match message {
            Message::Request(request) => {
                let tag = request.tag();
                let have = self.have.entry(tag).or_default();
                let (event, before) = (have.insert(id), have.len());
                // Once a quorum has the request, the replicas that have it reply; the others do
                // when it arrives.
                if event && before == QUORUM {
                    let all: Vec<ReplicaId> = have.iter().copied().collect();
                    all.iter().for_each(|by| self.answer(*by, tag, request.replier));
                } else if before >= QUORUM {
                    self.answer(id, tag, request.replier);
                }
            }
            Message::Read(read) => {
                self.answer(id, Tag::Read(read.session, read.number), read.replier);
            }
            Message::Ask(tag) => self.answer(id, *tag, id),
            Message::Offer(tag, _) => match self.have.get(tag) {
                Some(have) if have.contains(&id) && have.len() >= QUORUM => {
                    self.answer(id, *tag, id);
                }
                Some(have) if have.contains(&id) => {}
                _ => self.tell(id, Message::Want(*tag)),
            },
            Message::AskMembers(_) | Message::Offers(_) => {}
            other => panic!("a client does not send {other:?}"),
        }
    }

    fn answer(&mut self, by: ReplicaId, tag: Tag, replier: ReplicaId) {
        let answer = match (tag, self.how) {
            (Tag::Open(_), _) => Answer::Opened(SessionId(1)),
            (_, How::Read | How::Guess | How::Optional) => {
                Answer::Read(vec![7; PIECE].into(), Wall(1), Vec::new())
            }
            (_, How::Ordered | How::Fenced) => Answer::Result("done".into()),
        };
        let digest = answer.digest(&id());
        let (size, whole) = (answer.size(), answer.bytes() < BULK_BYTES || by == replier);
        let reply = Reply {
            tag,
            basis: Basis::DECIDED,
            digest,
            answer: whole.then_some(answer),
            size,
            promise: Promise::default(),
        };
        self.tell(by, Message::Reply(reply));
    }

    fn tell(&mut self, by: ReplicaId, message: Message) {
        let at = self.down.carry(self.now, self.rate, &message);
        self.after(at, Event::Client(by, message));
    }
}

/// The result of a run.
#[derive(Debug)]
struct Run {
    /// Duration in nanoseconds.
    took: u64,
    /// How many times the data crossed the link.
    times: f64,
}

/// Writes or reads everything with `threads` threads, each one operation after the other.
fn run(rate: u64, how: How, threads: u64, offered_bytes: u64) -> Run {
    let mut world = World::new(rate, how, offered_bytes);
    let start = world.now;
    (0..threads).for_each(|_| world.submit());
    while world.completed < PIECES {
        world.step();
    }
    let bytes = if how == How::Read { world.down.bytes } else { world.up.bytes };
    let times = bytes as f64 / (PIECES * PIECE as u64) as f64;
    Run { took: world.now - start, times }
}

#[test]
fn data_crosses_a_slow_link_once() {
    for rate in [1_000_000_000 / 8, 100_000_000 / 8] {
        for (how, most) in [(How::Ordered, 4.5), (How::Read, 1.5)] {
            let [one, many] = [1, 16].map(|threads| run(rate, how, threads, 0));
            println!("{rate} bytes a second, {how:?}: one {one:?}, many {many:?}");
            assert!(one.times < most && many.times < most, "{how:?}: {one:?} {many:?}");
            assert!(many.took <= one.took, "{how:?}: {one:?} {many:?}");
        }
    }
}

#[test]
fn without_offers_data_crosses_a_slow_link_many_times() {
    let again = run(100_000_000 / 8, How::Ordered, 16, PIECE as u64);
    assert!(again.times > 8.0, "{again:?}");
}
