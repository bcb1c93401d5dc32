//! Checkpoints, their stability and their certificates.

use bftfs_proto::Digest;
use bftfs_proto::engine::{Input, Record};
use bftfs_proto::message::{Checkpoint, Data, Decided, Fetch, Message, StateRoot};
use bftfs_proto::types::{Seq, View};
use bftfs_state::Source as _;

use super::support::*;

fn signed_claim(by: u32, seq: u64, state: Digest) -> Message {
    Message::Checkpoint(claim(by, seq, state))
}

/// Backup 1 after its first checkpoint, the digest of the state, and the outputs so far.
fn at_checkpoint() -> (Node, Digest, Vec<Out>) {
    let mut node = Node::new(1);
    let outputs = node.run_to(K);
    let state = node.replica.digest_from_scratch();
    (node, state, outputs)
}

/// A stable checkpoint: the parts of its digest, and its certificate.
fn stable_root() -> (StateRoot, Digest) {
    let (mut node, state, _) = at_checkpoint();
    node.receive(replica(2), &signed_claim(2, K, state));
    node.receive(replica(3), &signed_claim(3, K, state));
    let root = |record: &Record| match record {
        Record::Stable(_, root) => Some(*root),
        _ => None,
    };
    (node.records.iter().find_map(root).expect("a stable checkpoint"), state)
}

#[test]
fn a_replica_signs_a_checkpoint_every_k_batches() {
    let (_, state, outputs) = at_checkpoint();
    let claim = claim(1, K, state);
    let record = Out::Append(Record::Claimed(claim.clone(), Seq(0)));
    let sent = to_all(Message::Checkpoint(claim), 2 * K + 1);
    let outputs: Vec<Out> = outputs.iter().skip_while(|out| **out != record).cloned().collect();
    assert!(outputs.starts_with(&[record, sent]), "{outputs:?}");
    let stored = outputs.iter().any(|out| matches!(out, Out::Checkpoint(_)));
    assert!(!stored, "the state is written once it is stable");
}

#[test]
fn a_checkpoint_with_an_invalid_signature_is_refused() {
    let (mut node, state, _) = at_checkpoint();
    let forged = Checkpoint { state, ..claim(2, K, Digest::ZERO) };
    node.refuses(replica(2), &Message::Checkpoint(forged), "Signature");
}

#[test]
fn a_checkpoint_that_is_not_at_a_multiple_of_k_is_refused() {
    Node::new(1).refuses(replica(2), &signed_claim(2, K + 1, Digest::ZERO), "Watermark");
}

#[test]
fn q_matching_checkpoints_are_stable_and_truncate_the_log() {
    let (mut node, state, _) = at_checkpoint();
    assert_eq!(node.receive(replica(2), &signed_claim(2, K, state)), []);
    assert_eq!(
        node.receive(replica(2), &signed_claim(2, K, state)),
        [],
        "each replica counts once"
    );
    assert_eq!(node.replica.status().last_stable, 0);
    let outputs = node.receive(replica(3), &signed_claim(3, K, state));
    let certificate = [1, 2, 3].map(|by| claim(by, K, state)).to_vec();
    let [Out::Append(stable @ Record::Stable(proof, root)), Out::Checkpoint(Seq(K))] = &outputs[..]
    else {
        panic!("one record, and the state to store: {outputs:?}")
    };
    assert_eq!((proof, root.digest(&id())), (&certificate, state));
    assert_eq!(node.replica.status().last_stable, K);
    assert_eq!(node.replica.decided(Seq(K)), None, "it left the log");
    node.refuses(replica(2), &prepare(K, &batch(&[])), "Watermark");
    node.refuses(replica(0), &signed_claim(0, K, state), "Stale");
    assert_eq!(
        node.input(Input::CheckpointDurable(Seq(K))),
        [Out::Append(Record::View(View(0))), Out::Append(stable.clone()), Out::Truncate(Seq(K))],
        "the journal is cut when the checkpoint is on disk too"
    );
}

#[test]
fn different_checkpoints_are_not_stable() {
    let (mut node, state, _) = at_checkpoint();
    assert_eq!(node.receive(replica(2), &signed_claim(2, K, Digest::ZERO)), []);
    assert_eq!(node.receive(replica(3), &signed_claim(3, K, state)), []);
    assert_eq!(node.replica.status().last_stable, 0);
}

#[test]
fn a_replica_whose_state_differs_from_a_quorum_stops() {
    let (mut node, _, _) = at_checkpoint();
    for by in [0, 2, 3] {
        assert_eq!(node.receive(replica(by), &signed_claim(by, K, Digest::ZERO)), []);
    }
    assert!(node.replica.status().diverged);
    assert_eq!(node.replica.poll_timeout(), None, "it has no timer");
    assert_eq!(node.ask(&append(1, b"x")), [], "it does not send what was kept either");
}

#[test]
fn a_replica_that_stops_drops_its_pending_outputs() {
    let mut node = Node::new(1);
    node.run_to(K - 1);
    for by in [0, 2, 3] {
        node.receive(replica(by), &signed_claim(by, K, Digest::ZERO));
    }
    let (last, next) = (append(K - 1, b"x"), append(K, b"x"));
    for (seq, request) in [(K + 1, &next), (K, &last)] {
        let batch = batch(&[request]);
        node.ask(request);
        node.propose(seq, &batch);
        node.receive(replica(2), &prepare(seq, &batch));
        node.receive(replica(0), &commit(seq, &batch));
        let outputs = node.receive(replica(2), &commit(seq, &batch));
        assert_eq!(outputs, [], "it sends neither the next batch nor replies");
    }
    assert!(node.replica.status().diverged);
    assert_eq!(node.replica.executed(), Seq(K), "it executes nothing more");
}

#[test]
fn a_window_above_the_stable_checkpoint_is_open() {
    let (mut node, state, _) = at_checkpoint();
    node.refuses(replica(0), &pre_prepare(L + 1, &batch(&[])), "Watermark");
    node.receive(replica(2), &signed_claim(2, K, state));
    node.receive(replica(3), &signed_claim(3, K, state));
    let refused = node.rejects();
    node.receive(replica(0), &pre_prepare(L + 1, &batch(&[])));
    assert_eq!(node.rejects(), refused);
    node.refuses(replica(0), &pre_prepare(K + L + 1, &batch(&[])), "Watermark");
}

#[test]
fn a_proposal_that_was_too_far_ahead_is_accepted_after_a_leap_to_a_checkpoint() {
    let nothing = batch(&[]);
    let mut ahead = Node::new(1);
    (1..=K).for_each(|seq| drop(ahead.order(seq, &[])));
    let state = ahead.replica.digest_from_scratch();
    let mut node = Node::new(1);
    (1..=K).for_each(|seq| drop(node.receive(replica(0), &pre_prepare(seq, &nothing))));
    assert_eq!(node.receive(replica(0), &pre_prepare(K + 1, &nothing)), [], "too far ahead");
    [0, 3].iter().for_each(|by| drop(node.receive(replica(*by), &signed_claim(*by, K, state))));
    let batches = (1..=K).map(|seq| (Seq(seq), nothing.digest(&id()))).collect();
    let decided = Message::Decided(Decided { batches });
    node.receive(replica(0), &decided);
    let outputs = node.receive(replica(3), &decided);
    assert!(outputs.iter().any(|out| matches!(out, Out::Append(Record::Stable(..)))));
    let vote = prepare(K + 1, &nothing);
    assert!(outputs.iter().any(|out| matches!(out, Out::Send(_, sent, _) if *sent == vote)));
}

#[test]
fn a_certificate_needs_q_signatures_of_distinct_replicas_over_its_root() {
    let (root, state) = stable_root();
    let mut node = Node::new(1);
    let mut refuses = |certificate: &[Checkpoint], root, why| {
        node.refuses(replica(2), &Message::Data(Data::Stable(certificate.to_vec(), root)), why);
    };
    let good = [0, 2, 3].map(|by| claim(by, K, state));
    let [zero, two, three] = good.clone();
    refuses(&[zero.clone(), two.clone(), two.clone()], root, "Signature");
    refuses(&good[..2], root, "Signature");
    refuses(&[], root, "Shape");
    let forged = Checkpoint { signature: two.signature, ..three };
    refuses(&[zero.clone(), two.clone(), forged], root, "Signature");
    let other = claim(3, K, Digest::ZERO);
    refuses(&[zero.clone(), two.clone(), other], root, "Signature");
    let unknown = claim(4, K, state);
    refuses(&[zero, two, unknown], root, "Signature");
    refuses(&good, StateRoot { sessions: Digest::ZERO, ..root }, "Hash");
    refuses(&good, StateRoot { seq: Seq(u64::MAX), ..root }, "Hash");
}

#[test]
fn a_replica_behind_the_stable_checkpoint_fetches_the_state() {
    let (root, state) = stable_root();
    let mut node = Node::new(1);
    let certificate = [0, 2, 3].map(|by| claim(by, K, state)).to_vec();
    let stable = Message::Data(Data::Stable(certificate, root));
    assert_eq!(node.receive(replica(2), &stable), [], "its log may still lead there");
    let asked = (0..3).find_map(|_| Some(fetches(node.tick())).filter(|f| !f.is_empty()));
    assert_eq!(asked, Some(vec![Fetch::Stable(Seq(K))]));
    node.receive(replica(2), &stable);
    assert!(node.replica.status().transferring);
    let mut roots = vec![Fetch::Block(root.sessions), Fetch::Block(root.service)];
    roots.sort_unstable();
    let mut asked = fetches(node.tick());
    asked.sort_unstable();
    assert_eq!(asked, roots);
    let lie = Data::Block(root.service, b"another"[..].into());
    node.refuses(replica(2), &Message::Data(lie), "Hash");
    assert_eq!(node.replica.executed(), Seq(0));
}

/// Shows `node` the stable checkpoint, and waits until it asks for it. Returns the answer.
fn lags(node: &mut Node) -> Message {
    let (root, state) = stable_root();
    let certificate = [0, 2, 3].map(|by| claim(by, K, state)).to_vec();
    let stable = Message::Data(Data::Stable(certificate, root));
    node.receive(replica(2), &stable);
    assert!((0..20).any(|_| fetches(node.tick()).contains(&Fetch::Stable(Seq(K)))));
    stable
}

fn has_caught_up(node: &mut Node) {
    let status = node.replica.status();
    assert_eq!((status.last_stable, status.transferring), (K, false));
    assert_eq!(fetches((0..20).flat_map(|_| node.tick()).collect()), []);
}

#[test]
fn a_transfer_is_given_up_when_the_log_leads_to_its_state() {
    let mut node = Node::new(1);
    node.run_to(K - 2);
    let stable = lags(&mut node);
    node.receive(replica(2), &stable);
    node.order_only(K - 1, &[&append(K - 2, b"x")]);
    assert!(node.replica.is_transferring(), "the others may have dropped the last batch");
    node.order(K, &[&append(K - 1, b"x")]);
    has_caught_up(&mut node);
}

#[test]
fn a_checkpoint_is_not_fetched_once_it_is_reached() {
    let mut node = Node::new(1);
    lags(&mut node);
    node.run_to(K);
    has_caught_up(&mut node);
}

#[test]
fn a_batch_is_not_fetched_once_a_fetched_state_contains_it() {
    let (mut source, state, _) = at_checkpoint();
    let mut node = Node::new(1);
    for other in [2, 3] {
        source.receive(replica(other), &signed_claim(other, K, state));
        node.receive(replica(other), &decided(1, &batch(&[&open(1, 9)])));
    }
    let stable = lags(&mut node);
    node.receive(replica(2), &stable);
    for what in fetches(node.tick()) {
        if let Fetch::Block(digest) = what {
            let block = Data::Block(digest, source.blocks.get(&digest).expect("of its state"));
            node.receive(replica(2), &Message::Data(block));
        }
    }
    has_caught_up(&mut node);
}
