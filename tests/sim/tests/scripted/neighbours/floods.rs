//! Read-only clients try to fill the replicas' uplinks with what those send each other for them.
//! All replicas are correct.

use bftfs_fs::Operation;
use bftfs_proto::config::{BULK_BYTES, CLIENT_PENDING_REQUESTS_MAX, UNOFFERED_BYTES_MAX};
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Body, Data, Message, OfferedRequest, Request};
use bftfs_proto::types::{ClientId, Principal, ReplicaId, SessionId, SlotIndex};
use bftfs_sim::scripted::*;

use super::rogue::{ALL, FIRST};
use super::scene::*;
use super::sites::Sites;

/// A client of the cluster files announces and sends so many requests to one replica alone. They
/// name a session that may yet be opened.
fn leave_junk(net: &mut Net, (client, to): (u32, usize), count: usize, bytes: usize) {
    let (signer, client) = (key(100 + client), ClientId(client));
    ALL.into_iter().for_each(|at| net.step(at, Input::Client(client, signer.public())));
    for number in (to * count..).take(count) {
        let (session, junk) = (SessionId(u64::MAX), vec![0; bytes].into());
        let body = Body::Operation(session, SlotIndex(0), number as u64 + 1, junk);
        let request = Request::new(client, body, ReplicaId(0)).sign(&net.cluster.id, &signer);
        let (digest, bytes) = (request.digest(&net.cluster.id), bytes.try_into().unwrap());
        let offer = Message::Offers(vec![OfferedRequest { client, digest, bytes }]);
        for message in [offer, Message::Request(request)] {
            let from = Principal::Client(client);
            net.step(to, Input::Message(from, framed(from, &message).unwrap()));
        }
    }
}

/// The bytes that replicas send each other for requests in 5 s, if a client has left so many at
/// replica 3. No copy gets through.
fn relayed_bytes(count: usize, bytes: usize) -> usize {
    let net = &mut Scene::new(true).net;
    net.lose(is_relayed);
    leave_junk(net, (FIRST, 3), count, bytes);
    net.run(SECOND);
    net.sent.clear();
    net.run(5 * SECOND);
    net.sent.iter().filter(|it| is_relayed(it)).map(|it| it.message.encode().len()).sum()
}

fn is_relayed(packet: &Packet) -> bool {
    matches!(packet.message, Message::Offers(_) | Message::Data(Data::Request(_)))
}

#[test]
fn requests_that_one_replica_has_are_not_offered_at_megabits_a_second() {
    assert_eq!(relayed_bytes(CLIENT_PENDING_REQUESTS_MAX, 0), 0);
    let kilobits = relayed_bytes(1000, BULK_BYTES) * 8 / 5 / 1000;
    assert!((1..330).contains(&kilobits), "{kilobits} kbit/s");
}

/// Each client leaves so many requests of this size at each replica, other ones at each. After some
/// seconds an administrator makes the calls of a revocation. Returns the milliseconds of each.
fn revoke_beside(clients: u32, count: usize, bytes: usize, megabits: u64) -> [u64; 4] {
    let mut scene = Scene::new(true);
    scene.spread(Sites::new(20, megabits), &[2]);
    for ends in (FIRST..FIRST + clients).flat_map(|client| ALL.map(|to| (client, to))) {
        leave_junk(&mut scene.net, ends, count, bytes);
    }
    scene.run(6 * SECOND);
    [(); 4].map(|()| {
        let (began, ticket) = (scene.net.nanos, scene.net.begin_plain(LOGGER, Operation::Null));
        while !scene.net.outcomes.contains_key(&ticket) {
            assert!(scene.net.nanos < began + 20 * SECOND, "no answer{}", scene.net.summary());
            scene.run(50 * MILLI);
        }
        (scene.net.nanos - began) / MILLI
    })
}

#[track_caller]
fn assert_gets_through(clients: u32, count: usize, bytes: usize, megabits: u64) {
    let calls = revoke_beside(clients, count, bytes, megabits);
    assert!(calls.iter().all(|millis| *millis < 5000), "{calls:?} ms");
}

/// On a tenth of an uplink of 20 Mbit/s, a client stands for ten.
#[test]
fn clients_with_empty_requests_do_not_stop_the_cluster() {
    assert_gets_through(1, CLIENT_PENDING_REQUESTS_MAX, 0, 2);
}

mod long {
    use bftfs_fs::registry::CLIENTS_MAX;

    use super::*;

    #[test]
    fn offers_for_many_clients_do_not_stop_the_cluster() {
        assert_gets_through(16, 128, BULK_BYTES, 2);
    }

    /// Its offers wait for their turn for longer than one would count without the request.
    #[test]
    fn a_large_write_gets_through_the_offers_of_all_clients() {
        let scene = &mut Scene::new(true);
        let net = &mut scene.net;
        let mount = net.mount(2);
        for ends in (FIRST..CLIENTS_MAX).flat_map(|client| ALL.map(|to| (client, to))) {
            leave_junk(net, ends, 1, BULK_BYTES);
            net.sent.clear();
        }
        net.run(2 * SECOND);
        let ticket = net.submit(mount, write(scene.log, 0, 128 << 10));
        assert!(net.until(15 * SECOND, |net| net.outcomes.contains_key(&ticket)), "no answer");
    }

    #[test]
    fn as_many_clients_as_there_can_be_do_not_keep_a_revocation_from_getting_through() {
        for bytes in [0, BULK_BYTES / 2, UNOFFERED_BYTES_MAX / 2] {
            assert_gets_through(CLIENTS_MAX, 1, bytes, 20);
        }
    }
}
