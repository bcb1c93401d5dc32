//! Suspicion, VIEW-CHANGE, NEW-VIEW, and how a new view begins.

use bftfs_proto::Digest;
use bftfs_proto::auth::Signature;
use bftfs_proto::config::{EPOCH_VIEWS, TIME_BOUND_NANOS, VIEW_TIMEOUT_NANOS};
use bftfs_proto::engine::{Input, Record};
use bftfs_proto::message::{
    Batch, Checkpoint, Data, Fetch, Message, NewView, PrePrepare, Status, ViewChange, Vote,
};
use bftfs_proto::types::{ReplicaId, Seq, View, Wall};

use super::support::*;

pub(super) fn status(view: u64, active: bool, suspects: bool) -> Message {
    let (view, stable, executed) = (View(view), Seq(0), Seq(0));
    Message::Status(Status {
        view,
        active,
        suspects,
        recovery_bounds: None,
        stable,
        executed,
        slots: vec![],
    })
}

pub(super) fn testimony(view: u64, seq: u64, digest: Digest) -> Vote {
    Vote { view: View(view), seq: Seq(seq), digest }
}

/// A view change of `replica` with these sets P and Q.
pub(super) fn change(replica: u32, view: u64, prepared: &[Vote], accepted: &[Vote]) -> ViewChange {
    let change = ViewChange {
        replica: ReplicaId(replica),
        view: View(view),
        stable: Seq(0),
        certificate: vec![],
        prepared: prepared.to_vec(),
        accepted: accepted.to_vec(),
        chosen: vec![],
        signature: Signature::NONE,
    };
    change.sign(&id(), &replica_signer(replica))
}

pub(super) fn new_view(view: u64, changes: Vec<ViewChange>, chosen: Vec<Digest>) -> NewView {
    let view = View(view);
    let new_view = NewView { view, changes, stable: Seq(0), chosen, signature: Signature::NONE };
    let primary = u32::try_from(view.0 % 4).expect("one of four");
    new_view.sign(&id(), &replica_signer(primary))
}

/// The view changes and new views among `outputs`.
fn summary(outputs: &[Out]) -> Vec<String> {
    let word = |out: &Out| match out {
        Out::Append(Record::View(view)) => Some(format!("promises {view:?}")),
        Out::Append(Record::NewView(new_view)) => Some(format!("begins {:?}", new_view.view)),
        Out::Send(_, Message::ViewChange(change), after) => {
            Some(format!("leaves for {:?} after {after:?}", change.view))
        }
        Out::Send(_, Message::NewView(new_view), after) => {
            Some(format!("announces {:?} after {after:?}", new_view.view))
        }
        Out::Send(_, Message::Status(status), _) if status.suspects => Some("suspects".into()),
        _ => None,
    };
    outputs.iter().filter_map(word).collect()
}

/// Backup 1 with a request that is not ordered, when its timeout expires.
fn impatient() -> (Node, Vec<Out>) {
    let mut node = Node::new(1);
    node.ask(&open(1, 9));
    let mut outputs = Vec::new();
    while node.now.mono.0 < VIEW_TIMEOUT_NANOS {
        outputs = node.tick();
    }
    (node, outputs)
}

pub(super) fn null() -> Digest {
    Batch::null().digest(&id())
}

#[test]
fn a_replica_that_suspects_its_primary_continues_in_the_view() {
    let (mut node, outputs) = impatient();
    assert_eq!(summary(&outputs), ["suspects"]);
    assert_eq!(node.now.mono.0, VIEW_TIMEOUT_NANOS);
    let batch = batch(&[&open(1, 9)]);
    assert_eq!(node.receive(replica(0), &pre_prepare(1, &batch)).len(), 2, "it still prepares");
}

#[test]
fn the_view_changes_when_w_replicas_suspect_the_primary() {
    let mut node = Node::new(2);
    assert_eq!(summary(&node.receive(replica(1), &status(0, true, true))), [""; 0]);
    assert_eq!(summary(&node.receive(replica(1), &status(0, true, true))), [""; 0], "still one");
    assert_eq!(
        summary(&node.receive(replica(3), &status(0, true, true))),
        ["promises v1", "leaves for v1 after lsn 1"],
        "the promise is durable first"
    );
}

#[test]
fn a_primary_that_is_gone_is_suspected_early() {
    let suspected_at = |answers_again: bool| {
        let mut node = Node::new(1);
        node.input(Input::Silent(ReplicaId(0)));
        node.ask(&open(1, 9));
        if answers_again {
            node.receive(replica(0), &status(0, true, false));
        }
        while summary(&node.tick()) != ["suspects"] {}
        node.now.mono.0
    };
    assert_eq!(suspected_at(true), VIEW_TIMEOUT_NANOS);
    assert_eq!(suspected_at(false), 100_000_000, "when a live one would be reminded");
}

#[test]
fn the_view_timeout_follows_the_round_trip_of_a_quorum() {
    const MILLI: u64 = 1_000_000;
    let suspected_after = |millis: &[u64]| {
        let mut node = Node::new(1);
        let others = [0, 2, 3].map(ReplicaId).into_iter().zip(millis.iter().map(|it| it * MILLI));
        node.input(Input::RoundTrips(others.collect()));
        node.ask(&open(1, 9));
        let mut forwarded = 0;
        loop {
            let outputs = node.tick();
            let is_request = |out: &&Out| matches!(out, Out::Send(_, Message::Data(_), _));
            forwarded += outputs.iter().filter(is_request).count();
            if summary(&outputs) == ["suspects"] {
                return (node.now.mono.0 / MILLI, forwarded);
            }
        }
    };
    let near = suspected_after(&[1, 1, 1]);
    assert_eq!(near.0, 500);
    assert_eq!(suspected_after(&[9000, 1, 1]), near, "a faulty primary gains no time");
    assert_eq!(suspected_after(&[9000, 1]), near, "nor while a link is down");
    assert_eq!(suspected_after(&[300, 200, 10]), (3200, 8), "one copy in two round trips");
    assert_eq!(suspected_after(&[9000, 9000, 9000]).0, 16_000);
}

#[test]
fn the_view_timeout_doubles_once_w_primaries_have_not_begun_their_views() {
    let mut node = Node::new(0);
    // It passes through views 4 and 8 without waiting: those are its own, which it would begin.
    let waited = [1, 2, 3, 5, 6, 7, 9].map(|view| {
        let since = node.now.mono.0;
        for by in [1, 2] {
            node.receive(replica(by), &Message::ViewChange(change(by, view, &[], &[])));
        }
        while !summary(&node.tick()).contains(&"suspects".into()) {}
        (node.now.mono.0 - since) / 1_000_000
    });
    assert_eq!(waited, [1000, 1000, 2000, 4000, 8000, 16_000, 16_000]);
}

#[test]
fn a_primary_that_falls_silent_is_suspected_for_what_has_waited_already() {
    let silent_after = |millis: u64| {
        let mut node = Node::new(1);
        node.ask(&open(1, 9));
        node.now = at(millis * 1_000_000);
        summary(&node.input(Input::Silent(ReplicaId(0)))).join(", ")
    };
    assert_eq!(silent_after(99), "", "it may be late");
    assert_eq!(silent_after(101), "suspects", "before the next STATUS");
}

#[test]
fn a_new_view_right_after_its_primarys_view_change_is_accepted() {
    let mut node = Node::new(2);
    let changes: Vec<ViewChange> = [0, 1, 3].map(|by| change(by, 1, &[], &[])).into();
    node.receive(replica(1), &Message::ViewChange(changes[1].clone()));
    let outputs = node.receive(replica(1), &Message::NewView(new_view(1, changes, vec![])));
    assert_eq!(summary(&outputs), ["begins v1"]);
}

#[test]
fn a_suspicion_can_be_withdrawn() {
    let mut node = Node::new(2);
    node.receive(replica(1), &status(0, true, true));
    node.receive(replica(1), &status(0, true, false));
    assert_eq!(summary(&node.receive(replica(3), &status(0, true, true))), [""; 0]);
}

#[test]
fn a_request_with_an_invalid_signature_does_not_depose_the_primary() {
    let (mut node, mut request) = (Node::new(1), open(1, 9));
    request.signature = open(1, 10).signature;
    node.ask(&request);
    for _ in 0..20 {
        assert_eq!(summary(&node.tick()), [""; 0]);
    }
    assert_eq!(node.rejects(), [("Signature".into(), 1)]);
}

#[test]
fn a_request_older_than_its_slots_last_is_not_awaited() {
    let mut node = Node::new(1);
    node.run_to(3);
    node.ask(&append(1, b"another"));
    assert_eq!(node.replica.status().waiting, 1);
    while node.now.mono.0 < 2 * VIEW_TIMEOUT_NANOS {
        assert_eq!(summary(&node.tick()), [""; 0]);
    }
    assert_eq!(node.replica.status().waiting, 0);
}

#[test]
fn a_waiting_request_is_forwarded_to_the_primary() {
    let mut node = Node::new(1);
    node.ask(&open(1, 9));
    let relayed =
        |out: &Out| *out == to_one(replica(0), Message::Data(Data::Request(open(1, 9))), 0);
    let outputs: Vec<Out> = (0..4).flat_map(|_| node.tick()).collect();
    assert!(outputs.iter().any(relayed), "{outputs:?}");
    let mut primary = Node::new(0);
    let out = primary.receive(replica(1), &Message::Data(Data::Request(open(1, 9))));
    assert_eq!(out.len(), 4, "it is ordered");
}

/// The requests that a backup forwards to its primary.
fn shown(outputs: &[Out]) -> usize {
    let is_body = |out: &&Out| matches!(out, Out::Send(_, Message::Data(Data::Request(_)), _));
    outputs.iter().filter(is_body).count()
}

#[test]
fn requests_of_an_overlooked_client_are_forwarded_at_once() {
    let mut node = Node::new(1);
    assert_eq!(shown(&node.ask(&open(1, 9))), 0, "the primary receives it from the client");
    let late: usize = (0..4).map(|_| shown(&node.tick())).sum();
    assert!(late > 0, "it has waited");
    assert_eq!(shown(&node.ask(&open(1, 10))), 1, "the next request does not wait");
    assert_eq!(shown(&node.ask(&open(2, 9))), 0, "other clients are not affected");
    let mut forged = open(1, 11);
    forged.signature = open(1, 12).signature;
    assert_eq!(
        shown(&node.ask(&forged)),
        0,
        "a request with an invalid signature is not forwarded"
    );
}

#[test]
fn a_client_that_waits_for_a_full_pipeline_is_not_overlooked() {
    let mut node = Node::new(1);
    for (seq, nonce) in (1..).zip(9..13) {
        let request = open(2, nonce);
        node.ask(&request);
        node.receive(replica(0), &pre_prepare(seq, &batch(&[&request])));
    }
    node.ask(&open(1, 9));
    let late: usize = (0..4).map(|_| shown(&node.tick())).sum();
    assert!(late > 0, "it has waited");
    assert_eq!(shown(&node.ask(&open(1, 10))), 0);
}

/// A node whose primary lets each request of a client wait although it is idle, and whether the
/// node suspects it.
fn suspects_after_waits_of(wait: u64) -> bool {
    let mut node = Node::new(1);
    node.now = at(3_000_000_000);
    (1..60).any(|seq| {
        let request = if seq == 1 { open(1, 9) } else { append(seq - 1, b"x") };
        node.ask(&request);
        let until = node.now.mono.0 + wait;
        while node.replica.poll_timeout().is_some_and(|due| due.0 < until) {
            if summary(&node.tick()).contains(&"suspects".into()) {
                return true;
            }
        }
        node.now = at(until);
        node.order_on(seq, &[&request]);
        false
    })
}

#[test]
fn a_primary_that_delays_requests_below_the_timeout_is_suspected() {
    assert!(suspects_after_waits_of(101_000_000));
    assert!(!suspects_after_waits_of(100_000_000));
}

#[test]
fn forwarded_requests_are_refused_after_a_few_forged_ones() {
    let mut primary = Node::new(0);
    for nonce in 10..40 {
        let mut forged = open(1, nonce);
        forged.signature = open(1, nonce + 1).signature;
        primary.receive(replica(1), &Message::Data(Data::Request(forged)));
    }
    assert_eq!(primary.rejects(), [("Quota".into(), 14), ("Signature".into(), 16)]);
    for nonce in 10..40 {
        primary.receive(replica(2), &Message::Data(Data::Request(open(1, nonce))));
    }
    assert_eq!(primary.rejects()[0], ("Quota".into(), 14), "valid requests are not limited");
}

#[test]
fn a_primary_that_proposes_invalid_times_is_suspected_at_once() {
    let mut node = Node::new(1);
    let mut bad = batch(&[]);
    bad.time = Wall(node.now.wall.0 + TIME_BOUND_NANOS + 1);
    assert_eq!(summary(&node.receive(replica(0), &pre_prepare(1, &bad))), ["suspects"]);
    let later = node.now.mono.0 + 1_500_000_000;
    let mut suspects = true;
    while node.now.mono.0 < later {
        suspects = node
            .tick()
            .iter()
            .any(|out| matches!(out, Out::Send(_, Message::Status(status), _) if status.suspects));
    }
    assert!(!suspects, "it may have been this replica's clock");
}

#[test]
fn a_forwarded_request_replaces_one_with_an_invalid_signature() {
    let (mut primary, good) = (Node::new(0), open(1, 9));
    // The pipeline is full, so the client's requests must wait.
    (10..14).for_each(|nonce| assert_ne!(primary.ask(&open(2, nonce)), []));
    let mut bad = good.clone();
    bad.signature = open(1, 10).signature;
    assert_eq!(primary.ask(&bad), []);
    primary.receive(replica(1), &Message::Data(Data::Request(good.clone())));
    let fetched =
        primary.receive(replica(2), &Message::Fetch(vec![Fetch::Request(good.digest(&id()))]));
    let data = Message::Data(Data::Request(good));
    assert_eq!(fetched, [to_one(replica(2), data, 5)]);
}

#[test]
fn a_replica_joins_the_view_changes_of_w_others_at_the_lowest_view() {
    let mut node = Node::new(2);
    let far = Message::ViewChange(change(1, EPOCH_VIEWS - 1, &[], &[]));
    assert_eq!(summary(&node.receive(replica(1), &far)), [""; 0], "one replica is not followed");
    let near = Message::ViewChange(change(3, 5, &[], &[]));
    assert_eq!(
        summary(&node.receive(replica(3), &near)),
        ["promises v5", "leaves for v5 after lsn 1"],
        "as far as one correct replica has gone"
    );
}

#[test]
fn the_primary_begins_its_view_with_a_quorum() {
    let mut node = Node::new(1);
    node.receive(replica(2), &Message::ViewChange(change(2, 1, &[], &[])));
    let outputs = node.receive(replica(3), &Message::ViewChange(change(3, 1, &[], &[])));
    let expected =
        ["promises v1", "leaves for v1 after lsn 1", "begins v1", "announces v1 after lsn 2"];
    assert_eq!(summary(&outputs), expected);
    assert!(node.replica.status().active);
    let outputs = node.ask(&open(1, 9));
    let first = |p: &PrePrepare| (p.view, p.seq) == (View(1), Seq(1));
    let proposes = |out: &Out| matches!(out, Out::Send(_, Message::PrePrepare(p), _) if first(p));
    assert!(outputs.iter().any(proposes), "{outputs:?}");
}

#[test]
fn the_primary_has_all_chosen_batches_before_it_begins_its_view() {
    let (mut node, request) = (Node::new(1), open(1, 9));
    let first = batch(&[&request]);
    let votes = [testimony(0, 1, first.digest(&id()))];
    node.receive(replica(2), &Message::ViewChange(change(2, 1, &votes, &votes)));
    let outputs = node.receive(replica(3), &Message::ViewChange(change(3, 1, &[], &votes)));
    assert_eq!(
        summary(&outputs),
        ["promises v1", "leaves for v1 after lsn 1"],
        "nor less nor more"
    );
    node.tick();
    assert_eq!(summary(&node.receive(replica(3), &Message::Data(Data::Batch(first)))), [""; 0]);
    node.tick();
    let outputs = node.receive(replica(3), &Message::Data(Data::Request(request)));
    assert_eq!(summary(&outputs), ["begins v1", "announces v1 after lsn 3"]);
    assert!(matches!(node.records.last(), Some(Record::Accepted { view: View(1), .. })));
}

#[test]
fn a_batch_accepted_before_is_recorded_again_without_its_requests() {
    let (mut node, request) = (Node::new(2), open(1, 9));
    let first = batch(&[&request]);
    let digest = first.digest(&id());
    node.ask(&request);
    node.propose(1, &first);
    node.receive(replica(1), &prepare(1, &first));
    let mine = [testimony(0, 1, digest)];
    let changes = [0, 1, 3].map(|i| change(i, 1, &mine, &mine)).to_vec();
    let outputs = node.receive(replica(1), &Message::NewView(new_view(1, changes, vec![digest])));
    assert_eq!(summary(&outputs), ["begins v1"]);
    let again = testimony(1, 1, digest);
    assert_eq!(
        outputs[2..4],
        [Out::Append(Record::Reaccepted(again)), to_all(Message::Prepare(vec![again]), 4),]
    );
    let (node, _) = node.restart();
    assert_eq!(node.replica.status().view, 1);
    assert!(node.replica.status().active, "it continues in the view that had begun");
}

#[test]
fn a_restart_resumes_a_view_that_has_not_begun() {
    let mut node = Node::new(2);
    node.receive(replica(1), &status(0, true, true));
    node.receive(replica(3), &status(0, true, true));
    let (mut node, outputs) = node.restart();
    assert_eq!(summary(&outputs), ["leaves for v1 after lsn 0"]);
    assert!(!node.replica.status().active);
    let batch = batch(&[]);
    node.refuses(replica(0), &pre_prepare(1, &batch), "View");
    node.refuses(replica(0), &commit(1, &batch), "View");
}

#[test]
fn missing_batches_of_the_new_view_are_fetched() {
    let (mut node, request) = (Node::new(2), open(1, 9));
    let first = batch(&[&request]);
    let digest = first.digest(&id());
    let votes = [testimony(0, 1, digest)];
    let changes = [0, 1, 3].map(|i| change(i, 1, &votes, &votes)).to_vec();
    node.receive(replica(1), &Message::NewView(new_view(1, changes, vec![digest])));
    node.tick();
    assert_eq!(node.receive(replica(3), &Message::Data(Data::Batch(first.clone()))), []);
    node.tick();
    let outputs = node.receive(replica(3), &Message::Data(Data::Request(request)));
    let prepares = to_all(Message::Prepare(vec![testimony(1, 1, digest)]), 2);
    assert!(outputs.contains(&prepares), "{outputs:?}");
}

#[test]
fn a_proposal_that_contradicts_the_new_view_is_refused() {
    let mut node = Node::new(2);
    let chosen = batch(&[&open(1, 9)]).digest(&id());
    let votes = [testimony(0, 1, chosen)];
    let changes = [0, 1, 3].map(|i| change(i, 1, &votes, &votes)).to_vec();
    node.receive(replica(1), &Message::NewView(new_view(1, changes, vec![chosen])));
    let other = PrePrepare { view: View(1), seq: Seq(1), batch: batch(&[]), fast: false };
    node.refuses(replica(1), &Message::PrePrepare(other), "Conflict");
}

#[test]
fn an_invalid_new_view_is_refused_and_its_primary_suspected() {
    let digest = batch(&[&open(1, 9)]).digest(&id());
    let votes = [testimony(0, 1, digest)];
    let of = |ids: [u32; 3]| ids.map(|i| change(i, 1, &votes, &votes)).to_vec();
    let mixed = vec![change(0, 1, &[], &[]), change(1, 1, &[], &[]), change(3, 2, &[], &[])];
    let bad = [
        ("a prepared batch is missing", new_view(1, of([0, 1, 3]), vec![])),
        ("something else is chosen", new_view(1, of([0, 1, 3]), vec![null()])),
        ("it contains additional batches", new_view(1, of([0, 1, 3]), vec![digest, digest])),
        ("two view changes of one sender", new_view(1, of([0, 1, 1]), vec![digest])),
        ("too few", new_view(1, of([0, 1, 3])[..2].to_vec(), vec![digest])),
        ("of different views", new_view(1, mixed, vec![])),
    ];
    for (what, new_view) in bad {
        let mut node = Node::new(2);
        node.receive(replica(0), &status(0, true, true));
        node.receive(replica(3), &status(0, true, true));
        assert!(!node.replica.status().active, "{what}");
        let outputs = node.receive(replica(1), &Message::NewView(new_view));
        assert_eq!(summary(&outputs), ["suspects"], "{what}");
        assert_eq!(node.rejects(), [("Choice".into(), 1)], "{what}");
    }
}

#[test]
fn a_new_view_not_signed_by_its_primary_is_refused() {
    let changes = [0, 1, 3].map(|i| change(i, 1, &[], &[])).to_vec();
    let mut forged = new_view(1, changes, vec![]);
    forged = forged.sign(&id(), &replica_signer(3));
    Node::new(2).refuses(replica(3), &Message::NewView(forged), "Signature");
}

#[test]
fn a_contradictory_view_change_is_refused() {
    let (a, b) = (Digest::of(b"a"), Digest::of(b"b"));
    let stable = |seq: u64, certificate: Vec<Checkpoint>| {
        let mut change = change(3, 1, &[], &[]);
        (change.stable, change.certificate) = (Seq(seq), certificate);
        change.sign(&id(), &replica_signer(3))
    };
    let claims = |ids: [u32; 3]| ids.map(|i| claim(i, K, a)).to_vec();
    let bad = [
        ("P twice", change(3, 1, &[testimony(0, 1, a), testimony(0, 1, b)], &[])),
        ("Q twice", change(3, 1, &[], &[testimony(0, 1, a), testimony(0, 1, a)])),
        ("of the view itself", change(3, 1, &[testimony(1, 1, a)], &[])),
        ("at its checkpoint", change(3, 1, &[testimony(0, 0, a)], &[])),
        ("above its window", change(3, 1, &[], &[testimony(0, L + 1, a)])),
        ("no proof", stable(K, vec![])),
        ("proof of another", stable(2 * K, claims([0, 1, 2]))),
        ("proof by one", stable(K, claims([1, 1, 1]))),
    ];
    for (what, change) in bad {
        let mut node = Node::new(2);
        node.receive(replica(3), &Message::ViewChange(change));
        assert_eq!(node.rejects(), [("Testimony".into(), 1)], "{what}");
    }
    let good = Message::ViewChange(stable(K, claims([0, 1, 2])));
    let mut node = Node::new(2);
    node.receive(replica(3), &good);
    assert_eq!(node.rejects(), []);
}

#[test]
fn the_rate_of_view_changes_is_limited() {
    let mut node = Node::new(2);
    for view in 1..10 {
        node.receive(replica(3), &Message::ViewChange(change(3, view, &[], &[])));
    }
    assert_eq!(node.rejects(), [("Quota".into(), 8)]);
}

#[test]
fn w_prepares_replace_a_missing_pre_prepare() {
    let (mut node, request) = (Node::new(1), open(1, 9));
    let batch = batch(&[&request]);
    node.ask(&request);
    assert_eq!(node.receive(replica(2), &prepare(1, &batch)), []);
    assert_eq!(node.receive(replica(3), &prepare(1, &batch)), [], "the batch is fetched");
    let outputs = node.receive(replica(3), &Message::Data(Data::Batch(batch.clone())));
    assert!(outputs.contains(&to_all(prepare(1, &batch), 1)), "{outputs:?}");
}
