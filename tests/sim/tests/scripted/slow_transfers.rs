//! State transfers over a slow link, and beside a replica that serves slowly.

use std::collections::VecDeque;

use bftfs_fs::{Operation, ROOT, Response};
use bftfs_proto::message::{Data, Message};
use bftfs_sim::scripted::End::Machine;
use bftfs_sim::scripted::*;

const BLOCKS: u64 = 1500;

fn is_block(packet: &Packet) -> bool {
    matches!(packet.message, Message::Data(Data::Block(..)))
}

/// A cluster in which replica 3 has missed [`BLOCKS`] blocks, and is still cut off.
fn with_laggard() -> Net {
    let mut net = Net::new(4);
    net.lose(|packet| packet.concerns(3));
    net.mount(1);
    let (parent, name) = (ROOT, "file".into());
    let create =
        Operation::Create { parent, name, mode: 0o644, exclusive: true, mask: 0, truncate: false };
    let Ok(Response::Attributes(file)) = net.call(0, create) else { panic!() };
    for n in 0..BLOCKS {
        let data = n.to_be_bytes().repeat(70).into();
        let write = Operation::Write { ino: file.ino, offset: n << 15, append: false, data };
        let ticket = net.submit(0, write);
        if n % 20 == 19 {
            net.wait(ticket).unwrap().unwrap();
        }
    }
    net.order_to(0, net.hosts[0].replica.executed().0 + 2 * net.cluster.window);
    net
}

/// Returns how many blocks the link could have carried until the transfer was complete. The senders
/// share it fairly. It counts blocks, so they can be short.
fn transfer(nanos_per_block: u64, senders: usize) -> u64 {
    let mut net = with_laggard();
    net.lose(is_block);
    assert!(net.until(60_000 * MILLI, |net| net.sent.iter().rev().take(50).any(is_block)));
    let (mut queues, mut turn) = (vec![VecDeque::new(); senders], 0);
    for carried in 0..20 * BLOCKS {
        for packet in net.sent.drain(..).filter(is_block) {
            if let Some(from) = (0..senders).find(|from| packet.from == Machine(*from)) {
                queues[from].push_back(packet.message);
            }
        }
        let mut next = (1..=senders).map(|step| (turn + step) % senders);
        if let Some((from, block)) = next.find_map(|from| Some((from, queues[from].pop_front()?))) {
            turn = from;
            net.say(Machine(from), Machine(3), block);
        }
        net.run(nanos_per_block);
        if net.hosts[3].transfers > 0 {
            return carried;
        }
    }
    panic!("the transfer does not end")
}

#[test]
fn copies_do_not_fill_a_slow_link() {
    // About 50 and 10 Mbit/s with blocks of 32 KiB. A third replica may send nothing.
    let carried = [(5, 3), (25, 3), (25, 2)].map(|(millis, from)| transfer(millis * MILLI, from));
    assert!(carried.iter().all(|carried| *carried < 3 * BLOCKS / 2), "{carried:?}");
}

/// Replica 0 sends each block just before another replica would be asked. If it were asked for half
/// of them, that alone would take 1.1 s.
#[test]
fn a_slow_source_does_not_set_the_pace() {
    let mut net = with_laggard();
    net.rule(|it| {
        if is_block(it) && it.from == Machine(0) {
            Routing::Delay(95 * MILLI)
        } else {
            Routing::Pass
        }
    });
    assert!(net.until(60 * SECOND, |net| net.hosts[3].transfers > 0));
    let slow = net.sent.iter().filter(|it| is_block(it) && it.from == Machine(0)).count();
    assert!((slow as u64) < BLOCKS / 10, "{slow}");
}

/// Otherwise a faulty replica can be the only one that knows the state to be stable, and serve it
/// just fast enough not to look stalled.
#[test]
fn a_transfer_shows_its_certificate_although_blocks_arrive() {
    let net = &mut Net::new(4);
    let mount = net.mount(1);
    net.lose(|packet| packet.concerns(3));
    for k in 0..300 {
        net.call(mount, mkdir(ROOT, &format!("{k:0200}"))).unwrap();
    }
    net.rule(|packet| if is_block(packet) { Routing::Delay(60 * MILLI) } else { Routing::Pass });
    assert!(net.until(5 * SECOND, |net| net.hosts[3].replica.is_transferring()));
    net.sent.clear();
    assert!(net.until(SECOND, |net| !net.hosts[3].replica.is_transferring()));
    let mut sent = net.sent.iter().filter(|it| (it.from, it.to) == (Machine(3), Machine(1)));
    assert!(sent.any(|packet| matches!(packet.message, Message::Data(Data::Stable(..)))));
}
