//! A read-only client tries to delay the logger, or to raise its view timeout.

use bftfs_fs::Operation;
use bftfs_proto::config::BULK_BYTES;
use bftfs_proto::message::{Data, Message, Request};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::offers::offers;
use super::rogue::*;
use super::scene::*;
use super::sites::Sites;

/// The mount of an administrator.
const ADMIN: usize = 1;

fn scene() -> (Scene, Rogue) {
    let mut scene = Scene::new(true);
    assert_eq!(scene.net.mount(3), ADMIN);
    let rogue = Rogue::new(&mut scene.net);
    (scene, rogue)
}

/// Runs `attack` again and again. After so many seconds, asserts the logger's longest call, that
/// the view timeout has stayed, and that a revocation takes under 10 s. Returns the causes for
/// which replica 2 has named the client before that.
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

/// The primary gets no copy of a request. If replica 1 `stalls`, it begins its views just in time,
/// and proposes nothing.
fn stall_and_lose_copies(net: &mut Net, stalls: bool) {
    let allowed = (2 * net.hosts[2].replica.status().view_timeout_ms).min(16_000) * MILLI;
    let (primary, is_faulty) = (primary(net), move |it: &Packet| stalls && it.from == Machine(1));
    net.rule(move |it| match it.message {
        Message::NewView(_) if is_faulty(it) => Routing::Delay(allowed - 200 * MILLI),
        Message::PrePrepare(_) | Message::Status(_) if is_faulty(it) => Routing::Lose,
        Message::Data(Data::Request(_)) if it.to == Machine(primary) => Routing::Lose,
        _ => Routing::Pass,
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

/// The client keeps 40 requests at a time from the primary, which has to fetch them.
#[test]
fn a_client_with_late_requests_changes_few_views() {
    let (mut scene, mut rogue) = scene();
    scene.spread(Sites::new(20, 20), &[2, 3, 1]);
    endure(&mut scene, 60, 100, |scene| {
        for slot in 0..40 {
            let (to, large) = (backups(&scene.net), write(scene.log, 0, 160 << 10));
            let request = rogue.next_of(&scene.net, slot, large);
            rogue.send(&mut scene.net, &to, &request);
        }
        scene.run(4 * SECOND);
    });
    let view = scene.net.hosts[2].replica.view().0;
    // Two views begin the growth of its own timeout, and five more take that to its maximum.
    assert!((2..=7).contains(&view), "{view}");
}

fn backups(net: &Net) -> Vec<usize> {
    ALL.into_iter().filter(|at| *at != primary(net)).collect()
}

/// In each view the client has a request that the primary never gets, so that the view ends.
/// Perhaps replica 1 `stalls` its own views. The logger writes after each `pause`.
fn overdue_in_every_view(stalls: bool, pause: u64) -> Vec<String> {
    let (mut scene, mut rogue) = scene();
    let mut last_view = None;
    scene.pause = pause;
    endure(&mut scene, 70, 2000, |scene| {
        let net = &mut scene.net;
        let status = net.hosts[2].replica.status();
        stall_and_lose_copies(net, stalls);
        if status.active && last_view.replace(status.view) != Some(status.view) {
            let slot = u16::try_from(status.view % 40).unwrap();
            let request = rogue.next_of(net, slot, write(scene.log, 0, 20 << 10));
            let to = backups(net);
            rogue.send(net, &to, &request);
        }
        scene.run(SECOND / 4);
    })
}

#[test]
fn overdue_requests_raise_no_timeout_for_others_and_their_client_is_named() {
    assert_eq!(overdue_in_every_view(false, 200 * MILLI), ["late_requests"]);
}

#[test]
fn overdue_requests_give_a_faulty_primary_no_time() {
    overdue_in_every_view(true, 200 * MILLI);
}

#[test]
fn overdue_requests_give_a_faulty_primary_no_time_at_night() {
    overdue_in_every_view(true, 5 * SECOND);
}

#[cfg(feature = "faults")]
#[test]
#[should_panic(expected = "highest_timeout: 16000")]
fn control_all_clients_share_one_timeout() {
    use bftfs_proto::replica::Fault;

    FAULT.set(Some(Fault::SharedTimeout));
    overdue_in_every_view(true, 20 * SECOND);
}

#[test]
fn control_a_faulty_primary_has_no_client() {
    let (mut scene, _) = scene();
    stall_and_lose_copies(&mut scene.net, true);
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
fn to_the_primary_alone(count: usize, bytes: usize) {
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
