//! A client gets a new key. Nothing of whoever had the former one outlives that.

use bftfs_fs::{Errno, Operation, ROOT, RegisteredClient, Response, Rule};
use bftfs_proto::config::PIPELINE_BATCHES;
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Body, Data, Message, Request};
use bftfs_proto::types::{ClientId, ReplicaId};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::liar::Liar;

/// Client 2 gets the key of this number. Without a rule it is revoked.
pub(super) fn new_key(number: u32, rule: Option<Rule>) -> Operation {
    let record = RegisteredClient { name: "two".into(), key: Some(key(number).public()), rule };
    Operation::SetClient { client: ClientId(2), record }
}

fn plain() -> Rule {
    Rule::default()
}

/// Writes the key that client 2 has in the cluster file into its record.
pub(super) fn record_key(net: &mut Net, admin: usize) {
    net.call(admin, new_key(102, Some(plain()))).unwrap();
}

/// A request of client 2 to open a session, under its first key.
fn opening(net: &Net, number: u64) -> Request {
    let request = Request::new(ClientId(2), Body::Open(number, number), ReplicaId(0));
    request.sign(&net.cluster.id, &key(102))
}

fn send_to_all(net: &mut Net, mount: usize, request: &Request) {
    (0..4).for_each(|at| net.say(Mount(mount), Machine(at), Message::Request(request.clone())));
}

/// The links refuse this mount from now on.
fn cut_off(net: &mut Net, mount: usize) {
    net.rule(move |packet| if packet.from == Mount(mount) { Routing::Lose } else { Routing::Pass });
}

/// A thief asks for a session with the highest number. The cluster reaches level 2, if it is not
/// there, and the owner gets a new key.
fn after_the_highest_number(level: u32) {
    let net = &mut Net::at_level(4, level);
    let (admin, thief) = (net.mount(1), net.mount(2));
    record_key(net, admin);
    send_to_all(net, thief, &opening(net, u64::MAX));
    net.run(SECOND);
    assert_eq!(net.hosts[0].replica.sessions_opened(), if level == 1 { 3 } else { 2 });
    net.hosts.iter_mut().for_each(|host| host.replica.policy = None);
    (0..4).for_each(|at| net.report(at, &Operation::ReportLevel { level: 2 }));
    net.call(admin, new_key(202, Some(plain()))).unwrap();
    cut_off(net, thief);
    let owner = net.mount_with(2, key(202), false);
    net.call(owner, mkdir(ROOT, "a")).unwrap();
}

#[test]
fn a_client_with_a_new_key_can_open_a_session() {
    after_the_highest_number(2);
}

#[test]
fn a_new_key_gives_back_the_numbers_that_were_used_up_at_level_1() {
    after_the_highest_number(1);
}

#[test]
fn a_client_that_is_always_refused_pauses_between_its_openings() {
    // Only at level 1 can a thief use up the numbers of a client's sessions.
    let net = &mut Net::at_level(4, 1);
    let thief = net.mount(2);
    send_to_all(net, thief, &opening(net, u64::MAX));
    net.run(SECOND);
    // Without a pause, the fourth refusal of each attempt would make the test run for ever.
    net.hosts[3].runs = false;
    let owner = net.mount(2);
    net.run(SECOND);
    let is_attempt = |packet: &&Packet| {
        (packet.from, packet.to) == (Mount(owner), Machine(0))
            && matches!(packet.message, Message::Request(_))
    };
    let attempts = net.sent.iter().filter(is_attempt).count();
    assert!((3..30).contains(&attempts), "{attempts} attempts in a second");
}

#[test]
fn a_request_under_a_former_key_is_no_approval() {
    let net = &mut Net::at_level(4, 2);
    let (one, thief, three) = (net.mount(1), net.mount(2), net.mount(3));
    net.call(one, Operation::SetApprovals { needed: 2 }).unwrap();
    let change = new_key(202, Some(Rule { admin: true, ..plain() }));
    net.call(one, change.clone()).unwrap();
    let mut liar = Liar::take_over(net, 0);
    let expelled = net.submit(three, change);
    net.submit(thief, Operation::SetApprovals { needed: 1 });
    liar.order(net, &[1, 2, 3], &[&net.last_request(three), &net.last_request(thief)]);
    assert_eq!(net.wait(expelled), Some(Ok(Response::Done)));
    cut_off(net, thief);
    net.run(SECOND);
    let none = Response::Requests { needed: 2, requests: Vec::new() };
    assert_eq!(net.call(one, Operation::ListRequests), Ok(none));
}

/// The backups know the new key when the batches arrive that the primary had in flight.
#[test]
fn requests_in_flight_under_a_former_key_are_ordered_and_open_no_session() {
    let net = &mut Net::at_level(4, 2);
    let (admin, thief) = (net.mount(1), net.mount(2));
    record_key(net, admin);
    let mut liar = Liar::take_over(net, 0);
    let openings: Vec<_> = (1..PIPELINE_BATCHES).map(|k| opening(net, 10 + k)).collect();
    openings.iter().for_each(|opening| send_to_all(net, thief, opening));
    net.submit(admin, new_key(202, Some(plain())));
    liar.order(net, &[1, 2, 3], &[&net.last_request(admin)]);
    net.run(50 * MILLI);
    openings.iter().for_each(|opening| liar.order(net, &[1, 2, 3], &[opening]));
    net.run(50 * MILLI);
    for host in &net.hosts[1..] {
        assert_eq!((host.replica.executed().next(), host.replica.sessions_opened()), (liar.seq, 2));
    }
}

/// The backups learn of it only from the proposal, when they know the new key already.
#[test]
fn a_request_in_flight_that_only_the_primary_has_is_ordered() {
    let net = &mut Net::at_level(4, 2);
    let admin = net.mount(1);
    record_key(net, admin);
    let mut liar = Liar::take_over(net, 0);
    net.submit(admin, new_key(202, Some(plain())));
    liar.order(net, &[1, 2, 3], &[&net.last_request(admin)]);
    net.run(50 * MILLI);
    let late = opening(net, 10);
    liar.order(net, &[1, 2, 3], &[&late]);
    liar.say(net, &[1, 2, 3], &Message::Data(Data::Request(late)));
    net.run(50 * MILLI);
    for host in &net.hosts[1..] {
        assert_eq!((host.replica.executed().next(), host.replica.sessions_opened()), (liar.seq, 1));
    }
}

/// Level 1 has no barrier, so a primary could otherwise use a stolen key hours later.
#[test]
fn at_level_1_a_former_key_counts_only_for_a_proposal_that_came_before_the_new_one() {
    for proposed_before in [true, false] {
        let net = &mut Net::at_level(4, 1);
        let admin = net.mount(1);
        let mut liar = Liar::take_over(net, 0);
        net.submit(admin, new_key(202, Some(plain())));
        liar.order(net, &[1, 2, 3], &[&net.last_request(admin)]);
        let (late, seq) = (opening(net, 10), liar.seq);
        if !proposed_before {
            net.run(10 * MILLI);
        }
        liar.order(net, &[1, 2, 3], &[&late]);
        net.run(10 * MILLI);
        liar.say(net, &[1, 2, 3], &Message::Data(Data::Request(late)));
        net.run(50 * MILLI);
        for host in &net.hosts[1..] {
            assert_eq!(host.replica.executed() == seq, proposed_before);
        }
    }
}

#[test]
fn a_primary_cannot_keep_a_request_of_a_former_key_for_later() {
    let net = &mut Net::at_level(4, 2);
    let (admin, thief) = (net.mount(1), net.mount(2));
    record_key(net, admin);
    let mut liar = Liar::take_over(net, 0);
    let kept = opening(net, 10);
    send_to_all(net, thief, &kept);
    net.submit(admin, new_key(202, Some(plain())));
    liar.order(net, &[1, 2, 3], &[&net.last_request(admin)]);
    for _ in 1..PIPELINE_BATCHES {
        net.run(20 * MILLI);
        liar.order(net, &[1, 2, 3], &[]);
    }
    net.run(20 * MILLI);
    let barrier = liar.seq;
    liar.order(net, &[1, 2, 3], &[&kept]);
    net.run(50 * MILLI);
    for host in &net.hosts[1..] {
        assert_eq!((host.replica.executed().next(), host.replica.sessions_opened()), (barrier, 2));
    }
}

#[test]
fn a_thief_who_keeps_asking_gets_no_session_after_the_new_key() {
    let net = &mut Net::at_level(4, 2);
    let (admin, thief) = (net.mount(1), net.mount(2));
    record_key(net, admin);
    let changed = net.submit(admin, new_key(202, Some(plain())));
    for number in 10..50 {
        send_to_all(net, thief, &opening(net, number));
        net.run(MILLI);
    }
    assert_eq!(net.wait(changed), Some(Ok(Response::Done)));
    net.run(SECOND);
    assert_eq!(net.hosts[0].replica.sessions_opened(), 2);
}

/// Only the backups have the client's requests. They have checked and forwarded them in vain.
#[test]
fn a_new_key_of_a_busy_client_deposes_no_primary() {
    for level in [1, 2] {
        let net = &mut Net::at_level(4, level);
        let (admin, busy) = (net.mount(1), net.mount(2));
        record_key(net, admin);
        net.rule(move |packet| match (packet.to, &packet.message) {
            (Machine(0), Message::Data(Data::Request(_))) => Routing::Lose,
            (Machine(0), _) if packet.from == Mount(busy) => Routing::Lose,
            _ => Routing::Pass,
        });
        for number in 0..8 {
            net.submit(busy, mkdir(ROOT, &number.to_string()));
        }
        let open = Message::Request(opening(net, 10));
        (1..4).for_each(|at| net.say(Mount(busy), Machine(at), open.clone()));
        let has_forwarded = |net: &Net, at| {
            let forwards = |packet: &Packet| matches!(packet.message, Message::Data(_));
            net.sent.iter().any(|packet| packet.from == Machine(at) && forwards(packet))
        };
        assert!(net.until(SECOND, |net| (1..4).all(|at| has_forwarded(net, at))));
        net.call(admin, new_key(202, Some(plain()))).unwrap();
        // As the node does. From level 2 on, the core knows it from the operation.
        for at in (0..4).filter(|_| level == 1) {
            net.step(at, Input::Client(ClientId(2), key(202).public()));
        }
        cut_off(net, busy);
        net.run(5 * SECOND);
        for host in &net.hosts {
            let (status, pending) = (host.replica.status(), host.replica.sizes().pending);
            assert!(status.suspicions.is_empty() && pending == 0, "{pending}{}", net.summary());
        }
    }
}

/// The mount has acknowledged a change when these are made. Returns whether it has its session
/// after it has sent the change, and whether the change is there.
fn log_after(changes: &[Operation]) -> (bool, bool) {
    let net = &mut Net::at_level(4, 2);
    let admin = net.mount(1);
    record_key(net, admin);
    let holder = net.mount(2);
    let (top, log) = net.work_alone(holder);
    let session = net.users[holder].host.client.session();
    changes.iter().for_each(|change| drop(net.call(admin, change.clone()).unwrap()));
    net.submit(holder, log);
    net.run(SECOND);
    let found = net.call(admin, lookup(top, "new"));
    assert!(matches!(found, Ok(_) | Err(Errno::ENOENT)), "{found:?}");
    (net.users[holder].host.client.session() == session, found.is_ok())
}

/// A mount that loses its session reports and saves its changes.
#[test]
fn a_holder_is_told_that_its_session_ended_with_its_key() {
    assert_eq!(log_after(&[new_key(202, Some(plain()))]), (false, false));
}

#[test]
fn a_key_that_changes_while_its_client_is_revoked_is_new() {
    let revoked = [new_key(102, None), new_key(202, None), new_key(202, Some(plain()))];
    assert_eq!(log_after(&revoked), (false, false));
}

#[test]
fn a_holder_loses_nothing_when_the_key_of_the_cluster_file_is_recorded() {
    let net = &mut Net::at_level(4, 2);
    let (admin, holder) = (net.mount(1), net.mount(2));
    let (top, log) = net.work_alone(holder);
    record_key(net, admin);
    net.submit(holder, log);
    net.run(SECOND);
    net.call(admin, lookup(top, "new")).unwrap();
}

#[test]
fn control_another_rule_with_the_same_key_closes_no_session() {
    assert_eq!(log_after(&[new_key(102, Some(Rule { admin: true, ..plain() }))]), (true, true));
}

#[test]
fn an_administrator_who_changes_its_own_key_is_answered() {
    let net = &mut Net::at_level(4, 2);
    let (own, rule) = (net.mount(2), Rule { admin: true, ..plain() });
    assert_eq!(net.call(own, new_key(202, Some(rule))), Ok(Response::Done));
}

/// The primary proposes nothing until each key is decided.
#[test]
fn many_new_keys_in_a_row_depose_no_primary() {
    let net = &mut Net::at_level(4, 2);
    let admin = net.mount(1);
    net.run(2 * SECOND);
    let began = net.nanos;
    for number in 200..264 {
        net.call(admin, new_key(number, Some(plain()))).unwrap();
    }
    let suspicions = net.hosts.iter().map(|host| host.replica.status().suspicions.len());
    assert_eq!(suspicions.sum::<usize>(), 0, "{}", net.summary());
    assert!(net.nanos - began < 64 * 5 * MILLI, "{}", net.nanos - began);
}

/// An administrator gives the wrong client a new key, and takes that back. The client repeats the
/// request to open its session that it had under way.
#[test]
fn a_request_is_served_when_its_key_comes_back() {
    for level in [1, 2] {
        let net = &mut Net::at_level(4, level);
        let admin = net.mount(1);
        record_key(net, admin);
        // As the node does. From level 2 on, the core knows it from the operation.
        let tell = |net: &mut Net, number| {
            for at in (0..4).filter(|_| level == 1) {
                net.step(at, Input::Client(ClientId(2), key(number).public()));
            }
        };
        // The primary has the request when its pipeline is full.
        net.rule(|packet| match packet.message {
            Message::Prepare(_) => Routing::Hold,
            _ => Routing::Pass,
        });
        let wrong = net.submit(admin, new_key(202, Some(plain())));
        for _ in 0..PIPELINE_BATCHES {
            net.run(MILLI);
            net.submit(admin, Operation::Null);
        }
        let mount = net.mount(2);
        tell(net, 202);
        cut_off(net, mount);
        net.wait(wrong).expect("an answer").unwrap();
        net.run(SECOND);
        net.call(admin, new_key(102, Some(plain()))).unwrap();
        net.run(50 * MILLI);
        tell(net, 102);
        net.rule(|_| Routing::Pass);
        net.call(mount, mkdir(ROOT, "a")).unwrap();
        let repeats = |packet: &Packet| match &packet.message {
            Message::PrePrepare(of) => of.batch.requests.windows(2).any(|two| two[0] == two[1]),
            _ => false,
        };
        assert!(!net.sent.iter().any(repeats), "a batch has it twice");
    }
}
