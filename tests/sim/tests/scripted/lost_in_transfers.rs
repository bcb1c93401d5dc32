//! A replica fetches a state of which the others have lost blocks.

use bftfs_fs::{Ino, Operation, ROOT};
use bftfs_proto::message::{Data, Fetch, Message};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;
use bftfs_state::{Digest, value_digest};

use super::cold::*;

/// A cluster whose replica 3 is cut off.
fn without_replica_3() -> Net {
    let mut net = Net::new(4);
    net.mount(1);
    net.run(SECOND);
    net.lose(|packet| packet.concerns(3));
    net
}

fn file_of(net: &mut Net, name: &'static str, values: u64) -> (Ino, Vec<Digest>) {
    let ino = create(net, name);
    let write = |n: u64| {
        let data = (n + (ino.0 << 32)).to_be_bytes().repeat(70);
        let (digest, data) = (value_digest(&data), data.into());
        net.call(0, Operation::Write { ino, offset: n << 15, append: false, data }).unwrap();
        digest
    };
    (ino, (0..values).map(write).collect())
}

fn pass_checkpoints(net: &mut Net, count: u64) {
    let interval = net.cluster.checkpoint_interval;
    net.order_to(0, (net.hosts[0].replica.executed().0 / interval + count) * interval);
}

fn lose(net: &Net, losers: &[usize], blocks: &[Digest]) {
    losers.iter().for_each(|at| blocks.iter().for_each(|it| net.hosts[*at].blocks.damage(*it)));
}

/// Replica 3 has missed a file with more blocks than are fetched at once, which the `losers` have
/// lost. Returns those blocks.
fn with_laggard(losers: &[usize]) -> (Net, Vec<Digest>) {
    with_laggard_in(without_replica_3(), losers)
}

fn with_laggard_in(mut net: Net, losers: &[usize]) -> (Net, Vec<Digest>) {
    let (_, blocks) = file_of(&mut net, "file", 200);
    pass_checkpoints(&mut net, 3);
    lose(&net, losers, &blocks);
    net.heal();
    (net, blocks)
}

fn catches_up(net: &mut Net, nanos: u64) -> bool {
    net.until(nanos, |net| net.hosts[3].replica.executed() >= net.hosts[0].replica.executed())
}

fn silence(net: &mut Net, machines: &'static [usize]) {
    net.lose(move |packet| {
        machines.iter().any(|at| packet.from == Machine(*at))
            && match &packet.message {
                Message::Data(Data::Block(_, bytes)) => bytes.len() == 560,
                other => matches!(other, Message::Data(Data::Lost(_))),
            }
    });
}

#[test]
fn it_goes_on_without_contents_that_all_have_lost() {
    let (mut net, _) = with_laggard(&[0, 1, 2]);
    assert!(net.until(2 * SECOND, |net| net.hosts[3].transfers == 1), "{}", net.summary());
    net.hosts[1].runs = false;
    create(&mut net, "needs its vote");
}

#[test]
fn also_if_one_does_not_say_so_and_newer_states_keep_coming() {
    let (mut net, _) = with_laggard(&[0, 1, 2]);
    silence(&mut net, &[2]);
    let end = net.nanos + 15 * SECOND;
    while net.hosts[3].transfers == 0 {
        assert!(net.nanos < end, "{}", net.summary());
        net.order_to(0, net.hosts[0].replica.executed().0 + net.cluster.checkpoint_interval);
        net.run(500 * MILLI);
    }
}

#[test]
fn and_as_soon_if_one_is_down() {
    let (mut net, _) = with_laggard(&[0, 1]);
    net.hosts[2].runs = false;
    assert!(net.until(2 * SECOND, |net| net.hosts[3].transfers == 1), "{}", net.summary());
}

#[test]
fn it_does_not_believe_one_replica_while_the_buckets_of_the_others_are_down() {
    let (mut net, blocks) = with_laggard(&[0]);
    silence(&mut net, &[1, 2]);
    assert!(!catches_up(&mut net, 20 * SECOND));
    net.heal();
    assert!(catches_up(&mut net, 20 * SECOND), "{}", net.summary());
    assert!(blocks.iter().all(|block| net.hosts[3].blocks.holds(block)));
}

#[test]
fn a_replica_without_a_state_waits_for_the_last_copy() {
    for is_lost in [false, true] {
        let mut net = Net::new(4);
        net.lose(|packet| packet.concerns(3));
        net.mount(1);
        let (mut net, blocks) = with_laggard_in(net, &[0, 1]);
        silence(&mut net, &[2]);
        assert!(!catches_up(&mut net, 10 * SECOND));
        lose(&net, &[2], if is_lost { &blocks } else { &[] });
        net.heal();
        assert!(catches_up(&mut net, 20 * SECOND), "{}", net.summary());
        assert!(blocks.iter().all(|block| net.hosts[3].blocks.holds(block) != is_lost));
    }
}

#[test]
fn it_never_goes_on_without_a_page() {
    let (mut net, blocks) = with_laggard(&[]);
    let root = net.hosts[0].stored.unwrap().service;
    net.lose(move |it| matches!(it.message, Message::Data(Data::Block(of, _)) if of == root));
    let page = Fetch::Block(root);
    let asks = |it: &Packet| matches!(&it.message, Message::Fetch(all) if all.contains(&page));
    assert!(net.until(5 * SECOND, |net| net.sent.iter().rev().take(50).any(asks)));
    (0..3).for_each(|at| net.say(Machine(at), Machine(3), Message::Data(Data::Lost(root))));
    assert!(!catches_up(&mut net, 5 * SECOND));
    net.heal();
    assert!(catches_up(&mut net, 20 * SECOND), "{}", net.summary());
    assert!(blocks.iter().all(|block| net.hosts[3].blocks.holds(block)));
}

#[test]
fn a_batch_whose_block_was_lost_after_its_execution_waits_until_the_next_checkpoint() {
    let mut net = without_replica_3();
    let (ino, blocks) = file_of(&mut net, "file", 1);
    pass_checkpoints(&mut net, 3);
    net.call(0, Operation::Write { ino, offset: 0, append: true, data: "x".into() }).unwrap();
    net.run(SECOND);
    lose(&net, &[0, 1, 2], &blocks);
    net.heal();
    assert!(net.until(5 * SECOND, |net| net.hosts[3].replica.stalled_batch().is_some()));
    pass_checkpoints(&mut net, 1);
    assert!(catches_up(&mut net, 5 * SECOND), "{}", net.summary());
}

#[test]
fn lost_blocks_do_not_tie_it_to_a_state_that_the_others_have_dropped() {
    let mut net = without_replica_3();
    let (_, dropped) = file_of(&mut net, "removed", 63);
    let (_, lost) = file_of(&mut net, "file", 100);
    pass_checkpoints(&mut net, 5);
    lose(&net, &[0, 1, 2], &lost);
    // The transfer lasts for some checkpoints, so the first offer of each replica is used up.
    net.lose(|packet| matches!(packet.message, Message::Data(Data::Block(..))));
    for _ in 0..8 {
        pass_checkpoints(&mut net, 1);
        net.run(300 * MILLI);
    }
    net.lose(move |packet| match &packet.message {
        Message::Data(Data::Block(digest, _)) => dropped.contains(digest),
        Message::Data(Data::Lost(_) | Data::Stable(..)) => packet.from == Machine(2),
        _ => false,
    });
    net.run(2 * SECOND);
    net.call(0, Operation::Unlink { parent: ROOT, name: "removed".into(), keep: false }).unwrap();
    let start = net.nanos;
    while net.hosts[3].transfers == 0 && net.nanos < start + 300 * SECOND {
        pass_checkpoints(&mut net, 1);
        net.run(3 * SECOND);
    }
    assert!(net.nanos < start + 20 * SECOND, "{} s", (net.nanos - start) / SECOND);
}
