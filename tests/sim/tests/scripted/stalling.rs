//! One faulty replica, number 1, makes no call time out. All clients are correct, and the network
//! loses nothing.

use std::collections::VecDeque;

use bftfs_fs::{Errno, LockKind, Operation, Outcome, ROOT};
use bftfs_proto::config::{
    CLIENT_PENDING_REQUESTS_MAX, SIGNED_TOGETHER_MAX, VIEW_TIMEOUT_NANOS, VIEW_TIMEOUT_NANOS_MAX,
};
use bftfs_proto::message::{Body, Data, Message, Request, Status, sign_together};
use bftfs_proto::types::{ReplicaId, Seq, SessionId, SlotIndex, View};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::admin::{recovered, set};
use super::liar::Liar;

const FAULTY: End = Machine(1);
const CORRECT: [usize; 3] = [0, 2, 3];

fn view(net: &Net) -> View {
    net.hosts[0].replica.view()
}

/// Replica 1 tells one replica at a time that it has lost its disk, and adds its own suspicion to
/// that of the helper. After so many `changes` of the view it is the primary.
fn usurp(net: &mut Net, changes: u64) -> Liar {
    let first = view(net).0;
    net.lose(|packet| packet.from == FAULTY && matches!(packet.message, Message::Status(_)));
    for (change, helper) in (0..changes).zip(CORRECT.into_iter().flat_map(|it| [it; 3])) {
        let wanted = first + (change + 1).next_multiple_of(3);
        let (view, stable, executed) = (view(net), Seq(0), net.hosts[0].replica.executed());
        let status = |suspects, recovery_bounds| {
            let (active, slots) = (true, Vec::new());
            let it = Status { view, active, suspects, recovery_bounds, stable, executed, slots };
            Message::Status(it)
        };
        net.say(FAULTY, Machine(helper), status(false, Some((Seq(0), View(wanted)))));
        net.until(2 * SECOND, |net| net.hosts[helper].replica.status().suspects);
        CORRECT.into_iter().for_each(|to| net.say(FAULTY, Machine(to), status(true, None)));
        net.run(50 * MILLI);
    }
    Liar::take_over(net, 1)
}

/// A new request of replica 1, which no other replica has.
fn filler(net: &Net) -> Request {
    net.request_of(1, Body::Open(net.nanos, net.nanos))
}

/// How the primary delays a request, for just under a timeout at each step.
#[derive(Clone, Copy, PartialEq)]
enum Trick {
    /// It proposes the request late.
    None,
    /// It proposes the request at once, but the batch before it late.
    Gap,
    /// It proposes the request late, behind a request of its own that it shows later still.
    Body,
}

/// The milliseconds of so many calls in a row. The primary counts on this view `timeout`.
fn delay(net: &mut Net, liar: &mut Liar, timeout: u64, trick: Trick, calls: usize) -> Vec<u64> {
    let call = |_| {
        let (began, ticket) = (net.nanos, net.submit(0, Operation::Null));
        let (request, own, gap) = (net.last_request(0), filler(net), liar.seq);
        let pause = |net: &mut Net| {
            net.until(timeout - 140 * MILLI, |net| net.outcomes.contains_key(&ticket));
        };
        if trick == Trick::Gap {
            liar.seq = gap.next();
            liar.order(net, &CORRECT, &[&request]);
            pause(net);
            liar.seq = gap;
            liar.order(net, &CORRECT, &[]);
            liar.seq = liar.seq.next();
        } else {
            if trick == Trick::Body {
                liar.order(net, &CORRECT, &[&own]);
            }
            pause(net);
            liar.order(net, &CORRECT, &[&request]);
            pause(net);
        }
        if trick == Trick::Body {
            liar.say(net, &CORRECT, &Message::Data(Data::Request(own)));
        }
        net.wait(ticket).expect("an answer").unwrap();
        net.sent.clear();
        (net.nanos - began) / MILLI
    };
    (0..calls).map(call).collect()
}

/// The last of 200 calls takes no longer than the threat model says.
fn slow_primary(trick: Trick) {
    let net = &mut Net::new(4);
    net.mount(1);
    let mut liar = usurp(net, 1);
    let millis = delay(net, &mut liar, VIEW_TIMEOUT_NANOS, trick, 200)[199];
    assert!(millis < 150, "{millis} ms{}", net.summary());
    let named = net.hosts[0].replica.status().slow_primaries;
    assert_eq!(named.iter().map(|it| (it.id, it.views)).collect::<Vec<_>>(), [(1, 1)]);
}

#[test]
fn a_primary_that_is_late_with_its_own_requests_is_replaced() {
    slow_primary(Trick::Body);
}

#[test]
fn a_primary_that_fills_gaps_late_is_replaced() {
    slow_primary(Trick::Gap);
}

#[test]
fn control_a_primary_that_proposes_late_is_replaced() {
    slow_primary(Trick::None);
}

/// A backup makes itself the primary in so many `changes`, and delays 20 calls. It renews its long
/// timeout, and delays four more. No call may take 5 s.
fn outage(changes: u64) {
    let net = &mut Net::new(4);
    net.mount(1);
    let mut liar = usurp(net, changes);
    let mut millis = delay(net, &mut liar, VIEW_TIMEOUT_NANOS_MAX, Trick::Body, 20);
    if net.cluster.primary(view(net)) == ReplicaId(1) {
        // These batches shorten the timeout. After ten minutes, further views are granted.
        while liar.seq.0 <= net.cluster.checkpoint_interval {
            liar.order(net, &CORRECT, &[]);
        }
        net.heal();
        net.hosts[1].runs = true;
        net.run(SECOND);
        liar = usurp(net, 8);
    }
    millis.extend(delay(net, &mut liar, VIEW_TIMEOUT_NANOS_MAX, Trick::Body, 4));
    let late = millis.iter().filter(|millis| **millis >= 5000).count();
    assert_eq!(late, 0, "{millis:?}, evidence against {:?}{}", net.accused, net.summary());
}

#[test]
fn a_backup_cannot_make_every_call_time_out() {
    outage(5);
}

#[test]
fn control_the_backup_becomes_the_primary_in_one_change() {
    outage(1);
}

/// A mount of client 1 has a lock. A mount of `client` has eight calls under way when the first one
/// renews its session. The primary keeps its pipeline full, and orders one of the eight every 10 s.
/// Returns the result of a lock on a third mount.
fn lock_beside_busy_mount(client: u32) -> Outcome {
    let net = &mut Net::new(4);
    let (busy, holder) = (net.mount(client), net.default_mount(1));
    let lock = net.open(holder, ROOT, "lock");
    net.lock(lock, LockKind::Write).unwrap();
    let mut liar = usurp(net, 5);
    let (mut withheld, mut calls) = (VecDeque::new(), VecDeque::new());
    for second in 0..100 {
        for _ in (0..8).filter(|_| second == 25) {
            net.submit(busy, Operation::Null);
            calls.push_back(net.last_request(busy));
        }
        let (own, call) = (filler(net), (second % 10 == 0).then(|| calls.pop_front()).flatten());
        liar.order(net, &CORRECT, &[&own].into_iter().chain(&call).collect::<Vec<_>>());
        withheld.push_back(Message::Data(Data::Request(own)));
        if withheld.len() > 4 {
            liar.say(net, &CORRECT, &withheld.pop_front().unwrap());
        }
        net.run(SECOND);
    }
    net.run(20 * SECOND);
    let rival = net.default_mount(3);
    let same = net.open(rival, ROOT, "lock");
    net.lock(same, LockKind::Write)
}

#[test]
fn calls_of_one_mount_do_not_excuse_the_end_of_another_mounts_session() {
    assert_eq!(lock_beside_busy_mount(1), Err(Errno::EAGAIN));
}

#[test]
fn control_the_busy_mount_has_another_certificate() {
    assert_eq!(lock_beside_busy_mount(2), Err(Errno::EAGAIN));
}

/// As `deposing::crowded_primary`, but the client is replica 1, which nobody can revoke.
fn flood(waiting: usize) {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    let show = |request| Message::Data(Data::Request(request));
    net.say(FAULTY, Machine(0), show(net.request_of(1, Body::Open(1, 1))));
    net.run(SECOND);
    net.rule(
        |it| if it.is_between_machines() { Routing::Delay(20 * MILLI) } else { Routing::Pass },
    );
    let (mut numbers, mut longest) = (2.., 0);
    let mut call = (net.nanos, net.submit(mount, Operation::Null));
    for millis in 0..1000 {
        let room = waiting.saturating_sub(net.hosts[0].replica.status().waiting);
        // After the first, that is more than the pipeline takes.
        let room = if millis == 0 { room } else { room.min(2 * SIGNED_TOGETHER_MAX) };
        for _ in 0..room.div_ceil(SIGNED_TOGETHER_MAX) {
            let open = |k| Request::new(ReplicaId(1).as_client(), Body::Open(k, k), ReplicaId(1));
            let mut all: Vec<_> = numbers.by_ref().take(SIGNED_TOGETHER_MAX).map(open).collect();
            sign_together(&net.cluster.id, &key(1), &mut all.iter_mut().collect::<Vec<_>>());
            all.into_iter().for_each(|request| net.say(FAULTY, Machine(0), show(request)));
        }
        if millis == 10 {
            let body = Body::Operation(SessionId(2), SlotIndex(0), 1, encode(Operation::Null));
            let request = show(net.request_of(1, body));
            [2, 3].into_iter().for_each(|to| net.say(FAULTY, Machine(to), request.clone()));
        }
        net.run(MILLI);
        assert!(net.hosts[0].replica.sizes().pending <= 8, "the quota of a replica");
        longest = longest.max((net.nanos - call.0) / MILLI);
        if net.outcomes.contains_key(&call.1) {
            if view(net) > View(0) {
                break;
            }
            call = (net.nanos, net.submit(mount, Operation::Null));
        }
    }
    let accused = &net.accused;
    assert_eq!(view(net), View(0), "longest call {longest} ms, evidence against {accused:?}");
}

#[test]
fn a_backup_deposes_no_primary_with_requests_of_its_own() {
    flood(CLIENT_PENDING_REQUESTS_MAX - 64);
}

#[test]
fn control_the_backup_has_few_requests() {
    flood(SIGNED_TOGETHER_MAX);
}

/// Replica 3 loses its disk. Replica 1 perhaps `withholds` its STATUS from it. Returns whether it
/// votes within two minutes, with this key.
fn votes_again(withholds: bool, number: u32) -> bool {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    net.hosts[3].runs = false;
    if number != 3 {
        net.call(admin, set(3, 3, Some(number))).unwrap();
    }
    let new = net.start(3, key(number), if number == 3 { recovered() } else { Vec::new() });
    net.lose(move |packet| {
        let is_status = matches!(packet.message, Message::Status(_));
        withholds && is_status && (packet.from, packet.to) == (FAULTY, Machine(new))
    });
    let has_voted = |net: &Net| {
        let is_vote = |it: &Packet| matches!(it.message, Message::Prepare(_));
        net.sent.iter().any(|packet| packet.from == Machine(new) && is_vote(packet))
    };
    (0..12).any(|_| {
        net.run(10 * SECOND);
        net.call(admin, Operation::Null).unwrap();
        has_voted(net)
    })
}

#[test]
fn a_wiped_replica_that_gets_no_status_votes_again_only_with_a_new_key() {
    assert!(!votes_again(true, 3) && votes_again(true, 13));
}

#[test]
fn control_a_wiped_replica_gets_every_status() {
    assert!(votes_again(false, 3));
}
