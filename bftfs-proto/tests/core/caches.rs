//! Cached answers are never stale: replicas keep their promises, and clients believe no others.

use std::sync::Arc;

use bftfs_proto::client::{Client, ClientInput, ClientOutput, How};
use bftfs_proto::config::{Cluster, LEASE_NANOS};
use bftfs_proto::engine::{Input, To};
use bftfs_proto::message::{Answer, Basis, Body, Lease, Message, Promise, Read, Reply, Tag};
use bftfs_proto::types::{Mono, Now, ReplicaId, Seq, SessionId, SlotIndex};
use bytes::Bytes;

use super::support::*;

/// Client 1 writes, client 2 reads and caches.
const WRITER: SessionId = SessionId(1);
const READER: SessionId = SessionId(2);

fn caching() -> Cluster {
    Cluster { lease_nanos: LEASE_NANOS, ..cluster(4) }
}

fn messages(outputs: Vec<Out>) -> Vec<Message> {
    let message = |out| if let Out::Send(_, message, _) = out { Some(message) } else { None };
    let messages = outputs.into_iter().filter_map(message);
    let to_client = |message: &Message| {
        matches!(message, Message::Reply(_) | Message::Recall(..) | Message::Renewed(..))
    };
    messages.filter(to_client).collect()
}

/// Backup 1 with both sessions.
fn backup() -> Node {
    let (mut node, _) = Node::begin(1, caching(), Vec::new(), at(0));
    node.order(1, &[&open(1, 9)]);
    node.order(2, &[&open(2, 9)]);
    node
}

/// Asks for a lease. Returns its number.
fn renew(node: &mut Node, number: u64, asked: u64) -> Option<u64> {
    let wanted = Lease { number, asked: Mono(asked) };
    match &messages(node.receive(client(2), &Message::Renew(READER, wanted)))[..] {
        [Message::Renewed(READER, lease)] => Some(lease.number),
        [] => None,
        other => panic!("{other:?}"),
    }
}

/// Reads everything as client 2. Returns the promise.
fn look(node: &mut Node, number: u64) -> Promise {
    let (operation, replier) = (Bytes::from_static(GET), ReplicaId(0));
    let read = Message::Read(Read { session: READER, number, operation, replier });
    match &messages(node.receive(client(2), &read))[..] {
        [Message::Reply(reply)] => reply.promise.clone(),
        other => panic!("{other:?}"),
    }
}

fn replies(messages: &[Message]) -> usize {
    messages.iter().filter(|message| matches!(message, Message::Reply(_))).count()
}

#[test]
fn the_answer_to_a_change_waits_until_caches_have_dropped_the_old_state() {
    let mut node = backup();
    let lease = renew(&mut node, 0, 1).expect("a lease");
    assert_eq!(look(&mut node, 1), Promise { lease, number: lease, ..Promise::default() });
    let sent = messages(node.order(3, &[&append(1, b"a")]));
    assert_eq!(sent, [Message::Recall(READER, lease + 1, vec![TEXT])]);
    let early = messages(node.receive(client(2), &Message::Dropped(READER, lease)));
    assert_eq!(replies(&early), 0, "that was another recall");
    let sent = messages(node.receive(client(2), &Message::Dropped(READER, lease + 1)));
    let answered = |message: &Message| message.session() == Some(WRITER);
    assert!(matches!(&sent[..], [reply] if answered(reply)), "{sent:?}");
    let sent = messages(node.order(4, &[&append(2, b"b")]));
    assert_eq!(replies(&sent), 1, "nobody caches it now");
}

#[test]
fn a_change_of_all_objects_empties_the_caches_before_it_is_answered() {
    let mut node = backup();
    let lease = renew(&mut node, 0, 1).expect("a lease");
    look(&mut node, 1);
    let sent = messages(node.order(3, &[&append(1, b"anything")]));
    assert_eq!(sent, [Message::Recall(READER, lease + 1, Vec::new())]);
    let sent = messages(node.receive(client(2), &Message::Dropped(READER, lease + 1)));
    assert_eq!(replies(&sent), 1);
}

#[test]
fn a_replica_that_stops_promises_nothing_and_waits_until_caches_are_empty() {
    let mut node = backup();
    let lease = renew(&mut node, 0, 1).expect("a lease");
    look(&mut node, 1);
    let sent = messages(node.input(Input::Stop));
    assert_eq!(sent, [Message::Recall(READER, lease + 1, Vec::new())]);
    assert!(!node.replica.are_promises_over());
    node.receive(client(2), &Message::Dropped(READER, lease + 1));
    assert!(node.replica.are_promises_over());
    assert_eq!(look(&mut node, 2), Promise::default());
    assert_eq!(renew(&mut node, 0, 2), None);
    assert_eq!(replies(&messages(node.order(3, &[&append(1, b"a")]))), 1, "it still works");
}

#[test]
fn nobody_ends_the_promises_to_another_client() {
    let mut node = backup();
    let lease = renew(&mut node, 0, 1).expect("a lease");
    look(&mut node, 1);
    let close = signed(1, Body::Close(READER, SlotIndex(0), 1));
    let sent = messages(node.order(3, &[&close]));
    let [Message::Reply(reply)] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!((&reply.answer, &reply.promise), (&Some(Answer::NoSession), &Promise::default()));
    let sent = messages(node.order(4, &[&append(1, b"a")]));
    assert_eq!(sent, [Message::Recall(READER, lease + 1, vec![TEXT])]);
}

#[test]
fn a_silent_client_delays_others_until_its_lease_is_over_and_then_gets_no_promises() {
    let mut node = backup();
    let lease = renew(&mut node, 0, 1).expect("a lease");
    look(&mut node, 1);
    assert_eq!(replies(&messages(node.order(3, &[&append(1, b"a")]))), 0);
    let (mut sent, mut asked) = (Vec::new(), 1);
    while node.now.mono < Mono(LEASE_NANOS) {
        assert_eq!(replies(&sent), 0);
        sent = messages(node.tick());
        if node.now.mono >= Mono(LEASE_NANOS / 4) && replies(&sent) == 0 {
            asked += 1;
            assert_eq!(renew(&mut node, lease, asked), None, "it must answer the recall first");
        }
    }
    assert_eq!(replies(&sent), 1);
    assert_eq!(node.replica.status().promises.run_out, 1);
    assert!(renew(&mut node, 0, asked + 1).is_some());
    assert_eq!(look(&mut node, 2), Promise::default());
}

/// Where two clients contest a file, one recall follows the other, and a request for a lease often
/// crosses one.
#[test]
fn a_client_that_answers_recalls_keeps_its_lease_whenever_it_asks() {
    let mut node = backup();
    let lease = renew(&mut node, 0, 1).expect("a lease");
    for round in 1..=6 {
        node.now = at(round * LEASE_NANOS / 4);
        look(&mut node, round);
        let sent = messages(node.order(round + 2, &[&append(round, b"a")]));
        let [Message::Recall(_, number, _)] = sent[..] else { panic!("{sent:?}") };
        assert_eq!(renew(&mut node, lease, round + 1), Some(lease));
        let sent = messages(node.receive(client(2), &Message::Dropped(READER, number)));
        assert_eq!(replies(&sent), 1);
    }
    assert_eq!(node.replica.status().promises.run_out, 0);
}

#[test]
fn a_client_learns_from_the_answer_what_its_own_operation_changed() {
    let mut node = backup();
    let lease = renew(&mut node, 0, 1).expect("a lease");
    look(&mut node, 1);
    let sent = messages(node.order(3, &[&append_in(2, READER, 1, b"a")]));
    let [Message::Reply(reply)] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!(
        reply.promise,
        Promise { lease, number: lease + 1, changed: vec![TEXT], known: Vec::new() }
    );
    let again = messages(node.ask(&append_in(2, READER, 1, b"a")));
    let [Message::Reply(reply)] = &again[..] else { panic!("{again:?}") };
    assert_eq!(reply.promise, Promise::default(), "the first answer may be lost");
}

/// The client may have completed its operation with the answers of other replicas.
#[test]
fn a_promise_outlasts_a_change_by_its_own_client() {
    let mut node = backup();
    let lease = renew(&mut node, 0, 1).expect("a lease");
    look(&mut node, 1);
    assert_eq!(replies(&messages(node.order(3, &[&append_in(2, READER, 1, b"a")]))), 1);
    let sent = messages(node.order(4, &[&append(1, b"b")]));
    assert_eq!(sent, [Message::Recall(READER, lease + 2, vec![TEXT])]);
}

#[test]
fn a_lease_is_extended_and_begins_anew_for_a_client_that_has_none() {
    let mut node = backup();
    let first = renew(&mut node, 0, 5).expect("a lease");
    assert_eq!(renew(&mut node, first, 6), Some(first));
    assert_eq!(renew(&mut node, first, 6), None, "a repeated message");
    assert_eq!(renew(&mut node, first - 1, 7), Some(first), "it has not heard of the new one yet");
    assert!(renew(&mut node, 0, 8) > Some(first));
    let wanted = Lease { number: 0, asked: Mono(9) };
    node.refuses(client(2), &Message::Renew(WRITER, wanted), "Stale");
}

#[test]
fn after_a_restart_nobody_is_answered_while_earlier_promises_may_be_valid() {
    let mut node = backup();
    renew(&mut node, 0, 1);
    let records = std::mem::take(&mut node.records);
    let (mut node, _) = Node::begin(1, caching(), records, at(7));
    for (seq, opening) in [(1, open(1, 9)), (2, open(2, 9))] {
        let commit = commit(seq, &batch(&[&opening]));
        let sent = [0, 2].map(|by| messages(node.receive(replica(by), &commit)));
        assert_eq!(replies(&sent.concat()), 0);
    }
    assert_eq!(node.replica.executed(), Seq(2));
    let mut sent = Vec::new();
    while node.now.mono < Mono(7 + LEASE_NANOS) {
        assert_eq!(replies(&sent), 0);
        sent = messages(node.tick());
    }
    assert_eq!(replies(&sent), 2);
}

/// Client 2 with session 2, and leases of all four replicas with number 10.
struct Mount {
    client: Client,
    now: Now,
}

/// A request for a lease, a read or a change is under way, or there is a result.
#[derive(Debug, PartialEq, Eq)]
enum Did {
    Asked,
    Dropped(u64),
    Result(&'static str),
}

impl Mount {
    fn new() -> Self {
        let client = Client::new(caching(), client_id(), client_signer(2), 9, at(0));
        let client = client.with_cache(Arc::new(Appends), 1 << 20);
        let mut mount = Self { client, now: at(0) };
        let opened = reply(Tag::Open(9), Answer::Opened(READER));
        (0..3).for_each(|by| drop(mount.receive(by, &opened)));
        (0..4).for_each(|by| drop(mount.lease(by, 10)));
        mount
    }

    fn input(&mut self, input: ClientInput) -> Vec<Did> {
        self.client.handle(self.now, input);
        let outputs = std::iter::from_fn(|| self.client.poll_output());
        let did = |output| match output {
            ClientOutput::Send { to: To::One(_), message: Message::Dropped(_, number) } => {
                Some(Did::Dropped(number))
            }
            ClientOutput::Send { message: Message::Read(_) | Message::Request(_), .. } => {
                Some(Did::Asked)
            }
            ClientOutput::Complete { result, .. } => {
                let known = ["old", "new"].into_iter().find(|text| result == Ok((*text).into()));
                Some(Did::Result(known.expect("one of these")))
            }
            _ => None,
        };
        outputs.filter_map(did).collect()
    }

    fn receive(&mut self, by: u32, message: &Message) -> Vec<Did> {
        let message = verified(replica(by), client(2), message);
        self.input(ClientInput::Message(ReplicaId(by), message))
    }

    fn lease(&mut self, by: u32, number: u64) -> Vec<Did> {
        self.receive(by, &Message::Renewed(READER, Lease { number, asked: self.now.mono }))
    }

    fn submit(&mut self, how: How) -> Vec<Did> {
        let (operation, deadline) = (Bytes::from_static(GET), Mono(u64::MAX));
        self.input(ClientInput::Submit { ticket: 1, operation, how, deadline })
    }

    fn answer(&mut self, by: u32, tag: Tag, answer: Answer, promise: Promise) -> Vec<Did> {
        let (digest, basis) = (answer.digest(&id()), Basis::DECIDED);
        let (size, answer) = (answer.size(), Some(answer));
        self.receive(by, &Message::Reply(Reply { tag, basis, digest, answer, size, promise }))
    }

    /// Replica `by` answers the read with this number.
    fn tell(&mut self, by: u32, number: u64, text: &'static str, promise: u64) -> Vec<Did> {
        let promise = Promise { lease: 10, number: promise, ..Promise::default() };
        self.answer(by, Tag::Read(READER, number), reading(text.as_bytes(), 7), promise)
    }

    /// Reads "old" with the promises of replicas 0 to 2.
    fn read_old(&mut self) {
        assert_eq!(self.submit(How::Read), [Did::Asked]);
        (0..2).for_each(|by| assert_eq!(self.tell(by, 1, "old", 10), []));
        assert_eq!(self.tell(2, 1, "old", 10), [Did::Result("old")]);
    }

    fn is_cached(&mut self) -> bool {
        self.submit(How::Read) == [Did::Result("old")]
    }
}

const fn client_id() -> bftfs_proto::types::ClientId {
    bftfs_proto::types::ClientId(2)
}

#[test]
fn an_answer_is_used_while_a_quorum_promises_to_recall_it() {
    let mut mount = Mount::new();
    mount.read_old();
    assert!(mount.is_cached());
    assert_eq!(mount.tell(3, 1, "old", 10), [], "the last reply makes it last");
    assert_eq!(mount.receive(0, &Message::Recall(READER, 11, vec![TEXT])), [Did::Dropped(11)]);
    assert!(mount.is_cached());
    assert_eq!(mount.receive(1, &Message::Recall(READER, 11, Vec::new())), [Did::Dropped(11)]);
    assert!(!mount.is_cached());
}

/// A replica repeats its recalls until they are answered, and adds later ones.
#[test]
fn a_replica_promises_once_however_often_it_answers() {
    let mut mount = Mount::new();
    mount.read_old();
    (0..3).for_each(|_| assert_eq!(mount.tell(3, 1, "old", 10), []));
    (0..2).for_each(|by| drop(mount.receive(by, &Message::Recall(READER, 11, vec![TEXT]))));
    assert!(!mount.is_cached());
}

#[test]
fn a_promise_from_before_a_recall_does_not_count() {
    let mut mount = Mount::new();
    assert_eq!(mount.submit(How::Read), [Did::Asked]);
    mount.receive(0, &Message::Recall(READER, 11, vec![TEXT]));
    (0..3).for_each(|by| drop(mount.tell(by, 1, "old", 10)));
    assert!(!mount.is_cached());
}

#[test]
fn a_cache_ends_with_its_leases() {
    let mut mount = Mount::new();
    mount.read_old();
    mount.now = at(LEASE_NANOS / 100 * 98 - 1);
    assert!(mount.is_cached());
    mount.now = at(LEASE_NANOS / 100 * 98);
    assert!(!mount.is_cached());
    let mut mount = Mount::new();
    mount.read_old();
    mount.now = at(1);
    mount.lease(0, 9);
    assert!(
        !mount.is_cached(),
        "replica 0 has restarted, with another clock, and knows of no promise"
    );
}

#[test]
fn a_change_of_the_client_itself_ends_what_it_concerns() {
    let mut mount = Mount::new();
    mount.read_old();
    assert_eq!(mount.submit(How::Ordered), [Did::Asked]);
    assert_eq!(mount.submit(How::Read), [Did::Asked], "others may have seen the change");
    let (tag, result) = (Tag::Ordered(READER, SlotIndex(0), 1), || Answer::Result("new".into()));
    let changed = Promise { lease: 10, number: 11, changed: vec![TEXT], known: Vec::new() };
    (1..3).for_each(|by| drop(mount.answer(by, tag, result(), changed.clone())));
    assert_eq!(mount.answer(3, tag, result(), changed), [Did::Result("new")]);
    assert!(!mount.is_cached());

    let mut mount = Mount::new();
    mount.read_old();
    mount.answer(0, tag, result(), Promise::default());
    assert!(!mount.is_cached(), "replica 0 may have promised nothing any more");
}

#[test]
fn what_follows_from_a_change_is_cached_if_a_quorum_promises_to_recall_it() {
    let (tag, result) = (Tag::Ordered(READER, SlotIndex(0), 1), || Answer::Result("old".into()));
    for (promising, cached) in [(3, true), (2, false)] {
        let mut mount = Mount::new();
        assert_eq!(mount.submit(How::Ordered), [Did::Asked]);
        for by in 0..3 {
            let known = if by < promising { vec![TEXT] } else { Vec::new() };
            let promise = Promise { lease: 10, number: 11, changed: vec![TEXT], known };
            mount.answer(by, tag, result(), promise);
        }
        assert_eq!(mount.is_cached(), cached, "{promising} of 4 promise");
    }
}
