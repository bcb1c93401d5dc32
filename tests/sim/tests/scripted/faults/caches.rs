//! Once anybody has learnt of a change, no cache serves the state before it.

use bftfs_fs::{Operation, Outcome, ROOT, decode_outcome};
use bftfs_proto::config::{CHECKPOINT_INTERVAL_SEQS, LEASE_NANOS};
use bftfs_proto::message::Message;
use bftfs_proto::replica::Fault;
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::put_back;

/// The mount that caches, and two that do not.
const CACHE: usize = 0;
const WRITER: usize = 1;
const READER: usize = 2;

const READ: Operation = Operation::Getattr { ino: ROOT };

fn mount_all(net: &mut Net) {
    let mounts = [net.mount_with(1, key(101), true), net.mount(2), net.mount(3)];
    assert_eq!(mounts, [CACHE, WRITER, READER]);
}

/// Has the root cached, with promises of all replicas. Returns its attributes.
fn fill_cache(net: &mut Net) -> Outcome {
    let old = net.call(CACHE, READ);
    net.run(MILLI);
    assert!(net.hosts.iter().all(|host| host.replica.status().promises.promises > 0));
    assert!(serves(net, &old));
    old
}

fn cached_root(net: &mut Net) -> Outcome {
    mount_all(net);
    fill_cache(net)
}

fn serves(net: &mut Net, old: &Outcome) -> bool {
    let now = net.now().mono;
    let cached = net.users[CACHE].host.client.cached(now, &encode(READ));
    cached.is_some_and(|cached| decode_outcome(&cached).unwrap() == *old)
}

/// Whether the cache has stopped to serve the root at the moment at which this operation completes.
fn is_dropped_before(net: &mut Net, ticket: u64, old: &Outcome) -> bool {
    let outcome = net.wait(ticket).expect("an answer");
    assert!(outcome.is_ok() && outcome != *old, "it shows the change");
    !serves(net, old)
}

fn is_recall(packet: &Packet) -> bool {
    matches!(packet.message, Message::Recall(..))
}

#[test]
fn a_change_is_answered_after_the_recall() {
    put_back(Fault::AnswerEarly, |net| {
        let old = cached_root(net);
        net.lose(is_recall);
        let change = net.submit(WRITER, mkdir(ROOT, "a"));
        is_dropped_before(net, change, &old)
    });
}

#[test]
fn a_read_of_the_change_is_answered_after_the_recall() {
    put_back(Fault::ReadEarly, |net| {
        let old = cached_root(net);
        net.lose(is_recall);
        net.submit(WRITER, mkdir(ROOT, "a"));
        net.run(MILLI);
        let read = net.submit(READER, READ);
        is_dropped_before(net, read, &old)
    });
}

/// Replica 0 is faulty and recalls nothing. Replica 3 does not hear of the change.
#[test]
fn a_cache_needs_the_promises_of_a_quorum() {
    put_back(Fault::FewPromises, |net| {
        let old = cached_root(net);
        net.lose(|packet| packet.concerns(3) || is_recall(packet) && packet.from == Machine(0));
        let change = net.submit(WRITER, mkdir(ROOT, "a"));
        net.run(2 * MILLI);
        net.echo(0, 1, WRITER);
        is_dropped_before(net, change, &old)
    });
}

#[test]
fn replicas_that_restart_keep_silent_until_their_promises_are_over() {
    put_back(Fault::NoGrace, |net| {
        let old = cached_root(net);
        (1..4_u8).for_each(|id| net.restart(id.into(), key(id.into())));
        let change = net.submit(WRITER, mkdir(ROOT, "a"));
        is_dropped_before(net, change, &old)
    });
}

/// Replica 0 is faulty and recalls nothing, and the recall of replica 2 is lost. Replica 3 finds
/// the change in a state that it fetches.
#[test]
fn a_state_transfer_recalls_everything() {
    put_back(Fault::SilentTransfer, |net| {
        let is_lost = |packet: &Packet| is_recall(packet) && matches!(packet.from, Machine(0 | 2));
        mount_all(net);
        net.lose(move |packet| {
            is_lost(packet) || packet.is_between_machines() && packet.concerns(3)
        });
        net.order_to(WRITER, CHECKPOINT_INTERVAL_SEQS - 1);
        let old = fill_cache(net);
        let change = net.submit(WRITER, mkdir(ROOT, "a"));
        net.run(2 * MILLI);
        net.lose(is_lost);
        assert!(net.until(LEASE_NANOS / 2, |net| net.hosts[3].transfers == 1));
        net.run(MILLI);
        net.echo(0, 3, WRITER);
        is_dropped_before(net, change, &old)
    });
}

/// The last thing that the mount hears is an extension of its leases, which was long on its way.
#[test]
fn a_lease_counts_from_when_it_was_asked_for() {
    put_back(Fault::LateLease, |net| {
        let old = cached_root(net);
        let is_extension = |packet: &Packet| matches!(packet.message, Message::Renewed(..));
        let is_cut = |packet: &Packet| [packet.from, packet.to].contains(&Mount(CACHE));
        net.rule(move |packet| if is_extension(packet) { Routing::Hold } else { Routing::Pass });
        net.sent.clear();
        assert!(net.until(LEASE_NANOS, |net| net.sent.iter().any(is_extension)));
        net.rule(move |packet| match () {
            () if is_extension(packet) => Routing::Delay(LEASE_NANOS / 2),
            () if is_cut(packet) => Routing::Lose,
            () => Routing::Pass,
        });
        let change = net.submit(WRITER, mkdir(ROOT, "a"));
        is_dropped_before(net, change, &old)
    });
}

/// The answers to the mount's own change are lost, and replicas recall nothing for that.
#[test]
fn a_mount_does_not_serve_what_it_is_changing() {
    put_back(Fault::ServeChanging, |net| {
        let old = cached_root(net);
        net.lose(|packet| packet.to == Mount(CACHE) && matches!(packet.message, Message::Reply(_)));
        net.submit(CACHE, mkdir(ROOT, "a"));
        net.run(MILLI);
        let read = net.submit(READER, READ);
        is_dropped_before(net, read, &old)
    });
}

#[test]
fn a_mount_drops_what_it_has_changed() {
    put_back(Fault::KeepChanged, |net| {
        let old = cached_root(net);
        let change = net.submit(CACHE, mkdir(ROOT, "a"));
        is_dropped_before(net, change, &old)
    });
}

#[test]
fn a_mount_that_answers_no_recall_delays_others_only_for_one_lease() {
    put_back(Fault::ExtendOwed, |net| {
        cached_root(net).unwrap();
        net.lose(is_recall);
        let change = net.submit(WRITER, mkdir(ROOT, "a"));
        let is_answered = |net: &Net| net.outcomes.contains_key(&change);
        assert!(!net.until(LEASE_NANOS / 2, is_answered));
        net.until(2 * LEASE_NANOS, is_answered)
    });
}
