//! Limits on the work that a faulty member can cause.

use bftfs_proto::Digest;
use bftfs_proto::config::{CLIENT_PENDING_REQUESTS_MAX, PIPELINE_BATCHES, STATUS_BUSY_NANOS};
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Body, Checkpoint, Data, Decided, Fetch, Message, Request};
use bftfs_proto::types::{ClientId, ReplicaId, Seq, SessionId, SlotIndex};
use bytes::Bytes;

use super::support::*;

/// So many openings of a client wait without a check of their signatures.
const UNCHECKED: u64 = CLIENT_PENDING_REQUESTS_MAX as u64;

/// Requests of client 1, each with the signature of another request.
fn forged(count: u64) -> Vec<Request> {
    let forge = |nonce| Request { signature: open(1, nonce + 1).signature, ..open(1, nonce) };
    (0..count).map(forge).collect()
}

fn closed(outputs: &[Out]) -> Vec<ClientId> {
    let who = |out: &Out| match out {
        Out::Close(client, _) => Some(*client),
        _ => None,
    };
    outputs.iter().filter_map(who).collect()
}

#[test]
fn after_a_forged_request_a_primary_ignores_its_client_for_a_while() {
    let mut primary = Node::new(0);
    let full: Vec<Request> = (0..PIPELINE_BATCHES).map(|nonce| open(2, nonce)).collect();
    full.iter().for_each(|request| assert_ne!(primary.ask(request), []));
    forged(UNCHECKED).iter().for_each(|request| assert_eq!(primary.ask(request), []));
    assert_eq!(primary.replica.status().waiting as u64, UNCHECKED);
    let (before, first) = (checks(), batch(&[&full[0]]));
    primary.receive(replica(1), &prepare(1, &first));
    // The pipeline has room from here on.
    let outputs = primary.receive(replica(2), &prepare(1, &first));
    assert_eq!((closed(&outputs), checks() - before), (vec![ClientId(1)], 1));
    assert_eq!(primary.replica.status().waiting, 0);
    primary.refuses(client(1), &Message::Request(open(1, 1 << 40)), "Quota");
    while primary.now.mono.0 < 2 * STATUS_BUSY_NANOS {
        primary.tick();
    }
    let after = open(1, 1 << 40);
    assert_eq!(primary.ask(&after).len(), 3, "it is proposed");
}

#[test]
fn a_backup_drops_requests_with_invalid_signatures() {
    let mut backup = Node::new(1);
    let good = open(1, 1 << 40);
    backup.receive(replica(2), &Message::Data(Data::Request(good.clone())));
    forged(UNCHECKED).iter().for_each(|request| assert_eq!(backup.ask(request), []));
    let (before, mut outputs) = (checks(), Vec::new());
    while backup.now.mono.0 < 3 * STATUS_BUSY_NANOS {
        outputs.extend(backup.tick());
    }
    assert_eq!((closed(&outputs), checks() - before), (vec![ClientId(1)], 1));
    assert_eq!(backup.replica.status().waiting, 0);
}

#[test]
fn an_invalid_signature_from_a_replica_does_not_count_against_the_client() {
    let (mut backup, request) = (Node::new(1), open(1, 9));
    let batch = batch(&[&request]);
    // The batch is decided as number 2 and waits for number 1.
    backup.receive(replica(0), &pre_prepare(2, &batch));
    let decided = Decided { batches: vec![(Seq(2), batch.digest(&id()))] };
    for by in [2, 3] {
        backup.receive(replica(by), &Message::Decided(decided.clone()));
    }
    let forged = Request { signature: open(1, 10).signature, ..request.clone() };
    backup.receive(replica(3), &Message::Data(Data::Request(forged)));
    let (other, mut outputs) = (open(1, 11), Vec::new());
    backup.ask(&other);
    while backup.now.mono.0 < 3 * STATUS_BUSY_NANOS {
        outputs.extend(backup.tick());
    }
    assert_eq!(backup.rejects(), [("Signature".to_owned(), 1)], "the signature was verified");
    assert_eq!(closed(&outputs), []);
    let relayed = to_one(replica(0), Message::Data(Data::Request(other)), 1);
    assert!(outputs.contains(&relayed), "the other request is forwarded: {outputs:?}");
}

#[test]
fn fetches_beyond_the_budget_are_dropped() {
    let mut node = Node::new(1);
    node.run_to(1);
    let large = Body::Operation(SessionId(1), SlotIndex(0), 1, Bytes::from(vec![7; 1 << 20]));
    let request = signed(1, large);
    node.ask(&request);
    let wanted = Message::Fetch(vec![Fetch::Request(request.digest(&id())); 256]);
    // The burst is 100 ms; a megabyte takes 1.5 ms.
    let given = node.receive(replica(3), &wanted).len();
    assert!((60..70).contains(&given), "{given} megabytes");
    node.refuses(replica(3), &wanted, "Quota");
    assert_eq!(node.receive(replica(2), &wanted).len(), given, "each replica has its own budget");
    node.now = at(1_000_000_000);
    let later = node.receive(replica(3), &wanted).len();
    assert!((60..90).contains(&later), "{later} megabytes a second later");
}

#[test]
fn checkpoints_beyond_the_budget_are_not_verified() {
    let mut node = Node::new(1);
    let signature = claim(2, K, Digest::ZERO).signature;
    let flood = (2..5000).map(|k| Checkpoint { signature, ..claim_unsigned(2, k * K) });
    let before = checks();
    flood.for_each(|claim| drop(node.receive(replica(2), &Message::Checkpoint(claim))));
    // The burst is 100 ms; a signature takes 40 µs.
    let checked = checks() - before;
    assert!((2500..2510).contains(&checked), "{checked}");
    assert_eq!(node.receive(replica(3), &Message::Checkpoint(claim(3, K, Digest::ZERO))), []);
    assert_eq!(checks() - before, checked + 1, "another replica is not affected");
    assert_eq!(node.receive(replica(3), &Message::Checkpoint(claim(3, K, Digest::ZERO))), []);
    assert_eq!(checks() - before, checked + 1, "a known checkpoint is not verified again");
}

fn claim_unsigned(by: u32, seq: u64) -> Checkpoint {
    let (replica, seq, state) = (ReplicaId(by), Seq(seq), Digest::ZERO);
    Checkpoint { replica, seq, state, signature: bftfs_proto::auth::Signature::NONE }
}

#[test]
fn fetches_of_blocks_are_charged_by_the_bytes_that_were_read() {
    let served_in_a_second = |bytes| {
        let (mut node, fetch) = (Node::new(1), Message::Fetch(vec![Fetch::Block(id())]));
        let is_served = |millis: &u64| {
            node.now = at(millis * 1_000_000);
            let is_served = node.receive(replica(2), &fetch) == [Out::Serve(replica(2), id())];
            node.input(Input::Served(ReplicaId(2), if is_served { bytes } else { 0 }));
            is_served
        };
        let served = (0..1000).filter(is_served).count();
        assert_eq!(node.receive(replica(3), &fetch).len(), 1, "each replica has its own budget");
        served
    };
    assert_eq!([32 << 10, 1 << 20].map(served_in_a_second), [1000, 147]);
}
