//! A replica fetches a state of which the others have lost blocks.

use bftfs_fs::Operation;
use bftfs_proto::level::LEVEL;
use bftfs_proto::message::{Data, Fetch, Message};
use bftfs_state::Digest;

use super::cold::*;
use super::net::End::Machine;
use super::net::*;

/// More than are fetched at once.
const VALUES: usize = 100;

/// Replica 3 has missed a file, whose blocks the `losers` have lost. Returns those blocks.
fn with_laggard(losers: &[usize]) -> (Net, Vec<Digest>) {
    let mut net = Net::at_level(4, LEVEL);
    net.mount(1);
    net.lose(|packet| packet.concerns(3));
    let ino = create(&mut net, "file");
    for n in 0..VALUES as u64 {
        let data = n.to_be_bytes().repeat(70).into();
        net.call(0, Operation::Write { ino, offset: n << 15, append: false, data }).unwrap();
    }
    net.order_to(0, net.hosts[0].replica.executed().0 + 2 * net.cluster.window);
    let tree = net.hosts[0].replica.tree();
    let blocks: Vec<_> = tree.prefix(&[]).filter_map(|(_, value)| value.away()).collect();
    assert_eq!(blocks.len(), VALUES);
    losers.iter().for_each(|at| blocks.iter().for_each(|it| net.hosts[*at].blocks.damage(*it)));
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
fn it_takes_the_last_copy_from_a_distant_replica() {
    let (mut net, blocks) = with_laggard(&[0, 1]);
    net.rule(|packet| Fate::Delay(if packet.from == Machine(2) { SECOND } else { MILLI }));
    assert!(catches_up(&mut net, 20 * SECOND), "{}", net.summary());
    assert!(blocks.iter().all(|block| net.hosts[3].blocks.holds(block)));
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
fn it_never_goes_on_without_a_page() {
    let (mut net, blocks) = with_laggard(&[]);
    let root = net.hosts[0].stored.unwrap().service;
    net.lose(move |it| matches!(it.message, Message::Data(Data::Block(of, _)) if of == root));
    let asks = |packet: &Packet| matches!(&packet.message, Message::Fetch(all) if all.contains(&Fetch::Block(root)));
    assert!(net.until(5 * SECOND, |net| net.sent.iter().rev().take(50).any(asks)));
    (0..3).for_each(|at| net.say(Machine(at), Machine(3), Message::Data(Data::Lost(root))));
    assert!(!catches_up(&mut net, 5 * SECOND));
    net.heal();
    assert!(catches_up(&mut net, 20 * SECOND), "{}", net.summary());
    assert!(blocks.iter().all(|block| net.hosts[3].blocks.holds(block)));
}
