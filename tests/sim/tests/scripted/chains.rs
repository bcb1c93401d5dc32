//! Where the chain of members meets pieces, caches, shared certificates and restarts.

use bftfs_fs::{Errno, Operation, ROOT};
use bftfs_proto::config::MESSAGE_STEPS_MAX;
use bftfs_proto::message::{Message, Tag};
use bftfs_proto::types::ReplicaId;
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::admin::set;
use super::generations::{concerns, insist};

/// Replica 0 gets another port.
fn moved(turn: usize) -> Operation {
    let address = ([192, 0, 2, 0], 5000 + u16::try_from(turn).unwrap()).into();
    let key = Some(key(0).public());
    Operation::SetReplica { replica: ReplicaId(0), key, address, former: key }
}

/// Makes a change as soon as it is possible. The `witness` shows it to the machine, which follows.
fn change(net: &mut Net, admin: usize, change: &Operation, witness: usize, machine: usize) {
    let known = net.hosts[witness].replica.members().generation;
    insist(net, admin, change);
    let has_followed = |net: &Net, at: usize| net.hosts[at].replica.members().generation > known;
    assert!(net.until(10 * SECOND, |net| has_followed(net, witness)), "{}", net.summary());
    let mut steps = net.hosts[witness].replica.successions();
    steps.retain(|step| step.generation > known);
    let base = steps[0].root.seq;
    net.say(Machine(witness), Machine(machine), Message::Members(steps));
    let takes_part = |net: &Net| {
        let replica = &net.hosts[machine].replica;
        has_followed(net, machine) && replica.is_active() && replica.stable() >= base
    };
    assert!(net.until(10 * SECOND, takes_part), "{}", net.summary());
}

/// A mount has missed so many `changes`, the last of which replaced replica 3. It connects to
/// replica 1, which misses a mkdir. Replica 2 and the old machine are faulty. If replica 2
/// `forestalls` the first piece of the chain, the mount reads later; otherwise at once.
fn read_between_pieces(changes: usize, forestalls: bool) {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    for turn in 1..changes {
        change(net, admin, &moved(turn), 2, 0);
        net.sent.clear();
    }
    let new = net.start(3, key(13), Vec::new());
    change(net, admin, &set(3, 3, Some(13)), 2, new);
    net.run(5 * SECOND);

    // It stands for a mount that has had its session since before the changes.
    let reader = net.users.len();
    net.lose(move |packet| {
        packet.to == Mount(reader) && matches!(packet.message, Message::Members(_))
    });
    assert_eq!(net.mount(2), reader);
    assert!(net.until(20 * SECOND, |net| net.users[reader].host.client.session().is_some()));
    net.run(SECOND);
    assert_eq!(net.users[reader].host.client.members().generation, 0);

    net.lose(move |packet| {
        if concerns(packet, Mount(reader)) { !packet.concerns(1) } else { packet.concerns(1) }
    });
    net.call(admin, mkdir(ROOT, "a")).unwrap();
    net.say(Mount(reader), Machine(1), Message::AskMembers(0));
    if forestalls {
        let piece = net.hosts[2].replica.successions()[..MESSAGE_STEPS_MAX].to_vec();
        net.say(Machine(2), Mount(reader), Message::Members(piece));
        net.run(100 * MILLI);
    }
    let found = net.submit(reader, lookup(ROOT, "a"));
    net.until(MILLI, |net| matches!(net.last_reply(1, reader).tag, Tag::Read(..)));
    [2, 3].into_iter().for_each(|faulty| net.echo(faulty, 1, reader));
    net.run(MILLI);
    net.heal();
    assert_eq!(net.wait(found).expect("an answer").map(drop), Ok(()), "mkdir had returned");
}

#[test]
fn no_answer_counts_between_two_pieces_of_the_chain() {
    read_between_pieces(MESSAGE_STEPS_MAX + 1, false);
}

#[test]
fn a_mount_gets_the_second_piece_if_a_faulty_replica_sent_the_first() {
    read_between_pieces(MESSAGE_STEPS_MAX + 1, true);
}

#[test]
fn control_the_chain_is_one_piece() {
    read_between_pieces(MESSAGE_STEPS_MAX, true);
}

/// Replica 3 is faulty. Its promise names a lease that `hits` the first one of its successor, or
/// not. In the next epoch replica 2 is faulty, and a correct replica misses a mkdir.
fn promise_for_successor(hits: bool) {
    let net = &mut Net::new(4);
    let (writer, reader) = (net.mount(1), net.mount_with(2, key(102), true));
    let lease = if hits { net.now().wall.0 + 1 } else { 1 };
    let new = net.start(3, key(13), Vec::new());
    net.lose(move |packet| (packet.from, packet.to) == (Machine(3), Mount(reader)));
    net.run(3 * SECOND);
    assert_eq!(net.call(reader, lookup(ROOT, "a")), Err(Errno::ENOENT));
    let mut reply = net.last_reply(0, reader);
    (reply.promise.lease, reply.promise.number) = (lease, u64::MAX);
    net.say(Machine(3), Mount(reader), Message::Reply(reply));
    net.run(MILLI);
    change(net, writer, &set(3, 3, Some(13)), 2, new);
    net.run(5 * SECOND);
    let now = net.now().mono;
    let cached = net.users[reader].host.client.known(now, &encode(lookup(ROOT, "a")));
    assert!(cached.is_some(), "the script needs the promises to outlast the change");

    let primary = net.cluster.primary(net.hosts[2].replica.view());
    let laggard = usize::from(primary != ReplicaId(1));
    net.lose(move |packet| {
        let is_recall = matches!(packet.message, Message::Recall(..));
        packet.is_between_machines() && packet.concerns(laggard)
            || is_recall && packet.from == Machine(2)
    });
    let session = net.users[reader].host.client.session().unwrap();
    let (made, end) = (net.submit(writer, mkdir(ROOT, "a")), net.nanos + 10 * SECOND);
    while !net.outcomes.contains_key(&made) {
        assert!(net.nanos < end, "{}", net.summary());
        net.say(Mount(reader), Machine(2), Message::Dropped(session, u64::MAX));
        net.run(10 * MILLI);
    }
    net.wait(made).expect("an answer").unwrap();
    let found = net.submit(reader, lookup(ROOT, "a"));
    net.heal();
    assert_eq!(net.wait(found).expect("an answer").map(drop), Ok(()), "mkdir had returned");
}

#[test]
fn a_promise_of_a_former_machine_does_not_count_for_its_successor() {
    promise_for_successor(true);
}

#[test]
fn control_a_promise_names_no_lease_of_the_successor() {
    promise_for_successor(false);
}

/// All replicas are replaced, and no new machine gets the first step meanwhile. Nobody is faulty.
/// Perhaps a mount with the first cluster file `asks` once, with the certificate of another.
fn mount_after_lost_step(asks: bool) {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    change(net, admin, &moved(1), 2, 0);
    net.run(5 * SECOND);
    net.lose(|packet| match (packet.to, &packet.message) {
        (Machine(to), Message::Members(steps)) => {
            to >= 4 && steps.iter().any(|step| step.generation == 1)
        }
        _ => false,
    });
    for (id, old) in (0..4_u32).zip(0..4_usize) {
        let witness = if id < 3 { 3 } else { 4 };
        net.cluster.follow(net.hosts[witness].replica.members().clone());
        let new = net.start(id, key(10 + id), Vec::new());
        change(net, admin, &set(id, id, Some(10 + id)), witness, new);
        net.run(7 * SECOND);
        net.hosts[old].runs = false;
    }
    net.heal();
    net.cluster.follow(net.hosts[4].replica.members().clone());
    let mount = net.mount(2);
    net.call(mount, mkdir(ROOT, "a")).unwrap();
    if asks {
        (4..8).for_each(|at| net.say(Mount(mount), Machine(at), Message::AskMembers(0)));
    }
    net.run(SECOND);
    let made = net.submit(mount, mkdir(ROOT, "b"));
    assert!(net.wait(made).is_some(), "it knows the present members{}", net.summary());
}

#[test]
fn a_step_that_nobody_has_stops_no_mount_that_knows_the_members() {
    mount_after_lost_step(true);
}

#[test]
fn control_nobody_asks_for_the_lost_step() {
    mount_after_lost_step(false);
}

/// Replica 1 starts with a newer cluster file. Replica 2 shows it the missing step, perhaps with a
/// `forged` one behind it.
fn restart_after_fetch(forged: bool) {
    let net = &mut Net::new(4);
    let admin = net.mount(1);
    let new = net.start(3, key(13), Vec::new());
    net.hosts[1].runs = false;
    change(net, admin, &set(3, 3, Some(13)), 2, new);
    net.copy_file(0, 1);
    net.lose(|packet| packet.to == Machine(1) && matches!(packet.message, Message::Members(_)));
    net.run(SECOND);
    net.restart(1, key(1));
    let mut steps = net.hosts[2].replica.successions();
    if forged {
        let mut next = steps[0].clone();
        next.generation += 1;
        steps.push(next);
    }
    net.say(Machine(2), Machine(1), Message::Members(steps));
    net.run(MILLI);
    net.heal();
    net.run(10 * SECOND);
    assert_eq!(net.hosts[1].replica.successions().len(), 1, "it has fetched the step");
    net.restart(1, key(1));
    assert_eq!(net.hosts[1].replica.successions().len(), 1, "the step is in its journal");
}

#[test]
fn a_fetched_chain_is_durable_if_a_forged_step_came_with_it() {
    restart_after_fetch(true);
}

#[test]
fn control_a_fetched_chain_is_durable() {
    restart_after_fetch(false);
}
