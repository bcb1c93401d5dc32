//! Members that are one or two changes behind the others.

use bftfs_fs::{Errno, Operation, ROOT};
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Data, Message};
use bftfs_proto::types::{Principal, ReplicaId, Seq};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::admin::{awaited, set};

/// The checkpoint with which a change in one of the first batches takes effect.
const END: Seq = Seq(384);

fn add(replica: u32) -> Operation {
    let address = ([192, 0, 2, u8::try_from(replica).unwrap()], 4800).into();
    let key = Some(key(10 + replica).public());
    Operation::SetReplica { replica: ReplicaId(replica), key, address, former: None }
}

pub(super) fn concerns(packet: &Packet, end: End) -> bool {
    packet.from == end || packet.to == end
}

/// Asks for a change until it is granted.
pub(super) fn insist(net: &mut Net, admin: usize, change: &Operation) {
    let end = net.nanos + 10 * SECOND;
    while net.call(admin, change.clone()).is_err() {
        assert!(net.nanos < end, "{}", net.summary());
        net.run(MILLI);
    }
}

/// Makes a change as soon as it is possible, and runs until the machine has followed.
fn change(net: &mut Net, admin: usize, change: &Operation, machine: usize) {
    let known = net.hosts[0].replica.members().generation;
    insist(net, admin, change);
    // So that it need not wait for a STATUS.
    assert!(net.until(10 * SECOND, |net| net.hosts[2].replica.members().generation > known));
    net.say(Machine(2), Machine(machine), Message::Members(net.hosts[2].replica.successions()));
    let follows = |net: &Net| {
        let replica = &net.hosts[machine].replica;
        replica.members().generation > known && replica.is_active() && replica.stable() >= END
    };
    assert!(net.until(10 * SECOND, follows), "{}", net.summary());
}

fn rotate(net: &mut Net) {
    (0..net.hosts.len()).for_each(|at| net.step(at, Input::Rotate));
    net.run(SECOND);
}

/// Replica 3 is correct, is cut off from the other replicas, and is replaced. Replica 1 misses the
/// end of that epoch, perhaps the `next` one, too, and later a mkdir. A mount has links to these
/// two, and to the faulty replica 2.
fn read_after_sleep(next: bool) {
    let net = &mut Net::new(4);
    let (admin, reader) = (net.mount(1), net.mount(2));
    let new = net.start(3, key(13), Vec::new());
    let rule = move |sleeps: bool| {
        move |packet: &Packet| match (packet.from, packet.to, &packet.message) {
            (Machine(1 | 3), Mount(to), _) if to == reader => Routing::Pass,
            (Mount(from), Machine(1 | 3), _) if from == reader => Routing::Pass,
            _ if concerns(packet, Mount(reader)) || concerns(packet, Machine(3)) => Routing::Lose,
            (_, Machine(1), Message::Checkpoint(claim)) if sleeps && claim.seq >= END => {
                Routing::Lose
            }
            (_, Machine(1), Message::Members(_) | Message::Data(_)) if sleeps => Routing::Lose,
            _ => Routing::Pass,
        }
    };
    net.rule(rule(true));
    change(net, admin, &set(3, 3, Some(13)), new);
    if next {
        // Only the address changes.
        change(net, admin, &set(0, 0, Some(0)), 0);
    }
    net.rule(rule(false));
    net.run(5 * SECOND);
    assert_eq!(net.hosts[1].replica.members().generation, 1 + u64::from(next));
    let awake = rule(false);
    net.rule(move |packet| match (packet.from, packet.to) {
        (Machine(_), Machine(1)) => Routing::Hold,
        _ => awake(packet),
    });
    net.call(admin, mkdir(ROOT, "a")).unwrap();
    let found = net.submit(reader, lookup(ROOT, "a"));
    net.run(MILLI);
    let echo = net.last(|packet| {
        let is_it = (packet.from, packet.to) == (Machine(1), Mount(reader));
        (is_it && matches!(packet.message, Message::Reply(_))).then(|| packet.message.clone())
    });
    net.say(Machine(2), Mount(reader), echo.expect("it has answered"));
    net.run(MILLI);
    net.rule(|_| Routing::Pass);
    assert_eq!(net.wait(found).expect("an answer").map(drop), Ok(()), "mkdir had returned");
}

#[test]
fn a_replica_that_slept_through_two_changes_shows_both_to_its_clients() {
    read_after_sleep(true);
}

#[test]
fn control_a_replica_slept_through_one_change() {
    read_after_sleep(false);
}

/// Replica 3 is cut off from the other replicas, and is replaced. A mount has a link only to that
/// one. Then it connects to replica 1, which has only accepted a mkdir, and perhaps still `writes`
/// that to its journal. Replica 2 is faulty.
fn read_on_new_link(writes: bool) {
    let net = &mut Net::new(4);
    let (admin, reader) = (net.mount(1), net.mount(2));
    let new = net.start(3, key(13), Vec::new());
    let apart = move |packet: &Packet| concerns(packet, Mount(reader)) != packet.concerns(3);
    net.lose(apart);
    change(net, admin, &set(3, 3, Some(13)), new);
    net.run(5 * SECOND);
    net.hosts[1].syncs = !writes;
    net.rule(move |packet| match (packet.from, packet.to, &packet.message) {
        _ if concerns(packet, Mount(reader)) && packet.concerns(1) => Routing::Pass,
        _ if apart(packet) => Routing::Lose,
        (_, _, Message::PrePrepare(_)) => Routing::Pass,
        (Machine(_), Machine(1), _) => Routing::Hold,
        _ => Routing::Pass,
    });
    net.call(admin, mkdir(ROOT, "a")).unwrap();
    net.say(Mount(reader), Machine(1), Message::AskMembers(0));
    let found = net.submit(reader, lookup(ROOT, "a"));
    net.run(MILLI);
    net.echo(2, 1, reader);
    net.run(MILLI);
    net.heal();
    assert_eq!(net.wait(found).expect("an answer").map(drop), Ok(()), "mkdir had returned");
}

#[test]
fn no_answer_overtakes_the_members_on_a_new_link() {
    read_on_new_link(true);
}

#[test]
fn control_the_journal_is_idle_when_a_mount_connects() {
    read_on_new_link(false);
}

/// Replica 3 is faulty, and is replaced while replica 1 is down and a mount is cut off. Replica 1
/// starts with a new cluster file, and the mount connects before it has the chain, which perhaps
/// `arrives` then. Replica 2 is faulty in the new epoch.
fn read_at_replica_with_newer_file(arrives: bool) {
    let net = &mut Net::new(4);
    let (admin, reader) = (net.mount(1), net.mount(2));
    let new = net.start(3, key(13), Vec::new());
    let apart = move |packet: &Packet| concerns(packet, Mount(reader)) && !packet.concerns(1);
    net.lose(apart);
    net.hosts[1].runs = false;
    change(net, admin, &set(3, 3, Some(13)), new);
    net.copy_file(0, 1);
    net.restart(1, key(1));
    net.lose(move |packet| {
        apart(packet) || packet.to == Machine(1) && matches!(packet.message, Message::Members(_))
    });
    net.say(Mount(reader), Machine(1), Message::AskMembers(0));
    net.run(5 * SECOND);
    assert!(net.hosts[1].replica.executed().0 >= 384, "{}", net.summary());
    if arrives {
        net.lose(apart);
        net.run(5 * SECOND);
    }
    net.lose(move |packet| apart(packet) || packet.is_between_machines() && packet.concerns(1));
    net.call(admin, mkdir(ROOT, "a")).unwrap();
    let found = net.submit(reader, lookup(ROOT, "a"));
    net.run(MILLI);
    [2, 3].into_iter().for_each(|faulty| net.echo(faulty, 1, reader));
    net.run(MILLI);
    net.heal();
    assert_eq!(net.wait(found).expect("an answer").map(drop), Ok(()), "mkdir had returned");
    net.run(5 * SECOND);
    net.hosts[2].runs = false;
    net.call(reader, mkdir(ROOT, "b")).expect("replica 1 answers it again");
}

#[test]
fn a_replica_that_lacks_the_chain_answers_no_mount_that_needs_it() {
    read_at_replica_with_newer_file(false);
}

#[test]
fn a_replica_shows_the_chain_when_it_has_fetched_it() {
    read_at_replica_with_newer_file(true);
}

/// A mount has promises of replicas 0, 1 and 2, and is cut off. So many replicas are added. Replica
/// 2 is faulty: it answers without waiting for its recall.
fn cached_read(added: u32) {
    let net = &mut Net::new(4);
    let (writer, reader) = (net.mount(1), net.mount_with(2, key(102), true));
    net.rule(move |packet| match (packet.from, packet.to) {
        (from, Machine(3)) if from == Mount(reader) => Routing::Lose,
        _ => Routing::Pass,
    });
    net.run(3 * SECOND);
    assert_eq!(net.call(reader, lookup(ROOT, "a")), Err(Errno::ENOENT));
    net.rule(
        move |packet| if concerns(packet, Mount(reader)) { Routing::Hold } else { Routing::Pass },
    );
    let began = net.nanos;
    for id in 4..4 + added {
        let new = net.start(id, key(10 + id), Vec::new());
        change(net, writer, &add(id), new);
        let stable = net.hosts[0].replica.stable();
        assert!(net.until(SECOND, |net| net.hosts[new].replica.stable() == stable));
    }
    let made = net.submit(writer, mkdir(ROOT, "a"));
    net.run(10 * MILLI);
    let session = net.users[reader].host.client.session().unwrap();
    net.say(Mount(reader), Machine(2), Message::Dropped(session, u64::MAX));
    net.wait(made).expect("an answer").unwrap();
    let (found, took) = (net.submit(reader, lookup(ROOT, "a")), (net.nanos - began) / MILLI);
    net.rule(|_| Routing::Pass);
    let found = net.wait(found).expect("an answer").map(drop);
    assert_eq!(found, Ok(()), "mkdir had returned, {took} ms after the cut");
}

#[test]
fn two_added_replicas_respect_the_promises_of_the_others() {
    cached_read(2);
}

#[test]
fn control_one_replica_is_added() {
    cached_read(1);
}

/// A machine waits to replace replica 3, which was perhaps replaced `before`. The faulty replica 2
/// passes it the present NEW-VIEW, which a correct primary has made.
fn shown_to_successor(before: bool) {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    if before {
        let new = net.start(3, key(13), Vec::new());
        change(net, admin, &set(3, 3, Some(13)), new);
        net.run(5 * SECOND);
        assert_eq!(awaited(net, admin), None);
    }
    net.hosts[2].runs = false;
    rotate(net);
    let view = net.hosts[0].replica.view();
    assert_ne!(net.cluster.primary(view), ReplicaId(2));
    let begun = net.last(|packet| match &packet.message {
        Message::NewView(begun) if begun.view == view => Some(packet.message.clone()),
        _ => None,
    });
    net.cluster.follow(net.hosts[0].replica.members().clone());
    let next = net.start(3, key(23), Vec::new());
    let from = Principal::Replica(ReplicaId(2));
    let begun = framed(from, &begun.expect("it has begun")).unwrap();
    net.step(next, Input::Message(from, begun));
    assert_eq!(net.accused, []);
}

#[test]
fn a_second_successor_accuses_no_correct_primary() {
    shown_to_successor(true);
}

#[test]
fn control_a_first_successor_accuses_nobody() {
    shown_to_successor(false);
}

/// A fifth replica is added, while the messages to replica 1 are late. The faulty replica 2 shows
/// it checkpoint 512 with so many signatures. Three were a quorum in the former epoch.
fn certificate_with(signatures: usize) {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    net.start(4, key(14), Vec::new());
    net.hosts[4].replica.policy = None;
    net.rule(|packet| match &packet.message {
        _ if packet.to != Machine(1) => Routing::Pass,
        Message::Checkpoint(claim) if claim.seq < END => Routing::Pass,
        Message::PrePrepare(proposal) if proposal.seq <= END => Routing::Pass,
        Message::Prepare(votes) | Message::Commit(votes) if votes[0].seq <= END => Routing::Pass,
        Message::Request(_) => Routing::Pass,
        _ => Routing::Hold,
    });
    change(net, admin, &add(4), 4);
    while net.hosts[2].replica.reached() < Seq(512) {
        net.call(admin, Operation::Null).unwrap();
    }
    net.run(50 * MILLI);
    let (root, certificate) = net.hosts[2].replica.stable_certificate().unwrap();
    assert_eq!((root.seq, net.hosts[1].replica.executed()), (Seq(512), END));
    let stable = Message::Data(Data::Stable(certificate[..signatures].to_vec(), root));
    for _ in 0..15 {
        net.say(Machine(2), Machine(1), stable.clone());
        net.run(100 * MILLI);
    }
    net.rule(|_| Routing::Pass);
    net.run(2 * SECOND);
    rotate(net);
    let kept = net.hosts[1].replica.stable_certificate().map(|(root, of)| (root.seq, of.len()));
    assert_eq!((kept, &net.accused[..]), (Some((Seq(512), 4)), &[][..]));
}

#[test]
fn a_transfer_that_is_given_up_leaves_no_certificate_of_a_former_quorum() {
    certificate_with(3);
}

#[test]
fn control_a_certificate_is_complete() {
    certificate_with(4);
}
