//! The fast path: replicas answer a batch when they have accepted it.

use bftfs_proto::config::{FAST_AFTER_BATCHES, POSTPONED_NANOS};
use bftfs_proto::contents::Contents;
use bftfs_proto::engine::{Record, To};
use bftfs_proto::message::{
    Answer, Batch, Decided, Message, Phase, PrePrepare, Request, Tag, Vote,
};
use bftfs_proto::types::{Seq, SessionId, SlotIndex, View};

use super::support::*;
use super::view_change::{change, new_view};

/// Backup 1 after two decided batches and a third that took the fast path: it appends "y". Returns
/// what it did with that.
fn ahead() -> (Node, Request, Batch, Vec<Out>) {
    let mut node = Node::new(1);
    node.run_to(2);
    let request = append(2, b"y");
    let batch = batch(&[&request]);
    node.ask(&request);
    let outputs = node.receive(replica(0), &fast(3, &batch));
    (node, request, batch, outputs)
}

fn fast(seq: u64, batch: &Batch) -> Message {
    let (view, seq, batch) = (View(0), Seq(seq), batch.clone());
    Message::PrePrepare(PrePrepare { view, seq, batch, fast: true })
}

/// An answer of a replica that has accepted what it depends on.
pub(super) fn unprepared(tag: Tag, answer: Answer) -> Message {
    let Message::Reply(mut reply) = reply(tag, answer) else { unreachable!("it is a reply") };
    reply.basis.phase = Phase::Accepted(View(0));
    Message::Reply(reply)
}

/// The PREPAREs among the messages to all others.
fn prepares(outputs: &[Out]) -> Vec<Vote> {
    let votes = |out: &Out| match out {
        Out::Send(To::Replicas, Message::Prepare(votes), _) => votes.clone(),
        _ => Vec::new(),
    };
    outputs.iter().flat_map(votes).collect()
}

#[test]
fn a_batch_is_answered_when_it_is_accepted_and_its_vote_waits() {
    let (mut node, request, batch, outputs) = ahead();
    let tag = Tag::Ordered(SessionId(1), SlotIndex(0), 2);
    let answer = to_one(client(1), unprepared(tag, result(b"xy")), 5);
    assert_eq!(outputs, [accepted(3, &batch, &[&request]), answer], "after its own record");
    assert_eq!((node.replica.reached(), node.replica.executed()), (Seq(3), Seq(2)));
    let begun = node.now.mono.0;
    let mut sent = Vec::new();
    while sent.is_empty() {
        sent = prepares(&node.tick());
    }
    assert_eq!(sent, [vote(3, &batch)]);
    assert!(node.now.mono.0 <= begun + POSTPONED_NANOS);
}

#[test]
fn the_vote_is_sent_with_the_next_one_that_is_awaited() {
    let (mut node, _, first, _) = ahead();
    let second = batch(&[]);
    let outputs = node.receive(replica(0), &pre_prepare(4, &second));
    assert_eq!(prepares(&outputs), [vote(3, &first), vote(4, &second)]);
}

#[test]
fn a_client_that_misses_an_answer_has_the_vote_sent() {
    let (mut node, request, batch, _) = ahead();
    assert_eq!(node.ask(&request), []);
    assert_eq!(prepares(&node.tick()), [vote(3, &batch)]);
    let mut outputs = node.receive(replica(0), &prepare(3, &batch));
    outputs.extend(node.receive(replica(2), &prepare(3, &batch)));
    let commit_sent = |out: &Out| matches!(out, Out::Send(To::Replicas, Message::Commit(_), _));
    assert!(outputs.iter().any(commit_sent), "COMMIT does not wait either");
    outputs = node.receive(replica(0), &commit(3, &batch));
    outputs.extend(node.receive(replica(2), &commit(3, &batch)));
    let tag = request.tag();
    assert_eq!(outputs, [to_one(client(1), reply(tag, result(b"xy")), 6)]);
}

#[test]
fn a_view_that_did_not_choose_the_batch_undoes_it() {
    let (mut node, ..) = ahead();
    let changes = [0, 2, 3].map(|by| change(by, 2, &[], &[])).to_vec();
    node.receive(replica(2), &Message::NewView(new_view(2, changes, vec![])));
    let status = node.replica.status();
    assert_eq!((node.replica.reached(), status.undone, status.waiting), (Seq(2), 1, 1));
}

#[test]
fn a_batch_that_only_others_prepared_is_executed_again_after_a_restart() {
    let (mut node, request, batch, _) = ahead();
    let decided = Message::Decided(Decided { batches: vec![(Seq(3), batch.digest(&id()))] });
    node.receive(replica(2), &decided);
    let outputs = node.receive(replica(3), &decided);
    let requests = vec![request];
    assert_eq!(outputs, [Out::Append(Record::Learned { seq: Seq(3), batch, requests })]);
    let (node, _) = node.restart();
    assert_eq!(node.replica.reached(), Seq(3));
}

#[test]
fn after_a_restart_fast_reads_wait_for_what_was_accepted() {
    let (node, _, batch, _) = ahead();
    let (mut node, _) = node.restart();
    node.declines_read(1);
    for by in [0, 2] {
        node.receive(replica(by), &prepare(3, &batch));
    }
    // It cannot tell whether this is the batch that it has answered.
    node.declines_read(2);
    node.commit_to(2);
    for by in [0, 2] {
        node.receive(replica(by), &commit(3, &batch));
    }
    let answers = answers(&node.receive(client(1), &read(3, GET)));
    let text = Contents::from("xy");
    assert!(matches!(&answers[..], [(_, Some(Answer::Read(read, ..)))] if *read == text));
}

#[test]
fn after_a_missed_answer_a_backup_does_not_follow_its_primary() {
    let (mut node, request, ..) = ahead();
    node.ask(&request);
    let next = batch(&[]);
    let outputs = node.receive(replica(0), &fast(4, &next));
    assert_eq!(prepares(&outputs).last(), Some(&vote(4, &next)), "its vote does not wait");
}

/// Lets the primary order a request, with the votes of these others. Returns whether it took the
/// fast path.
fn order(node: &mut Node, number: u64, others: &[u32]) -> bool {
    let request = if number == 0 { open(1, 9) } else { append(number, b"x") };
    let outputs = node.ask(&request);
    let proposal = outputs.iter().find_map(|out| match out {
        Out::Send(_, Message::PrePrepare(proposal), _) => Some(proposal.clone()),
        _ => None,
    });
    let PrePrepare { seq, batch, fast, .. } = proposal.expect("it proposes the request");
    for message in [prepare(seq.0, &batch), commit(seq.0, &batch)] {
        others.iter().for_each(|by| drop(node.receive(replica(*by), &message)));
    }
    fast
}

#[test]
fn a_primary_uses_the_fast_path_while_all_replicas_confirm() {
    let mut cluster = cluster(4);
    (cluster.checkpoint_interval, cluster.window) = (128, 256);
    let (mut node, _) = Node::begin(0, cluster, Vec::new(), at(0));
    let needed = u64::from(FAST_AFTER_BATCHES);
    assert!(!order(&mut node, 0, &[1, 2]), "replica 3 is down");
    assert!((1..=needed).all(|number| !order(&mut node, number, &[1, 2, 3])));
    assert!(order(&mut node, needed + 1, &[1, 2, 3]));
    node.ask(&append(needed + 1, b"x"));
    let next = needed + 2..needed + 2 + 2 * needed;
    assert!(
        next.clone().all(|number| !order(&mut node, number, &[1, 2, 3])),
        "an answer was missed"
    );
    assert!(order(&mut node, next.end, &[1, 2, 3]));
}

/// Otherwise the client would open again with a higher number, and a session that its first request
/// opens in another undecided batch would be reported as decided.
#[test]
fn an_undecided_opening_outdates_no_other() {
    let (mut node, ..) = ahead();
    let (lower, higher) = (open(1, 20), open(1, 30));
    node.ask(&higher);
    node.receive(replica(0), &fast(4, &batch(&[&higher])));
    assert_eq!(node.replica.reached(), Seq(4));
    assert_eq!(answers(&node.ask(&lower)), []);
    assert_eq!(answers(&node.ask(&open(1, 5))).len(), 1, "a decided one outdates that");
}
