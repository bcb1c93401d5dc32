//! Dozens of faulty clients work together, each within its own share.

use std::collections::BTreeSet;

use bftfs_fs::history::HistoryQuestion;
use bftfs_fs::{Operation, ROOT, Response};
use bftfs_proto::message::{Fetch, Lease, Message, OfferedRequest, Read};
use bftfs_proto::types::{ClientId, ReplicaId};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::rogue::*;
use super::scene::*;
use super::sites::Sites;

const MIB: usize = 1 << 20;
const SMALL: usize = 15 << 10;

/// What `bftfs-node admin revoke` sends, one after the other, once it has a session.
fn revoke_command() -> Vec<Operation> {
    vec![
        Operation::ListClients { after: None },
        Operation::AskHistory(HistoryQuestion::Requests),
        Operation::RevokeClient { client: ClientId(FIRST) },
    ]
}

/// An administrator opens a session and makes these calls. Returns the milliseconds of each step.
fn administer(
    scene: &mut Scene,
    calls: Vec<Operation>,
    mut run: impl FnMut(&mut Scene),
) -> Vec<u64> {
    let (mut began, admin) = (scene.net.nanos, scene.net.mount(3));
    let (mut calls, mut ticket, mut steps) = (calls.into_iter(), None, Vec::new());
    loop {
        run(scene);
        let net = &mut scene.net;
        assert!(net.nanos < began + 30 * SECOND, "no answer after {steps:?}{}", net.summary());
        let is_open = net.users[admin].host.client.session().is_some();
        if ticket.map_or(is_open, |it| net.outcomes.remove(&it).map(Result::unwrap).is_some()) {
            steps.push((net.nanos - began) / MILLI);
            let Some(call) = calls.next() else { return steps };
            (began, ticket) = (net.nanos, Some(net.submit(admin, call)));
        }
    }
}

fn renew(client: &Accomplice, net: &mut Net, number: u64) {
    let lease = Lease { number, asked: net.now().mono };
    client.say(net, &[2, 3], &Message::Renew(client.session, lease));
}

/// Four times a second another client caches a file at replicas 2 and 3, and has it changed. It
/// extends its lease once and acknowledges nothing. All replicas are correct.
#[test]
fn clients_that_take_turns_with_recalls_delay_each_call_by_under_5_s() {
    let mut scene = Scene::new(false);
    let clients = Accomplice::many(&mut scene.net, 90);
    let net = &mut scene.net;
    let (maker, mut changer) = (net.mount(2), Rogue::new(net));
    let (parent, name, exclusive, truncate) = (ROOT, "own".into(), true, false);
    let create = Operation::Create { parent, name, mode: 0o666, exclusive, mask: 0, truncate };
    let Ok(Response::Attributes(file)) = net.call(maker, create) else { panic!() };
    let mounts = clients[0].mount..maker;
    net.lose(move |it| matches!(it.to, Mount(to) if mounts.contains(&to)));
    let mut tick = 0_usize;
    let mut run = |scene: &mut Scene| {
        let net = &mut scene.net;
        if let Some(client) = clients.get(tick / 25).filter(|_| tick.is_multiple_of(25)) {
            renew(client, net, 0);
            let (session, operation) =
                (client.session, encode(Operation::Getattr { ino: file.ino }));
            let read = Read { session, number: 1, operation, replier: ReplicaId(2) };
            client.say(net, &[2, 3], &Message::Read(read));
            let change = changer.next(net, write(file.ino, 0, 1));
            changer.send(net, &ALL, &change);
        }
        if tick % 25 == 23
            && let Some(client) = (tick / 25).checked_sub(1).and_then(|it| clients.get(it))
        {
            renew(client, net, 1);
        }
        tick += 1;
        scene.run(10 * MILLI);
    };
    (0..30).for_each(|_| run(&mut scene));
    let (steps, figures) = (administer(&mut scene, revoke_command(), run), scene.figures());
    assert!(steps.iter().all(|ms| *ms < 5000) && figures.longest < 5000, "{steps:?}, {figures:?}");
}

/// Each client leaves five requests of 15 KiB at each correct replica, other ones at each, and
/// sends nothing more. Replica 1 may be silent.
fn small_requests_at_single_replicas(count: u32, is_silent: bool) {
    let mut scene = Scene::new(true);
    let mut clients = Accomplice::many(&mut scene.net, count);
    scene.spread(Sites::new(20, 20), &[vec![2], vec![1; clients.len()], vec![3]].concat());
    scene.net.hosts[1].runs = !is_silent;
    scene.run(SECOND);
    for to in [1, 2, 3, 0] {
        for client in &mut clients {
            (0..5).for_each(|_| _ = client.send_junk(&mut scene.net, SMALL, &[to]));
        }
        scene.run(if to == 0 { 100 * MILLI } else { 3 * SECOND });
    }
    let mut highest = [0; 3];
    let mut run = |scene: &mut Scene| {
        scene.run(50 * MILLI);
        let present = timeouts(&scene.net);
        highest = [0, 1, 2].map(|at| highest[at].max(present[at]));
    };
    let revoked: u64 = administer(&mut scene, revoke_command(), &mut run).iter().sum();
    (0..200).for_each(|_| run(&mut scene));
    let (figures, copied) = (scene.figures(), scene.copied_bytes() >> 20);
    let all =
        format!("{figures:?}, revoked in {revoked} ms, timeouts {highest:?}, {copied} MiB copied");
    assert!(figures.longest < 10_000 && revoked < 10_000, "{all}");
    assert!(highest.iter().all(|millis| *millis <= 1000), "{all}");
}

#[test]
fn small_requests_of_twenty_clients_double_the_timeout_at_most_once() {
    small_requests_at_single_replicas(20, false);
}

#[test]
fn small_requests_of_forty_clients_beside_a_silent_replica_double_it_at_most_once() {
    small_requests_at_single_replicas(40, true);
}

/// Each of 64 clients gives 1 MiB to replicas 0 and 2, once. Replica 1 does not vote. It
/// offers each request to replica 3 just after that has begun to fetch it, which
/// happens in the order of the clients. When replica 3 has asked again, it offers all to the
/// others, the last one first.
#[test]
fn late_offers_do_not_lift_the_limit_on_fetches() {
    let mut scene = Scene::new(true);
    let mut clients = Accomplice::many(&mut scene.net, 64);
    scene.spread(Sites::new(20, 20), &[vec![2], vec![1; clients.len()], vec![3]].concat());
    scene.net.hosts[1].runs = false;
    scene.is_cut = |it| {
        if it.from == Machine(3) && matches!(it.message, Message::Fetch(_)) {
            tap(it);
        }
        false
    };
    scene.run(SECOND);
    let send = |it: &mut Accomplice| it.send_junk(&mut scene.net, MIB, &[0, 2]);
    let mut junk: Vec<OfferedRequest> = clients.iter_mut().map(send).collect();
    let mut fetched = BTreeSet::new();
    for _ in 0..250 {
        scene.run(2 * MILLI);
        for packet in TAPPED.take() {
            let Message::Fetch(wanted) = packet.message else { continue };
            let is_wanted = |it: &OfferedRequest| wanted.contains(&Fetch::Request(it.digest));
            let wanted: Vec<_> = junk.iter().copied().filter(is_wanted).collect();
            fetched.extend(wanted.iter().map(|it| it.digest));
            scene.net.say(Machine(1), Machine(3), Message::Offers(wanted));
        }
    }
    scene.run(3 * SECOND);
    while let Some(offer) = junk.pop() {
        for to in [0, 2] {
            scene.net.say(Machine(1), Machine(to), Message::Offers(vec![offer]));
        }
        scene.run(5 * MILLI);
    }
    scene.run(4500 * MILLI);
    let revoked: u64 =
        administer(&mut scene, revoke_command(), |it| it.run(50 * MILLI)).iter().sum();
    scene.run(SECOND);
    let (figures, copied, at_once) = (scene.figures(), scene.copied_bytes() >> 20, fetched.len());
    let all =
        format!("{figures:?}, revoked in {revoked} ms, {at_once} fetched at once, {copied} MiB");
    assert!(figures.longest < 10_000 && revoked < 10_000, "{all}");
}
