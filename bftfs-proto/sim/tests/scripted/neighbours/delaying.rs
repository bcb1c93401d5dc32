//! A read-only client tries to delay the logger, or to raise its view timeout.

use bftfs_fs::Operation;
use bftfs_proto::config::BULK_BYTES;
use bftfs_proto::message::{Message, Request};

use super::offers::offers;
use super::rogue::*;
use super::scene::*;
use super::sites::Sites;
use crate::net::End::Machine;
use crate::net::*;

/// The mount of an administrator.
const ADMIN: usize = 1;

fn scene() -> (Scene, Rogue) {
    let mut scene = Scene::new(true);
    assert_eq!(scene.net.mount(3), ADMIN);
    let rogue = Rogue::new(&mut scene.net);
    (scene, rogue)
}

/// Runs `attack` again and again. After so many seconds, asserts the logger's longest call, that
/// the view timeout has stayed, and that a revocation takes under 10 s. Returns the causes for which
/// replica 2 has named the client before that.
#[track_caller]
fn endure(
    scene: &mut Scene,
    seconds: u64,
    longest: u64,
    mut attack: impl FnMut(&mut Scene),
) -> Vec<String> {
    let end = scene.net.nanos + seconds * SECOND;
    while scene.net.nanos < end {
        attack(scene);
    }
    let (figures, named) = (scene.figures(), scene.net.hosts[2].replica.status().delaying_clients);
    assert!(figures.longest < longest && figures.highest_timeout == 500, "{figures:?}");
    assert!(named.iter().all(|client| client.id == USER), "{named:?}");
    let began = scene.net.nanos;
    scene.net.submit(ADMIN, REVOKE);
    while !is_revoked(&scene.net) {
        assert!(scene.net.nanos < began + 10 * SECOND, "not revoked{}", scene.net.summary());
        attack(scene);
    }
    named.into_iter().flat_map(|client| client.delay_ms.into_keys()).collect()
}

/// Replica 1 begins its views just in time, and proposes nothing.
fn stall_replica_1(net: &mut Net) {
    let allowed = (2 * net.hosts[2].replica.status().view_timeout_ms).min(16_000) * MILLI;
    net.rule(move |it| match it.message {
        Message::NewView(_) if it.from == Machine(1) => Fate::Delay(allowed - 200 * MILLI),
        Message::PrePrepare(_) | Message::Status(_) if it.from == Machine(1) => Fate::Lose,
        _ => Fate::Pass,
    });
}

#[test]
fn false_complaints_change_nothing() {
    let (mut scene, mut rogue) = scene();
    let request = rogue.next(&scene.net, Operation::Null);
    rogue.send(&mut scene.net, &ALL, &request);
    endure(&mut scene, 20, 10, |scene| {
        rogue.say(&mut scene.net, &ALL, &complaint(request.tag()));
        scene.run(SECOND / 2);
    });
    let status = scene.net.hosts[2].replica.status();
    assert_eq!((status.view, status.rejects_by.get("client 4")), (0, None));
}

/// The client keeps its requests from the primary, which has to fetch one after the other. That
/// takes ever longer. Perhaps replica 1 `stalls` its views, or the logger writes only every `pause`.
pub(crate) fn own_late_requests(stalls: bool, pause: u64) {
    let (mut scene, mut rogue) = scene();
    scene.pause = pause;
    scene.spread(Sites::new(20, 20), &[2, 3, 1]);
    scene.is_cut = if stalls {
        |it| {
            it.from == Machine(1)
                && matches!(it.message, Message::PrePrepare(_) | Message::Status(_))
        }
    } else {
        |_| false
    };
    let causes = endure(&mut scene, 60, 5000, |scene| {
        let primary = primary(&scene.net);
        let backups: Vec<usize> = ALL.into_iter().filter(|at| *at != primary).collect();
        for slot in 0..40 {
            let request = rogue.next_of(&scene.net, slot, write(scene.log, 0, 100 << 10));
            rogue.send(&mut scene.net, &backups, &request);
        }
        scene.run(4 * SECOND);
    });
    assert!(scene.net.hosts[2].replica.view().0 > 1, "the setup");
    assert!(stalls || causes == ["late_requests"], "{causes:?}");
}

#[test]
fn late_requests_raise_no_timeout_for_others() {
    own_late_requests(false, 200 * MILLI);
}

#[test]
fn late_requests_give_a_faulty_primary_no_time_at_night() {
    own_late_requests(true, 20 * SECOND);
}

#[test]
fn control_a_faulty_primary_has_no_client() {
    let (mut scene, _) = scene();
    stall_replica_1(&mut scene.net);
    scene.net.step(0, bftfs_proto::engine::Input::Stop);
    endure(&mut scene, 10, 2000, |scene| scene.run(SECOND));
}

/// The client gives the primary 42 requests of 16 KiB, and the backups four of them a second. As
/// often it repeats a large one, as if more were on their way.
#[test]
fn requests_that_drip_to_the_backups_hold_up_no_logger() {
    let (mut scene, mut rogue) = scene();
    let old = rogue.junk(&scene.net, 1 << 20);
    let mut hidden: Vec<Request> = Vec::new();
    endure(&mut scene, 22, 100, |scene| {
        let (primary, net) = (primary(&scene.net), &mut scene.net);
        if hidden.is_empty() {
            hidden = (0..42).map(|_| rogue.junk(net, BULK_BYTES - 1024)).collect();
            hidden.iter().for_each(|it| rogue.send(net, &[primary], it));
        }
        rogue.send(net, &ALL, &old);
        rogue.send(net, &ALL, &hidden.remove(0));
        scene.run(SECOND / 4);
    });
}

/// At the site of the primary, the client gives that replica alone so many requests of this size,
/// four times a second.
pub(crate) fn to_the_primary_alone(count: usize, bytes: usize) {
    let (mut scene, mut rogue) = scene();
    scene.spread(Sites::new(20, 20), &[2, 3, 0]);
    endure(&mut scene, 25, 300, |scene| {
        for _ in 0..count {
            let (to, request) = (primary(&scene.net), rogue.junk(&scene.net, bytes));
            rogue.send(&mut scene.net, &[to], &request);
        }
        scene.run(SECOND / 4);
    });
    assert_eq!(scene.net.hosts[2].replica.view().0, 0);
}

#[test]
fn small_requests_to_the_primary_alone_hold_up_no_logger() {
    to_the_primary_alone(32, BULK_BYTES - 1024);
}

#[test]
fn large_requests_to_the_primary_alone_hold_up_no_logger() {
    to_the_primary_alone(1, 1 << 20);
}

/// Replica 1 offers the client's requests and does not vote. The client leaves out replica 3, whose
/// copies all then wait for.
#[test]
fn an_offer_without_a_vote_costs_the_transfer_of_the_batches_in_flight() {
    let (mut scene, mut rogue) = scene();
    scene.spread(Sites::new(20, 20), &[2, 3, 1]);
    scene.net.hosts[1].runs = false;
    let causes = endure(&mut scene, 40, 3000, |scene| {
        for _ in 0..4 {
            let (request, net) = (rogue.junk(&scene.net, 1 << 20), &mut scene.net);
            rogue.send(net, &[0, 2], &request);
            let offer = offers(USER, &[request.digest(&net.cluster.id)]);
            ALL.into_iter().for_each(|to| net.say(Machine(1), Machine(to), offer.clone()));
        }
        scene.run(2 * SECOND);
    });
    assert_eq!(causes, ["fetches"]);
}
