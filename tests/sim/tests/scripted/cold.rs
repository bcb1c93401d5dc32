//! Blocks in slow storage.

use bftfs_fs::history::HistoryChange;
use bftfs_fs::{Errno, Ino, Operation, ROOT, Response, SetAttributes, Touch};
use bftfs_proto::message::{Data, Message, Read};
use bftfs_proto::types::{ClientId, ReplicaId, View};
use bftfs_sim::scripted::End::{Machine, Mount};
use bftfs_sim::scripted::*;

use super::liar::Liar;

pub(crate) const BLOCK: u32 = 32 << 10;
pub(crate) const BLOCKS: u32 = 8;

pub(crate) fn contents(offset: u32, length: u32) -> Vec<u8> {
    (offset..offset + length).map(|at| (at % 251) as u8).collect()
}

pub(crate) fn create(net: &mut Net, name: &'static str) -> Ino {
    let (parent, name) = (ROOT, name.into());
    let create =
        Operation::Create { parent, name, mode: 0o644, exclusive: true, mask: 0, truncate: false };
    let Ok(Response::Attributes(file)) = net.call(0, create) else { panic!() };
    file.ino
}

pub(crate) fn chill(net: &Net) {
    for host in &net.hosts {
        let values = host.replica.tree().prefix(&[]).filter_map(|(_, value)| value.away());
        values.for_each(|digest| host.blocks.chill(digest));
    }
}

/// A cluster with mount 0 and a file whose blocks take so long to read.
pub(crate) fn with_cold_file(n: u32, nanos: u64) -> (Net, Ino) {
    with_cold_file_in(Net::new(n), nanos)
}

/// The same at the last level at which any request is ordered before its blocks are here.
pub(crate) fn with_cold_batches(n: u32, nanos: u64) -> (Net, Ino) {
    with_cold_file_in(Net::at_level(n, 3), nanos)
}

fn with_cold_file_in(mut net: Net, nanos: u64) -> (Net, Ino) {
    net.mount(1);
    let (ino, data) = (create(&mut net, "cold"), contents(0, BLOCKS * BLOCK).into());
    net.call(0, Operation::Write { ino, offset: 0, append: false, data }).unwrap();
    net.order_to(0, net.cluster.checkpoint_interval);
    net.hosts.iter_mut().for_each(|host| host.bucket.0 = nanos);
    chill(&net);
    (net, ino)
}

pub(crate) fn read(ino: Ino, offset: u32, length: u32) -> Operation {
    Operation::Read { ino, offset: offset.into(), length, touch: Touch::Never }
}

#[track_caller]
fn reads_unordered(net: &mut Net, ino: Ino, offset: u32, length: u32) {
    let outcome = net.call(0, read(ino, offset, length));
    assert!(outcome == Ok(Response::Data(contents(offset, length).into())));
    assert_eq!(net.users[0].host.client.stats().fallbacks, 0);
}

pub(crate) fn copy(from: Ino, to: Ino) -> Operation {
    let (length, touch) = ((BLOCKS * BLOCK).into(), Touch::Never);
    Operation::Copy { ino: from, offset: 0, target: to, target_offset: 0, length, touch }
}

fn has_fetched(net: &Net) -> bool {
    net.sent.iter().any(|packet| matches!(packet.message, Message::Fetch(_)))
}

#[test]
fn only_the_replier_reads_whole_blocks_and_all_at_once() {
    let (mut net, ino) = with_cold_file(4, 150 * MILLI);
    let ticket = net.submit(0, read(ino, 0, BLOCKS * BLOCK));
    net.run(140 * MILLI);
    let mut reads: Vec<usize> = net.hosts.iter().map(|host| host.reads.len()).collect();
    reads.sort_unstable();
    assert_eq!(reads, [0, 0, 0, BLOCKS as usize]);
    assert!(net.wait(ticket).unwrap().is_ok() && !has_fetched(&net));
}

#[test]
fn one_replica_answers_a_sequence_of_cold_reads() {
    let (mut net, ino) = with_cold_file(4, 20 * MILLI);
    let replier = |_| {
        chill(&net);
        reads_unordered(&mut net, ino, 0, BLOCKS * BLOCK);
        net.last(|it| if let Message::Read(read) = &it.message { Some(read.replier) } else { None })
    };
    let mut repliers: Vec<_> = (0..20).map(replier).collect();
    repliers.dedup();
    assert!(repliers.len() <= 5, "{repliers:?}");
}

#[test]
fn a_slow_read_is_not_ordered() {
    for (n, down) in [(1, 0), (4, 0), (4, 1)] {
        let (mut net, ino) = with_cold_file(n, 20 * SECOND);
        net.hosts.iter_mut().rev().take(down).for_each(|host| host.runs = false);
        reads_unordered(&mut net, ino, 100, 5000);
        reads_unordered(&mut net, ino, BLOCK, 2 * BLOCK);
    }
}

#[test]
fn a_quorum_may_need_a_replica_whose_bucket_is_down() {
    let (mut net, ino) = with_cold_file(4, 20 * MILLI);
    (net.hosts[1].bucket.1, net.hosts[3].runs) = (false, false);
    reads_unordered(&mut net, ino, 100, 5000);
    (1..6).for_each(|block| reads_unordered(&mut net, ino, block * BLOCK, BLOCK));
    let to = create(&mut net, "copy");
    net.call(0, copy(ino, to)).unwrap();
    assert_eq!(net.hosts[1].replica.status().mended, 0, "that is no damage");
}

#[test]
fn a_batch_reads_its_blocks_together_and_asks_nobody() {
    for n in [1, 4] {
        let (mut net, ino) = with_cold_batches(n, 150 * MILLI);
        let to = create(&mut net, "copy");
        let ticket = net.submit(0, copy(ino, to));
        net.run(100 * MILLI);
        assert!(net.hosts[0].replica.awaits_block());
        assert_eq!(net.hosts[0].reads.len(), BLOCKS as usize);
        assert!(net.wait(ticket).unwrap().is_ok() && !has_fetched(&net));
        reads_unordered(&mut net, to, 0, BLOCKS * BLOCK);
    }
}

#[test]
fn a_single_replica_waits_for_its_bucket_and_fails_only_for_damage() {
    let (mut net, ino) = with_cold_file(1, SECOND);
    net.hosts[0].bucket.1 = false;
    let to = create(&mut net, "copy");
    let ticket = net.submit(0, copy(ino, to));
    assert_eq!(net.wait(ticket), None);
    net.hosts[0].blocks.damage(net.hosts[0].reads[0].1);
    net.hosts[0].bucket.1 = true;
    assert_eq!(net.wait(ticket), Some(Err(Errno::EIO)));
}

#[test]
fn parked_reads_are_bounded_and_expire() {
    let (mut net, ino) = with_cold_file(1, SECOND);
    net.hosts[0].bucket.1 = false;
    let (session, replier) = (net.users[0].host.client.session().unwrap(), ReplicaId(0));
    for number in 1..300 {
        let read = Read { session, number, operation: encode(read(ino, 0, 10)), replier };
        net.say(Mount(0), Machine(0), Message::Read(read));
    }
    net.run(SECOND);
    assert_eq!(net.hosts[0].replica.parked_reads().count(), 128);
    net.run(15 * SECOND);
    assert_eq!((net.hosts[0].replica.parked_reads().count(), net.hosts[0].reads.len()), (0, 0));
}

#[test]
fn slow_buckets_cost_neither_a_holder_its_changes_nor_the_primary_its_view() {
    let (mut net, ino) = with_cold_batches(4, 900 * MILLI);
    let (to, holder) = (create(&mut net, "copy"), net.mount(2));
    let (top, log) = net.work_alone(holder);
    assert_eq!(net.call(0, mkdir(top, "other")), Err(Errno::EBUSY));
    let end = net.nanos + 2 * PATIENCE;
    while net.nanos < end {
        chill(&net);
        net.submit(0, copy(ino, to));
        // More than the pipeline takes.
        let nulls = (0..8).map(|_| {
            net.run(MILLI);
            net.submit(0, Operation::Null)
        });
        let last = nulls.max().unwrap();
        net.wait(last).unwrap().unwrap();
    }
    assert!(matches!(net.call(holder, log), Ok(Response::Replayed { refused: 0, .. })));
    net.call(0, lookup(top, "new")).unwrap();
    assert_eq!(net.hosts[1].replica.view(), View(0), "{}", net.summary());
}

/// For so long at most, mount 0 has batches ordered that wait for cold blocks without a gap.
/// Returns whether `done` came true.
fn stall_until(net: &mut Net, ino: Ino, nanos: u64, done: impl Fn(&Net) -> bool) -> bool {
    let (target, end, mut tickets) = (create(net, "copy"), net.nanos + nanos, Vec::new());
    for block in (0..BLOCKS).cycle().map(|block| u64::from(block * BLOCK)) {
        chill(net);
        let (length, touch) = (10, Touch::Never);
        let copy = Operation::Copy { ino, offset: block, target, target_offset: 0, length, touch };
        tickets.push(net.submit(0, copy));
        net.run(5 * MILLI);
        if let [.., oldest, _, _] = tickets[..] {
            net.wait(oldest).unwrap().unwrap();
        }
        if done(net) || net.nanos >= end {
            break;
        }
    }
    done(net)
}

#[test]
fn endless_waits_for_cold_blocks_keep_no_delegation_of_a_silent_holder() {
    for nanos in [900 * MILLI, 6 * SECOND] {
        let (mut net, ino) = with_cold_batches(1, nanos);
        let holder = net.mount(2);
        let (top, _) = net.work_alone(holder);
        assert_eq!(net.call(0, mkdir(top, "other")), Err(Errno::EBUSY));
        net.lose(move |packet| packet.from == Mount(holder));
        stall_until(&mut net, ino, 12 * PATIENCE, |_| false);
        net.call(0, mkdir(top, "other")).unwrap();
    }
}

#[test]
fn endless_waits_for_cold_blocks_keep_no_primary_that_ignores_a_client() {
    let (mut net, ino) = with_cold_batches(4, 150 * MILLI);
    let ignored = net.mount(2);
    net.lose(|packet| match &packet.message {
        Message::Request(request) | Message::Data(Data::Request(request)) => {
            packet.to == Machine(0) && request.client == ClientId(2)
        }
        _ => false,
    });
    let ticket = net.submit(ignored, Operation::Null);
    let is_served = stall_until(&mut net, ino, 40 * SECOND, |it| it.outcomes.contains_key(&ticket));
    assert!(is_served, "{}", net.summary());
}

/// The primary has replica 1 alone run a copy of cold blocks. The view changes while it waits for
/// them, or after it has executed the copy. The replicas keep no page in memory.
#[test]
fn a_cold_batch_that_loses_leaves_nothing_behind() {
    for (nanos, undone) in [(20 * MILLI, 1), (5 * SECOND, 0)] {
        let (mut net, ino) = with_cold_batches(4, nanos);
        for id in 1..4 {
            net.hosts[id as usize].blocks.set_page_budget(Some(0));
            net.restart(id as usize, key(id));
            net.hosts[id as usize].bucket.0 = nanos;
        }
        net.run(3 * SECOND);
        let to = create(&mut net, "copy");
        let take = HistoryChange::Take { name: "before".into(), keep_secs: 600 };
        net.call(0, Operation::ChangeHistory(take)).unwrap();
        let mut liar = Liar::take_over(&mut net, 0);
        let cut = SetAttributes { size: Some(u64::from(BLOCK) + 7), ..SetAttributes::default() };
        let cut = net.submit(0, Operation::Setattr { ino, set: cut, open: false });
        net.run(MILLI);
        let copied = net.submit(0, copy(ino, to));
        let request = net.last_request(0);
        liar.propose(&mut net, &[1], &[&request], true);
        [cut, copied].into_iter().for_each(|ticket| drop(net.wait(ticket).unwrap().unwrap()));
        assert_eq!(net.hosts[1].replica.undone(), undone);
        let all = net.call(0, read(to, 0, BLOCKS * BLOCK));
        assert!(all == Ok(Response::Data(contents(0, BLOCK + 7).into())));
        (0..128).for_each(|_| drop(net.call(0, Operation::Null)));
        assert!(net.hosts[1..].iter().all(|it| it.replica.stable().0 == 256), "{}", net.summary());
    }
}
