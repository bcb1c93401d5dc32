//! What a holder logs while its old blocks are cold.

use bftfs_fs::history::HistoryChange;
use bftfs_fs::{Allocation, Ino, Operation, ROOT, Response, SetAttributes, Touch};
use bftfs_sim::scripted::End::Mount;
use bftfs_sim::scripted::*;
use fastrand::Rng;

use super::cold::{chill, copy};
use super::lost_blocks::{overwrite, set_buckets};

const BLOCK: u64 = 32 << 10;
const HOLDER: usize = 1;

fn with_holder() -> Net {
    let mut net = Net::new(4);
    net.mount(1);
    net.default_mount(2);
    net
}

/// No two blocks have the same contents.
fn write(ino: Ino, offset: u64, length: u64) -> Operation {
    let mut data = vec![0; length.try_into().unwrap()];
    Rng::with_seed(ino.0 ^ offset << 20 ^ length << 40).fill(&mut data);
    Operation::Write { ino, offset, append: false, data: data.into() }
}

fn truncate(ino: Ino, size: u64) -> Operation {
    let set = SetAttributes { size: Some(size), ..SetAttributes::default() };
    Operation::Setattr { ino, set, open: true }
}

/// Two files in a new delegation. The first has these offsets and lengths, which the holder keeps.
fn delegate(net: &mut Net, name: &str, parts: &[(u64, u64)]) -> [Ino; 2] {
    let Ok(Response::Attributes(top)) = net.plain(HOLDER, mkdir(ROOT, name)) else { panic!() };
    let [file, other] = ["file", "other"].map(|name| net.open(HOLDER, top.ino, name));
    for &(offset, length) in parts {
        let (ino, touch) = (file.ino, Touch::Never);
        net.plain(HOLDER, write(ino, offset, length)).unwrap();
        net.plain(
            HOLDER,
            Operation::Read { ino, offset, length: length.try_into().unwrap(), touch },
        )
        .unwrap();
    }
    net.fsync(file).unwrap();
    [file.ino, other.ino]
}

/// All blocks go cold, and the holder is warned.
fn age(net: &mut Net) {
    let next = net.hosts[0].replica.reached().0.next_multiple_of(net.cluster.checkpoint_interval);
    net.order_to(0, next);
    chill(net);
    net.run(5 * SECOND);
}

fn serves_others(net: &mut Net) -> bool {
    let ticket = net.submit(0, Operation::Null);
    net.until(10 * SECOND, |net| net.outcomes.contains_key(&ticket))
}

#[test]
fn shortening_a_sparse_file_stops_nobody() {
    let stalls = |&index: &u64| {
        let mut net = with_holder();
        let tail = (index + 1..index + 260).map(|it| (it * BLOCK, 1));
        let parts: Vec<_> = [(index * BLOCK, BLOCK)].into_iter().chain(tail).collect();
        let [ino, _] = delegate(&mut net, "top", &parts);
        age(&mut net);
        set_buckets(&mut net, false);
        net.begin_plain(HOLDER, truncate(ino, (index + 1) * BLOCK));
        net.run(2 * SECOND);
        !serves_others(&mut net)
    };
    assert_eq!([255, 256].into_iter().filter(stalls).collect::<Vec<_>>(), [0; 0]);
}

#[test]
fn a_holder_that_was_cut_off_for_a_minute_stops_nobody() {
    let stalls = |&millis: &u64| {
        let mut net = with_holder();
        let [ino, _] = delegate(&mut net, "top", &[(0, BLOCK)]);
        age(&mut net);
        set_buckets(&mut net, false);
        net.lose(|packet| [packet.from, packet.to].contains(&Mount(HOLDER)));
        net.run(millis * MILLI);
        net.heal();
        net.begin_plain(HOLDER, overwrite(ino, 1));
        net.run(5 * SECOND);
        !serves_others(&mut net)
    };
    let pauses = [50_000, 62_000];
    assert_eq!(pauses.into_iter().filter(stalls).collect::<Vec<_>>(), [0; 0]);
}

#[test]
fn a_busy_holder_copies_old_blocks_from_slow_buckets() {
    let mut net = with_holder();
    let parts: Vec<_> = [(0, 4 * BLOCK)].into_iter().chain((0..70).map(|it| (it, 1))).collect();
    let [ino, target] = delegate(&mut net, "top", &parts);
    age(&mut net);
    net.hosts.iter_mut().for_each(|host| host.bucket.0 = 300 * MILLI);
    let (ticket, began) = (net.begin_plain(HOLDER, copy(ino, target)), net.nanos);
    assert!(matches!(net.wait(ticket), Some(Ok(_))), "{:?}", net.failures);
    assert!(net.nanos - began < 2 * SECOND, "{} ms", (net.nanos - began) / MILLI);
}

mod long {
    use super::*;

    fn any_change(rng: &mut Rng, [ino, other]: [Ino; 2]) -> Operation {
        let mut place = || rng.u64(..5) * BLOCK + [0, 0, 1, 700, BLOCK - 1][rng.usize(..5)];
        let (offset, length, target_offset) = (place(), place().max(1), place());
        let (touch, short) = (Touch::Always, length.min(BLOCK + 1));
        match rng.u8(..10) {
            0..4 => write(ino, offset, short),
            4 | 5 => {
                let runs = vec![(0, 1), (length.try_into().unwrap(), 2), (5, 1)];
                Operation::WriteBack { ino, offset, runs, data: "abcd".into() }
            }
            6 => truncate(ino, offset),
            7 => Operation::Allocate { ino, offset, length, how: Allocation::Punch },
            8 => Operation::Read { ino, offset, length: length.try_into().unwrap(), touch },
            _ => {
                let target = [ino, other][rng.usize(..2)];
                Operation::Copy { ino, offset, target, target_offset, length: short, touch }
            }
        }
    }

    #[test]
    fn no_sequence_of_changes_in_small_files_stops_others() {
        for seed in 0..2 {
            let (mut rng, mut net) = (Rng::with_seed(seed), with_holder());
            let make = |it: u32| delegate(&mut net, &it.to_string(), &[(0, 4 * BLOCK + 100)]);
            let all: Vec<_> = (0..6).map(make).collect();
            if seed % 2 == 1 {
                let take = HistoryChange::Take { name: "before".into(), keep_secs: 3600 };
                net.call(0, Operation::ChangeHistory(take)).unwrap();
            }
            age(&mut net);
            set_buckets(&mut net, false);
            for files in all {
                for _ in 0..8 {
                    let ticket = net.begin_plain(HOLDER, any_change(&mut rng, files));
                    if !net.until(SECOND, |net| net.outcomes.contains_key(&ticket)) {
                        break;
                    }
                }
                net.run(SECOND);
                assert!(serves_others(&mut net), "seed {seed}: {}", net.summary());
            }
            assert_eq!(net.users[HOLDER].lost, 0, "seed {seed}");
        }
    }
}
