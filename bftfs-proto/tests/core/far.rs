//! A client that is far from four replicas, which are close to each other, on virtual time.

use std::collections::BTreeMap;
use std::sync::Arc;

use bftfs_proto::client::{Client, ClientInput, ClientOutput, Failure, How};
use bftfs_proto::config::{BULK_BYTES, Cluster, LEASE_NANOS};
use bftfs_proto::engine::{Input, To};
use bftfs_proto::message::Message;
use bftfs_proto::types::{ClientId, Mono, Principal};
use bytes::Bytes;

use super::support::*;

const MILLI: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MILLI;
/// The time that a large message takes: 1 MiB for four replicas at 1 Mbit/s.
const LARGE_NANOS: u64 = 34 * SECOND;

struct World {
    client: Client,
    nodes: Vec<Node>,
    now: u64,
    round_trip: u64,
    /// Messages under way by their arrival and number, with sender and receiver.
    frames: BTreeMap<(u64, u64), (Principal, Principal, Message)>,
    sent: u64,
    /// The tickets that are complete, each with its second and its failure.
    ended: BTreeMap<u64, (u64, Option<Failure>)>,
}

impl World {
    /// At second 5, when the client has its session.
    fn new(round_trip: u64) -> Self {
        let (lease_nanos, checkpoint_interval, window) = (LEASE_NANOS, 128, 256);
        let cluster = Cluster { lease_nanos, checkpoint_interval, window, ..cluster(4) };
        let nodes = (0..4).map(|id| Node::begin(id, cluster.clone(), Vec::new(), at(0)).0);
        let nodes = nodes.collect();
        let client = Client::new(cluster, ClientId(1), client_signer(1), 9, at(0));
        let client = client.with_cache(Arc::new(Appends), 1 << 20);
        let (frames, ended) = (BTreeMap::new(), BTreeMap::new());
        let mut world = Self { client, nodes, now: 0, round_trip, frames, sent: 0, ended };
        world.run(5 * SECOND);
        world
    }

    fn send(&mut self, from: Principal, to: To, message: &Message) {
        let is_large = message.encode().len() > BULK_BYTES || matches!(message, Message::Offer(..));
        let receivers = match to {
            To::One(one) => vec![one],
            To::Replicas => (0..4).map(replica).filter(|to| *to != from).collect(),
        };
        for to in receivers {
            let delay = match (from, to) {
                (Principal::Client(_), _) if is_large => LARGE_NANOS,
                (Principal::Replica(_), Principal::Replica(_)) => 0,
                _ => self.round_trip / 2,
            };
            self.sent += 1;
            self.frames.insert((self.now + delay, self.sent), (from, to, message.clone()));
        }
    }

    fn tell_client(&mut self, input: ClientInput) {
        self.client.handle(at(self.now), input);
        while let Some(output) = self.client.poll_output() {
            match output {
                ClientOutput::Send { to, message } => self.send(client(1), to, &message),
                ClientOutput::Complete { ticket, result } => {
                    self.ended.insert(ticket, (self.now / SECOND, result.err()));
                }
                ClientOutput::Event(_) | ClientOutput::Left | ClientOutput::Members(_) => {}
            }
        }
    }

    fn tell_replica(&mut self, id: u32, input: Input) {
        let node = &mut self.nodes[id as usize];
        node.now = at(self.now);
        for output in node.input(input) {
            if let Out::Send(to, message, _) = output {
                self.send(replica(id), to, &message);
            }
        }
    }

    /// Lets time pass, in steps of 5 ms.
    fn run(&mut self, nanos: u64) {
        for _ in 0..nanos / (5 * MILLI) {
            self.now += 5 * MILLI;
            self.tell_client(ClientInput::Timeout);
            (0..4).for_each(|id| self.tell_replica(id, Input::Timeout));
            while let Some(frame) = self.frames.first_entry().filter(|it| it.key().0 <= self.now) {
                let (from, to, message) = frame.remove();
                let message = verified(from, to, &message);
                match (from, to) {
                    (_, Principal::Replica(id)) => {
                        self.tell_replica(id.0, Input::Message(from, message));
                    }
                    (Principal::Replica(id), _) => {
                        self.tell_client(ClientInput::Message(id, message));
                    }
                    _ => panic!("clients do not talk to each other"),
                }
            }
        }
    }

    /// Submits an operation whose user waits for 10 s.
    fn submit(&mut self, ticket: u64, how: How, operation: Bytes) {
        let deadline = Mono(self.now + 10 * SECOND);
        self.tell_client(ClientInput::Submit { ticket, operation, how, deadline });
    }
}

#[test]
fn answers_are_cached_at_round_trips_of_up_to_a_second() {
    for millis in [100, 600, 800, 1000] {
        let (mut world, get) = (World::new(millis * MILLI), Bytes::from_static(GET));
        // The first reads are ordered, until the client knows how long one takes.
        for ticket in 0..6 {
            world.submit(ticket, How::Read, get.clone());
            world.run(3 * SECOND);
        }
        for step in 0..200 {
            let cached = world.client.cached(Mono(world.now), &get);
            assert!(cached.is_some(), "round trip {millis} ms, step {step}");
            world.run(50 * MILLI);
        }
    }
}

/// The second in which a large request of second 5 ends, and how, if a small one is submitted every
/// 5 s so many times.
fn large_request_beside(small: u64) -> (u64, Option<Failure>) {
    let mut world = World::new(20 * MILLI);
    world.submit(0, How::Ordered, vec![7; 2 * BULK_BYTES].into());
    for ticket in 1..=8 {
        world.run(5 * SECOND);
        if ticket <= small {
            world.submit(ticket, How::Ordered, Bytes::from_static(b"a"));
        }
    }
    world.ended[&0]
}

#[test]
fn a_large_request_is_late_only_when_no_small_ones_are_answered() {
    assert_eq!(large_request_beside(6), (5 + 34, None));
    assert_eq!(large_request_beside(2), (15 + 10, Some(Failure::Deadline)));
    assert_eq!(large_request_beside(0), (5 + 10, Some(Failure::Deadline)));
}
