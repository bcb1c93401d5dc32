//! A replica that has answered for a change does not vouch for an older state afterwards.
//!
//! Reads and caches rest on that: two quorums share a correct replica, which has executed the
//! change. Replica 1 is faulty.

use bftfs_fs::{Errno, FileType, Ino, Operation, ROOT, Response};
use bftfs_proto::engine::Input;
use bftfs_proto::message::{Body, Decided, Message, PrePrepare, Request, Vote};
use bftfs_proto::types::{ClientId, ReplicaId, Seq, SlotIndex, View};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;
use bytes::Bytes;

use super::liar::Liar;

const FAULTY: End = Machine(1);

/// Whether a packet would let replica 0 execute `seq`.
fn helps_with(packet: &Packet, seq: Seq) -> bool {
    packet.to == Machine(0)
        && match &packet.message {
            Message::Prepare(votes) => votes.iter().any(|vote| vote.seq == seq),
            Message::Decided(_) => true,
            _ => false,
        }
}

/// Replica 3 alone prepares `mkdir a` in view 0, and answers. View 1 begins without it, and replica
/// 3 perhaps `undoes` it. The faulty primary then has the same batch decided by replicas 0 and 2.
/// Replica 0 lacks the votes for the batch before, and replica 3 is perhaps given `another` batch.
/// No packet between correct members is lost.
fn read_after_undo(undoes: bool, another: bool) {
    let net = &mut Net::new(4);
    let (writer, reader) = (net.mount(1), net.mount(2));
    net.run(SECOND);
    let before = net.hosts[0].replica.reached().next();
    net.rule(move |packet| if helps_with(packet, before) { Routing::Hold } else { Routing::Pass });
    net.call(writer, Operation::Null).unwrap();
    net.run(50 * MILLI);

    let seq = before.next();
    let is_late = move |packet: &Packet| {
        helps_with(packet, before)
            || match &packet.message {
                Message::PrePrepare(of) => of.view == View(0) && packet.to != Machine(3),
                Message::Prepare(of) => of[0].view == View(0) && packet.to != Machine(3),
                Message::ViewChange(_) => packet.from == Machine(3),
                Message::NewView(_) => packet.to == Machine(3) && !undoes,
                Message::Request(_) | Message::Data(_) => packet.to == FAULTY,
                _ => false,
            }
    };
    net.rule(move |packet| if is_late(packet) { Routing::Hold } else { Routing::Pass });
    let made = net.submit(writer, mkdir(ROOT, "a"));
    net.run(MILLI);
    let batch = net.last(|packet| match &packet.message {
        Message::PrePrepare(proposal) if proposal.seq == seq => Some(proposal.batch.clone()),
        _ => None,
    });
    let batch = batch.expect("replica 0 has proposed it");
    let first = Vote { view: View(0), seq, digest: batch.digest(&net.cluster.id) };
    net.say(FAULTY, Machine(3), Message::Prepare(vec![first]));
    net.run(MILLI);
    assert_eq!(net.hosts[3].replica.reached(), seq, "the script has it prepared");

    // Any reason for a change of the view will do.
    [0, 2].into_iter().for_each(|at| net.step(at, Input::Rotate));
    let mut liar = Liar::take_over(net, 1);
    assert_eq!(net.hosts[3].replica.undone(), u64::from(undoes), "{}", net.summary());
    let is_late = move |packet: &Packet| {
        is_late(packet) || packet.is_between_machines() && packet.to == Machine(3)
    };
    net.rule(move |packet| if is_late(packet) { Routing::Hold } else { Routing::Pass });
    if another {
        liar.propose(net, &[3], &[], true);
    }
    let second = Vote { view: View(1), ..first };
    let proposal = PrePrepare { view: View(1), seq, batch, fast: false };
    liar.say(net, &[0, 2], &Message::PrePrepare(proposal));
    liar.vote(net, &[0], &[second]);
    net.run(30 * MILLI);
    liar.say(net, &[2], &Message::Commit(vec![second]));
    liar.say(net, &[2], &Message::Prepare(vec![second]));
    net.run(MILLI);
    liar.echo(net, 2, writer);
    net.run(MILLI);
    if !net.outcomes.contains_key(&made) {
        // A client may also refuse to count these three answers together.
        net.heal();
    }
    net.wait(made).expect("an answer").unwrap();

    let found = net.submit(reader, lookup(ROOT, "a"));
    net.run(MILLI);
    liar.echo(net, 0, reader);
    net.run(MILLI);
    net.heal();
    assert_eq!(net.wait(found).expect("an answer").map(drop), Ok(()), "mkdir had returned");
}

#[test]
pub(crate) fn a_replica_that_undid_an_answered_batch_completes_no_stale_read() {
    read_after_undo(true, false);
}

#[test]
pub(crate) fn a_replica_with_another_undecided_batch_in_its_place_completes_no_stale_read() {
    read_after_undo(true, true);
}

#[test]
fn control_the_answered_batch_is_not_undone() {
    read_after_undo(false, false);
}

/// A caching mount makes `a` while it has no link to replica 0. Another removes `a` while replica 2
/// is cut off. The faulty replica recalls nothing. Returns the first mount and the number of its
/// batch.
fn made_and_removed(net: &mut Net, absent: usize) -> (usize, usize, Seq) {
    let (remover, maker) = (net.mount(1), net.mount_with(2, key(102), true));
    let is_cut = move |packet: &Packet| {
        packet.concerns(absent) && [packet.from, packet.to].contains(&Mount(maker))
    };
    net.lose(is_cut);
    net.run(3 * SECOND);
    net.call(maker, mkdir(ROOT, "a")).unwrap();
    net.run(50 * MILLI);
    let seq = net.hosts[2].replica.executed();
    net.lose(move |packet| {
        is_cut(packet)
            || packet.is_between_machines() && packet.concerns(2)
            || packet.from == FAULTY && matches!(packet.message, Message::Recall(..))
    });
    let rmdir = Operation::Rmdir { parent: ROOT, name: "a".into(), keep: false };
    let removed = net.submit(remover, rmdir);
    net.run(10 * MILLI);
    // Has the program of the faulty replica act the lie.
    let session = net.users[maker].host.client.session().unwrap();
    net.say(Mount(maker), FAULTY, Message::Dropped(session, u64::MAX));
    net.wait(removed).expect("an answer").unwrap();
    net.run(50 * MILLI);
    (remover, maker, seq)
}

/// The faulty replica confirms to machine `to` what replica 2 says: first that the batches below
/// `seq` are decided, and when the mount has a lease, that `seq` is.
fn lead_to(net: &mut Net, to: usize, seq: Seq) {
    for seqs in [1..seq.0, seq.0..seq.0 + 1] {
        let decided = |seq| (Seq(seq), net.hosts[2].replica.decided(Seq(seq)).unwrap());
        let batches = seqs.map(decided).collect();
        net.say(FAULTY, Machine(to), Message::Decided(Decided { batches }));
        net.run(1500 * MILLI);
    }
}

#[track_caller]
fn assert_removed(net: &mut Net, mount: usize) {
    let found = net.submit(mount, lookup(ROOT, "a"));
    let is_cached = net.outcomes.contains_key(&found);
    net.heal();
    let found = net.wait(found).expect("an answer").map(drop);
    assert_eq!(found, Err(Errno::ENOENT), "rmdir had returned; from the cache: {is_cached}");
}

/// The primary has answered the `rmdir`. It perhaps `restarts`, with all its records, and executes
/// the `mkdir` again. The packets of replica 3 to other replicas take some seconds.
fn cache_after_restart(restarts: bool) {
    let net = &mut Net::new(4);
    let (_, maker, seq) = made_and_removed(net, 0);
    if restarts {
        net.restart(0, key(0));
    }
    net.rule(|packet| match (packet.from, packet.to, &packet.message) {
        (FAULTY, Machine(_), _) | (FAULTY, _, Message::Recall(..)) => Routing::Lose,
        (Machine(3), Machine(_), _) => Routing::Hold,
        _ => Routing::Pass,
    });
    lead_to(net, 0, seq);
    assert_removed(net, maker);
}

#[test]
pub(crate) fn a_replica_that_executes_a_batch_again_promises_nothing_outdated() {
    cache_after_restart(true);
}

#[test]
fn control_the_primary_is_not_restarted() {
    cache_after_restart(false);
}

/// Replica 3 has answered the `rmdir`, and is replaced. The new machine is perhaps `led` through
/// the first batches. The packets of replica 0 to other replicas take some seconds.
fn cache_after_replacement(led: bool) {
    let net = &mut Net::new(4);
    let (admin, maker, seq) = made_and_removed(net, 3);
    net.call(admin, super::admin::set(3, 3, Some(13))).unwrap();
    assert!(net.until(10 * SECOND, |net| net.hosts[3].replica.is_replaced()));
    net.run(50 * MILLI);
    net.hosts[3].runs = false;
    let new = net.start(3, key(13), Vec::new());
    net.rule(|packet| match (packet.from, packet.to, &packet.message) {
        (FAULTY, Machine(_), _) | (FAULTY, _, Message::Recall(..)) => Routing::Lose,
        (Machine(0), Machine(_), _) => Routing::Hold,
        _ => Routing::Pass,
    });
    let proof = Message::Members(net.hosts[1].replica.successions());
    [2, new].into_iter().for_each(|to| net.say(FAULTY, Machine(to), proof.clone()));
    net.run(SECOND);
    if led {
        lead_to(net, new, seq);
    }
    assert_removed(net, maker);
}

#[test]
pub(crate) fn a_new_machine_promises_nothing_from_before_its_epoch() {
    cache_after_replacement(true);
}

#[test]
fn control_a_new_machine_begins_with_the_state_of_its_epoch() {
    cache_after_replacement(false);
}

/// The mount makes a file, unlinks it and keeps it open.
fn keep_unnamed(net: &mut Net, mount: usize) -> Ino {
    let (parent, name, kind) = (ROOT, Bytes::from("file"), FileType::Regular);
    let make = Operation::Mknod { parent, name: name.clone(), kind, mode: 0o644, rdev: 0 };
    let Ok(Response::Attributes(attributes)) = net.call(mount, make) else { panic!() };
    net.call(mount, Operation::Unlink { parent, name, keep: true }).unwrap();
    attributes.ino
}

/// A mount ends that has kept so many `files` without names. 256 are freed at once, and the rest by
/// the `rmdir` of a caching mount that has opened them, without asking replica 2. The packets of
/// replica 0 to that mount are late, and then those between replica 2 and the other replicas.
fn cache_after_sweep(files: usize) {
    let net = &mut Net::new(4);
    let (keeper, reader, writer) = (net.mount(1), net.mount_with(2, key(102), true), net.mount(3));
    net.call(writer, mkdir(ROOT, "old")).unwrap();
    let inos: Vec<Ino> = (0..files).map(|_| keep_unnamed(net, keeper)).collect();
    net.run(SECOND);
    assert_eq!(net.call(reader, lookup(ROOT, "a")), Err(Errno::ENOENT));
    net.lose(|packet| packet.to == Machine(2) && matches!(packet.message, Message::Read(_)));
    for &ino in &inos[256..] {
        net.call(reader, Operation::Open { ino, mask: 4, truncate: false }).unwrap();
    }
    // A repetition turns the fast path off.
    net.say(Mount(writer), Machine(0), Message::Request(net.last_request(writer)));
    let session = net.users[keeper].host.client.session().unwrap();
    let close = Request::new(ClientId(1), Body::Close(session, SlotIndex(63), 1), ReplicaId(0));
    let close = Message::Request(close.sign(&net.cluster.id, &key(101)));
    (0..4).for_each(|to| net.say(Mount(keeper), Machine(to), close.clone()));
    net.run(2 * MILLI);

    let is_late = move |of: &Packet| of.to == Mount(reader) && matches!(of.from, Machine(0 | 1));
    net.rule(move |packet| if is_late(packet) { Routing::Hold } else { Routing::Pass });
    let rmdir = Operation::Rmdir { parent: ROOT, name: "old".into(), keep: false };
    let removed = net.submit(reader, rmdir);
    net.run(30 * MILLI);
    net.echo(1, 2, reader);
    net.wait(removed).expect("an answer").unwrap();

    net.rule(move |packet| {
        let is_cut = packet.is_between_machines() && packet.concerns(2);
        if is_late(packet) || is_cut { Routing::Hold } else { Routing::Pass }
    });
    net.call(writer, mkdir(ROOT, "a")).unwrap();
    let found = net.submit(reader, lookup(ROOT, "a"));
    let is_cached = net.outcomes.contains_key(&found);
    net.heal();
    let found = net.wait(found).expect("an answer").map(drop);
    assert_eq!(found, Ok(()), "mkdir had returned; from the cache: {is_cached}");
}

#[test]
pub(crate) fn an_operation_that_changes_many_promised_objects_ends_no_promise_silently() {
    cache_after_sweep(256 + 140);
}

#[test]
fn control_an_operation_changes_few_promised_objects() {
    cache_after_sweep(256 + 100);
}
