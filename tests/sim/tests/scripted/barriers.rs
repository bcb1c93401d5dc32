//! Requests under a client's former key that replicas do not know as such, and the reverse.

use bftfs_fs::{Errno, Operation, ROOT, Rule};
use bftfs_proto::config::PIPELINE_BATCHES;
use bftfs_proto::message::{Body, Data, Message, Request};
use bftfs_proto::types::{ClientId, ReplicaId, SessionId, SlotIndex, View};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::keys;
use super::liar::Liar;

const BACKUPS: &[usize] = &[1, 2, 3];
const FORMER: u32 = 102;
const NEW: u32 = 202;
/// A key that client 2 never has.
const WRONG: u32 = 999;

/// Client 2 gets the key of this number.
fn new_key(number: u32) -> Operation {
    keys::new_key(number, Some(Rule::default()))
}

/// A cluster at level 2, an administrator, and a mount of client 2 for which the script speaks.
fn cluster() -> (Net, usize, usize) {
    let mut net = Net::new(4);
    let (admin, two) = (net.mount(1), net.mount(2));
    keys::record_key(&mut net, admin);
    net.lose(move |packet| packet.from == Mount(two));
    (net, admin, two)
}

fn signed(net: &Net, number: u32, body: Body) -> Request {
    Request::new(ClientId(2), body, ReplicaId(0)).sign(&net.cluster.id, &key(number))
}

/// Always the same request, signed with the key of this number.
fn opening(net: &Net, number: u32) -> Request {
    signed(net, number, Body::Open(10, 10))
}

/// Makes `stolen`, under the former key, in the session that is opened next.
fn theft(net: &Net) -> Request {
    let session = SessionId(net.hosts[1].replica.sessions_opened() + 1);
    signed(net, FORMER, Body::Operation(session, SlotIndex(0), 1, encode(mkdir(ROOT, "stolen"))))
}

fn send(net: &mut Net, mount: usize, to: &[usize], request: &Request) {
    to.iter().for_each(|at| net.say(Mount(mount), Machine(*at), Message::Request(request.clone())));
}

/// Sends the backups an opening and a [`theft`] under the former key, and returns both.
fn attempt_theft(net: &mut Net, thief: usize) -> [Request; 2] {
    let both = [opening(net, FORMER), theft(net)];
    for request in &both {
        send(net, thief, BACKUPS, request);
    }
    both
}

/// Orders the new key and the batches below the barrier, and waits until all that is decided.
fn change_key(net: &mut Net, liar: &mut Liar, admin: usize) {
    net.submit(admin, new_key(NEW));
    liar.order(net, BACKUPS, &[&net.last_request(admin)]);
    for _ in 1..PIPELINE_BATCHES {
        net.run(5 * MILLI);
        liar.order(net, BACKUPS, &[]);
    }
    net.run(50 * MILLI);
    assert_eq!(net.hosts[1].replica.executed().next(), liar.seq, "{}", net.summary());
}

#[track_caller]
fn assert_nothing_stolen(net: &mut Net, admin: usize) {
    net.run(50 * MILLI);
    assert_eq!(net.call(admin, lookup(ROOT, "stolen")), Err(Errno::ENOENT));
}

/// The batch at the barrier is within the pipeline once the new key is prepared.
#[test]
fn a_former_key_does_not_pass_the_barrier_while_the_new_one_is_undecided() {
    let (mut net, admin, thief) = cluster();
    let net = &mut net;
    let mut liar = Liar::take_over(net, 0);
    let [opening, theft] = attempt_theft(net, thief);
    net.submit(admin, new_key(NEW));
    liar.order(net, BACKUPS, &[&net.last_request(admin)]);
    for _ in 1..PIPELINE_BATCHES {
        liar.order(net, BACKUPS, &[]);
    }
    liar.order(net, BACKUPS, &[&opening, &theft]);
    assert_nothing_stolen(net, admin);
}

/// It is refused the first time, because its session does not exist yet. Replicas still hold it.
#[test]
fn a_refused_request_of_a_former_key_is_not_executed_in_a_session_of_the_new_one() {
    let (mut net, admin, two) = cluster();
    let net = &mut net;
    let mut liar = Liar::take_over(net, 0);
    let theft = theft(net);
    send(net, two, BACKUPS, &theft);
    liar.order(net, BACKUPS, &[&theft]);
    net.run(50 * MILLI);
    change_key(net, &mut liar, admin);
    let owners = opening(net, NEW);
    send(net, two, BACKUPS, &owners);
    liar.order(net, BACKUPS, &[&owners]);
    net.run(50 * MILLI);
    liar.order(net, BACKUPS, &[&theft]);
    assert_nothing_stolen(net, admin);
}

/// They were in the queue of a link when the new key was decided.
#[test]
fn requests_of_a_former_key_that_a_link_delivers_late_take_no_effect() {
    let (mut net, admin, thief) = cluster();
    let net = &mut net;
    let mut liar = Liar::take_over(net, 0);
    change_key(net, &mut liar, admin);
    let [opening, theft] = attempt_theft(net, thief);
    liar.order(net, BACKUPS, &[&opening, &theft]);
    assert_nothing_stolen(net, admin);
}

/// Nobody waits for a void request, so nothing forwards it and checks its signature on the way.
#[test]
fn a_void_request_stays_void_when_a_link_repeats_it() {
    let (mut net, admin, thief) = cluster();
    let net = &mut net;
    let mut liar = Liar::take_over(net, 0);
    let [opening, theft] = attempt_theft(net, thief);
    change_key(net, &mut liar, admin);
    assert_eq!(attempt_theft(net, thief), [opening.clone(), theft.clone()]);
    net.run(500 * MILLI);
    liar.order(net, BACKUPS, &[&opening, &theft]);
    assert_nothing_stolen(net, admin);
}

/// Some replicas get a request under the former key, and the others later under the new one.
fn signed_with_both_keys(first: &[usize], later: &[usize]) {
    let (mut net, admin, two) = cluster();
    let net = &mut net;
    let former = opening(net, FORMER);
    let changed = net.submit(admin, new_key(NEW));
    // The primary waits for the decision, and proposes nothing.
    assert!(
        net.until(SECOND, |net| net.hosts[0].replica.reached() > net.hosts[0].replica.executed())
    );
    send(net, two, first, &former);
    net.wait(changed).expect("an answer").unwrap();
    for _ in 0..PIPELINE_BATCHES {
        net.call(admin, Operation::Null).unwrap();
    }
    net.run(50 * MILLI);
    let new = opening(net, NEW);
    send(net, two, later, &new);
    net.run(2 * SECOND);
    net.call(admin, Operation::Null).unwrap();
    assert!(net.hosts.iter().all(|host| host.replica.view() == View(0)), "{}", net.summary());
}

#[test]
fn a_client_that_signs_a_request_with_both_keys_deposes_no_primary() {
    signed_with_both_keys(BACKUPS, &[0]);
    signed_with_both_keys(&[0], BACKUPS);
    signed_with_both_keys(&[0], &[0, 1, 2, 3]);
}

/// A correct primary may have proposed all three batches before it executed the first.
#[test]
fn a_request_in_flight_behind_two_new_keys_is_ordered() {
    let (mut net, admin, _) = cluster();
    let net = &mut net;
    let mut liar = Liar::take_over(net, 0);
    for number in [NEW, NEW + 1] {
        net.submit(admin, new_key(number));
        liar.order(net, BACKUPS, &[&net.last_request(admin)]);
        net.run(50 * MILLI);
    }
    let late = opening(net, FORMER);
    liar.order(net, BACKUPS, &[&late]);
    liar.say(net, BACKUPS, &Message::Data(Data::Request(late)));
    net.run(50 * MILLI);
    for host in &net.hosts[1..] {
        assert_eq!(host.replica.executed().next(), liar.seq);
    }
}

/// The script does only what a correct primary may. The backups ask for a better signature, and
/// decide the next key before it arrives.
#[test]
fn a_batch_that_waits_for_a_signature_is_accepted_when_the_key_changes_meanwhile() {
    let (mut net, admin, two) = cluster();
    let net = &mut net;
    let mut liar = Liar::take_over(net, 0);
    change_key(net, &mut liar, admin);
    let (valid, invalid) = (opening(net, NEW), opening(net, WRONG));
    send(net, two, BACKUPS, &invalid);
    net.submit(admin, new_key(NEW + 1));
    let (change, first) = (net.last_request(admin), liar.seq);
    // The second proposal arrives first, so the key is certain to be undecided then.
    liar.seq = first.next();
    liar.order(net, BACKUPS, &[&valid]);
    liar.seq = first;
    liar.order(net, BACKUPS, &[&change]);
    net.run(50 * MILLI);
    assert!(net.hosts[1].replica.executed() >= first, "the scene needs the key decided");
    liar.say(net, BACKUPS, &Message::Data(Data::Request(valid)));
    net.run(50 * MILLI);
    for host in &net.hosts[1..] {
        assert_eq!(host.replica.executed(), first.next(), "{}", net.summary());
    }
}

/// Only the primary has the request. It has decided the new key when the backups fetch it.
#[test]
fn a_client_cannot_spoil_the_signature_of_its_request_in_flight() {
    let (mut net, admin, two) = cluster();
    let net = &mut net;
    let (valid, invalid) = (opening(net, FORMER), opening(net, WRONG));
    // A silent backup closes the fast path, on which the primary would execute the change at once.
    net.hosts[3].runs = false;
    for _ in 0..PIPELINE_BATCHES {
        net.call(admin, Operation::Null).unwrap();
    }
    net.run(50 * MILLI);
    let before = net.hosts[0].replica.executed();
    net.rule(move |packet| match packet.message {
        _ if packet.from == Mount(two) => Routing::Lose,
        Message::Prepare(_) | Message::Fetch(_) => Routing::Hold,
        _ => Routing::Pass,
    });
    net.submit(admin, new_key(NEW));
    net.run(MILLI);
    send(net, two, &[0], &valid);
    net.run(MILLI);
    let digest = valid.digest(&net.cluster.id);
    let proposes = |packet: &Packet| match &packet.message {
        Message::PrePrepare(of) => of.batch.requests.contains(&digest),
        _ => false,
    };
    assert!(net.sent.iter().any(proposes), "the scene needs the request in flight");
    net.rule(move |packet| match packet.message {
        _ if packet.from == Mount(two) => Routing::Lose,
        Message::Fetch(_) => Routing::Hold,
        _ => Routing::Pass,
    });
    let is_decided = net.until(SECOND, |net| net.hosts[0].replica.executed() > before);
    assert!(is_decided, "the scene needs the key decided");
    send(net, two, &[0], &invalid);
    net.lose(move |packet| packet.from == Mount(two));
    net.call(admin, Operation::Null).unwrap();
    net.run(2 * SECOND);
    assert!(net.hosts[..3].iter().all(|host| host.replica.view() == View(0)), "{}", net.summary());
}
