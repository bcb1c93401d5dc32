//! Batches are executed when they are prepared, and undone if others are decided.

use bftfs_proto::Digest;
use bftfs_proto::config::{POSTPONED_NANOS, VIEW_TIMEOUT_NANOS};
use bftfs_proto::engine::{Record, To};
use bftfs_proto::message::{Batch, Body, Decided, Message, Phase, Reply, Tag, Vote};
use bftfs_proto::types::{Lsn, Seq, SessionId, SlotIndex, View};

use super::support::*;
use super::view_change::{change, new_view, testimony};

fn tag(number: u64) -> Tag {
    Tag::Ordered(SessionId(1), SlotIndex(0), number)
}

/// Backup 1 after two decided batches and a third that is only prepared: it appends "y".
fn ahead() -> (Node, Batch) {
    let mut node = Node::new(1);
    node.run_to(2);
    let last = prepare_next(&mut node, 3, 2, b"y");
    (node, last)
}

/// Makes backup 1 prepare an append as number `seq`. Returns its batch.
fn prepare_next(node: &mut Node, seq: u64, number: u64, text: &'static [u8]) -> Batch {
    let request = append(number, text);
    let batch = batch(&[&request]);
    node.ask(&request);
    node.propose(seq, &batch);
    let outputs = node.receive(replica(2), &prepare(seq, &batch));
    assert_eq!(answers(&outputs).len(), 1, "it is answered at once");
    batch
}

fn read_text(node: &mut Node, number: u64) -> Vec<Out> {
    node.receive(client(1), &read(number, GET))
}

/// The votes among the messages to all others.
fn commits(outputs: &[Out]) -> Vec<Vote> {
    let votes = |out: &Out| match out {
        Out::Send(To::Replicas, Message::Commit(votes), _) => votes.clone(),
        _ => Vec::new(),
    };
    outputs.iter().flat_map(votes).collect()
}

#[test]
fn the_state_that_others_see_is_decided() {
    let (mut node, last) = ahead();
    assert_eq!((node.replica.executed(), node.text()), (Seq(2), b"x".to_vec()));
    assert_eq!(node.replica.reached(), Seq(3));
    let undecided = early(Tag::Read(SessionId(1), 1), reading(b"xy", EPOCH + 5));
    assert_eq!(read_text(&mut node, 1), [to_one(client(1), undecided, 6)]);
    for by in [0, 2] {
        node.receive(replica(by), &commit(3, &last));
    }
    assert_eq!((node.replica.executed(), node.text()), (Seq(3), b"xy".to_vec()));
    let decided = reply(Tag::Read(SessionId(1), 2), reading(b"xy", EPOCH + 5));
    assert_eq!(read_text(&mut node, 2), [to_one(client(1), decided, 6)]);
}

#[test]
fn commits_wait_for_others() {
    let (mut node, last) = ahead();
    let begun = node.now.mono.0;
    let mut outputs = Vec::new();
    while commits(&outputs).is_empty() {
        outputs = node.tick();
    }
    assert!(node.now.mono.0 <= begun + POSTPONED_NANOS);
    assert_eq!(commits(&outputs).last(), Some(&vote(3, &last)));
}

#[test]
fn a_checkpoint_waits_for_the_decision_and_nothing_for_commits_before_it() {
    let (mut node, _) = ahead();
    let request = append(3, b"z");
    let last = batch(&[&request]);
    node.ask(&request);
    node.propose(K, &last);
    let outputs = node.receive(replica(2), &prepare(K, &last));
    assert_eq!(commits(&outputs).last(), Some(&vote(K, &last)), "at once");
    // The next batch would change the state that the checkpoint must contain.
    let next = append(4, b"!");
    let after = batch(&[&next]);
    node.ask(&next);
    node.propose(K + 1, &after);
    let outputs = node.receive(replica(2), &prepare(K + 1, &after));
    assert_eq!((answers(&outputs), node.replica.reached()), (vec![], Seq(K)));
}

#[test]
fn a_repeated_request_is_answered_when_it_is_decided() {
    let (mut node, last) = ahead();
    assert_eq!(node.ask(&append(2, b"y")), [], "no second answer before");
    assert!(!commits(&node.tick()).is_empty(), "somebody waits for the decision");
    node.receive(replica(0), &commit(3, &last));
    let outputs = node.receive(replica(2), &commit(3, &last));
    assert_eq!(outputs, [to_one(client(1), reply(tag(2), result(b"xy")), 6)]);
}

/// Under load there always is an undecided batch. If the answer depended on it, replicas that are
/// not equally far would never agree.
#[test]
fn a_decided_answer_does_not_depend_on_later_batches() {
    let mut node = Node::new(1);
    node.run_to(2);
    let slot = |number, text| Body::Operation(SessionId(1), SlotIndex(1), number, text);
    let request = signed(1, slot(1, b"y"[..].into()));
    let last = batch(&[&request]);
    node.ask(&request);
    node.propose(3, &last);
    node.receive(replica(2), &prepare(3, &last));
    assert_eq!((node.replica.executed(), node.replica.reached()), (Seq(2), Seq(3)));
    let first = append(1, b"x");
    let again = node.receive(client(1), &Message::Offer(first.tag(), first.digest(&id())));
    assert_eq!(again, [to_one(client(1), reply(first.tag(), result(b"x")), 6)]);
}

/// A primary that equivocates could otherwise leave the client waiting for ever: the session is
/// gone where its end was executed.
#[test]
fn the_end_of_a_session_counts_against_the_primary_until_it_is_decided() {
    let mut node = Node::new(1);
    node.run_to(2);
    let close = signed(1, Body::Close(SessionId(1), SlotIndex(0), 2));
    let last = batch(&[&close]);
    node.ask(&close);
    node.propose(3, &last);
    node.receive(replica(2), &prepare(3, &last));
    assert_eq!(node.replica.reached(), Seq(3));
    while node.now.mono.0 < 2 * VIEW_TIMEOUT_NANOS {
        node.tick();
    }
    assert!(node.replica.status().suspects);
}

/// Makes the node begin view 1 with these batches above number 0.
fn begin_view(node: &mut Node, chosen: &[Digest]) -> Vec<Out> {
    let votes = (1..).zip(chosen).map(|(seq, digest)| testimony(0, seq, *digest));
    let votes: Vec<Vote> = votes.collect();
    let changes = [0, 2, 3].map(|by| change(by, 1, &votes, &votes)).to_vec();
    node.receive(replica(1), &Message::NewView(new_view(1, changes, chosen.to_vec())))
}

#[test]
fn a_view_that_did_not_choose_a_batch_undoes_it() {
    // A backup that is not the primary of view 1.
    let mut node = Node::new(2);
    let requests = [open(1, 9), append(1, b"x"), append(2, b"y")];
    let batches = [0, 1, 2].map(|at: usize| batch(&[&requests[at]]));
    for (seq, (request, batch)) in (1..).zip(requests.iter().zip(&batches)) {
        node.ask(request);
        node.propose(seq, batch);
        node.receive(replica(1), &prepare(seq, batch));
    }
    assert_eq!(node.replica.reached(), Seq(3));
    let digests = [0, 1].map(|at: usize| batches[at].digest(&id()));
    begin_view(&mut node, &digests);
    let status = node.replica.status();
    assert_eq!((node.replica.reached(), status.undone, status.waiting), (Seq(2), 1, 1));
    // Its answer for the third batch counts if a later view decides that after all.
    node.declines_read(1);
    let votes = [1, 2].map(|seq: usize| testimony(1, seq as u64, digests[seq - 1]));
    for (vote, by) in votes.iter().flat_map(|vote| [0, 1].map(|by| (vote, by))) {
        node.receive(replica(by), &Message::Prepare(vec![*vote]));
    }
    // The answers to what remains are repeated when that is decided.
    let mut outputs = Vec::new();
    for by in [0, 1] {
        outputs.extend(node.receive(replica(by), &Message::Commit(votes.to_vec())));
    }
    let expected = [(Tag::Open(9), Some(opened())), (tag(1), Some(result(b"x")))];
    assert_eq!(answers(&outputs), expected);
    assert_eq!((node.replica.executed(), node.text()), (Seq(2), b"x".to_vec()));
    node.declines_read(2);
    assert!(!node.replica.is_behind_its_past(), "the links follow only decided batches");
    for by in [0, 1] {
        node.receive(replica(by), &decided(3, &batches[2]));
    }
    let read = (Tag::Read(SessionId(1), 3), Some(reading(b"xy", EPOCH + 5)));
    assert_eq!(answers(&read_text(&mut node, 3)), [read]);
}

#[test]
fn a_read_of_a_batch_that_a_view_has_kept_names_the_last_vote() {
    let mut node = Node::new(2);
    let requests = [open(1, 9), append(1, b"x")];
    let batches = [0, 1].map(|at: usize| batch(&[&requests[at]]));
    for (seq, (request, batch)) in (1..).zip(requests.iter().zip(&batches)) {
        node.ask(request);
        node.propose(seq, batch);
        node.receive(replica(1), &prepare(seq, batch));
    }
    let digests = [0, 1].map(|at: usize| batches[at].digest(&id()));
    begin_view(&mut node, &digests);
    let kept = early(Tag::Read(SessionId(1), 1), reading(b"x", EPOCH + 3));
    assert_eq!(read_text(&mut node, 1), [to_one(client(1), kept, 7)], "prepared in view 0");
    let votes = [1, 2].map(|seq: usize| testimony(1, seq as u64, digests[seq - 1]));
    for (vote, by) in votes.iter().flat_map(|vote| [0, 1].map(|by| (vote, by))) {
        node.receive(replica(by), &Message::Prepare(vec![*vote]));
    }
    let records = node.records.len() as u64;
    assert!(matches!(node.records.last(), Some(Record::Prepared { view: View(1), .. })));
    let outputs = read_text(&mut node, 2);
    let [Out::Send(_, Message::Reply(Reply { basis, .. }), after)] = &outputs[..] else {
        panic!("one answer: {outputs:?}");
    };
    assert_eq!(basis.phase, Phase::Prepared(View(1)));
    assert_eq!(*after, Lsn(records), "durable in view 1");
}

#[test]
fn a_batch_is_undone_if_another_was_decided() {
    let (mut node, _) = ahead();
    let other = append(2, b"z");
    let decided = Decided { batches: vec![(Seq(3), batch(&[&other]).digest(&id()))] };
    for by in [2, 3] {
        node.receive(replica(by), &Message::Decided(decided.clone()));
    }
    assert_eq!((node.replica.reached(), node.replica.status().undone), (Seq(2), 1));
    assert_eq!(node.text(), b"x");
}

#[test]
fn large_answers_of_undone_batches_are_forgotten() {
    static LARGE: [u8; 100_000] = [b'l'; 100_000];
    let (mut node, _) = ahead();
    prepare_next(&mut node, K, 3, &LARGE);
    let asked = Message::Ask(tag(3));
    assert_eq!(answers(&node.receive(client(1), &asked)).len(), 1);
    let decided = Decided { batches: vec![(Seq(3), batch(&[]).digest(&id()))] };
    for by in [2, 3] {
        node.receive(replica(by), &Message::Decided(decided.clone()));
    }
    assert_eq!(node.replica.status().undone, 2);
    node.refuses(client(1), &asked, "Stale");
    node.declines_read(1);
}
