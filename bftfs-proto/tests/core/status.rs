//! What a replica tells its operator: who sent what it rejected, and why it suspects a primary.

use bftfs_proto::engine::Input;
use bftfs_proto::replica::PeerStatus;

use super::support::*;
use super::view_change::status;

#[test]
fn a_replica_names_who_contradicts_itself() {
    let mut node = Node::new(1);
    let (one, other) = (open(1, 9), open(1, 10));
    node.receive(replica(3), &prepare(1, &batch(&[&one])));
    node.receive(replica(3), &prepare(1, &batch(&[&other])));
    let by = node.replica.status().rejects_by;
    assert_eq!(by["replica 3"], [("Conflict".to_owned(), 1)].into());
    assert_eq!(by.len(), 1);
}

#[test]
fn a_replica_does_not_blame_itself_for_what_its_former_machine_sends() {
    let mut node = Node::new(1);
    node.receive(replica(1), &prepare(1, &batch(&[&open(1, 9)])));
    let by = node.replica.status().rejects_by;
    assert_eq!(by, [("nobody".to_owned(), [("Role".to_owned(), 1)].into())].into());
}

#[test]
fn a_replica_names_who_contradicts_a_quorum() {
    let mut node = Node::new(1);
    node.order(1, &[&open(1, 9)]);
    node.receive(replica(3), &commit(1, &batch(&[&open(1, 10)])));
    assert_eq!(node.replica.status().rejects_by["replica 3"], [("Conflict".to_owned(), 1)].into());
}

#[test]
fn a_replica_knows_what_others_say_of_themselves_and_why_it_suspects() {
    let mut node = Node::new(2);
    node.receive(replica(3), &status(0, true, true));
    let said = PeerStatus { id: 3, active: true, suspects: true, ..PeerStatus::default() };
    assert_eq!(node.replica.status().peers, [said]);
    assert_eq!(node.replica.status().suspicions, [].into());
    node.input(Input::Rotate);
    assert_eq!(node.replica.status().suspicions, [("Rejected".to_owned(), 1)].into());
}

#[test]
fn a_primary_that_sends_bad_frames_is_suspected() {
    let mut node = Node::new(2);
    node.input(Input::BadFrame(replica(3)));
    node.input(Input::BadFrame(client(1)));
    assert!(!node.replica.status().suspects, "they are not the primary");
    node.input(Input::BadFrame(replica(0)));
    assert!(node.replica.status().suspects);
}
