//! Recovery without state: a replica that has lost its disk does not vote at first.

use bftfs_proto::auth::Signature;
use bftfs_proto::engine::{Input, Record, Recovery};
use bftfs_proto::message::{Decided, Message, Status, ViewChange};
use bftfs_proto::types::{ReplicaId, Seq, View};

use super::support::*;

fn status(view: u64, stable: u64, recovery_bounds: Option<(u64, u64)>) -> Message {
    Message::Status(Status {
        view: View(view),
        active: true,
        suspects: false,
        recovery_bounds: recovery_bounds.map(|(seq, view)| (Seq(seq), View(view))),
        stable: Seq(stable),
        executed: Seq(stable),
        slots: vec![],
    })
}

fn listener() -> Node {
    Node::with_journal(2, 4, vec![Record::Recovery(Recovery::Begun)]).0
}

fn until(outputs: &[Out]) -> Option<(Seq, View)> {
    outputs.iter().find_map(|out| match out {
        Out::Append(Record::Recovery(Recovery::Until(seq, view))) => Some((*seq, *view)),
        _ => None,
    })
}

#[test]
fn a_recovering_replica_executes_but_does_not_vote() {
    let (mut node, request) = (listener(), open(1, 9));
    let batch = batch(&[&request]);
    node.ask(&request);
    assert_eq!(node.receive(replica(0), &pre_prepare(1, &batch)), []);
    assert_eq!(node.receive(replica(1), &prepare(1, &batch)), []);
    assert_eq!(node.receive(replica(3), &prepare(1, &batch)), []);
    for _ in 0..20 {
        node.tick();
    }
    assert!(!node.replica.status().suspects);
    let decided = Message::Decided(Decided { batches: vec![(Seq(1), batch.digest(&id()))] });
    node.receive(replica(1), &decided);
    let outputs = node.receive(replica(3), &decided);
    assert_eq!(answers(&outputs).len(), 1, "it replies to executed requests");
    node.refuses(client(1), &read(1, GET), "Stale");
}

#[test]
fn the_bounds_follow_from_the_proven_status_of_a_quorum() {
    let mut node = listener();
    assert_eq!(until(&node.receive(replica(0), &status(0, 0, None))), None);
    assert_eq!(
        until(&node.receive(replica(0), &status(0, 0, None))),
        None,
        "each replica counts once"
    );
    assert_eq!(until(&node.receive(replica(1), &status(1 << 60, 0, None))), None, "no proof");
    assert_eq!(until(&node.receive(replica(1), &status(0, 1 << 60, None))), None, "no proof");
    assert_eq!(until(&node.receive(replica(1), &status(0, 0, None))), None);
    let bounds = until(&node.receive(replica(3), &status(1, 0, None)));
    assert_eq!(bounds, Some((Seq(2 * L), View(3))));
    let (node, _) = node.restart();
    assert_eq!(node.replica.status().listening, Some(Some((2 * L, 3))), "it stays so");
}

/// Among three, n-f would be more than all others. Among six, it would be all of them.
#[test]
fn a_quorum_of_the_others_is_needed_and_enough_in_a_cluster_of_any_size() {
    for (n, quorum) in [(3, 2), (4, 3), (5, 4), (6, 4), (7, 5)] {
        let mut node = Node::with_journal(0, n, vec![Record::Recovery(Recovery::Begun)]).0;
        let last =
            (1..n).find(|id| until(&node.receive(replica(*id), &status(0, 0, None))).is_some());
        assert_eq!(last, Some(quorum), "n={n}");
    }
}

#[test]
fn a_crash_does_not_end_the_recovery() {
    let (mut node, _) = listener().restart();
    assert_eq!(node.replica.status().listening, Some(None));
    assert_eq!(node.receive(replica(0), &pre_prepare(1, &batch(&[]))), []);
}

#[test]
fn the_others_propose_empty_batches_for_a_recovering_replica() {
    let mut primary = Node::new(0);
    primary.receive(replica(2), &status(0, 0, Some((2 * L, 0))));
    let proposes = |out: &Out| matches!(out, Out::Send(_, Message::PrePrepare(_), _));
    let outputs: Vec<Out> = (0..3).flat_map(|_| primary.tick()).collect();
    assert!(outputs.iter().any(proposes), "{outputs:?}");
    let mut primary = Node::new(0);
    primary.receive(replica(2), &status(0, 0, Some((1 << 60, 0))));
    let outputs: Vec<Out> = (0..3).flat_map(|_| primary.tick()).collect();
    assert!(!outputs.iter().any(proposes), "only up to a limit: {outputs:?}");
}

/// Whether backup 1 suspects its primary after replica 2 has reported these recovery bounds.
fn makes_way(node: &mut Node, seq: u64, view: u64) -> bool {
    node.receive(replica(2), &status(0, 0, Some((seq, view))));
    // A view must have lasted for a second.
    for _ in 0..13 {
        node.tick();
    }
    node.replica.status().suspects
}

#[test]
fn the_others_change_the_view_for_a_recovering_replica() {
    assert!(makes_way(&mut Node::new(1), 0, 2));
    assert!(!makes_way(&mut Node::new(1), 0, 0), "it has reached the view already");
    assert!(!makes_way(&mut Node::new(1), 1, 2), "the sequence number must be reached first");
    assert!(!makes_way(&mut Node::new(1), 0, 1 << 40), "no replica needs that");
}

#[test]
fn view_changes_for_recovering_replicas_are_limited() {
    let mut node = Node::new(1);
    assert!(makes_way(&mut node, 0, 1));
    let change = |by: u32| {
        let change = ViewChange {
            replica: ReplicaId(by),
            view: View(1),
            stable: Seq(0),
            certificate: vec![],
            prepared: vec![],
            accepted: vec![],
            chosen: vec![],
            signature: Signature::NONE,
        };
        Message::ViewChange(change.sign(&id(), &replica_signer(by)))
    };
    [2, 3].iter().for_each(|by| drop(node.receive(replica(*by), &change(*by))));
    assert!(node.replica.is_active() && node.replica.view() == View(1));
    assert!(!makes_way(&mut node, 0, 2), "it was granted a view recently");
    node.now = at(node.now.mono.0 + 600_000_000_000);
    assert!(makes_way(&mut node, 0, 2));
}

#[test]
fn operators_of_w_replicas_can_change_the_view() {
    let mut node = Node::new(1);
    let outputs = node.input(Input::Rotate);
    assert!(node.replica.status().suspects, "{outputs:?}");
    assert_eq!(node.replica.status().view, 0);
    let suspects = Status {
        view: View(0),
        active: true,
        suspects: true,
        recovery_bounds: None,
        stable: Seq(0),
        executed: Seq(0),
        slots: vec![],
    };
    node.receive(replica(3), &Message::Status(suspects));
    assert_eq!(node.replica.status().view, 1);
}

#[test]
fn a_restart_beyond_the_bound_does_not_let_it_read_an_older_state() {
    let learned = |seq, request| Record::Learned {
        seq: Seq(seq),
        batch: batch(&[&request]),
        requests: vec![request],
    };
    let until = Record::Recovery(Recovery::Until(Seq(1), View(2)));
    let mut records = vec![until, learned(1, open(1, 9))];
    let (node, _) = Node::with_journal(2, 4, records.clone());
    assert!(!node.replica.is_behind_its_past());
    // The gap stands for a fetched state that was not stored yet.
    records.push(learned(3, append(1, b"x")));
    let (mut node, _) = Node::with_journal(2, 4, records);
    assert_eq!(node.replica.executed(), Seq(1));
    assert!(node.replica.is_behind_its_past());
    node.refuses(client(1), &read(1, GET), "Stale");
}
