use alloc::vec;

use crate::message::Body;
use crate::types::{ReplicaId, SessionId, SlotIndex};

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
        let batches = [(); 2].map(|()| pool.next_batch(MIB, |_, _| true));
        batches.iter().flatten().for_each(|digest| pool.order(digest, Seq(1)));
        assert_eq!(batches, [[large], [small]]);
    }
}
