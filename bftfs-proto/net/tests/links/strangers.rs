//! Replicas whose keys are not known yet.

use bftfs_certs::replace_replica;
use bftfs_config::ClusterFile;
use bftfs_config::cluster_file::ReplicaMember;
use bftfs_net::Event;
use bftfs_proto::Digest;
use bftfs_proto::config::MESSAGE_STEPS_MAX;
use bftfs_proto::engine::To;
use bftfs_proto::members::{Change, Former, Members};
use bftfs_proto::message::{Message, StateRoot, Succession};
use bftfs_proto::types::{ClientId, ReplicaId, Seq, Wall};

use crate::support::{Dir, Node, next, next_message, until};
use crate::{ALICE, R0, R1, standing, vote};

#[tokio::test]
async fn a_replica_with_an_unknown_key_may_only_show_how_it_came() {
    let dir = Dir::new(2);
    let old = dir.file().replicas[1].key;
    let new = replace_replica(dir.path(), ReplicaId(1), None, 1).unwrap();
    let own = ClusterFile::load(&dir.path().join("replica-1/cluster.toml")).unwrap();
    let mut one = Node::replica_of(&dir, &own, 1);
    let (mut zero, mut alice) = (Node::replica(&dir, 0), Node::client(&dir, "alice"));
    alice.connected(&[R0]).await;
    zero.connected(&[ALICE]).await;
    // It knows them, and is asked by both, whoever dialled.
    let mut asked = Vec::new();
    while asked.len() < 2 {
        if let Event::Message(from, message) = next(&mut one).await {
            assert_eq!(*message, Message::AskMembers(0));
            asked.push(from);
        }
    }
    asked.sort();
    assert_eq!(asked, [R0, ALICE]);
    let shown = Message::Members(Vec::new());
    for (node, who) in [(&mut zero, R0), (&mut alice, ALICE)] {
        for message in [&vote(1), &shown, &shown] {
            one.links.send(To::One(who), message);
        }
        assert_eq!(next_message(node).await, (R1, shown.clone()));
        assert!(!node.links.connected().contains(&R1));
    }
    assert!(
        alice.links.failures()[&ReplicaId(1)]
            .to_string()
            .contains("nobody has shown yet how it came")
    );

    let mut members = Members::default();
    let former = Former { key: Some(old), until: Seq(9) };
    let (replica, key, address) = (ReplicaId(1), Some(new.key), new.address);
    members.change(&Change { replica, key, address, former });
    for node in [&mut zero, &mut alice] {
        node.links.follow(&members);
        // The second answer was to no question, and nothing else came either.
        assert!(matches!(next(node).await, Event::Connected(R1)));
    }
}

#[tokio::test]
async fn who_has_slept_longer_than_the_chain_reaches_is_told_what_to_do() {
    let dir = Dir::new(4);
    let (mut zero, mut alice) = (Node::replica(&dir, 0), Node::client(&dir, "alice"));
    zero.connected(&[ALICE]).await;
    let ReplicaMember { address, key } = dir.file().replicas[1];
    let former = Former { key: Some(key), until: Seq(9) };
    let change = Change { replica: ReplicaId(1), key: Some(key), address, former };
    let (before, time) = (Digest::ZERO, Wall(0));
    let root =
        StateRoot { seq: Seq(384), time, sessions: before, service: before, members: before };
    let step =
        |generation| Succession { generation, before, change, root, certificate: Vec::new() };
    for (first, count, is_told) in
        [(1, MESSAGE_STEPS_MAX, false), (9, 1, false), (2, MESSAGE_STEPS_MAX, true)]
    {
        zero.links
            .send(To::One(ALICE), &Message::Members((first..).take(count).map(step).collect()));
        // It comes on both streams.
        assert_eq!(next_message(&mut alice).await, next_message(&mut alice).await);
        let said = alice
            .links
            .failures()
            .remove(&ReplicaId(0))
            .map(|it| it.to_string())
            .unwrap_or_default();
        for words in ["more than 1024 times", "ask an administrator for a current file"] {
            assert_eq!(said.contains(words), is_told, "{said}");
        }
    }
}

#[tokio::test]
async fn a_refusal_counts_only_from_the_key_of_the_replica() {
    let dir = Dir::new(2);
    let former = Former { key: Some(dir.file().replicas[1].key), until: Seq(9) };
    let new = replace_replica(dir.path(), ReplicaId(1), None, 1).unwrap();
    let own = ClusterFile::load(&dir.path().join("replica-1/cluster.toml")).unwrap();
    let one = Node::replica_of(&dir, &own, 1);
    one.links.set_standings([(ClientId(1), standing(None, true))].into());
    let mut alice = Node::client(&dir, "alice");
    // She dials again only when she has judged the attempt before.
    until(|| one.links.counters().rejects.values().sum::<u64>() >= 2).await;
    assert!(alice.events.try_recv().is_none());

    let mut members = Members::default();
    let (replica, key, address) = (ReplicaId(1), Some(new.key), new.address);
    members.change(&Change { replica, key, address, former });
    alice.links.follow(&members);
    assert!(matches!(next(&mut alice).await, Event::Refused(R1)));
}
