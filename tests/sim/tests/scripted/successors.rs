//! A replica is replaced. Neither its key nor what it did stands in the way of its successor.

use bftfs_fs::{Call, Credentials, Errno, Operation, ROOT, Response};
use bftfs_proto::config::{CLIENT_SESSIONS_MAX, LEASE_NANOS};
use bftfs_proto::message::{Body, Data, Message};
use bftfs_proto::types::{ReplicaId, Seq, SessionId, SlotIndex, View};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::admin::{awaited, recovered, set};
use super::liar::Liar;

#[test]
fn a_wrong_former_key_of_a_founder_does_not_stop_the_cluster() {
    let net = &mut Net::at_level(4, 2);
    let admin = net.mount(1);
    assert_eq!(net.call(admin, set(3, 77, Some(13))), Err(Errno::ESTALE));
    assert_eq!(net.call(admin, set(3, 2, Some(13))), Err(Errno::ESTALE), "that of another");
    net.run(5 * SECOND);
    net.call(admin, mkdir(ROOT, "a")).unwrap();
}

/// The replica has its next key already, and executes its own change again from its journal.
#[test]
fn a_replica_with_its_next_key_agrees_that_the_former_one_was_right() {
    let net = &mut Net::at_level(4, 2);
    let admin = net.mount(1);
    net.rule(|packet| match packet.message {
        Message::Checkpoint(_) => Routing::Lose,
        _ => Routing::Pass,
    });
    assert_eq!(net.call(admin, set(3, 3, Some(13))), Ok(Response::Done));
    net.run(SECOND);
    let request = net.last_request(admin);
    let tag = request.tag();
    let answer = |net: &Net| {
        net.last(|packet| match (packet.from, &packet.message) {
            (Machine(3), Message::Reply(reply)) if reply.tag == tag => reply.answer.clone(),
            _ => None,
        })
    };
    let first = answer(net).expect("it has answered");
    net.sent.clear();
    net.restart(3, key(13));
    net.run(3 * SECOND);
    assert_eq!(answer(net), None, "it cannot know which leases its former key still gives");
    let state = |id: usize| net.hosts[id].replica.tree().digest_from_scratch();
    assert_eq!((state(3), net.hosts[3].transfers), (state(0), 0));
    net.rule(|_| Routing::Pass);
    assert!(net.until(10 * SECOND, |net| net.hosts[3].replica.is_voting()));
    net.say(Mount(admin), Machine(3), Message::Request(request));
    net.run(3 * SECOND);
    assert_eq!(answer(net), Some(first));
}

#[test]
fn at_level_1_replicas_tell_that_they_cannot_prove_a_change() {
    for (former, is_wrong) in [(3, false), (77, true)] {
        let net = &mut Net::at_level(4, 1);
        let admin = net.mount(1);
        net.call(admin, set(3, former, Some(13))).unwrap();
        net.run(5 * SECOND);
        assert_eq!(net.hosts[0].replica.lacks_proof_of_members(), is_wrong);
    }
}

/// Replica 3 has the primary order a request of its own.
fn request(net: &mut Net, body: Body) {
    let request = net.request_of(3, body);
    net.say(Machine(3), Machine(0), Message::Data(Data::Request(request)));
}

/// Replica 3 asks for sessions with these numbers, when its replacement is agreed on already.
fn successor_after_openings(numbers: impl Iterator<Item = u64>) {
    let net = &mut Net::at_level(4, 2);
    let admin = net.mount(1);
    net.hosts[3].runs = false;
    let new = net.start(3, key(13), recovered());
    net.call(admin, set(3, 3, Some(13))).unwrap();
    numbers.for_each(|number| request(net, Body::Open(number, number)));
    assert!(net.until(60 * SECOND, |net| net.hosts[new].replica.is_voting()));
    net.run(10 * SECOND);
    assert_eq!(awaited(net, admin), None);
}

#[test]
pub(crate) fn a_faulty_replica_leaves_its_successor_numbers_for_sessions() {
    successor_after_openings([u64::MAX / 2, u64::MAX].into_iter());
}

#[test]
fn a_faulty_replica_leaves_its_successor_room_for_a_session() {
    successor_after_openings((1..).take(CLIENT_SESSIONS_MAX));
}

#[test]
fn the_old_machine_cannot_report_that_the_new_one_votes() {
    let net = &mut Net::at_level(4, 2);
    let admin = net.mount(1);
    net.hosts[3].runs = false;
    request(net, Body::Open(1, 1));
    net.run(SECOND);
    let session = SessionId(net.hosts[0].replica.sessions_opened());
    net.call(admin, set(3, 3, Some(13))).unwrap();
    let call = Call { credentials: Credentials::default(), operation: Operation::ReportVoting };
    request(net, Body::Operation(session, SlotIndex(0), 1, call.encode()));
    assert!(net.until(SECOND, |net| net.hosts[0].replica.requests_of(session) == 1));
    net.run(5 * SECOND);
    assert_eq!(awaited(net, admin), Some(ReplicaId(3)), "no new machine was even started");
    assert_eq!(net.hosts[0].replica.client_of(session), None, "nor can it report later");
}

/// The old machine may lie, and so may the primary: it sends the new one a proposal in its name.
#[test]
fn a_new_machine_takes_no_part_before_its_key_is_agreed() {
    let net = &mut Net::new(4);
    let new = net.start(3, key(13), Vec::new());
    Liar::take_over(net, 0).propose(net, &[new], &[], false);
    net.run(MILLI);
    let has_voted = |packet: &Packet| matches!(packet.message, Message::Prepare(_));
    assert!(!net.sent.iter().any(has_voted));
    assert!(!net.hosts[new].replica.is_voting());
}

/// The new machine has a cluster file with the new members, and runs long before their epoch.
#[test]
fn a_successor_is_silent_although_its_cluster_file_names_it_early() {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    net.rule(|packet| match packet.message {
        Message::Checkpoint(_) => Routing::Lose,
        _ => Routing::Pass,
    });
    net.call(admin, set(3, 3, Some(13))).unwrap();
    let Ok(Response::Replicas { members, .. }) = net.call(admin, Operation::ListReplicas) else {
        panic!("no list")
    };
    net.cluster.follow(members);
    let new = net.start(3, key(13), Vec::new());
    net.run(2 * LEASE_NANOS);
    assert!(net.hosts[new].replica.are_promises_over(), "it could be stopped");
    net.rule(|_| Routing::Pass);
    assert!(net.until(10 * SECOND, |net| net.hosts[new].replica.is_voting()));
    assert!(net.hosts[new].replica.is_silent(net.now().mono));
    net.run(LEASE_NANOS);
    assert!(!net.hosts[new].replica.is_silent(net.now().mono));
}

/// The same state has the answer to a request that waits at the new machine.
#[test]
fn a_successor_that_learns_of_its_epoch_from_a_fetched_state_is_silent() {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    net.hosts[3].runs = false;
    net.call(admin, set(3, 3, Some(13))).unwrap();
    let waiting = net.last_request(admin);
    assert!(net.until(10 * SECOND, |net| net.hosts[0].replica.members().generation == 1));
    net.run(SECOND);
    net.lose(|packet| matches!(packet.message, Message::Members(_)));
    let new = net.start(3, key(13), Vec::new());
    net.say(Mount(admin), Machine(new), Message::Request(waiting.clone()));
    let has_answered = |net: &Net| {
        let mut own = net.sent.iter().filter(|packet| packet.from == Machine(new));
        own.any(|packet| matches!(packet.message, Message::Reply(_)))
    };
    assert!(net.until(10 * SECOND, |net| net.hosts[new].transfers > 0));
    net.say(Mount(admin), Machine(new), Message::Request(waiting));
    assert!(!net.until(LEASE_NANOS - MILLI, has_answered));
    assert!(net.until(SECOND, has_answered));
}

/// It would keep its place for minutes, with a few batches before each timeout.
#[test]
fn a_primary_does_not_lead_its_own_replacement() {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    let mut liar = Liar::take_over(net, 0);
    net.submit(admin, set(0, 0, Some(10)));
    liar.order(net, &[1, 2, 3], &[&net.last_request(admin)]);
    for _ in 0..5 {
        (0..4).for_each(|_| liar.order(net, &[1, 2, 3], &[]));
        net.run(SECOND);
    }
    assert_eq!(net.hosts[1].replica.members().generation, 1, "{}", net.summary());
}

#[test]
fn control_a_primary_leads_the_replacement_of_another() {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    net.call(admin, set(3, 3, Some(13))).unwrap();
    assert!(net.until(5 * SECOND, |net| net.hosts[1].replica.executed() > Seq(300)));
    assert_eq!(net.hosts[1].replica.view(), View(0));
}
