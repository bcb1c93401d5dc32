//! Blocks that no replica can read, for a time or for good.

use bftfs_fs::{
    Allocation, AwaitedFiles, Ino, Logged, Operation, ROOT, RenameMode, Response, SetAttributes,
    Touch, awaited_file,
};
use bftfs_proto::client::{ClientInput, Failure, How};
use bftfs_proto::message::{Body, Data, Message};
use bftfs_proto::types::{Mono, View};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::cold::*;
use super::liar::Liar;

const TIMEOUT: u64 = 30 * SECOND;

pub(crate) fn lose_on(net: &Net, hosts: impl IntoIterator<Item = usize>) {
    for host in hosts.into_iter().map(|at| &net.hosts[at]) {
        let values = host.replica.tree().prefix(&[]).filter_map(|(_, value)| value.away());
        values.for_each(|digest| host.blocks.damage(digest));
    }
}

pub(crate) fn set_buckets(net: &mut Net, work: bool) {
    net.hosts.iter_mut().for_each(|host| host.bucket.1 = work);
}

fn read_all(ino: Ino, touch: Touch) -> Operation {
    Operation::Read { ino, offset: 0, length: BLOCKS * BLOCK, touch }
}

pub(crate) fn overwrite(ino: Ino, bytes: usize) -> Operation {
    Operation::Write { ino, offset: 100, append: false, data: vec![7; bytes].into() }
}

/// An operation of each kind that needs the contents of this file.
pub(crate) fn uses_of(ino: Ino, target: Ino) -> Vec<Operation> {
    let cut = SetAttributes { size: Some(7), ..SetAttributes::default() };
    let mut uses =
        [Touch::Never, Touch::Relative, Touch::Always].map(|it| read_all(ino, it)).to_vec();
    uses.extend([
        read(ino, 100, 5000),
        overwrite(ino, 1),
        overwrite(ino, 100_000),
        Operation::WriteBack { ino, offset: 0, runs: vec![(9, 1)], data: "x".into() },
        Operation::Allocate { ino, offset: 5, length: 5, how: Allocation::Punch },
        Operation::Setattr { ino, set: cut, open: false },
        copy(ino, target),
    ]);
    uses
}

#[track_caller]
pub(crate) fn is_served_within(net: &mut Net, mount: usize, how: How, nanos: u64) {
    net.counter += 1;
    let (ticket, operation) = (net.counter, encode(Operation::Null));
    net.tell(mount, ClientInput::Submit { ticket, operation, how, deadline: Mono(u64::MAX) });
    assert!(net.until(nanos, |net| net.outcomes.contains_key(&ticket)), "{}", net.summary());
}

/// A file and its path.
type Named = (Ino, Option<Vec<u8>>);

/// For how many seconds execution has waited, and for what.
fn awaited(net: &Net) -> (u64, Option<Named>) {
    let replica = &net.hosts[1].replica;
    let (nanos, requests) = replica.stalled_batch().unwrap();
    let Body::Operation(.., call) = &requests[0].body else { panic!() };
    (nanos / SECOND, awaited_file(replica.tree(), call, |block| replica.awaits(block)))
}

/// Each use fails in this way and time. Meanwhile another mount works, and afterwards the same one.
fn all_fail_alone(mut net: Net, ino: Ino, why: Failure, nanos: u64) {
    let other = net.mount(2);
    for operation in uses_of(ino, create(&mut net, "copy")) {
        let (name, end) = (operation.name(), net.nanos + nanos);
        let ticket = net.submit_within(0, operation, TIMEOUT);
        while net.nanos <= end {
            net.run(SECOND);
            is_served_within(&mut net, other, How::Ordered, 20 * MILLI);
        }
        assert_eq!(net.failures.get(&ticket), Some(&why), "{name}");
        is_served_within(&mut net, 0, How::Fenced, 20 * MILLI);
    }
    net.call(0, Operation::Unlink { parent: ROOT, name: "cold".into(), keep: false }).unwrap();
    net.order_to(0, 4 * net.cluster.checkpoint_interval);
    assert!(net.hosts[0].replica.stable().0 >= 4 * net.cluster.checkpoint_interval);
    assert_eq!((net.hosts[0].replica.view(), &net.accused[..]), (View(0), &[][..]));
}

#[test]
fn a_call_that_needs_a_lost_block_fails_soon_and_alone() {
    let (net, ino) = with_cold_file(4, 20 * MILLI);
    lose_on(&net, 0..4);
    all_fail_alone(net, ino, Failure::ContentsLost, SECOND);
}

#[test]
fn in_an_outage_of_all_buckets_it_fails_at_its_deadline_and_alone() {
    for n in [1, 4] {
        let (mut net, ino) = with_cold_file(n, 200 * MILLI);
        set_buckets(&mut net, false);
        all_fail_alone(net, ino, Failure::ContentsUnavailable, TIMEOUT);
    }
}

#[test]
fn a_block_is_not_lost_while_a_replica_is_silent() {
    let (mut net, ino) = with_cold_file(4, 20 * MILLI);
    lose_on(&net, 0..3);
    net.hosts[3].runs = false;
    all_fail_alone(net, ino, Failure::ContentsUnavailable, TIMEOUT);
}

#[test]
fn one_copy_is_enough() {
    for (keeper, kind) in [0, 2].into_iter().flat_map(|it| (0..10).map(move |kind| (it, kind))) {
        let (mut net, ino) = with_cold_file(4, 20 * MILLI);
        lose_on(&net, (0..4).filter(|at| *at != keeper));
        let operation = uses_of(ino, create(&mut net, "copy")).swap_remove(kind);
        let ticket = net.submit_within(0, operation, 3 * SECOND);
        assert!(matches!(net.wait(ticket), Some(Ok(_))), "{keeper} {kind}: {:?}", net.failures);
    }
}

#[test]
fn a_slow_bucket_delays_only_the_call_that_needs_it() {
    let (mut net, ino) = with_cold_file(4, 5 * SECOND);
    let ticket = net.submit(0, read_all(ino, Touch::Always));
    net.run(SECOND);
    is_served_within(&mut net, 0, How::Ordered, 20 * MILLI);
    assert!(net.wait(ticket) == Some(Ok(Response::Data(contents(0, BLOCKS * BLOCK).into()))));
    assert_eq!(net.hosts[1].replica.view(), View(0));
}

#[test]
fn a_backup_cannot_have_a_parked_request_ordered() {
    let (mut net, ino) = with_cold_file(4, 20 * MILLI);
    lose_on(&net, 0..4);
    net.lose(|packet| matches!(packet.message, Message::Request(_)));
    net.submit(0, overwrite(ino, 1));
    net.say(Machine(3), Machine(0), Message::Data(Data::Request(net.last_request(0))));
    net.run(SECOND);
    assert!(!net.hosts[0].replica.awaits_block());
}

#[test]
fn nor_can_a_primary() {
    let (mut net, ino) = with_cold_file(4, 20 * MILLI);
    lose_on(&net, 0..4);
    let mut liar = Liar::take_over(&mut net, 0);
    net.submit(0, overwrite(ino, 1));
    net.run(100 * MILLI);
    let request = net.last_request(0);
    liar.order(&mut net, &[1, 2, 3], &[&request]);
    is_served_within(&mut net, 0, How::Ordered, 2 * SECOND);
}

#[test]
fn the_primary_may_crash_with_the_only_copy() {
    for millis in [30, 150] {
        let (mut net, ino) = with_cold_file(4, 20 * MILLI);
        (1..4).for_each(|at| net.hosts[at].bucket = (200 * MILLI, false));
        net.submit(0, overwrite(ino, 1));
        net.run(millis * MILLI);
        net.hosts[0].runs = false;
        is_served_within(&mut net, 0, How::Ordered, 2 * SECOND);
    }
}

#[test]
fn a_primary_that_has_not_noticed_the_loss_goes_on_as_a_backup() {
    let (mut net, ino) = with_cold_file(4, 20 * MILLI);
    net.call(0, read_all(ino, Touch::Always)).unwrap();
    net.run(SECOND);
    lose_on(&net, 1..4);
    net.hosts[0].blocks.damage_next_read(true);
    net.submit(0, overwrite(ino, 1));
    assert!(net.until(SECOND, |net| net.hosts[0].replica.awaits_block()));
    is_served_within(&mut net, 0, How::Ordered, 2 * SECOND);
    net.hosts[3].runs = false;
    is_served_within(&mut net, 0, How::Ordered, 2 * SECOND);
}

#[test]
fn a_replica_that_does_not_know_the_target_of_a_copy_yet_parks_it_too() {
    let (mut net, ino) = with_cold_file(4, 20 * MILLI);
    lose_on(&net, 0..4);
    net.lose(|packet| packet.is_between_machines() && packet.to == Machine(1));
    let to = create(&mut net, "copy");
    let ticket = net.submit(0, copy(ino, to));
    net.run(SECOND);
    assert_eq!(net.failures.get(&ticket), Some(&Failure::ContentsLost));
}

#[test]
fn a_change_is_parked_although_its_file_is_still_delegated() {
    let (mut net, _) = with_cold_file(4, 20 * MILLI);
    let holder = net.mount(2);
    let ((parent, _), name) = (net.work_alone(holder), "f".into());
    let ino = Ino(parent.0 + 1);
    let log = |net: &mut Net, first, operation| {
        let (data, time) = (encode(operation), net.now().wall);
        let entries = vec![Logged { time, bytes: data.len().try_into().unwrap() }];
        net.submit(holder, Operation::Log { first, entries, returned: vec![], data });
        net.run(SECOND);
    };
    let (exclusive, truncate, data) = (true, false, contents(1, BLOCK).into());
    log(&mut net, 0, Operation::Create { parent, name, mode: 0o644, exclusive, mask: 0, truncate });
    log(&mut net, 1, Operation::Write { ino, offset: 0, append: false, data });
    net.order_to(0, 2 * net.cluster.checkpoint_interval);
    lose_on(&net, 0..4);
    let ticket = net.submit(0, overwrite(ino, 1));
    net.run(SECOND);
    assert_eq!(net.failures.get(&ticket), Some(&Failure::ContentsLost));
    // The holder's own change cannot fail.
    log(&mut net, 2, overwrite(ino, 1));
    assert_eq!(awaited(&net), (0, Some((ino, Some("/top/f".into())))));
}

#[test]
fn a_mount_of_an_earlier_release_does_not_order_a_read_just_because_it_waits() {
    let (mut net, ino) = with_cold_file(4, 20 * MILLI);
    lose_on(&net, 0..4);
    net.lose(|packet| packet.to == Mount(0) && matches!(packet.message, Message::Lacks(..)));
    for operation in [read(ino, 100, 10), read_all(ino, Touch::Never)] {
        net.submit_within(0, operation, TIMEOUT);
    }
    net.run(TIMEOUT + SECOND);
    assert_eq!((net.failures.len(), net.users[0].host.client.stats().fallbacks), (2, 0));
}

#[test]
fn buckets_of_changing_speed_depose_nobody() {
    for millis in [20..120, 50..450] {
        let ((mut net, ino), mut dice) = (with_cold_file(4, 0), fastrand::Rng::with_seed(7));
        for _ in 0..30 {
            net.hosts.iter_mut().for_each(|host| host.bucket.0 = dice.u64(millis.clone()) * MILLI);
            chill(&net);
            let offset = u64::from(dice.u32(..BLOCKS) * BLOCK);
            net.call(0, Operation::Read { ino, offset, length: 9, touch: Touch::Always }).unwrap();
        }
        assert_eq!(net.hosts[1].replica.view(), View(0), "{millis:?}");
    }
}

#[test]
fn a_mount_that_waits_out_an_outage_keeps_its_session() {
    for (touch, calls) in [(Touch::Always, 1), (Touch::Relative, 100)] {
        let (mut net, ino) = with_cold_file(4, SECOND);
        let session = net.users[0].host.client.session();
        set_buckets(&mut net, false);
        let read = Operation::Read { ino, offset: 0, length: 10, touch };
        let tickets: Vec<u64> = (0..calls).map(|_| net.submit(0, read.clone())).collect();
        net.run(if calls == 1 { 200 * SECOND } else { 5 * SECOND });
        is_served_within(&mut net, 0, How::Ordered, 2 * SECOND);
        set_buckets(&mut net, true);
        for ticket in tickets {
            assert!(net.wait(ticket) == Some(Ok(Response::Data(contents(0, 10).into()))));
        }
        assert_eq!(net.users[0].host.client.session(), session);
    }
}

#[test]
fn parked_changes_leave_a_slot_for_the_log_and_the_session() {
    let (mut net, ino) = with_cold_file(4, SECOND);
    let holder = net.mount_with(2, key(102), true);
    let (_, log) = net.work_alone(holder);
    set_buckets(&mut net, false);
    let tickets: Vec<u64> = (0..70).map(|_| net.submit(holder, overwrite(ino, 1))).collect();
    net.run(100 * SECOND);
    let sent = net.submit(holder, log);
    net.run(100 * MILLI);
    let replayed = Response::Replayed { executed: 1, refused: 0, is_short: false };
    assert_eq!(net.outcomes.get(&sent), Some(&Ok(replayed)));
    set_buckets(&mut net, true);
    for ticket in tickets {
        assert!(matches!(net.wait(ticket), Some(Ok(_))), "{:?}", net.failures);
    }
}

#[test]
fn a_client_whose_cancellation_comes_too_late_is_not_accused() {
    let (mut net, ino) = with_cold_file(4, SECOND);
    net.lose(|packet| matches!(packet.message, Message::PrePrepare(_)));
    let ticket = net.submit_within(0, overwrite(ino, 1), 1100 * MILLI);
    net.run(1150 * MILLI);
    net.heal();
    assert_eq!(net.failures[&ticket], Failure::ContentsUnavailable);
    is_served_within(&mut net, 0, How::Fenced, 5 * SECOND);
    net.run(SECOND);
    assert!(net.call(0, read(ino, 100, 1)) == Ok(Response::Data(vec![7].into())));
    assert_eq!(net.accused, []);
}

#[test]
fn below_level_4_a_batch_waits_and_its_file_is_named() {
    let (mut net, ino) = with_cold_batches(4, 20 * MILLI);
    lose_on(&net, 0..4);
    net.submit(0, overwrite(ino, 1));
    net.run(10 * SECOND);
    assert_eq!(awaited(&net), (9, Some((ino, Some("/cold".into())))));
}

#[test]
fn a_path_is_searched_once_for_each_stall_and_file() {
    let (mut net, ino) = with_cold_batches(4, 20 * MILLI);
    let (target, data) = (create(&mut net, "target"), vec![1; BLOCK as usize]);
    let lost = bftfs_state::value_digest(&data);
    net.call(0, Operation::Write { ino: target, offset: 0, append: false, data: data.into() })
        .unwrap();
    net.order_to(0, 2 * net.cluster.checkpoint_interval);
    let mut files = AwaitedFiles::default();
    let mut reports = |net: &mut Net, ino, path: &str, searches| {
        for _ in 0..3 {
            net.run(SECOND);
            let replica = &net.hosts[1].replica;
            let found = files.find(replica, &replica.stalled_batch().unwrap().1);
            assert_eq!((found, files.searches()), (Some((ino, Some(path.into()))), searches));
        }
    };
    set_buckets(&mut net, false);
    let ticket = net.submit(0, overwrite(ino, 1));
    reports(&mut net, ino, "/cold", 1);
    set_buckets(&mut net, true);
    net.wait(ticket).unwrap().unwrap();

    let (name, new_name, mode) = ("cold".into(), "moved".into(), RenameMode::Replace);
    let (parent, new_parent, keep) = (ROOT, ROOT, false);
    net.call(0, Operation::Rename { parent, name, new_parent, new_name, mode, keep }).unwrap();
    set_buckets(&mut net, false);
    net.hosts.iter().for_each(|host| host.blocks.damage(lost));
    let (offset, touch) = ((3 * BLOCK).into(), Touch::Never);
    net.submit(0, Operation::Copy { ino, offset, target, target_offset: 5, length: 5, touch });
    reports(&mut net, ino, "/moved", 2);
    // The same batch goes on to wait for its other file.
    set_buckets(&mut net, true);
    net.run(10 * SECOND);
    reports(&mut net, target, "/target", 3);
}

#[test]
fn renewals_do_not_prolong_a_call_that_waits_for_a_slot() {
    let (mut net, ino) = with_cold_file(4, SECOND);
    let mount = net.mount_with(2, key(102), true);
    set_buckets(&mut net, false);
    // Like runs of appends, these have no deadline.
    (0..64).for_each(|_| _ = net.submit(mount, overwrite(ino, 1)));
    let queued = net.submit_within(mount, mkdir(ROOT, "d"), 3 * SECOND);
    for _ in 0..5 {
        net.submit(mount, Operation::Subscribe { seen: 0 });
        net.run(2 * SECOND);
    }
    assert_eq!(net.failures.get(&queued), Some(&Failure::Deadline));
}

#[test]
fn cancellations_do_not_prolong_a_call_that_waits_for_a_slot() {
    let (mut net, ino) = with_cold_file(4, SECOND);
    set_buckets(&mut net, false);
    for _ in 0..64 {
        net.submit_within(0, overwrite(ino, 1), 3 * SECOND);
    }
    net.run(SECOND);
    let queued = net.submit_within(0, overwrite(ino, 1), 3 * SECOND);
    net.run(4 * SECOND);
    assert!(net.failures.contains_key(&queued));
}

#[test]
fn a_large_parked_write_fails_at_its_deadline_while_others_are_served() {
    let (mut net, ino) = with_cold_file(4, SECOND);
    set_buckets(&mut net, false);
    let ticket = net.submit_within(0, overwrite(ino, 100_000), 3 * SECOND);
    for _ in 0..10 {
        net.run(SECOND);
        // A mount asks this by itself while a large write is under way.
        net.call(0, Operation::Budget).unwrap();
    }
    assert_eq!(net.failures.get(&ticket), Some(&Failure::ContentsUnavailable));
}

#[test]
fn a_mount_without_a_cache_renews_its_subscription_beside_parked_requests() {
    let (mut net, ino) = with_cold_file(4, SECOND);
    set_buckets(&mut net, false);
    (0..64).for_each(|_| _ = net.submit(0, overwrite(ino, 1)));
    let renewal = net.submit(0, Operation::Subscribe { seen: 0 });
    net.run(2 * SECOND);
    assert!(matches!(net.outcomes.get(&renewal), Some(Ok(Response::Unlinked { .. }))));
}

#[test]
fn a_mount_that_cancels_nothing_stalls_nobody_with_a_block_that_is_known_to_be_lost() {
    let (mut net, ino) = with_cold_file(4, 20 * MILLI);
    let other = net.mount(2);
    lose_on(&net, 0..4);
    net.submit(other, overwrite(ino, 1));
    net.run(SECOND);
    // It uses all slots alike, and fills them with overwrites.
    net.users[0].host.client.set_urgent(|_| true);
    net.lose(|packet| packet.to == Mount(0) && matches!(packet.message, Message::Lacks(..)));
    (0..70).for_each(|_| _ = net.submit(0, overwrite(ino, 1)));
    net.run(5 * SECOND);
    is_served_within(&mut net, other, How::Ordered, 20 * MILLI);
}
