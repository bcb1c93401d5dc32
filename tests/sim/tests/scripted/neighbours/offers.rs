//! A large request reaches only some replicas, or they are told different things about it.

use bftfs_fs::LEVEL;
use bftfs_proto::Digest;
use bftfs_proto::auth::Signature;
use bftfs_proto::config::{BULK_BYTES, CLIENT_PENDING_REQUESTS_MAX};
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Data, Message, OfferedRequest, Request};
use bftfs_proto::types::{ClientId, ReplicaId};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::rogue::{ALL, Rogue};
use super::scene::*;
use crate::admin::set;

const LARGE: usize = 64 << 10;

/// A cluster of this level, and a mount of client 1.
fn cluster(level: u32) -> (Net, usize) {
    let mut net = Net::at_level(4, level);
    let mount = net.mount(1);
    net.run(SECOND);
    net.sent.clear();
    (net, mount)
}

/// Submits a large request, whose answer is an error.
fn submit(net: &mut Net, mount: usize) -> (u64, Digest) {
    let ticket = net.submit(mount, write(bftfs_fs::ROOT, 0, LARGE));
    (ticket, net.last_request(mount).digest(&net.cluster.id))
}

/// The milliseconds until a call has ended.
#[track_caller]
fn millis(net: &mut Net, ticket: u64) -> u64 {
    let began = net.nanos;
    assert!(net.wait(ticket).is_some(), "no answer{}", net.summary());
    (net.nanos - began) / MILLI
}

fn is_copy(packet: &Packet) -> bool {
    matches!(&packet.message, Message::Data(Data::Request(it)) if it.bytes() > LARGE)
}

fn copies(net: &Net) -> usize {
    net.sent.iter().filter(|it| is_copy(it)).count()
}

/// Whether a packet takes a request from a mount to one of these replicas, or repeats one.
fn brings(packet: &Packet, replicas: &[usize]) -> bool {
    matches!(packet.message, Message::Request(_) | Message::Offer(..))
        && replicas.iter().any(|at| packet.to == Machine(*at))
}

/// The requests that replica 1 was proposed, in order.
fn proposed(net: &Net) -> Vec<Digest> {
    let batches = net.sent.iter().filter_map(|it| match &it.message {
        Message::PrePrepare(proposal) if it.to == Machine(1) => Some(&proposal.batch.requests),
        _ => None,
    });
    batches.flatten().copied().collect()
}

pub(super) fn offers(client: u32, digests: &[Digest]) -> Message {
    let offer =
        |it: &Digest| OfferedRequest { client: ClientId(client), digest: *it, bytes: 1 << 20 };
    Message::Offers(digests.iter().map(offer).collect())
}

fn views(net: &Net) -> u64 {
    net.hosts[2].replica.view().0
}

#[test]
fn a_request_that_all_have_is_proposed_at_once() {
    let (net, mount) = &mut cluster(LEVEL);
    let (ticket, _) = submit(net, *mount);
    assert_eq!((millis(net, ticket), copies(net)), (0, 0));
}

#[test]
fn a_replica_that_makes_no_offers_is_not_waited_for() {
    let (net, mount) = &mut cluster(LEVEL);
    net.hosts[3].runs = false;
    let waits = [(); 3].map(|()| {
        let (ticket, _) = submit(net, *mount);
        millis(net, ticket)
    });
    assert_eq!(waits, [0; 3]);
}

/// Replica 3 hears nothing, and repeats an offer that the others have long executed.
#[test]
fn a_replica_that_lags_is_not_waited_for() {
    let (net, mount) = &mut cluster(LEVEL);
    net.lose(|it| it.to == Machine(3));
    net.order_to(*mount, 20);
    let waits = [(); 3].map(|()| {
        net.run(2 * SECOND);
        net.say(Machine(3), Machine(0), offers(1, &[Digest::of(b"old")]));
        let (ticket, _) = submit(net, *mount);
        millis(net, ticket)
    });
    assert_eq!(waits, [0; 3]);
}

#[test]
fn one_copy_is_fetched_if_a_replica_is_down_and_the_client_misses_another() {
    for missed in [0, 2] {
        let (net, mount) = &mut cluster(LEVEL);
        net.hosts[3].runs = false;
        (0..3).for_each(|at| net.step(at, Input::Silent(ReplicaId(3))));
        net.lose(move |it| brings(it, &[missed]));
        let (ticket, _) = submit(net, *mount);
        assert!(millis(net, ticket) < 200);
        assert_eq!((copies(net), views(net)), (1, 0));
    }
}

#[test]
fn a_request_that_a_faulty_backup_forwards_needs_offers_too() {
    let scene = &mut Scene::new(true);
    let request = Rogue::new(&mut scene.net).next(&scene.net, write(scene.log, 0, LARGE));
    scene.net.hosts[3].runs = false;
    scene.net.say(Machine(3), Machine(0), Message::Data(Data::Request(request.clone())));
    scene.net.run(3 * SECOND);
    assert_eq!(scene.net.hosts[0].replica.status().waiting, 1, "the setup");
    assert!(!proposed(&scene.net).contains(&request.digest(&scene.net.cluster.id)));
}

#[test]
fn a_restarted_primary_is_offered_the_request_again() {
    let (net, mount) = &mut cluster(LEVEL);
    net.hosts[0].runs = false;
    let (ticket, _) = submit(net, *mount);
    net.run(50 * MILLI);
    net.lose(|it| brings(it, &[1]) && matches!(it.message, Message::Request(_)));
    net.restart(1, key(1));
    (1..4).for_each(|at| net.step(at, Input::Silent(ReplicaId(0))));
    [2, 3].into_iter().for_each(|at| net.step(at, Input::Connected(ReplicaId(1))));
    assert!(millis(net, ticket) < 3000);
    assert_eq!((copies(net), views(net)), (1, 1));
}

#[test]
fn the_offers_and_requests_of_one_client_displace_none_of_another() {
    let scene = &mut Scene::new(true);
    let (net, other) = (&mut scene.net, 2);
    let mut rogue = Rogue::new(net);
    assert_eq!(net.mount(2), other);
    net.sent.clear();
    for round in 0..8_u32 {
        let digests = (0..256).map(|it| Digest::of(&(round << 8 | it).to_le_bytes()));
        rogue.say(net, &ALL, &offers(USER, &digests.collect::<Vec<_>>()));
    }
    net.run(MILLI);
    assert!(
        !net.sent.iter().any(|it| matches!(it.message, Message::Offers(_))),
        "none is passed on"
    );
    for _ in 0..200 {
        let request = rogue.junk(net, 17 << 10);
        rogue.send(net, &[1], &request);
    }
    let (ticket, _) = submit(net, other);
    assert_eq!((millis(net, ticket), copies(net)), (0, 0));
}

#[test]
fn a_primary_with_a_wrongly_signed_copy_fetches_another_and_stays() {
    let scene = &mut Scene::new(true);
    let net = &mut scene.net;
    let mut rogue = Rogue::new(net);
    let request = rogue.next(net, write(scene.log, 0, LARGE));
    rogue.send(net, &[0], &Request { signature: Signature::NONE, ..request.clone() });
    rogue.send(net, &[1, 2, 3], &request);
    net.run(5 * SECOND);
    assert!(proposed(net).contains(&request.digest(&net.cluster.id)));
    assert_eq!((copies(net), views(net)), (1, 0));
}

#[test]
fn a_copy_that_is_on_its_way_during_a_view_change_is_taken() {
    let (net, mount) = &mut cluster(LEVEL);
    net.hosts[3].runs = false;
    (0..3).for_each(|at| net.step(at, Input::Silent(ReplicaId(3))));
    net.rule(|it| match () {
        () if brings(it, &[2]) => Routing::Lose,
        () if is_copy(it) => Routing::Delay(500 * MILLI),
        () => Routing::Pass,
    });
    let (ticket, _) = submit(net, *mount);
    net.run(300 * MILLI);
    (0..3).for_each(|at| net.step(at, Input::Rotate));
    assert!(millis(net, ticket) < 400);
    assert_eq!((copies(net), views(net)), (1, 1));
}

/// Replica 3 and one other offer a request, of which no copy gets through.
#[test]
fn the_offers_of_a_replaced_machine_do_not_count() {
    let (net, mount) = &mut cluster(LEVEL);
    let admin = net.mount(2);
    net.lose(|it| brings(it, &[0, 2]) && it.from == Mount(0) || is_copy(it));
    submit(net, *mount);
    net.run(200 * MILLI);
    assert!(copies(net) > 0, "the setup");
    net.call(admin, set(3, 3, Some(7))).unwrap();
    assert!(net.until(SECOND, |net| net.hosts[2].replica.members().generation == 1));
    net.run(10 * MILLI);
    net.sent.clear();
    net.run(3 * SECOND);
    assert_eq!(copies(net), 0);
}

#[test]
fn the_requests_of_a_session_keep_their_order_if_a_backup_offers_only_the_last() {
    let (net, mount) = &mut cluster(LEVEL);
    net.hosts[3].runs = false;
    let digests = [(); 2].map(|()| submit(net, *mount).1);
    net.run(MILLI);
    net.say(Machine(3), Machine(0), offers(1, &digests[1..]));
    net.run(SECOND);
    assert_eq!(proposed(net), digests);
}

/// It says that it has the request, and never proposes it.
#[test]
fn a_primary_that_censors_large_requests_is_replaced() {
    for is_offered in [true, false] {
        let (net, mount) = &mut cluster(LEVEL);
        net.lose(|it| brings(it, &[0]) || is_copy(it));
        let (ticket, digest) = submit(net, *mount);
        for to in (1..4).filter(|_| is_offered) {
            net.say(Machine(0), Machine(to), offers(1, &[digest]));
        }
        let waited = millis(net, ticket);
        assert!(waited < if is_offered { 1500 } else { 2500 }, "{waited}");
        assert_eq!(views(net), 1);
    }
}

/// It fills its quota at the primary alone, and then sends a request to the backups alone.
#[test]
fn a_client_cannot_keep_its_request_from_the_primary_by_filling_its_quota_there() {
    for bytes in [1, LARGE] {
        let scene = &mut Scene::new(true);
        let net = &mut scene.net;
        let mut rogue = Rogue::new(net);
        // Backups have to fetch the first, and after that the client lacks the credit for bulk.
        let first = rogue.junk(net, 1);
        net.rule(|it| {
            if matches!(it.message, Message::Fetch(_)) {
                Routing::Delay(30 * MILLI)
            } else {
                Routing::Pass
            }
        });
        rogue.send(net, &[0], &first);
        net.run(100 * MILLI);
        net.heal();
        let junk = (0..CLIENT_PENDING_REQUESTS_MAX).map(|_| rogue.junk(net, BULK_BYTES));
        let junk = Vec::from_iter(junk);
        junk.iter().for_each(|it| rogue.send(net, &[0], it));
        // A faulty backup offers them to the primary alone.
        let digests = Vec::from_iter(junk.iter().map(|it| it.digest(&net.cluster.id)));
        digests.chunks(256).for_each(|it| net.say(Machine(3), Machine(0), offers(USER, it)));
        net.run(100 * MILLI);
        let waiting = net.hosts[0].replica.status().waiting;
        assert_eq!(waiting, CLIENT_PENDING_REQUESTS_MAX, "the setup");
        let request = rogue.next(net, write(scene.log, 0, bytes));
        rogue.send(net, &[1, 2, 3], &request);
        net.run(5 * SECOND);
        assert_eq!(views(net), 0, "{bytes}");
        assert!(proposed(net).contains(&request.digest(&net.cluster.id)));
    }
}

#[test]
fn a_request_that_one_replica_has_is_dropped_after_a_minute() {
    let scene = &mut Scene::new(true);
    let net = &mut scene.net;
    let mut rogue = Rogue::new(net);
    let request = rogue.next(net, write(scene.log, 0, LARGE));
    rogue.send(net, &[1], &request);
    let waiting = [59, 3].map(|seconds| {
        net.run(seconds * SECOND);
        net.hosts[1].replica.status().waiting
    });
    assert_eq!((waiting, views(net)), ([1, 0], 0));
}

/// A primary of 0.5.0 waits for that. The request comes before its offer, or after it.
#[test]
fn a_backup_answers_the_offer_of_a_small_request() {
    let scene = &mut Scene::new(true);
    let net = &mut scene.net;
    let mut rogue = Rogue::new(net);
    let request = rogue.next(net, write(scene.log, 0, 1));
    net.sent.clear();
    rogue.send(net, &[1], &request);
    for to in [1, 2] {
        net.say(Machine(0), Machine(to), offers(USER, &[request.digest(&net.cluster.id)]));
    }
    rogue.send(net, &[2], &request);
    net.run(MILLI);
    let is_answer = |it: &&Packet| it.to == Machine(0) && matches!(it.message, Message::Offers(_));
    let answers = Vec::from_iter(net.sent.iter().filter(is_answer).map(|it| it.from));
    assert_eq!(answers, [1, 2, 3].map(Machine), "the last one has fetched it");
}

/// Replica 3 lacks the first request, and replica 2 the second. No copy gets through.
#[test]
fn a_request_waits_for_the_quorum_that_has_the_earlier_ones() {
    let (net, mount) = &mut cluster(LEVEL);
    net.lose(|it| brings(it, &[3]) || is_copy(it));
    let (ticket, first) = submit(net, *mount);
    assert_eq!(millis(net, ticket), 0);
    net.lose(|it| brings(it, &[2]) || is_copy(it));
    let (_, second) = submit(net, *mount);
    net.run(50 * MILLI);
    assert_eq!(proposed(net), [first]);
    net.say(Machine(3), Machine(0), offers(1, &[first]));
    net.run(MILLI);
    assert_eq!(proposed(net), [first, second]);
}

/// The second would need no offers by itself, and the first waits for those of replica 2.
#[test]
fn bulk_does_not_overtake_a_large_request_of_its_mount() {
    let (net, mount) = &mut cluster(LEVEL);
    net.hosts[3].runs = false;
    net.rule(|it| if brings(it, &[2]) { Routing::Delay(50 * MILLI) } else { Routing::Pass });
    let (_, first) = submit(net, *mount);
    let ticket = net.submit(*mount, write(bftfs_fs::ROOT, 0, BULK_BYTES));
    let second = net.last_request(*mount).digest(&net.cluster.id);
    millis(net, ticket);
    assert_eq!(proposed(net)[..2], [first, second]);
}

/// The primary needs offers for a request that needs none at replica 1, and no copy gets through.
#[test]
fn a_backup_does_not_suspect_a_primary_that_waits_for_offers_of_a_small_request() {
    let scene = &mut Scene::new(true);
    let net = &mut scene.net;
    let mut rogue = Rogue::new(net);
    let request = rogue.next(net, write(scene.log, 0, BULK_BYTES));
    net.lose(|it| matches!(it.message, Message::Data(Data::Request(_))));
    rogue.say(net, &[0], &offers(USER, &[request.digest(&net.cluster.id)]));
    rogue.send(net, &[0, 1], &request);
    net.run(3 * SECOND);
    let status = net.hosts[1].replica.status();
    assert!(status.waiting == 1 && status.suspicions.is_empty(), "{}", net.summary());
}

/// The primary says nothing, and the backups hear nothing of each other for 3 s.
#[test]
fn an_outage_between_replicas_adds_nothing_to_the_patience() {
    let (net, mount) = &mut cluster(LEVEL);
    net.hosts[0].runs = false;
    net.lose(Packet::is_between_machines);
    let (ticket, _) = submit(net, *mount);
    net.run(3 * SECOND);
    net.heal();
    for (at, other) in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        net.step(at, Input::Connected(ReplicaId(other)));
    }
    let waited = millis(net, ticket);
    assert!(waited < 2500, "{waited}");
}
