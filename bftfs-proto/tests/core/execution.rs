//! At-most-once execution, sessions, and fast reads.

use bftfs_proto::config::{
    BULK_BYTES, CLIENT_SESSIONS_MAX, RESULT_CACHED_BYTES_MAX, RESULT_INLINE_BYTES_MAX,
};
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Answer, Body, Message, Request, Tag};
use bftfs_proto::types::{ClientId, ReplicaId, SessionId, SlotIndex};
use bytes::Bytes;

use super::support::*;

fn tag(number: u64) -> Tag {
    Tag::Ordered(SessionId(1), SlotIndex(0), number)
}

/// Backup 1 after executing the request to open session 1, and the append of "x" as request 1.
fn executed_x() -> Node {
    let mut node = Node::new(1);
    node.run_to(2);
    assert_eq!(node.text(), b"x");
    node
}

#[test]
fn a_repeated_request_is_answered_from_the_session_table() {
    let mut node = executed_x();
    assert_eq!(node.ask(&append(1, b"x")), [to_one(client(1), reply(tag(1), result(b"x")), 4)]);
    assert_eq!(node.rejects(), [("Stale".into(), 1)]);
}

#[test]
fn any_replica_sends_the_full_answer_when_asked() {
    // First too large to be sent by every replica, then also too large for the replicated state.
    const TEXTS: [&[u8]; 2] = [&[b'x'; RESULT_INLINE_BYTES_MAX], &[b'x'; RESULT_CACHED_BYTES_MAX]];
    for text in TEXTS {
        let mut node = executed_x();
        let outputs = node.order(3, &[&append(2, text)]);
        assert_eq!(answers(&outputs), [(tag(2), None)], "replica 0 is the designated replier");
        let whole = Answer::Result([b"x", text].concat().into());
        let outputs = node.receive(client(1), &Message::Ask(tag(2)));
        assert_eq!(outputs, [to_one(client(1), reply(tag(2), whole), 6)], "{} bytes", text.len());
        node.refuses(client(2), &Message::Ask(tag(2)), "Stale");
        node.refuses(client(1), &Message::Ask(tag(3)), "Stale");
    }
}

#[test]
fn a_repetition_without_a_replier_brings_no_copy_of_bulk() {
    let (mut node, request) = (executed_x(), append(2, &[b'x'; BULK_BYTES]));
    node.order(3, &[&request]);
    let whole = Answer::Result(vec![b'x'; BULK_BYTES + 1].into());
    assert_eq!(answers(&node.ask(&request)), [(tag(2), Some(whole))]);
    let for_votes = Request { replier: ReplicaId(u32::MAX), ..request };
    assert_eq!(answers(&node.ask(&for_votes)), [(tag(2), None)]);
}

#[test]
fn a_replica_without_an_offered_request_asks_for_it() {
    let mut node = executed_x();
    let offer = |request: &Request| Message::Offer(request.tag(), request.digest(&id()));
    let next = append(2, b"y");
    let want = to_one(client(1), Message::Want(tag(2)), 4);
    assert_eq!(node.receive(client(1), &offer(&next)), [want]);
    node.ask(&next);
    assert_eq!(node.receive(client(1), &offer(&next)), [], "it is here, and not executed yet");
    let answer = to_one(client(1), reply(tag(1), result(b"x")), 4);
    assert_eq!(node.receive(client(1), &offer(&append(1, b"x"))), [answer]);
}

/// Two mounts with one certificate open a session at the same time. One of the requests can never
/// be executed.
#[test]
fn a_refused_request_is_answered_when_it_is_offered() {
    let mut node = Node::new(1);
    let late = open(1, 5);
    node.ask(&late);
    node.order(1, &[&open(1, 9)]);
    let outputs = node.receive(client(1), &Message::Offer(late.tag(), late.digest(&id())));
    assert_eq!(answers(&outputs), [(late.tag(), Some(Answer::Outdated(10)))]);
}

#[test]
fn a_request_that_is_ordered_twice_is_executed_once() {
    let mut node = executed_x();
    let again = append(1, b"x");
    let outputs = node.order(3, &[&again]);
    assert_eq!(
        answers(&outputs),
        [(tag(1), Some(result(b"x")))],
        "answered on arrival, not on execution"
    );
    assert_eq!(node.text(), b"x");
}

#[test]
fn a_request_that_is_twice_in_a_batch_is_executed_once() {
    let mut node = executed_x();
    let request = append(2, b"y");
    let outputs = node.order(3, &[&request, &request]);
    assert_eq!(answers(&outputs), [(tag(2), Some(result(b"xy")))]);
}

#[test]
fn a_number_that_is_not_the_slots_next_is_refused() {
    let mut node = executed_x();
    let outputs = node.order(3, &[&append(3, b"y")]);
    assert_eq!(answers(&outputs), [(tag(3), Some(Answer::OutOfOrder))]);
    assert_eq!(node.text(), b"x");
}

#[test]
fn the_answer_to_an_old_number_is_not_kept() {
    let mut node = Node::new(1);
    node.run_to(3);
    let outputs = node.order(4, &[&append(1, b"y")]);
    assert_eq!(answers(&outputs), [(tag(1), Some(Answer::Forgotten))]);
    assert_eq!(node.text(), b"xx");
}

#[test]
fn another_clients_session_is_no_session() {
    let mut node = executed_x();
    let stranger = append_in(2, SessionId(1), 2, b"y");
    let outputs = node.order(3, &[&stranger]);
    assert_eq!(outputs.last(), Some(&to_one(client(2), early(tag(2), Answer::NoSession), 6)));
    assert_eq!(node.text(), b"x");
}

#[test]
fn a_closed_session_is_no_session() {
    let mut node = executed_x();
    let close = signed(1, Body::Close(SessionId(1), SlotIndex(0), 2));
    let outputs = node.order(3, &[&close, &append(3, b"y")]);
    let expected = [(tag(2), Some(Answer::Closed)), (tag(3), Some(Answer::NoSession))];
    assert_eq!(answers(&outputs), expected);
    assert_eq!(node.text(), b"x");
}

#[test]
fn a_nudge_is_sent_after_its_batch_is_durable() {
    let mut node = executed_x();
    node.order(3, &[&open(2, 9)]);
    let nudges = |outputs: Vec<Out>| -> Vec<Out> {
        let nudge = |out: &Out| matches!(out, Out::Send(_, Message::Nudge(..), _));
        outputs.into_iter().filter(nudge).collect()
    };
    let (own, other, nobody) = (b"nudge \x01", b"nudge \x02", b"nudge \x03");
    let outputs = node.order(4, &[&append(2, own), &append(3, other), &append(4, nobody)]);
    let nudge = |session, about: &'static [u8]| {
        Message::Nudge(SessionId(session), Bytes::from_static(about))
    };
    let expected = [to_one(client(1), nudge(1, own), 8), to_one(client(2), nudge(2, other), 8)];
    assert_eq!(nudges(outputs), expected);
    let outputs = node.order(5, &[&append(5, b"y")]);
    assert_eq!(nudges(outputs), [], "once");
}

#[test]
fn a_repeated_request_to_open_a_session_finds_it() {
    let mut node = executed_x();
    let opened = Answer::Opened(SessionId(1));
    assert_eq!(node.ask(&open(1, 9)), [to_one(client(1), reply(Tag::Open(9), opened), 4)]);
    let outputs = node.order(3, &[&open(1, 10), &open(2, 9)]);
    let expected = [
        (Tag::Open(10), Some(Answer::Opened(SessionId(2)))),
        (Tag::Open(9), Some(Answer::Opened(SessionId(3)))),
    ];
    assert_eq!(answers(&outputs), expected, "another nonce, another client");
}

#[test]
fn a_session_above_the_maximum_is_refused_and_closes_none() {
    let mut node = Node::new(1);
    let most = CLIENT_SESSIONS_MAX as u64;
    let opens: Vec<_> = (1..=most).map(|nonce| open(1, nonce)).collect();
    node.order(1, &opens.iter().collect::<Vec<_>>());
    let outputs = node.order(2, &[&open(1, 99), &open(2, 1), &append(1, b"a")]);
    let expected = [
        (Tag::Open(99), Some(Answer::TooManySessions)),
        (Tag::Open(1), Some(Answer::Opened(SessionId(most + 1)))),
        (tag(1), Some(result(b"a"))),
    ];
    assert_eq!(answers(&outputs), expected, "another client has room");
    let close = signed(1, Body::Close(SessionId(2), SlotIndex(0), 1));
    let outputs = node.order(3, &[&close, &open(1, 99), &open(1, 100)]);
    let expected = [
        (Tag::Open(99), Some(Answer::Outdated(100))),
        (Tag::Ordered(SessionId(2), SlotIndex(0), 1), Some(Answer::Closed)),
        (Tag::Open(99), Some(Answer::Outdated(100))),
        (Tag::Open(100), Some(Answer::Opened(SessionId(most + 2)))),
    ];
    assert_eq!(answers(&outputs), expected, "a refused request is not executed later");
}

/// A faulty replica can send a primary requests from long ago.
#[test]
fn a_request_to_open_a_session_is_executed_once() {
    let mut node = Node::new(1);
    let close = signed(1, Body::Close(SessionId(1), SlotIndex(0), 1));
    node.order(1, &[&open(1, 5), &close]);
    let outdated = (Tag::Open(5), Some(Answer::Outdated(6)));
    let outputs = node.order(2, &[&open(1, 5)]);
    let expected = [outdated.clone(), outdated];
    assert_eq!(answers(&outputs), expected, "answered on arrival, not when the primary orders it");
    let outputs = node.order(3, &[&open(1, 6)]);
    assert_eq!(answers(&outputs), [(Tag::Open(6), Some(Answer::Opened(SessionId(2))))]);
}

#[test]
fn an_unknown_client_is_refused_until_it_is_added() {
    let mut node = Node::new(1);
    let request = open(3, 1);
    node.refuses(client(3), &Message::Request(request.clone()), "Role");
    node.refuses(client(3), &read(1, GET), "Role");
    assert_eq!(node.input(Input::Client(ClientId(3), client_signer(3).public())), []);
    assert_eq!(node.ask(&request), []);
    assert_eq!(node.replica.status().waiting, 1);
}

#[test]
fn a_read_waits_for_the_records_of_the_state() {
    let mut node = executed_x();
    let answer = reply(Tag::Read(SessionId(1), 7), reading(b"x", EPOCH + 3));
    assert_eq!(node.receive(client(1), &read(7, GET)), [to_one(client(1), answer, 4)]);
}

#[test]
fn a_read_that_would_change_the_state_is_refused() {
    let mut node = executed_x();
    let answer = reply(Tag::Read(SessionId(1), 7), Answer::NotRead);
    assert_eq!(node.receive(client(1), &read(7, b"y")), [to_one(client(1), answer, 4)]);
    assert_eq!(node.text(), b"x");
}
