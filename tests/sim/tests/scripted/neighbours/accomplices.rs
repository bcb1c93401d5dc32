//! A faulty replica lies with offers, alone or with several clients of its own.

use std::collections::BTreeMap;

use bftfs_fs::{Operation, ROOT};
use bftfs_proto::message::{Data, Message};
use bftfs_proto::types::ClientId;
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::offers::offers;
use super::rogue::*;
use super::scene::*;
use super::sites::Sites;

const MIB: usize = 1 << 20;

/// Replica 1 never votes. Every 4 s each of its clients gives 4 MiB to the primary and one correct
/// backup. Replica 1 offers these to the primary, and to the backups only once the one that was
/// left out has its copy. It begins its own views just in time, and proposes nothing.
fn leave_out_a_backup(count: u32, seconds: u64, longest: u64) {
    let mut scene = Scene::new(true);
    let mut clients = Accomplice::many(&mut scene.net, count);
    scene.spread(Sites::new(20, 20), &[vec![2], vec![1; clients.len()]].concat());
    scene.is_cut = |it| {
        match it.message {
            Message::NewView(_) if it.from == Machine(1) => tap(it),
            Message::Offers(_) if it.to == Machine(1) => tap(it),
            _ => {}
        }
        it.from == Machine(1) && !matches!(it.message, Message::ViewChange(_))
    };
    let (end, mut next) = (scene.net.nanos + seconds * SECOND, 0);
    let (mut held, mut highest, mut left_out) = (Vec::new(), [0; 3], BTreeMap::new());
    while scene.net.nanos < end {
        let net = &mut scene.net;
        let (now, primary) = (net.nanos, primary(net));
        if now >= next && primary != 1 && net.hosts[2].replica.status().active {
            next = now + 4 * SECOND;
            let (backup, other) = [(2, 3), (0, 0), (0, 3), (2, 0)][primary];
            for client in &mut clients {
                for _ in 0..4 {
                    let digest = client.send_junk(net, MIB, &[primary, backup, 1]).digest;
                    left_out.insert(digest, Machine(other));
                    net.say(Machine(1), Machine(primary), offers(client.id, &[digest]));
                }
            }
        }
        let present = timeouts(net);
        highest = [0, 1, 2].map(|at| highest[at].max(present[at]));
        let allowed = (2 * present.into_iter().min().unwrap()).min(16_000);
        for packet in TAPPED.take() {
            let Message::Offers(mut all) = packet.message else {
                held.push((now + (allowed - 300) * MILLI, packet));
                continue;
            };
            all.retain(|it| left_out.get(&it.digest) == Some(&packet.from));
            for to in [0, 2, 3] {
                net.say(Machine(1), Machine(to), Message::Offers(all.clone()));
            }
        }
        for (_, it) in held.extract_if(.., |(due, _)| *due <= now) {
            net.say(it.from, it.to, it.message);
        }
        scene.run(20 * MILLI);
    }
    let figures = scene.figures();
    assert!(figures.longest < longest && highest == [500; 3], "{figures:?}, timeouts {highest:?}");
    let named = scene.net.hosts[2].replica.status().delaying_clients;
    let is_faulty = |id| clients.iter().any(|client| client.id == id);
    assert!(!named.is_empty() && named.iter().all(|client| is_faulty(client.id)), "{named:?}");
}

#[test]
fn an_offer_to_the_primary_alone_raises_no_timeout() {
    leave_out_a_backup(1, 40, 2000);
}

/// Replica 1 offers and does not vote. Each of its clients gives 1 MiB to replicas 0 and 2, once.
/// Half a second later an administrator opens a session, and then revokes one client.
#[test]
fn forty_clients_that_leave_out_a_backup_hold_up_no_logger() {
    let mut scene = Scene::new(true);
    let mut clients = Accomplice::many(&mut scene.net, 40);
    scene.spread(Sites::new(20, 20), &[vec![2], vec![1; clients.len()], vec![3]].concat());
    scene.net.hosts[1].runs = false;
    scene.run(SECOND);
    for client in &mut clients {
        let offer = Message::Offers(vec![client.send_junk(&mut scene.net, MIB, &[0, 2])]);
        ALL.into_iter().for_each(|to| scene.net.say(Machine(1), Machine(to), offer.clone()));
    }
    scene.run(SECOND / 2);
    let began = scene.net.nanos;
    let admin = scene.net.mount(3);
    let ticket = scene.net.submit(admin, Operation::RevokeClient { client: ClientId(FIRST) });
    while !scene.net.outcomes.contains_key(&ticket) && scene.net.nanos < began + 60 * SECOND {
        scene.run(100 * MILLI);
    }
    let revoked = (scene.net.nanos - began) / MILLI;
    scene.run(15 * SECOND);
    let (figures, copied) = (scene.figures(), scene.copied_bytes() >> 20);
    let all = format!("{figures:?}, revoked after {revoked} ms, {copied} MiB between replicas");
    assert!(figures.longest < 3000 && revoked < 5000, "{all}");
}

/// Each client of the faulty primary leaves 4 MiB out of turn at the backups, once. The primary
/// serves the logger, and ignores one other small call of its mount.
#[test]
fn requests_out_of_turn_hide_no_censorship() {
    let mut scene = Scene::new(true);
    let mut clients = Accomplice::many(&mut scene.net, 10);
    scene.net.lose(|it| match &it.message {
        Message::Request(request) | Message::Data(Data::Request(request)) => {
            it.to == Machine(0) && request.bytes() > 3000
        }
        _ => false,
    });
    for client in &mut clients {
        for _ in 0..4 {
            client.send_junk(&mut scene.net, MIB, &[1, 2, 3]);
        }
        scene.run(100 * MILLI);
    }
    scene.run(5 * SECOND);
    assert_eq!(primary(&scene.net), 0, "the setup");
    let (began, ticket) = (scene.net.nanos, scene.net.submit(LOGGER, write(ROOT, 0, 3000)));
    while !scene.net.outcomes.contains_key(&ticket) && scene.net.nanos < began + 30 * SECOND {
        scene.run(50 * MILLI);
    }
    let waited = (scene.net.nanos - began) / MILLI;
    assert!(waited < 3000, "{waited} ms");
}

/// A correct client at site 2 writes 1 MiB after the other. Replica 1 only repeats the offers of
/// replica 2, with the size 0.
#[test]
fn offers_with_a_false_size_cause_no_further_copies() {
    let mut scene = Scene::new(false);
    let mount = scene.net.mount(USER);
    scene.spread(Sites::new(20, 20), &[3, 2]);
    scene.is_cut = |it| {
        if (it.from, it.to) == (Machine(2), Machine(1)) {
            tap(it);
        }
        it.from == Machine(1)
    };
    for _ in 0..6 {
        let (began, ticket) = (scene.net.nanos, scene.net.submit(mount, write(ROOT, 0, MIB)));
        while !scene.net.outcomes.contains_key(&ticket) {
            assert!(scene.net.nanos < began + 5 * SECOND, "no answer{}", scene.net.summary());
            scene.run(10 * MILLI);
            for packet in TAPPED.take() {
                let Message::Offers(mut all) = packet.message else { continue };
                all.iter_mut().for_each(|it| it.bytes = 0);
                for to in [0, 3] {
                    scene.net.say(Machine(1), Machine(to), Message::Offers(all.clone()));
                }
            }
        }
    }
    // Replicas 0 and 3 may fetch one copy each.
    assert!(scene.copied_bytes() >> 20 <= 2 * 6, "{} bytes", scene.copied_bytes());
}

/// A correct client's link to replica 3 takes 20 s for a large request. Replica 1 is nearest to the
/// client and makes no offer. If it `pushes`, it sends replica 3 the request unasked.
fn slow_link_beside_a_replica_that(pushes: bool) -> u64 {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.run(SECOND);
    net.hosts[1].runs = false;
    net.rule(|it| match (&it.message, it.to) {
        (Message::Request(_) | Message::Offer(..), Machine(3)) => Routing::Delay(20 * SECOND),
        (Message::Request(_), _) => Routing::Delay(20 * MILLI),
        _ => Routing::Pass,
    });
    let (began, ticket) = (net.nanos, net.submit(mount, write(ROOT, 0, MIB)));
    net.run(5 * MILLI);
    if pushes {
        net.say(Machine(1), Machine(3), Message::Data(Data::Request(net.last_request(mount))));
    }
    assert!(net.wait(ticket).is_some());
    (net.nanos - began) / MILLI
}

#[test]
fn a_copy_that_comes_unasked_puts_off_no_fetch() {
    let [control, pushed] = [false, true].map(slow_link_beside_a_replica_that);
    assert!(pushed < control + 5000, "{pushed} ms, and {control} ms without that copy");
}

mod long {
    use super::*;

    /// They send more than an uplink carries.
    #[test]
    fn three_clients_give_a_faulty_primary_no_time() {
        leave_out_a_backup(3, 150, 5000);
    }
}
