//! What closes a session, and what does not.

use bftfs_proto::config::{
    SESSION_STEP_NANOS, SESSION_USE_NANOS, TIME_BOUND_NANOS, TIME_LAG_NANOS,
};
use bftfs_proto::message::{Answer, Batch, Body, Message, Request, Tag};
use bftfs_proto::types::{Mono, Now, SessionId, SlotIndex, Wall};

use super::support::*;

const SECOND: u64 = 1_000_000_000;

/// Orders a batch of these requests at this agreed time in seconds.
fn order_at(node: &mut Node, seq: u64, seconds: u64, requests: &[&Request]) -> Vec<Out> {
    node.now = at(seconds * 1_000_000_000);
    node.order_on(seq, requests)
}

#[test]
fn an_unused_session_is_closed() {
    let mut node = Node::new(1);
    order_at(&mut node, 1, 0, &[&open(1, 9), &open(2, 9)]);
    for second in 1..=120 {
        let used = append(second, b"x");
        order_at(&mut node, second + 1, second, &[&used]);
    }
    let used = order_at(&mut node, 122, 121, &[&append(121, b"z")]);
    assert!(matches!(answers(&used)[0].1, Some(Answer::Result(_))), "it was in use");
    // A request in the closed session is answered without the primary, which may ignore that
    // client.
    let unused = answers(&node.ask(&append_in(2, SessionId(2), 1, b"y")));
    assert_eq!(unused, [(Tag::Ordered(SessionId(2), SlotIndex(0), 1), Some(Answer::NoSession))]);
    let early = append_in(2, SessionId(3), 1, b"y");
    assert_eq!(answers(&node.ask(&early)), [], "that session may still be opened");
}

#[test]
fn an_outage_closes_no_session() {
    let mut node = Node::new(1);
    order_at(&mut node, 1, 0, &[&open(1, 9)]);
    let outputs = order_at(&mut node, 2, 3600, &[&append(1, b"x")]);
    assert_eq!(
        answers(&outputs),
        [(Tag::Ordered(SessionId(1), SlotIndex(0), 1), Some(result(b"x")))]
    );
}

/// Backup 1, and a primary that proposes times of its choice.
struct Liar {
    node: Node,
    seq: u64,
}

impl Liar {
    /// The outputs for a batch of these requests at that time, if the backup accepts it.
    fn propose(&mut self, time: u64, requests: &[&Request]) -> Vec<Out> {
        let batch = Batch { time: Wall(time), ..batch(requests) };
        requests.iter().for_each(|request| drop(self.node.ask(request)));
        let outputs = self.node.receive(replica(0), &pre_prepare(self.seq + 1, &batch));
        if !outputs.iter().any(|out| matches!(out, Out::Send(_, Message::Prepare(_), _))) {
            return Vec::new();
        }
        self.seq += 1;
        self.node.receive(replica(0), &prepare(self.seq, &batch));
        self.node.decide_on(self.seq, &batch)
    }

    /// Advances from `time` as far as possible, in the steps that age sessions most.
    fn catch_up_from(&mut self, time: u64) {
        let last = self.node.now.wall.0 + TIME_BOUND_NANOS;
        let mut time = time;
        while time < last {
            time = last.min(time + SESSION_STEP_NANOS);
            self.propose(time, &[]);
        }
    }

    /// Whether client 1 can continue in its session.
    fn session_lives(&mut self) -> bool {
        let now = self.node.now.wall.0;
        let used = self.propose(now, &[&append(1, b"x")]);
        matches!(answers(&used)[..], [(_, Some(Answer::Result(_)))])
    }
}

#[test]
fn a_primary_that_holds_back_time_closes_no_used_session() {
    let mut liar = Liar { node: Node::new(1), seq: 0 };
    let (begun, lag) = (100 * SECOND, TIME_LAG_NANOS);
    liar.node.now = at(begun);
    liar.propose(EPOCH + begun - lag, &[&open(1, 9)]);
    for second in 1..=SESSION_USE_NANOS / SECOND {
        liar.node.now = at(begun + second * SECOND);
        liar.propose(liar.node.now.wall.0 - lag, &[]);
    }
    liar.catch_up_from(liar.node.now.wall.0 - lag);
    assert!(liar.seq > 40, "the batch was accepted: {}", liar.seq);
    assert!(liar.session_lives());
}

#[test]
fn a_primary_that_steps_through_an_outage_closes_no_session() {
    let mut node = Node::new(1);
    let opening = open(1, 9);
    node.order(1, &[&opening]);
    let outage = 3600 * SECOND;
    let now = Now { mono: Mono(0), wall: Wall(EPOCH + outage) };
    let (mut node, _) = Node::begin(1, cluster(4), node.records, now);
    node.decide_on(1, &batch(&[&opening]));
    let mut liar = Liar { node, seq: 1 };
    liar.catch_up_from(EPOCH);
    assert_eq!(liar.seq, 1 + 13, "one batch for each second from the lag to the bound");
    assert!(liar.session_lives());
}

#[test]
fn a_read_needs_a_session_of_its_client() {
    let mut node = Node::new(1);
    node.run_to(2);
    let tag = Tag::Read(SessionId(1), 7);
    let others = to_one(client(2), reply(tag, Answer::NoSession), 4);
    assert_eq!(node.receive(client(2), &read(7, GET)), [others]);
    let own = to_one(client(1), reply(tag, reading(b"x", EPOCH + 3)), 4);
    assert_eq!(node.receive(client(1), &read(7, GET)), [own]);
    let mut late = Node::new(1);
    late.refuses(client(1), &read(7, GET), "Stale");
}

#[test]
fn a_waiting_opening_is_refused_once_another_has_taken_its_number() {
    let mut node = Node::new(1);
    let [first, second] = [7, 8].map(|nonce| signed(1, Body::Open(1, nonce)));
    node.ask(&second);
    node.order(1, &[&first]);
    let outputs: Vec<Out> = (0..8).flat_map(|_| node.tick()).collect();
    assert_eq!(answers(&outputs), [(Tag::Open(8), Some(Answer::Outdated(1)))]);
    assert_eq!(node.replica.status().waiting, 0);
}
