use alloc::vec;

use crate::message::Body;
use crate::replica::distance::Distance;
use crate::types::{ReplicaId, SessionId, SlotIndex};

use super::credit::InFlight;
use super::*;

const MIB: usize = 1 << 20;

/// Adds a request of `client` with an operation of this size.
fn add(pool: &mut Pool, client: ClientId, bytes: usize) -> Digest {
    let number = pool.len() as u64;
    let body = Body::Operation(SessionId(1), SlotIndex(0), number, vec![0; bytes].into());
    let request = Request::new(client, body, ReplicaId(0));
    let digest = request.digest(&Digest::ZERO);
    assert_eq!(pool.add(digest, request, Signed::Checked, (Mono(0), Seq(0)), true), Ok(()));
    digest
}

/// The mebibytes that may be ordered before a new small request of `client`.
fn ahead_of(pool: &mut Pool, client: u32) -> usize {
    let digest = add(pool, ClientId(client), 0);
    pool.wait_of(pool.get(&digest).unwrap(), Mono(0)).bulk_bytes / MIB
}

#[test]
fn a_request_waits_for_the_bulk_of_its_client_and_for_a_pipeline_of_others() {
    let pool = &mut Pool::default();
    let large: Vec<Digest> = (0..6).map(|_| add(pool, ClientId(1), MIB)).collect();
    assert_eq!([1, 2].map(|client| ahead_of(pool, client)), [6, 4]);
    large.iter().for_each(|digest| pool.decided(digest, Seq(1), Mono(1)));
    add(pool, ReplicaId(0).as_client(), MIB);
    assert_eq!([1, 2].map(|client| ahead_of(pool, client)), [0, 0], "none of a replica counts");
}

#[test]
fn a_request_that_is_decided_again_is_no_progress() {
    let pool = &mut Pool::default();
    let digest = add(pool, ClientId(1), 0);
    [1, 2].into_iter().for_each(|k| pool.decided(&digest, Seq(k), Mono(k)));
    assert_eq!(pool.decided_at(ClientId(1)), Mono(1));
}

#[test]
fn small_requests_come_first_in_every_other_batch_and_all_clients_get_their_turns() {
    let pool = &mut Pool::default();
    let large = [1, 2, 3, 1].map(|client| add(pool, ClientId(client), MIB));
    for large in large {
        let small = add(pool, ClientId(9), 0);
        let batches = [(); 2].map(|()| pool.next_batch(MIB, &mut InFlight::default(), |_, _| true));
        batches.iter().flatten().for_each(|digest| pool.order(digest, Seq(1)));
        assert_eq!(batches, [[large], [small]]);
    }
}

/// Takes a batch beside what is in flight, and notes it as ordered.
fn take(pool: &mut Pool, flight: &mut InFlight) -> Vec<Digest> {
    let batch = pool.next_batch(MIB, flight, |_, _| true);
    batch.iter().for_each(|digest| pool.accept(digest, Seq(1), Mono(0)));
    batch
}

#[test]
fn credit_grows_with_use_and_shrinks_if_a_voter_has_been_slow_to_fetch() {
    let (pool, voters) = (&mut Pool::default(), [0, 1, 2].map(ReplicaId));
    (0..50).for_each(|_| _ = add(pool, ClientId(1), 15 << 10));
    let batches = [(None, 90), (Some(3), 90), (Some(2), 30), (Some(2), 90), (None, 0)];
    let lengths = batches.map(|(fetcher, millis)| {
        let flight = &mut InFlight::default();
        let batch = take(pool, flight);
        assert_eq!(take(pool, flight), [], "the credit is used up");
        fetcher.into_iter().for_each(|id| pool.note_fetch(&batch[batch.len() - 1], ReplicaId(id)));
        pool.settle_credit(
            &batch,
            voters.into_iter(),
            Mono(millis * 1_000_000),
            Distance::default(),
        );
        batch.len()
    });
    assert_eq!(lengths, [5, 6, 7, 9, 3]);
}

#[test]
fn a_client_that_sends_little_waits_for_no_number_of_others() {
    let pool = &mut Pool::default();
    (1..800).for_each(|client| _ = add(pool, ClientId(client), 15 << 10));
    for _ in 0..4 {
        let flight = &mut InFlight::default();
        let batches = [(); 2].map(|()| take(pool, flight).len());
        assert_eq!(batches, [34, 0], "all together begin with 512 KiB");
        let small = add(pool, ClientId(999), 0);
        assert_eq!(take(pool, &mut InFlight::default())[0], small);
    }
}
