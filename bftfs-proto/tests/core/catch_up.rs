//! STATUS, DECIDED, and fetching by digest.

use bftfs_proto::Digest;
use bftfs_proto::config::{PIPELINE_BATCHES, STATUS_BUSY_NANOS};
use bftfs_proto::engine::{Record, To};
use bftfs_proto::message::{Answer, Data, Fetch, Message, SlotStatus, Status, Tag};
use bftfs_proto::types::{Seq, SessionId, View};

use super::support::*;

fn status(executed: u64, slots: &[SlotStatus]) -> Message {
    let (view, stable, executed) = (View(0), Seq(0), Seq(executed));
    Message::Status(Status {
        view,
        active: true,
        suspects: false,
        recovery_bounds: None,
        stable,
        executed,
        slots: slots.to_vec(),
    })
}

#[test]
fn claims_of_w_replicas_decide_a_batch() {
    let (mut node, request) = (Node::new(1), open(1, 9));
    let batch = batch(&[&request]);
    node.ask(&request);
    assert_eq!(node.receive(replica(2), &decided(1, &batch)), []);
    assert_eq!(node.receive(replica(2), &decided(1, &batch)), [], "each replica counts once");
    assert_eq!(node.replica.decided(Seq(1)), None);
    assert_eq!(node.receive(replica(3), &decided(1, &batch)), []);
    assert_eq!(node.replica.decided(Seq(1)), Some(batch.digest(&id())));
    let wanted = Message::Fetch(vec![Fetch::Batch(batch.digest(&id()))]);
    assert_eq!(node.tick(), [to_one(replica(2), wanted, 0)]);
    let learned =
        Record::Learned { seq: Seq(1), batch: batch.clone(), requests: vec![request.clone()] };
    assert_eq!(
        node.receive(replica(2), &Message::Data(Data::Batch(batch))),
        [
            Out::Append(learned),
            to_one(client(1), reply(Tag::Open(9), Answer::Opened(SessionId(1))), 1),
        ]
    );
}

#[test]
fn a_claim_counts_as_the_commit_of_its_sender() {
    let (mut node, nothing) = (Node::new(1), batch(&[]));
    node.propose(1, &nothing);
    node.receive(replica(2), &prepare(1, &nothing));
    node.receive(replica(0), &commit(1, &nothing));
    node.receive(replica(0), &decided(1, &nothing));
    assert_eq!(node.replica.decided(Seq(1)), None, "each replica counts once");
    node.receive(replica(0), &decided(1, &batch(&[&open(1, 8)])));
    node.receive(replica(3), &decided(1, &batch(&[&open(1, 9)])));
    assert_eq!(node.replica.decided(Seq(1)), None, "these are other batches");
    node.receive(replica(2), &decided(1, &nothing));
    assert_eq!(node.replica.executed(), Seq(1));
}

#[test]
fn the_contents_of_several_decided_batches_are_fetched_at_once() {
    let mut node = Node::new(1);
    let batches: Vec<_> = (1..=L).map(|nonce| batch(&[&open(1, nonce)])).collect();
    for (seq, batch) in (1..).zip(&batches) {
        node.receive(replica(2), &decided(seq, batch));
        node.receive(replica(3), &decided(seq, batch));
    }
    assert_eq!(fetches(node.tick()).len() as u64, PIPELINE_BATCHES, "batches");
    for batch in batches {
        node.receive(replica(2), &Message::Data(Data::Batch(batch)));
    }
    assert_eq!(fetches(node.tick()).len() as u64, PIPELINE_BATCHES, "their requests");
}

#[test]
fn a_proposed_request_is_fetched_from_the_primary_first() {
    let (mut node, request) = (Node::new(1), open(1, 9));
    node.receive(replica(0), &pre_prepare(1, &batch(&[&request])));
    let wanted = Message::Fetch(vec![Fetch::Request(request.digest(&id()))]);
    let mut asked = Vec::new();
    while asked.len() < 4 {
        asked.extend(node.tick().into_iter().filter_map(|out| match out {
            Out::Send(To::One(to), message, _) if message == wanted => Some(to),
            _ => None,
        }));
    }
    assert_eq!(asked, [replica(0), replica(2), replica(3), replica(0)]);
}

#[test]
fn a_request_is_not_fetched_again_before_a_distant_replica_can_answer() {
    let mut node = Node::new(1);
    let far = [0, 2, 3].map(|id| (bftfs_proto::types::ReplicaId(id), 200_000_000));
    node.input(bftfs_proto::engine::Input::RoundTrips(far.into()));
    node.receive(replica(0), &pre_prepare(1, &batch(&[&open(1, 9)])));
    let mut asked_at = || {
        while fetches(node.tick()).is_empty() {}
        node.now.mono.0 / 1_000_000
    };
    assert_eq!([asked_at(), asked_at()], [20, 420]);
}

#[test]
fn an_unsigned_request_of_an_accepted_batch_is_kept() {
    // The client may have sent a valid signature only to the primary, whose disk may be lost.
    let (mut node, request) = (Node::new(1), open(1, 9));
    let mut forged = request.clone();
    forged.signature = open(2, 9).signature;
    node.ask(&forged);
    node.receive(replica(0), &pre_prepare(1, &batch(&[&request])));
    (0..20).for_each(|_| drop(node.tick()));
    assert_eq!(node.rejects(), [("Signature".to_owned(), 1)], "the signature was verified");
    let wanted = Message::Fetch(vec![Fetch::Request(request.digest(&id()))]);
    let data = Message::Data(Data::Request(forged));
    assert_eq!(node.receive(replica(2), &wanted), [to_one(replica(2), data, 1)]);
}

#[test]
fn different_claims_decide_nothing() {
    let mut node = Node::new(1);
    assert_eq!(node.receive(replica(2), &decided(1, &batch(&[]))), []);
    assert_eq!(node.receive(replica(3), &decided(1, &batch(&[&open(1, 9)]))), []);
    assert_eq!(node.replica.decided(Seq(1)), None);
}

#[test]
fn claims_outside_the_watermarks_are_refused() {
    let mut node = Node::new(1);
    node.refuses(replica(2), &decided(L + 1, &batch(&[])), "Watermark");
    node.refuses(replica(2), &decided(u64::MAX, &batch(&[])), "Watermark");
}

#[test]
fn a_forwarded_request_needs_a_valid_signature() {
    let (mut node, request) = (Node::new(1), open(1, 9));
    node.receive(replica(0), &pre_prepare(1, &batch(&[&request])));
    let mut forged = request.clone();
    forged.signature = open(2, 9).signature;
    node.refuses(replica(2), &Message::Data(Data::Request(forged)), "Signature");
    let out = node.receive(replica(2), &Message::Data(Data::Request(request.clone())));
    let batch = batch(&[&request]);
    assert_eq!(out, [accepted(1, &batch, &[&request]), to_all(prepare(1, &batch), 1)]);
}

#[test]
fn a_request_of_a_decided_batch_needs_no_signature() {
    // The client may have sent the request to the others with an invalid signature, which only the
    // primary checks.
    let (mut node, mut request) = (Node::new(1), open(1, 9));
    let batch = batch(&[&request]);
    node.receive(replica(2), &decided(1, &batch));
    node.receive(replica(3), &decided(1, &batch));
    assert_eq!(node.receive(replica(2), &Message::Data(Data::Batch(batch))), []);
    request.signature = open(2, 9).signature;
    node.receive(replica(2), &Message::Data(Data::Request(request)));
    assert_eq!(node.replica.executed(), Seq(1));
}

#[test]
fn content_that_was_not_fetched_is_refused() {
    let mut node = Node::new(1);
    let block = Data::Block(Digest::of(b"block"), b"block"[..].into());
    for data in [Data::Request(open(1, 9)), Data::Batch(batch(&[])), block] {
        node.refuses(replica(2), &Message::Data(data), "Unasked");
    }
}

#[test]
fn content_is_sent_by_its_digest() {
    let (mut node, request) = (Node::new(1), open(1, 9));
    let batch = batch(&[&request]);
    node.order(1, &[&request]);
    let block = Digest::of(b"block");
    let wanted = vec![
        Fetch::Request(request.digest(&id())),
        Fetch::Request(block),
        Fetch::Batch(batch.digest(&id())),
        Fetch::Batch(block),
        Fetch::Stable(Seq(K)),
        Fetch::Block(block),
    ];
    assert_eq!(
        node.receive(replica(3), &Message::Fetch(wanted)),
        [
            to_one(replica(3), Message::Data(Data::Request(request)), 2),
            to_one(replica(3), Message::Data(Data::Batch(batch)), 2),
            Out::Serve(replica(3), block),
        ]
    );
}

#[test]
fn a_replica_that_lags_is_sent_what_it_missed() {
    let mut node = Node::new(1);
    node.order(1, &[&open(1, 9)]);
    let batch = batch(&[&open(1, 9)]);
    let (after, to) = (2, replica(3));
    assert_eq!(
        node.receive(replica(3), &status(0, &[])),
        [
            to_one(to, decided(1, &batch), after),
            to_one(to, prepare(1, &batch), after),
            to_one(to, commit(1, &batch), after),
        ]
    );
    assert_eq!(
        node.receive(replica(2), &status(0, &[SlotStatus::Prepared])),
        [
            to_one(replica(2), decided(1, &batch), after),
            to_one(replica(2), commit(1, &batch), after),
        ]
    );
    assert_eq!(node.receive(replica(0), &status(1, &[])), [], "nothing is missing");
}

#[test]
fn a_primary_resends_its_proposal() {
    let (mut node, request) = (Node::new(0), open(1, 9));
    node.ask(&request);
    assert_eq!(
        node.receive(replica(3), &status(0, &[SlotStatus::Empty])),
        [
            to_one(replica(3), pre_prepare(1, &batch(&[&request])), 2),
            to_one(replica(3), prepare(1, &batch(&[&request])), 2),
        ]
    );
}

#[test]
fn a_status_is_answered_once_in_a_period() {
    let mut node = Node::new(1);
    node.order(1, &[&open(1, 9)]);
    assert_ne!(node.receive(replica(3), &status(0, &[])), []);
    node.refuses(replica(3), &status(0, &[]), "Quota");
    node.now = at(STATUS_BUSY_NANOS);
    assert_ne!(node.receive(replica(3), &status(0, &[])), []);
}

#[test]
fn a_status_with_the_highest_sequence_numbers_is_harmless() {
    let mut node = Node::new(1);
    node.order(1, &[&open(1, 9)]);
    assert_eq!(node.receive(replica(3), &status(u64::MAX, &[SlotStatus::Empty])), []);
}
