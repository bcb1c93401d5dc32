//! Restart from the journal: no vote is lost, and none is contradicted.

use bftfs_proto::Digest;
use bftfs_proto::auth::Signature;
use bftfs_proto::engine::{Input, Record, To};
use bftfs_proto::message::{Batch, Data, Decided, Message, Status, Tag, ViewChange, Vote};
use bftfs_proto::replica::{Replica, Setup};
use bftfs_proto::types::{ReplicaId, Seq, SessionId, SlotIndex, View, Wall};

use bftfs_state_memory::Memory;

use super::support::*;

fn status() -> Message {
    let (view, stable, executed) = (View(0), Seq(0), Seq(0));
    Message::Status(Status {
        view,
        active: true,
        suspects: false,
        recovery_bounds: None,
        stable,
        executed,
        slots: vec![],
    })
}

/// A view change that reports no votes.
fn change(by: u32, view: u64) -> ViewChange {
    ViewChange {
        replica: ReplicaId(by),
        view: View(view),
        stable: Seq(0),
        certificate: vec![],
        prepared: vec![],
        accepted: vec![],
        chosen: vec![],
        signature: Signature::NONE,
    }
}

#[test]
fn a_vote_from_before_a_crash_is_not_contradicted() {
    let (mut node, request) = (Node::new(1), open(1, 9));
    let first = batch(&[&request]);
    node.ask(&request);
    assert_eq!(node.propose(1, &first).len(), 2);
    let (mut node, outputs) = node.restart();
    assert_eq!(outputs, []);
    node.refuses(replica(0), &pre_prepare(1, &batch(&[])), "Conflict");
    node.refuses(replica(0), &pre_prepare(1, &first), "Stale");
    assert_eq!(
        node.receive(replica(2), &status()),
        [to_one(replica(2), prepare(1, &first), 0)],
        "the vote itself is not lost"
    );
    node.receive(replica(0), &prepare(1, &first));
    assert_eq!(
        node.receive(replica(3), &prepare(1, &first)),
        [prepared(1, &first), to_one(client(1), early(Tag::Open(9), opened()), 1)],
        "and the bodies are here"
    );
}

#[test]
fn a_restart_resends_the_commit_without_a_new_record() {
    let (mut node, request) = (Node::new(1), open(1, 9));
    let first = batch(&[&request]);
    node.ask(&request);
    node.propose(1, &first);
    assert_eq!(node.receive(replica(2), &prepare(1, &first)).len(), 2);
    let (mut node, outputs) = node.restart();
    assert_eq!(outputs, [to_one(client(1), early(Tag::Open(9), opened()), 0)]);
    assert_eq!(node.receive(replica(3), &prepare(1, &first)), [], "no second record");
    assert_eq!(
        node.receive(replica(2), &status()),
        [to_one(replica(2), prepare(1, &first), 0), to_one(replica(2), commit(1, &first), 0),]
    );
}

/// A primary that has proposed a request, and its batch.
fn proposer() -> (Node, Batch) {
    let (mut node, request) = (Node::new(0), open(1, 9));
    assert_ne!(node.ask(&request), []);
    (node, batch(&[&request]))
}

/// The views that the messages to all others leave for.
fn left_for(outputs: &[Out]) -> Vec<View> {
    let left = |out: &Out| match out {
        Out::Send(To::Replicas, Message::ViewChange(change), _) => Some(change.view),
        _ => None,
    };
    outputs.iter().filter_map(left).collect()
}

#[test]
fn a_primary_that_may_have_forgotten_proposals_leaves_its_view() {
    let (mut node, _) = proposer();
    // The proposal had been sent, but the batch was not durable.
    let lost = node.records.pop();
    assert!(matches!(lost, Some(Record::Accepted { .. })));
    let (mut node, outputs) = node.restart();
    assert_eq!(left_for(&outputs), [View(1)]);
    assert!(!node.ask(&open(1, 10)).iter().any(|out| matches!(out, Out::Send(..))));
}

#[test]
fn a_view_that_its_primary_has_left_is_over() {
    let leaves = |by| Message::ViewChange(change(by, 1).sign(&id(), &replica_signer(by)));
    let mut node = Node::new(2);
    assert_eq!(left_for(&node.receive(replica(3), &leaves(3))), [], "a backup alone");
    assert_eq!(left_for(&Node::new(2).receive(replica(0), &leaves(0))), [View(1)]);
}

#[test]
fn a_primary_that_stops_leaves_its_view() {
    let mut node = Node::new(0);
    assert_eq!(left_for(&node.input(Input::Stop)), [View(1)]);
    assert!(!node.replica.is_ready_to_stop(), "the next view has not begun");
    let mut node = Node::new(1);
    assert_eq!(left_for(&node.input(Input::Stop)), [], "a backup");
    assert!(node.replica.is_ready_to_stop());
}

#[test]
fn a_primary_that_has_proposed_nothing_continues_after_a_restart() {
    let (mut node, outputs) = Node::new(0).restart();
    assert_eq!(outputs, []);
    let request = open(1, 9);
    assert!(node.ask(&request).contains(&to_all(pre_prepare(1, &batch(&[&request])), 1)));
}

#[test]
fn reads_wait_until_prepared_batches_are_executed_again() {
    let mut node = Node::new(1);
    node.run_to(3);
    let state = node.replica.digest_from_scratch();
    // The present view has not prepared them: they may be undone.
    node.records.push(Record::View(View(1)));
    let (mut node, _) = node.restart();
    assert_eq!(node.replica.executed(), Seq(0));
    let batches = [batch(&[&open(1, 9)]), batch(&[&append(1, b"x")]), batch(&[&append(2, b"x")])];
    for (seq, batch) in (1..).zip(&batches) {
        node.declines_read(seq);
        let decided = Decided { batches: vec![(Seq(seq), batch.digest(&id()))] };
        node.receive(replica(2), &Message::Decided(decided.clone()));
        let outputs = node.receive(replica(3), &Message::Decided(decided));
        assert_eq!(answers(&outputs).len(), 1);
    }
    assert_eq!(node.replica.digest_from_scratch(), state);
    let answer = reply(Tag::Read(SessionId(1), 9), reading(b"xx", EPOCH + 5));
    let sent = [to_one(client(1), answer, 3)];
    assert_eq!(node.receive(client(1), &read(9, GET)), sent, "after the three decisions");
}

#[test]
fn batches_prepared_in_the_present_view_are_executed_after_a_restart() {
    let mut node = Node::new(1);
    node.run_to(3);
    let (mut node, outputs) = node.restart();
    assert_eq!((answers(&outputs).len(), node.replica.executed()), (3, Seq(0)));
    node.declines_read(8);
    node.commit_to(3);
    let answer = reply(Tag::Read(SessionId(1), 9), reading(b"xx", EPOCH + 5));
    assert_eq!(node.receive(client(1), &read(9, GET)), [to_one(client(1), answer, 0)]);
}

#[test]
fn a_signed_checkpoint_is_executed_again_without_votes() {
    // A new view may begin from the signed checkpoints of a quorum, and no replica votes again
    // below them.
    let mut node = Node::new(1);
    node.run_to(K + 1);
    let (node, _) = node.restart();
    assert_eq!(node.replica.executed(), Seq(K));
}

#[test]
fn batches_skipped_by_a_state_transfer_do_not_count_as_decided() {
    // The replica fetched the state at K, went on, signed a checkpoint, and lost the fetched state.
    let mut node = Node::new(1);
    node.run_to(K + 1);
    let later = |record: Record| match record {
        Record::Claimed(claim, _) => Record::Claimed(claim, Seq(K)),
        other => other,
    };
    let records = node.records.into_iter().map(later).collect();
    let (node, _) = Node::with_journal(1, 4, records);
    assert_eq!(node.replica.executed(), Seq(0), "only the votes of others show what was decided");
}

#[test]
fn votes_without_batches_are_valid_below_the_stable_checkpoint() {
    // The journal was truncated to the checkpoint of the lost superblock, but only in whole
    // segments.
    let root = root(K, Wall(EPOCH));
    let claims = (0..3).map(|by| claim(by, K, root.digest(&id()))).collect();
    let left = Record::Reaccepted(vote(2, &batch(&[])));
    let (node, _) = Node::with_journal(1, 4, vec![left, Record::Stable(claims, root)]);
    assert_eq!(node.replica.executed(), Seq(0), "the state must be fetched");
}

#[test]
fn a_replica_does_not_vote_where_its_votes_were_dropped() {
    let state = Digest([7; 32]);
    let certificate = [0, 2, 3].map(|by| claim(by, 2 * K, state)).to_vec();
    let root = root(2 * K, Wall(0));
    let journal = vec![Record::Stable(certificate.clone(), root)];
    let (mut backup, _) = Node::with_journal(1, 4, journal.clone());
    for seq in [1, K, 2 * K] {
        let outputs = backup.receive(replica(0), &pre_prepare(seq, &batch(&[])));
        assert_eq!(outputs, [], "it may have voted for another batch as {seq}");
    }
    let (mut primary, _) = Node::with_journal(0, 4, journal);
    let outputs = primary.ask(&open(1, 9));
    let proposed = |out: &Out| matches!(out, Out::Send(_, Message::PrePrepare(_), _));
    assert!(!outputs.iter().any(proposed), "it does not propose there either");
}

#[test]
fn a_contradictory_journal_is_refused() {
    let (one, other) = (batch(&[]), Batch { time: Wall(EPOCH + 7), ..batch(&[]) });
    let vote = |view, batch: &Batch| {
        let (view, batch) = (View(view), batch.clone());
        Record::Accepted { view, seq: Seq(1), batch, requests: vec![] }
    };
    let refused = |records: &[Record]| {
        let source = Memory::new();
        let setup =
            Setup { cluster: cluster(4), me: ReplicaId(1), signer: replica_signer(1), source };
        let replica = Replica::recover(setup, Appends, at(0), None, records.to_vec());
        replica.err().map(|contradiction| contradiction.to_string())
    };
    let unknown = "the journal contradicts itself: it has votes in a view that it does not know";
    assert_eq!(refused(&[vote(2, &one)]), Some(unknown.to_owned()));
    assert_eq!(refused(&[Record::View(View(2)), vote(2, &one)]), None);
    let lacking = "the journal contradicts itself: it lacks a batch that it votes for";
    let again = Vote { view: View(0), seq: Seq(1), digest: other.digest(&id()) };
    assert_eq!(refused(&[vote(0, &one), Record::Reaccepted(again)]), Some(lacking.to_owned()));
}

#[test]
fn a_cluster_of_one_executes_again_after_a_crash() {
    let mut node = Node::of(0, 1);
    let opened = node.ask(&open(1, 9));
    assert_eq!(answers(&opened).len(), 1);
    let last = node.ask(&append(1, b"x"));
    assert_eq!(last.last(), Some(&to_one(client(1), answer_x(), 4)));
    let (mut again, _) = Node::with_journal(0, 1, node.records);
    assert_eq!((again.replica.executed(), again.text()), (Seq(2), b"x".to_vec()));
    assert_eq!(answers(&again.ask(&append(1, b"x"))).len(), 1, "the answer was kept");
    assert_eq!(again.text(), b"x");
}

#[test]
fn a_cluster_of_one_executes_a_journal_longer_than_the_window() {
    let mut node = Node::of(0, 1);
    node.ask(&open(1, 9));
    let last = 6 * K;
    (1..last).for_each(|number| drop(node.ask(&append(number, b"x"))));
    assert_eq!(node.replica.executed(), Seq(last));
    // No checkpoint was written to disk.
    let (again, _) = Node::with_journal(0, 1, node.records);
    assert_eq!(again.replica.executed(), Seq(last));
}

fn answer_x() -> Message {
    let slot = SlotIndex(0);
    reply(Tag::Ordered(SessionId(1), slot, 1), result(b"x"))
}

#[test]
fn batches_above_the_window_are_executed_again() {
    let mut twin = Node::new(1);
    twin.run_to(L);
    let state = twin.replica.digest_from_scratch();
    // The replica fetched the state at L, executed one more batch, and crashed before the state was
    // stored.
    let root = |seq| root(seq, Wall(0));
    let certificate = |seq, state| [0, 2, 3].map(|by| claim(by, seq, state)).to_vec();
    let (request, later) = (append(L, b"x"), root(L + K));
    let learned =
        Record::Learned { seq: Seq(L + 1), batch: batch(&[&request]), requests: vec![request] };
    let records = vec![Record::Stable(certificate(L, state), root(L)), learned];
    let (mut node, _) = Node::with_journal(1, 4, records);
    // The others have gone on, but enough of them still have the batches.
    let proof = certificate(L + K, later.digest(&id()));
    node.receive(replica(2), &Message::Data(Data::Stable(proof, later)));
    for seq in 1..=L {
        let request = if seq == 1 { open(1, 9) } else { append(seq - 1, b"x") };
        let batch = batch(&[&request]);
        node.ask(&request);
        let decided = Decided { batches: vec![(Seq(seq), batch.digest(&id()))] };
        node.receive(replica(2), &Message::Decided(decided.clone()));
        node.receive(replica(3), &Message::Decided(decided));
        node.receive(replica(2), &Message::Data(Data::Batch(batch)));
    }
    assert_eq!(node.replica.executed(), Seq(L + 1));
}
