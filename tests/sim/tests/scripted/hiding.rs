//! One faulty replica of four hides requests of its own from backups, which have to fetch them.

use bftfs_fs::Operation;
use bftfs_proto::message::{Body, Data, Message, Request};
use bftfs_proto::types::{SlotIndex, View};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

use super::liar::Liar;
use super::load::write;

pub(crate) fn cluster() -> Net {
    let mut net = Net::new(4);
    net.run(3 * SECOND);
    net
}

pub(crate) fn view(net: &Net) -> View {
    net.hosts[2].replica.view()
}

/// A request of a replica, which no other one has.
fn own(net: &Net, replica: usize, number: u64) -> Request {
    net.request_of(replica, Body::Open(number + 1, number + 1))
}

pub(crate) fn show(request: &Request) -> Message {
    Message::Data(Data::Request(request.clone()))
}

pub(crate) fn assert_median(net: &Net, mut millis: Vec<u64>, most: u64) {
    millis.sort_unstable();
    assert!(millis[millis.len() / 2] <= most, "{millis:?}{}", net.summary());
}

/// The primary answers no client, and orders each call at once with a request of its own that
/// replica 3 lacks. Perhaps it `announces` those to replica 3 in an earlier proposal that loses.
fn misled_backup(announces: bool) {
    let net = &mut cluster();
    let mount = net.mount(1);
    let mut liar = Liar::take_over(net, 0);
    let hidden: Vec<Request> = (0..22).map(|number| own(net, 0, number)).collect();
    let named: Vec<&Request> = hidden.iter().take(if announces { 22 } else { 1 }).collect();
    liar.propose(net, &[3], &named, false);
    liar.order(net, &[1, 2], &[]);
    net.run(3 * SECOND);
    let mut millis = Vec::new();
    for hidden in &hidden[1..] {
        let (began, ticket) = (net.nanos, net.submit(mount, Operation::Null));
        let call = net.last_request(mount);
        liar.order(net, &[1, 2], &[hidden, &call]);
        liar.say(net, &[1, 2], &show(hidden));
        net.wait(ticket).expect("an answer").unwrap();
        millis.push((net.nanos - began) / MILLI);
    }
    assert_median(net, millis, 150);
}

#[test]
fn a_lost_proposal_does_not_slow_down_later_fetches() {
    misled_backup(true);
}

#[test]
fn control_the_lost_proposal_names_other_requests() {
    misled_backup(false);
}

/// A mount writes 5 MiB a second, which the primary orders at once. It never orders the call of a
/// mount of `client`. Perhaps it `hides` requests of its own from one backup after the other.
fn call_beside_writer(client: u32, hides: bool) {
    let net = &mut cluster();
    let (writer, victim) = (net.mount(1), net.mount(client));
    let mut liar = Liar::take_over(net, 0);
    let opening = own(net, 0, 0);
    liar.order(net, &[1, 2, 3], &[&opening]);
    liar.say(net, &[1, 2, 3], &show(&opening));
    net.run(100 * MILLI);
    let (session, mut ticket) = (net.hosts[1].replica.open_sessions().last().unwrap(), None);
    for step in 0..140_u8 {
        net.sent.clear();
        net.submit(writer, write(if step == 0 { 1 << 20 } else { 1 << 18 }));
        let write = net.last_request(writer);
        let to: Vec<usize> =
            (1..4).filter(|it| !hides || it % 3 != usize::from(step % 3)).collect();
        let body = Body::Operation(session, SlotIndex(0), step.into(), encode(Operation::Null));
        let hidden = net.request_of(0, body);
        liar.order(net, &[1, 2, 3], &[&write, &hidden][..if step == 0 { 1 } else { 2 }]);
        liar.say(net, &to, &show(&hidden));
        if step == 20 {
            ticket = Some(net.submit(victim, Operation::Null));
        }
        net.run(50 * MILLI);
        if ticket.is_some_and(|it| net.outcomes.contains_key(&it)) {
            return;
        }
    }
    panic!("no answer in 6 s{}", net.summary());
}

#[test]
fn a_primary_does_not_stop_the_clocks_of_its_backups() {
    call_beside_writer(2, true);
}

#[test]
fn a_primary_does_not_stop_the_clocks_for_two_mounts_with_one_certificate() {
    call_beside_writer(1, true);
}

#[test]
fn control_the_primary_hides_nothing() {
    call_beside_writer(1, false);
}

/// One mount writes 4 MiB a second, and another makes calls. The disk of replica 3 takes 2 ms.
/// Replica 1 votes only to the primary, and sends it so many `requests` of its own every 50 ms.
fn backup_beside_writer(requests: u64) {
    let net = &mut cluster();
    let (writer, caller) = (net.mount(1), net.mount(2));
    let mut call = net.submit(caller, Operation::Null);
    net.rule(|it| match (it.from, it.to, &it.message) {
        (Machine(1), to, _) if to != Machine(0) => Routing::Lose,
        (Machine(3), _, Message::Prepare(_)) => Routing::Delay(2 * MILLI),
        _ => Routing::Pass,
    });
    for step in 0..160 {
        if step % 5 == 0 {
            net.sent.clear();
            net.submit(writer, write(1 << 20));
        }
        for number in step * requests..(step + 1) * requests {
            net.say(Machine(1), Machine(0), show(&own(net, 1, number)));
        }
        if net.outcomes.contains_key(&call) {
            call = net.submit(caller, Operation::Null);
        }
        net.run(50 * MILLI);
        assert_eq!(view(net), View(0), "after {} ms{}", 50 * step, net.summary());
    }
}

#[test]
fn a_backup_deposes_no_primary_beside_a_large_write() {
    backup_beside_writer(6);
}

#[test]
fn control_the_backup_has_no_requests() {
    backup_beside_writer(0);
}

/// Replica 3 votes only to the primary, and sends it a request of its own every 2 ms. A mount makes
/// calls, and perhaps another `writes` 5 MiB a second. No link or disk is slow.
fn hurrying_backup(writes: bool, is_harmed: impl Fn(&Net) -> bool) {
    let net = &mut cluster();
    let (writer, caller) = (net.mount(1), net.mount(2));
    let mut call = net.submit(caller, Operation::Null);
    for step in 0..4000 {
        let primary = Machine(net.cluster.primary(view(net)).0 as usize);
        net.lose(move |it| it.from == Machine(3) && it.to != primary);
        net.sent.clear();
        if writes && step % 25 == 0 {
            net.submit(writer, write(1 << 18));
        }
        net.say(Machine(3), primary, show(&own(net, 3, step)));
        if step % 25 == 0 && net.outcomes.contains_key(&call) {
            call = net.submit(caller, Operation::Null);
        }
        net.run(2 * MILLI);
        assert!(!is_harmed(net), "after {} ms{}", 2 * step, net.summary());
    }
}

#[test]
fn a_backup_deposes_no_primary_by_the_fast_path() {
    hurrying_backup(false, |net| view(net) > View(0));
}

#[test]
fn a_backup_does_not_raise_the_timeout_by_the_fast_path() {
    hurrying_backup(true, |net| net.hosts[2].replica.status().view_timeout_ms > 500);
}
