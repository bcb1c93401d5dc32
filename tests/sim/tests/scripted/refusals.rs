//! Requests that the session table refuses. They count against no primary.

use bftfs_fs::{Errno, ROOT};
use bftfs_proto::config::{CLIENT_PENDING_BYTES_MAX, REQUEST_HEADER_BYTES_MAX};
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Body, Data, Message, Request, Tag};
use bftfs_proto::types::{ClientId, ReplicaId, SessionId, SlotIndex};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;
use bytes::Bytes;

use super::liar::Liar;

const BACKUPS: [usize; 3] = [1, 2, 3];
const MIB: usize = 1 << 20;

/// A faulty client sends one backup requests with a number that is used up, each other than the
/// last. Nobody else orders anything.
#[test]
fn forgotten_requests_stay_within_the_quota() {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    let session = net.users[mount].host.client.session().unwrap();
    let before = net.hosts[1].replica.sizes().bodies;
    for round in 0..200_u8 {
        let body = Body::Operation(session, SlotIndex(7), 0, vec![round; MIB].into());
        let request = Request::new(ClientId(1), body, ReplicaId(0));
        net.say(Mount(mount), Machine(1), Message::Request(request));
        net.run(20 * MILLI);
    }
    let held = net.hosts[1].replica.sizes().bodies - before;
    assert!(held * MIB <= CLIENT_PENDING_BYTES_MAX, "it holds {held} MiB of one client");
}

/// An earlier mount of the client has written so many MiB, and closed its session. The faulty
/// primary has kept these requests. It names them in a proposal that stays incomplete, sends them
/// to the backups, and falls silent.
fn replayed(mebibytes: u64) {
    let net = &mut Net::new(4);
    let (earlier, mount) = (net.mount(1), net.mount(1));
    let (session, id) = (net.users[earlier].host.client.session().unwrap(), net.cluster.id);
    let signed = |body| Request::new(ClientId(1), body, ReplicaId(0)).sign(&id, &key(101));
    let close = Message::Request(signed(Body::Close(session, SlotIndex(0), 1)));
    (0..4).for_each(|at| net.say(Mount(earlier), Machine(at), close.clone()));
    net.rule(
        move |packet| if packet.from == Mount(earlier) { Routing::Lose } else { Routing::Pass },
    );
    let mut liar = Liar::take_over(net, 0);
    assert_eq!(net.hosts[1].replica.client_of(session), None);
    let data = Bytes::from(vec![0; MIB - REQUEST_HEADER_BYTES_MAX]);
    let write = |number| signed(Body::Operation(session, SlotIndex(1), number, data.clone()));
    let old: Vec<Request> = (1..=mebibytes + 1).map(write).collect();
    liar.propose(net, &BACKUPS, &old.iter().collect::<Vec<_>>(), false);
    for request in &old[1..] {
        liar.say(net, &BACKUPS, &Message::Data(Data::Request(request.clone())));
    }
    net.run(MILLI);
    net.call(mount, mkdir(ROOT, "a")).unwrap();
}

#[test]
fn a_primary_cannot_fill_the_quota_of_a_client_with_its_old_requests() {
    replayed((CLIENT_PENDING_BYTES_MAX / MIB) as u64);
}

#[test]
fn control_a_few_old_requests() {
    replayed(2);
}

/// So many faulty clients send the backups requests for a session that does not exist yet. The
/// primary is silent.
fn crowded(clients: u32) {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    let faulty: Vec<(u32, usize)> = (10..10 + clients)
        .map(|id| {
            (0..4).for_each(|at| net.step(at, Input::Client(ClientId(id), key(100 + id).public())));
            (id, net.mount(id))
        })
        .collect();
    net.rule(move |packet| match packet.from {
        Mount(from) if from != mount => Routing::Lose,
        _ => Routing::Pass,
    });
    Liar::take_over(net, 0);
    for (id, from) in faulty {
        for number in 1..=300 {
            let body = Body::Operation(SessionId(1 << 40), SlotIndex(0), number, Bytes::new());
            let junk = Message::Request(Request::new(ClientId(id), body, ReplicaId(0)));
            BACKUPS.into_iter().for_each(|at| net.say(Mount(from), Machine(at), junk.clone()));
        }
    }
    net.run(MILLI);
    let (began, made) = (net.nanos, net.submit(mount, mkdir(ROOT, "a")));
    net.wait(made);
    assert!(net.nanos - began < 5 * SECOND, "it took {} ms", (net.nanos - began) / MILLI);
}

#[test]
fn refused_requests_of_others_do_not_keep_a_request_from_counting() {
    crowded(8);
}

#[test]
fn control_seven_clients_send_refused_requests() {
    crowded(7);
}

/// A mount is cut off until its session is about to expire. The faulty primary has it expire in
/// another empty batch on each backup, on the fast path, and falls silent.
#[test]
fn a_request_that_an_undecided_batch_refuses_is_answered() {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    let session = net.users[mount].host.client.session().unwrap();
    net.rule(move |packet| if packet.from == Mount(mount) { Routing::Hold } else { Routing::Pass });
    let mut liar = Liar::take_over(net, 0);
    loop {
        net.run(SECOND);
        let vote = liar.propose(net, &[1], &[], true);
        net.run(MILLI);
        if net.hosts[1].replica.client_of(session).is_none() {
            break;
        }
        liar.say(net, &BACKUPS, &Message::Prepare(vec![vote]));
        liar.seq = liar.seq.next();
        assert!(liar.seq.0 < 120, "{}", net.summary());
    }
    for backup in [2, 3] {
        liar.propose(net, &[backup], &[], true);
        net.run(MILLI);
    }
    net.rule(|_| Routing::Pass);
    net.run(30 * SECOND);
    assert_ne!(net.users[mount].host.client.session(), Some(session), "no answer{}", net.summary());
    net.call(mount, mkdir(ROOT, "a")).unwrap();
}

/// A faulty client offers the digest of another client's request, which it has guessed.
#[test]
fn an_offer_gets_no_answer_of_another_client() {
    let net = &mut Net::new(4);
    let (owner, spy) = (net.mount(1), net.mount(2));
    net.call(owner, mkdir(ROOT, "a")).unwrap();
    net.run(SECOND);
    assert_eq!(net.call(owner, mkdir(ROOT, "a")).map(drop), Err(Errno::EEXIST));
    let request = net.last_request(owner);
    let offer = Message::Offer(Tag::Open(0), request.digest(&net.cluster.id));
    net.say(Mount(spy), Machine(1), offer);
    net.run(SECOND);
    let told = net.last(|packet| match &packet.message {
        Message::Reply(reply) if packet.to == Mount(spy) && reply.tag == request.tag() => {
            reply.answer.clone()
        }
        _ => None,
    });
    assert_eq!(told, None);
}
