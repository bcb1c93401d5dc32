//! Replica 0 is faulty, and tries to make correct primaries look slow. That would lengthen the view
//! timeout for its own turn.

use bftfs_fs::{Operation, ROOT};
use bftfs_proto::config::{BATCH_REQUESTS_MAX, VIEW_TIMEOUT_NANOS};
use bftfs_proto::message::{Body, Data, Message, Request, Status};
use bftfs_proto::types::{Seq, SessionId, SlotIndex, View};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::admin::set;
use super::liar::Liar;

const FAULTY: End = Machine(0);
const CORRECT: [usize; 3] = [1, 2, 3];

fn status(view: u64, suspects: bool, wanted: Option<u64>) -> Message {
    let (view, recovery_bounds) = (View(view), wanted.map(|view| (Seq(0), View(view))));
    let (active, stable, executed, slots) = (true, Seq(0), Seq(0), Vec::new());
    Message::Status(Status { view, active, suspects, recovery_bounds, stable, executed, slots })
}

fn show(request: &Request) -> Message {
    Message::Data(Data::Request(request.clone()))
}

/// A cluster with one mount, whose replicas have nothing more to report.
fn settled() -> Net {
    let mut net = Net::new(4);
    net.run(3 * SECOND);
    net.mount(1);
    net
}

fn views(net: &Net) -> [u64; 3] {
    CORRECT.map(|at| net.hosts[at].replica.view().0)
}

fn timeouts(net: &Net) -> [u64; 3] {
    CORRECT.map(|at| net.hosts[at].replica.status().view_timeout_ms * MILLI)
}

/// The faulty replica tells `helper` that it recovers, and adds its own suspicion at `told`.
fn ask_for_view(net: &mut Net, helper: usize, told: &[usize]) {
    let view = views(net)[0];
    net.say(FAULTY, Machine(helper), status(view, false, Some(view + 2 - view % 2)));
    assert!(net.until(2 * SECOND, |net| net.hosts[helper].replica.status().suspects));
    told.iter().for_each(|to| net.say(FAULTY, Machine(*to), status(view, true, None)));
    net.run(MILLI);
}

#[test]
fn a_claim_to_recover_makes_no_replica_leave_its_view_alone() {
    for (told, view) in [(1, 2), (2, 2), (3, 1)] {
        let net = &mut settled();
        net.hosts[0].runs = false;
        net.call(0, Operation::Null).unwrap();
        ask_for_view(net, 3, &[told]);
        net.run(30 * MILLI);
        assert_eq!(views(net), [view; 3], "with replica {told}");
        net.call(0, Operation::Null).unwrap();
        assert_eq!(timeouts(net), [VIEW_TIMEOUT_NANOS; 3]);
    }
}

/// The faulty primary leaves replica 3 behind and falls silent. Until the network heals, that one
/// gets no state, so later views lack a quorum.
fn leave_behind(net: &mut Net) -> Liar {
    net.lose(|packet| packet.to == Machine(3));
    for _ in 0..3 * net.cluster.checkpoint_interval {
        net.call(0, Operation::Null).unwrap();
    }
    let liar = Liar::take_over(net, 0);
    net.heal();
    net.lose(|packet| matches!(packet.message, Message::Data(Data::Stable(..))));
    liar
}

#[test]
fn a_timeout_that_grew_during_a_transfer_is_reset_before_the_faulty_replica_leads() {
    let net = &mut settled();
    let mut liar = leave_behind(net);
    let (ticket, request) = (net.submit(0, Operation::Null), net.last_request(0));
    liar.propose(net, &[1, 2], &[&request], false);
    assert!(net.until(2 * SECOND, |net| views(net) == [2; 3]));
    net.heal();
    net.wait(ticket).unwrap().unwrap();
    assert_eq!(timeouts(net)[1], 2 * VIEW_TIMEOUT_NANOS);
    for primary in 2..4 {
        net.run(SECOND);
        // Its own request waits meanwhile, as it can by a full quota at the primary.
        let bait = show(&net.request_of(0, Body::Open(net.now().wall.0, 7)));
        let copy = bait.clone();
        net.lose(move |packet| packet.to == Machine(primary) && packet.message == copy);
        let backups = CORRECT.into_iter().filter(|at| *at != primary);
        backups.for_each(|to| net.say(FAULTY, Machine(to), bait.clone()));
        net.run(300 * MILLI);
        net.call(0, Operation::Null).unwrap();
        ask_for_view(net, 3, &CORRECT);
        net.heal();
    }
    assert_eq!((views(net), timeouts(net)), ([4; 3], [VIEW_TIMEOUT_NANOS; 3]));
}

#[test]
fn a_laggard_has_time_to_catch_up_before_a_view_is_granted() {
    let net = &mut settled();
    leave_behind(net).leave(net, &CORRECT, 1, &[]);
    net.run(100 * MILLI);
    assert_eq!(views(net), [1; 3]);
    net.say(FAULTY, Machine(2), status(1, false, Some(4)));
    let makes_way = |net: &Net| net.hosts[2].replica.status().suspects;
    assert!(!net.until(850 * MILLI, makes_way));
    assert!(net.until(SECOND, makes_way), "no claim to lag puts it off");
}

/// As the primary, the faulty replica orders requests of its own before their session exists. As a
/// backup it fills its quota with them, whenever the others are about to forward a further one.
#[test]
fn requests_that_were_once_refused_count_as_progress() {
    let net = &mut settled();
    let session = SessionId(net.users[0].host.client.session().unwrap().0 + 1);
    let mut liar = Liar::take_over(net, 0);
    let request = |slot, number| {
        net.request_of(
            0,
            Body::Operation(session, SlotIndex(slot), number, encode(Operation::Null)),
        )
    };
    let stock: Vec<Request> =
        (1..=4).flat_map(|number| (0..60).map(move |slot| request(slot, number))).collect();
    let (bait, open) = (request(60, 1), [net.request_of(0, Body::Open(net.now().wall.0, 7))]);
    for batch in stock.chunks(BATCH_REQUESTS_MAX).chain([&open[..]]) {
        liar.order(net, &CORRECT, &batch.iter().collect::<Vec<_>>());
        batch.iter().for_each(|request| liar.say(net, &CORRECT, &show(request)));
        net.run(30 * MILLI);
    }
    net.call(0, Operation::Null).unwrap();
    net.run(50 * MILLI);
    liar.say(net, &[2, 3], &show(&bait));
    liar.say(net, &CORRECT, &status(1, true, None));
    // Backups forward with their STATUS, every 100 ms.
    let (mut stock, mut forwards, mut filled) = (stock.iter(), Vec::new(), 0);
    let step = MILLI / 10;
    for _ in 0..SECOND / step {
        net.sent.clear();
        net.run(step);
        let mut of_backups = net.sent.iter().filter(|packet| packet.from != Machine(1));
        if of_backups.any(|packet| matches!(packet.message, Message::Status(_))) {
            forwards.push(net.nanos + 100 * MILLI);
        }
        if forwards.contains(&(net.nanos + step)) && net.nanos > filled + step {
            filled = net.nanos;
            stock.by_ref().take(12).for_each(|request| liar.say(net, &[1], &show(request)));
        }
    }
    assert_eq!(views(net), [1; 3]);
}

/// Has replica 1 lead, and shows `told` requests that do not reach it. The script loses them, in
/// place of any such trick.
fn lay_bait(told: &[usize], baits: u64) -> Net {
    let mut net = settled();
    let liar = Liar::take_over(&mut net, 0);
    net.call(0, Operation::Null).unwrap();
    net.lose(|it| it.to == Machine(1) && matches!(it.message, Message::Data(Data::Request(_))));
    for nonce in 0..baits {
        let bait = net.request_of(0, Body::Open(100 + nonce, nonce));
        liar.say(&mut net, told, &show(&bait));
        net.run(110 * MILLI);
    }
    net
}

#[test]
fn the_request_of_another_replica_ends_a_view_but_does_not_make_it_slow() {
    let mut net = lay_bait(&[2, 3], 1);
    assert!(net.until(SECOND, |net| views(net) == [2; 3]));
    assert_eq!(timeouts(&net), [VIEW_TIMEOUT_NANOS; 3]);
}

#[test]
fn the_request_of_another_replica_makes_none_leave_its_view_alone() {
    let mut net = lay_bait(&[3], 1);
    net.say(FAULTY, Machine(3), status(1, true, None));
    net.run(SECOND);
    assert_eq!((views(&net), net.hosts[3].replica.status().suspects), ([1; 3], true));
    net.heal();
    assert!(net.until(2 * SECOND, |net| !net.hosts[3].replica.status().suspects));
}

/// Or a primary could hide the report of a correct replica behind requests of its own.
#[test]
fn serving_one_replica_does_not_end_the_suspicion_for_another() {
    let mut net = lay_bait(&[3], 1);
    let later = show(&net.request_of(2, Body::Open(net.now().wall.0, 7)));
    net.say(Machine(2), Machine(3), later.clone());
    let suspects = |net: &Net| net.hosts[3].replica.status().suspects;
    assert!(net.until(SECOND, suspects));
    net.run(250 * MILLI);
    net.say(Machine(2), Machine(1), later);
    assert!(!net.until(SECOND, |net| !suspects(net)));
    assert_eq!(net.hosts[3].replica.status().waiting, 1);
}

#[test]
fn a_needless_request_keeps_no_other_from_being_forwarded_again() {
    let mut net = lay_bait(&[3], 2);
    net.run(100 * MILLI);
    net.heal();
    // It has the nonce of the first.
    net.say(FAULTY, Machine(1), show(&net.request_of(0, Body::Open(50, 0))));
    net.run(220 * MILLI);
    assert_eq!(net.hosts[3].replica.status().waiting, 0);
}

/// The faulty replica leads the last view of an epoch and the first of the next. It begins both
/// late, and ignores one call of a busy mount.
#[test]
fn a_change_of_replicas_gives_a_faulty_primary_only_one_more_turn() {
    let net = &mut settled();
    let (admin, victim) = (net.mount(2), encode(mkdir(ROOT, "victim")));
    net.rule(move |packet| match &packet.message {
        Message::Request(request) | Message::Data(Data::Request(request))
            if packet.to == FAULTY
                && matches!(&request.body, Body::Operation(.., call) if *call == victim) =>
        {
            Routing::Lose
        }
        Message::NewView(_) if packet.from == FAULTY => Routing::Delay(990 * MILLI),
        Message::Status(_) if packet.from == FAULTY => Routing::Lose,
        _ => Routing::Pass,
    });
    for helper in [1, 1, 2, 2] {
        net.run(100 * MILLI);
        ask_for_view(net, helper, &CORRECT);
    }
    let ticket = net.submit(0, mkdir(ROOT, "victim"));
    let tenths = (0..80).find(|tenth| {
        net.submit(0, Operation::Null);
        if *tenth == 29 {
            net.submit(admin, set(3, 3, Some(3)));
        }
        net.until(100 * MILLI, |net| net.outcomes.contains_key(&ticket))
    });
    assert!(tenths.is_some(), "the call takes over 8 s{}", net.summary());
    assert_eq!(net.hosts[1].replica.view().epoch(), 1);
}
