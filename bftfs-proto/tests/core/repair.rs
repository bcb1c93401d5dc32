//! Repair of damaged blocks. Until a block is back, no operation that needs it is executed.

use bftfs_proto::contents::PIECE_BYTES;
use bftfs_proto::engine::{Input, Record, To};
use bftfs_proto::members::{Change, Former, Members};
use bftfs_proto::message::{Answer, Data, Fetch, Message, Read, Reply, StateRoot, Tag};
use bftfs_proto::replica::{Replica, Setup};
use bftfs_proto::types::{Principal, ReplicaId, Seq, SessionId, SlotIndex};
use bftfs_proto::{Digest, codec};
use bftfs_state::{Source as _, value_digest};
use bytes::Bytes;

use super::support::*;

/// Long enough for a block of its own.
const LONG: &[u8] = &[b'x'; 600];

/// A replica at a checkpoint whose text is in one block, that block, and its content.
fn with_a_block() -> (Node, Digest, Bytes) {
    with_a_block_of(LONG)
}

fn with_a_block_of(text: &'static [u8]) -> (Node, Digest, Bytes) {
    let mut node = Node::new(1);
    node.order(1, &[&open(1, 9)]);
    node.order(2, &[&append(1, text)]);
    (3..=K).for_each(|seq| drop(node.order(seq, &[])));
    let block = node.replica.tree().entry(b"text").and_then(|text| text.away()).expect("sealed");
    let bytes = node.blocks.get(&block).expect("kept");
    (node, block, bytes)
}

/// The next block that the replica fetches, and the receiver of the request.
fn asked(node: &mut Node) -> Option<(Principal, Fetch)> {
    (0..3).find_map(|_| {
        node.tick().into_iter().find_map(|out| match out {
            Out::Send(To::One(to), Message::Fetch(wanted), _) => Some((to, *wanted.first()?)),
            _ => None,
        })
    })
}

/// The first read of client 1 gets no reply. It is only told to wait, and for what.
fn lacks(node: &mut Node, read: &Message, block: Digest) {
    let tag = Tag::Read(SessionId(1), 1);
    let notices = [Message::Want(tag), Message::Lacks(tag, Some(block))];
    assert_eq!(node.receive(client(1), read), notices.map(|it| to_one(client(1), it, 0)));
    assert_eq!(node.replica.status().rejects["Damaged"], 1);
}

#[test]
fn only_operations_that_need_a_damaged_block_wait() {
    let (mut node, block, bytes) = with_a_block();
    node.blocks.damage(block);
    let batch = batch(&[&append(2, b"y")]);
    let seq = K + 1;
    let outputs = node.order_only(seq, &[&append(2, b"y")]);
    assert_eq!(answers(&outputs), [], "no reply without the block");
    assert_eq!(node.replica.executed(), Seq(K));
    assert_eq!(node.replica.decided(Seq(seq)), Some(batch.digest(&id())), "it continues to vote");
    let (of, wanted) = asked(&mut node).expect("it fetches the block");
    assert_eq!(wanted, Fetch::Block(block));

    let lie = Message::Data(Data::Block(block, Bytes::from_static(b"another")));
    node.refuses(of, &lie, "Hash");
    let (of, wanted) =
        asked(&mut node).filter(|(other, _)| *other != of).expect("from another replica");
    assert_eq!(wanted, Fetch::Block(block));
    let outputs = node.receive(of, &Message::Data(Data::Block(block, bytes.clone())));
    let text: Bytes = [LONG, b"y"].concat().into();
    let tag = Tag::Ordered(SessionId(1), SlotIndex(0), 2);
    assert_eq!(answers(&outputs), [(tag, Some(Answer::Result(text.clone().into())))]);
    assert_eq!((node.replica.executed(), node.text()), (Seq(seq), text.to_vec()));
    assert_eq!(node.blocks.get(&block), Some(bytes), "it is repaired for the next restart, too");
    assert_eq!((node.replica.status().lacking, node.replica.status().mended), (0, 1));
}

/// A cluster of one after a checkpoint. The block that contains its text is damaged.
fn alone_and_damaged() -> (Node, Digest) {
    let mut node = Node::of(0, 1);
    node.ask(&open(1, 9));
    node.ask(&append(1, LONG));
    (2..K).for_each(|number| drop(node.ask(&append(number, b""))));
    assert_eq!(node.replica.executed(), Seq(K));
    let block = node.replica.tree().entry(b"text").and_then(|text| text.away()).expect("sealed");
    node.blocks.damage(block);
    (node, block)
}

#[test]
fn in_a_cluster_of_one_only_operations_that_need_a_damaged_block_fail() {
    let (mut node, block) = alone_and_damaged();
    let tag = |number| Tag::Ordered(SessionId(1), SlotIndex(0), number);
    let unreadable = Some(Answer::Result("unreadable".into()));
    let outputs = answers(&node.ask(&append(K, b"y")));
    assert_eq!(outputs, [(tag(K), unreadable.clone())], "it fails and changes nothing");
    let outputs = answers(&node.receive(client(1), &read(1, GET)));
    assert_eq!(outputs, [(Tag::Read(SessionId(1), 1), unreadable)]);
    // Operations that do not need the block succeed, in the same batch and after it.
    let outputs = answers(&node.ask(&open(2, 9)));
    assert_eq!(outputs.len(), 1);
    assert_eq!(node.replica.executed(), Seq(K + 2));
    assert_eq!(node.replica.status().lacking, 0, "there is no other replica to ask");
    // The next checkpoint does not contradict the first.
    (0..K).for_each(|nonce| drop(node.ask(&open(2, 10 + nonce))));
    assert_eq!((node.replica.stable(), node.replica.is_diverged()), (Seq(2 * K), false));
    let text = node.replica.tree().entry(b"text").and_then(|text| text.away());
    assert_eq!(text, Some(block), "the damaged value is unchanged");
}

#[test]
fn a_fast_read_of_a_damaged_block_gets_no_reply_until_the_repair() {
    let (mut node, block, bytes) = with_a_block();
    node.blocks.damage(block);
    lacks(&mut node, &read(1, GET), block);
    let (of, wanted) = asked(&mut node).expect("it fetches the block");
    assert_eq!(wanted, Fetch::Block(block));
    assert_eq!(answers(&node.receive(of, &Message::Data(Data::Block(block, bytes)))).len(), 1);
}

#[test]
fn only_the_replier_of_a_fast_read_needs_its_whole_blocks() {
    static TEXT_OF_A_PIECE: [u8; PIECE_BYTES] = [b'x'; PIECE_BYTES];
    let (mut node, block, bytes) = with_a_block_of(&TEXT_OF_A_PIECE);
    let [own, other] = [1, 2].map(ReplicaId).map(|replier| {
        Message::Read(Read { session: SessionId(1), number: 1, operation: GET.into(), replier })
    });
    let reply_to = |node: &mut Node, read: &Message| {
        node.receive(client(1), read).into_iter().find_map(|out| match out {
            Out::Send(_, Message::Reply(reply), _) => Some(reply),
            _ => None,
        })
    };
    let whole = reply_to(&mut node, &own).expect("the block is intact");
    assert!(matches!(&whole.answer, Some(Answer::Read(text, ..)) if text.to_bytes() == bytes));
    node.blocks.damage(block);
    assert_eq!(reply_to(&mut node, &other), Some(Reply { answer: None, ..whole.clone() }));
    assert_eq!(node.replica.status().lacking, 0);
    lacks(&mut node, &own, block);
    let (of, _) = asked(&mut node).expect("it fetches the block");
    node.receive(of, &Message::Data(Data::Block(block, bytes)));
    assert_eq!(reply_to(&mut node, &own).and_then(|reply| reply.answer), whole.answer);
}

#[test]
fn damage_found_by_a_scrub_is_repaired() {
    let (mut node, block, bytes) = with_a_block();
    node.blocks.damage(block);
    node.input(Input::Damaged(block));
    let (of, _) = asked(&mut node).expect("it fetches the block");
    node.receive(of, &Message::Data(Data::Block(block, bytes)));
    assert_eq!(node.blocks.mended(), 1);
}

#[test]
fn the_number_of_blocks_under_repair_is_bounded() {
    let (mut node, ..) = with_a_block();
    for n in 0..1000_u16 {
        let mut digest = Digest([7; 32]);
        digest.0[..2].copy_from_slice(&n.to_be_bytes());
        node.input(Input::Damaged(digest));
    }
    assert_eq!(node.replica.status().lacking, 32);
    assert_eq!(node.replica.sizes().fetches, 32);
}

#[test]
fn blocks_that_were_not_fetched_are_refused() {
    let (mut node, block, bytes) = with_a_block();
    node.refuses(replica(2), &Message::Data(Data::Block(block, bytes)), "Unasked");
}

#[test]
fn a_block_that_no_replica_has_is_given_up_unless_it_is_needed() {
    let (mut node, block, _) = with_a_block();
    node.input(Input::Damaged(block));
    (0..40).for_each(|_| drop(node.tick()));
    assert_eq!((node.replica.status().lacking, node.replica.sizes().fetches), (0, 0));

    node.blocks.damage(block);
    node.order_on(K + 1, &[&append(2, b"y")]);
    (0..40).for_each(|_| drop(node.tick()));
    assert_eq!(node.replica.status().lacking, 1);
}

#[test]
fn a_fetched_state_ends_all_repairs() {
    let (mut node, ..) = with_a_block();
    let stable = |root: StateRoot| {
        let state = root.digest(&id());
        Data::Stable([0, 2, 3].map(|by| claim(by, root.seq.0, state)).into(), root)
    };
    let claimed = |record: &Record| match record {
        Record::Claimed(claim, _) => Some(claim.state),
        _ => None,
    };
    let state = node.records.iter().find_map(claimed).expect("it signed its checkpoint");
    for by in [2, 3] {
        node.receive(replica(by), &Message::Checkpoint(claim(by, K, state)));
    }
    let root = |record: &Record| match record {
        Record::Stable(_, root) => Some(*root),
        _ => None,
    };
    let root = node.records.iter().find_map(root).expect("it is stable");

    node.input(Input::Damaged(Digest([7; 32])));
    // The same trees at a later number: only the certificate is new, so no block is fetched.
    let later = Message::Data(stable(StateRoot { seq: Seq(2 * K), ..root }));
    for _ in 0..4 {
        node.receive(replica(2), &later);
        node.tick();
    }
    assert_eq!((node.replica.executed(), node.replica.status().lacking), (Seq(2 * K), 0));
    (0..40).for_each(|_| drop(node.tick()));
    assert_eq!(node.replica.sizes().fetches, 0);
}

#[test]
fn a_transfer_ends_although_repairs_filled_its_window() {
    let (mut node, ..) = with_a_block();
    let state = node.records.iter().find_map(|record| match record {
        Record::Claimed(claim, _) => Some(claim.state),
        _ => None,
    });
    for by in [2, 3] {
        node.receive(replica(by), &Message::Checkpoint(claim(by, K, state.unwrap())));
    }
    let root = node.records.iter().find_map(|record| match record {
        Record::Stable(_, root) => Some(*root),
        _ => None,
    });
    for round in [2, 3] {
        let root = StateRoot { seq: Seq(u64::from(round) * K), ..root.unwrap() };
        let claims = [0, 2, 3].map(|by| claim(by, root.seq.0, root.digest(&id())));
        let later = Message::Data(Data::Stable(claims.into(), root));
        for tick in 0..200 {
            if tick < 4 {
                (0..32).for_each(|n| drop(node.input(Input::Damaged(Digest::of(&[round, n])))));
            }
            node.receive(replica(2), &later);
            if node.replica.executed() == root.seq {
                break;
            }
            node.tick();
        }
        assert_eq!(node.replica.executed(), root.seq, "{} fetches", node.replica.sizes().fetches);
    }
}

#[test]
fn a_start_without_a_state_fetches_only_a_damaged_resident_value() {
    let mut members = Members::default();
    for id in 0..20 {
        let (key, address) = (Some(replica_signer(id).public()), ([192, 0, 2, 1], 1).into());
        let former = Former { key: None, until: Seq(1) };
        members.change(&Change { replica: ReplicaId(id), key, address, former });
    }
    // A long record that changes nothing.
    members.generation = 0;
    let mut node = Node::new(1);
    node.order_on(1, &[&open(1, 9)]);
    node.order_on(2, &[&change_members(1, &members)]);
    (3..=K).for_each(|seq| drop(node.order_on(seq, &[])));
    let (root, certificate) = node.replica.stable_certificate().unwrap();
    let (certificate, value) = (certificate.to_vec(), Bytes::from(codec::encode(&members)));
    let block = value_digest(&value);
    node.blocks.damage(block);
    node.blocks.set_page_budget(Some(0));

    let (signer, source) = (replica_signer(1), node.blocks.clone());
    let setup = Setup { cluster: cluster(4), me: ReplicaId(1), signer, source };
    let records = vec![Record::Stable(certificate.clone(), root)];
    node.replica = Replica::recover(setup, Appends, node.now, None, records).unwrap();
    let (of, _) = asked(&mut node).expect("it asks for the state");
    node.receive(of, &Message::Data(Data::Stable(certificate, root)));
    assert_eq!(fetches(node.tick()), [Fetch::Block(block)]);
    // It does not go on without that value, although all others have lost it.
    for id in [0, 2, 3] {
        node.receive(replica(id), &Message::Data(Data::Lost(block)));
    }
    assert!((0..10).any(|_| fetches(node.tick()).contains(&Fetch::Block(block))));
    assert_eq!(node.replica.executed(), Seq(0));
    assert!(!node.blocks.has_subtree(&root.service) && node.blocks.has_subtree(&root.sessions));
    node.receive(of, &Message::Data(Data::Block(block, value)));
    assert_eq!(node.replica.executed(), Seq(K));
    assert!(node.replica.tree().is_paged());
}
