//! Parked and cancelled appends, while blocks come and go and views change.

use std::cell::RefCell;

use bftfs_fs::{Ino, Operation, ROOT, Response, Touch};
use bftfs_proto::client::{ClientInput, Failure, How};
use bftfs_proto::engine::Input;
use bftfs_proto::message::Message;
use bftfs_proto::types::Mono;
use bftfs_sim::scripted::End::Mount;
use bftfs_sim::scripted::*;
use bftfs_state::{Block, Source};
use fastrand::Rng;

use super::scene::write;

const FIRST_BYTES: usize = 4000;
const WRITER: usize = 0;
const READER: usize = 1;

/// Two mounts that cache, files of one block each, and those blocks.
fn with_files(count: usize) -> (Net, Vec<Ino>, Vec<Block>) {
    let mut net = Net::new(4);
    (1..=2).for_each(|id| _ = net.mount_with(id, key(100 + id), true));
    let make = |k: usize| {
        let (parent, name, exclusive, truncate) = (ROOT, k.to_string().into(), true, false);
        let create = Operation::Create { parent, name, mode: 0o644, exclusive, mask: 0, truncate };
        let Ok(Response::Attributes(file)) = net.call(WRITER, create) else { panic!() };
        net.call(WRITER, write(file.ino, 0, FIRST_BYTES)).unwrap();
        net.call(WRITER, append(file.ino, k as u64)).unwrap();
        file.ino
    };
    let files = (0..count).map(make).collect();
    net.order_to(WRITER, 128);
    let host = &net.hosts[0];
    let digests = host.replica.tree().prefix(&[]).filter_map(|(_, value)| value.away());
    let blocks = digests.map(|digest| Block { digest, bytes: host.blocks.get(&digest).unwrap() });
    let blocks = blocks.collect();
    (net, files, blocks)
}

fn append(ino: Ino, mark: u64) -> Operation {
    Operation::Write { ino, offset: 0, append: true, data: mark.to_be_bytes().to_vec().into() }
}

fn fence(net: &mut Net) {
    net.counter += 1;
    let (ticket, operation, how) = (net.counter, encode(Operation::Null), How::Fenced);
    net.tell(WRITER, ClientInput::Submit { ticket, operation, how, deadline: Mono(u64::MAX) });
    assert!(net.wait(ticket).is_some(), "no fence{}", net.summary());
}

fn appended(net: &mut Net, mount: usize, ino: Ino) -> u64 {
    let Ok(Response::Attributes(file)) = net.call(mount, Operation::Getattr { ino }) else {
        panic!()
    };
    (file.size - FIRST_BYTES as u64) / 8 - 1
}

/// Whether an append that has failed with EIO is executed. The buckets are down, and come back
/// so long after its deadline. The mount is 100 ms away.
fn is_executed_after_eio(nanos: u64) -> bool {
    let (mut net, files, blocks) = with_files(1);
    for host in &mut net.hosts {
        host.bucket = (20 * MILLI, false);
        host.blocks.chill(blocks[0].digest);
    }
    net.rule(
        |it| if it.from == Mount(WRITER) { Routing::Delay(100 * MILLI) } else { Routing::Pass },
    );
    let ticket = net.submit_within(WRITER, append(files[0], 1), 30 * SECOND);
    net.run(30 * SECOND + nanos);
    assert_eq!(net.failures.get(&ticket), Some(&Failure::ContentsUnavailable));
    net.hosts.iter_mut().for_each(|host| host.bucket.1 = true);
    net.run(20 * SECOND);
    appended(&mut net, READER, files[0]) == 1
}

#[test]
fn an_append_that_failed_for_lack_of_blocks_can_overtake_its_cancellation() {
    assert!(is_executed_after_eio(MILLI));
}

#[test]
fn control_the_cancellation_comes_first() {
    assert!(!is_executed_after_eio(SECOND));
}

/// Returns the numbers of appends that failed, of those that were executed all the same, and of
/// state transfers.
fn random_run(seed: u64, files: usize) -> [u64; 3] {
    let (dice, (mut net, files, blocks)) = (&mut Rng::with_seed(seed), with_files(files));
    let (net, mut counts, mut sizes) = (&mut net, [0; 3], Vec::new());
    for (ino, block) in files.iter().copied().zip(&blocks) {
        assert_eq!([WRITER, READER].map(|mount| appended(net, mount, ino)), [0, 0]);
        let (links, laggard) = (RefCell::new(dice.fork()), dice.usize(1..12));
        net.rule(move |it| match links.borrow_mut().u64(..400) {
            _ if it.concerns(laggard) => Routing::Lose,
            0..10 => Routing::Lose,
            millis @ 10..100 => Routing::Delay(millis * MILLI),
            _ => Routing::Pass,
        });
        for host in &mut net.hosts {
            host.bucket = (dice.u64(10..1500) * MILLI, dice.u8(..4) == 0);
            if dice.u8(..3) == 0 {
                host.blocks.damage(block.digest);
            } else {
                host.blocks.chill(block.digest);
            }
        }
        let mut tickets = Vec::new();
        for mark in 0..4 {
            tickets.push(net.submit_within(WRITER, append(ino, mark), dice.u64(1..900) * MILLI));
            net.run(dice.u64(..400) * MILLI);
            let at = dice.usize(..4);
            match dice.u8(..8) {
                0 | 1 => (0..4).for_each(|at| net.step(at, Input::Rotate)),
                2 => net.hosts[at].bucket.1 = true,
                _ => {}
            }
        }
        net.run(SECOND);
        net.lose(move |it| it.concerns(laggard));
        fence(net);
        let size = appended(net, READER, ino);
        let done = tickets.iter().filter(|it| net.outcomes.contains_key(it)).count() as u64;
        assert!((done..=4).contains(&size) && size == appended(net, WRITER, ino), "seed {seed}");
        (counts[0], counts[1]) = (counts[0] + 4 - done, counts[1] + size - done);
        sizes.push(size);
        if laggard < 4 {
            net.order_to(WRITER, net.hosts[0].replica.executed().0 + 140);
        }
        net.heal();
        net.run(2 * SECOND);
        // The blocks come back, and every request arrives once more.
        for host in &mut net.hosts {
            host.bucket = (MILLI, true);
            host.blocks.keep_fetched(block);
        }
        for packet in std::mem::take(&mut net.sent).into_iter().take(5000) {
            if matches!(packet.message, Message::Request(_)) {
                net.say(packet.from, packet.to, packet.message);
            }
        }
        net.run(2 * SECOND);
    }
    net.order_to(WRITER, net.hosts[0].replica.executed().0.next_multiple_of(128) + 1);
    net.run(5 * SECOND);
    for (ino, size) in files.into_iter().zip(sizes) {
        let (offset, touch) = (FIRST_BYTES as u64 + 8, Touch::Always);
        let read = net.call(READER, Operation::Read { ino, offset, length: 99, touch });
        let Ok(Response::Data(data)) = read else { panic!("{read:?}") };
        let data = data.to_bytes();
        let marks: std::collections::BTreeSet<_> = data.chunks(8).collect();
        assert_eq!([data.len() as u64 / 8, marks.len() as u64], [size; 2], "seed {seed}");
    }
    let stable = net.hosts[0].replica.stable();
    let agrees = |host: &Server| host.replica.stable() == stable && !host.replica.is_diverged();
    assert!(net.hosts.iter().all(agrees) && net.accused.is_empty(), "{seed}{}", net.summary());
    counts[2] = net.hosts.iter().map(|host| host.transfers).sum();
    counts
}

#[test]
fn no_append_is_executed_twice_or_after_its_fence() {
    let [failed, _, transfers] = random_run(0, 2);
    assert!(failed > 0 && transfers > 0, "the setup");
}

mod long {
    use super::*;

    #[test]
    fn no_append_of_many_is_executed_twice_or_after_its_fence() {
        let counts = (0..10).map(|seed| random_run(seed, 8));
        let sums = counts.fold([0; 3], |a, b| [0, 1, 2].map(|k| a[k] + b[k]));
        assert!(sums.iter().all(|sum| *sum > 0), "the setup: {sums:?}");
    }
}
