//! Delegations of large files and large trees.

use bftfs_fs::{Allocation, Call, Ino, Operation, ROOT, Response, Sought, Touch};
use bftfs_proto::client::How;
use fastrand::Rng;

use super::turns::{old_tree, round_trips};
use super::{SECOND, World};
use crate::harness::{Host, create, lookup, mkdir, truncate, unlink, write};

const MIB: u64 = 1 << 20;

fn read(ino: Ino, offset: u64, length: u32) -> Operation {
    Operation::Read { ino, offset, length, touch: Touch::Never }
}

/// A world whose first mount holds a directory with a file of so many MiB, of which it has nothing.
fn holder_of_a_file(mebibytes: u64) -> (World, Ino) {
    let mut world = World::with_memory(2, 64 * MIB);
    let (_, files) = old_tree(&mut world, 2);
    for half in 0..2 * mebibytes {
        world.root(1, write(files[0], half * MIB / 2, vec![7; 1 << 19])).unwrap();
    }
    world.root(0, Operation::Getattr { ino: files[0] }).unwrap();
    world.now += 6 * SECOND;
    round_trips(&mut world, (0..8).map(|_| write(files[1], 0, "x")));
    assert_eq!(world.delegations(0), 1);
    world.received = 0;
    (world, files[0])
}

#[test]
fn appending_to_a_log_that_another_mount_follows_copies_only_its_end() {
    let (mut world, log) = holder_of_a_file(9);
    let before = world.mounts[0].client.status().local;
    for _ in 0..50 {
        for _ in 0..20 {
            world.now += SECOND / 20;
            let line = Operation::Write { ino: log, offset: 0, append: true, data: "line".into() };
            world.root(0, line).unwrap();
        }
        world.root(1, Operation::Getattr { ino: log }).unwrap();
    }
    assert!(world.mounts[0].client.status().local - before > 500, "most were written behind");
    assert!(world.received < 1000 * 500, "{} bytes for 1000 lines", world.received);
    let end = world.root(1, read(log, 9 * MIB, 1 << 20));
    assert_eq!(end, Ok(Response::Data("line".repeat(1000).into_bytes().into())));
}

#[test]
fn a_holder_reads_a_large_file_in_few_round_trips_and_once() {
    let (mut world, file) = holder_of_a_file(12);
    let trips = round_trips(&mut world, (0..12 * 128).map(|at| read(file, at * 8192, 8192)));
    assert!(trips <= 10, "{trips}");
    assert!((12 << 20..13 << 20).contains(&world.received), "{}", world.received);
    assert_eq!(world.delegations(0), 1);

    let (mut world, file) = holder_of_a_file(12);
    round_trips(&mut world, [9, 2, 7, 4].map(|at| read(file, at * MIB, 100)).into_iter());
    assert!(world.received < 5 * (32 << 10), "{} bytes at random places", world.received);
}

#[test]
fn lost_writes_to_a_file_that_was_copied_in_part_are_rescued() {
    let (mut world, file) = holder_of_a_file(2);
    world.root(0, write(file, MIB + 5, "new")).unwrap();
    world.step(0, |client, now, cache| client.abandon(now, cache));
    let rescue = &world.mounts[0].rescues[0];
    assert!(rescue.files().all(|whole| whole.ino != file), "the rest would look like zeros");
    let mut block = vec![7; 32 << 10];
    block[5..8].copy_from_slice(b"new");
    let parts: Vec<_> = rescue.parts().map(|(file, parts)| (file.ino, parts)).collect();
    assert_eq!(parts, [(file, vec![(MIB, block)])]);
}

fn any_use(rng: &mut Rng, ino: Ino) -> Operation {
    let offset = rng.u64(..100) * 16_384 + rng.u64(..2) * rng.u64(..16_384);
    let length = [1, 5000, 32_768, 100_000][rng.usize(..4)];
    let data = vec![rng.u8(1..); length as usize];
    match rng.u8(..60) {
        0 => truncate(ino, offset + MIB / 2),
        1 => Operation::Allocate { ino, offset, length: length.into(), how: Allocation::Punch },
        2 => Operation::Seek { ino, offset, sought: Sought::Hole },
        3..8 => Operation::Write { ino, offset: 0, append: true, data: data.into() },
        8..14 => {
            Operation::WriteBack { ino, offset, runs: vec![(40_000, length)], data: data.into() }
        }
        14..35 => write(ino, offset, data),
        _ => read(ino, offset, length),
    }
}

/// Answers to guesses come late, when the holder has changed or cut the file.
#[test]
fn a_file_that_is_copied_in_parts_is_what_one_file_service_makes_of_it() {
    for seed in 0..30 {
        let (mut rng, mut world) = (Rng::with_seed(seed), World::with_memory(2, 64 * MIB));
        let (_, files) = old_tree(&mut world, 2);
        let mut host = Host::new();
        host.checked = false;
        let alone = host.make(create(ROOT, "file", 0o644)).ino;
        host.order(write(alone, 0, vec![7; 6000])).unwrap();
        let mut late = Vec::new();
        for step in 0..120 {
            let at = usize::from(step < 60);
            world.now += if step == 60 { 6 * SECOND } else { SECOND / 100 };
            let expected = host.order(any_use(&mut rng.clone(), alone));
            world.unanswered = Some(Vec::new());
            let ticket = world.begin(at, any_use(&mut rng, files[0]));
            while world.result(at, ticket).is_none() || !late.is_empty() && step == 59 {
                for (request, call) in world.unanswered.replace(Vec::new()).unwrap() {
                    late.push((request, world.replicas(at, &call, How::Read)));
                }
                if late.is_empty() {
                    world.unanswered = None;
                    world.pass_time();
                    world.unanswered = Some(Vec::new());
                    continue;
                }
                let (request, result) = late.remove(rng.usize(..late.len()));
                world.step(at, |client, now, cache| {
                    client.answered(now, request, Ok(result), cache);
                });
            }
            for (request, call) in world.unanswered.take().unwrap() {
                late.push((request, world.replicas(at, &call, How::Read)));
            }
            for (request, result) in
                late.drain(..if step < 60 || step == 119 { late.len() } else { 0 })
            {
                world.step(at, |client, now, cache| {
                    client.answered(now, request, Ok(result), cache);
                });
            }
            match (world.result(at, ticket).unwrap(), expected) {
                (
                    Ok(Response::Written { attributes: a, .. }),
                    Ok(Response::Written { attributes: b, .. }),
                )
                | (Ok(Response::Attributes(a)), Ok(Response::Attributes(b))) => {
                    assert_eq!((a.size, a.blocks), (b.size, b.blocks), "seed {seed}, step {step}");
                }
                (found, expected) => assert!(found == expected, "seed {seed}, step {step}"),
            }
            if step == 59 {
                world.root(0, Operation::Getattr { ino: files[0] }).unwrap();
            }
        }
        assert!(world.mounts[0].client.status().local > 0, "seed {seed} wrote nothing behind");
        for offset in [0, MIB, 2 * MIB] {
            let found = world.root(1, read(files[0], offset, 1 << 20));
            assert!(found == host.order(read(alone, offset, 1 << 20)), "seed {seed}");
        }
    }
}

/// The round trips in which the first mount removes a tree that the second has made.
fn removal_of(files: u32) -> u32 {
    let mut world = World::with_memory(2, 256 * MIB);
    world.host.checked = false;
    let top = world.make(1, mkdir(ROOT, "top", 0o755));
    (0..files).for_each(|name| _ = world.make(1, create(top, &name.to_string(), 0o644)));
    world.root(0, lookup(top, "0")).unwrap();
    world.now += 6 * SECOND;
    round_trips(&mut world, (0..files).map(|name| unlink(top, &name.to_string())))
}

#[test]
fn ten_times_the_files_are_removed_in_no_more_than_ten_times_the_round_trips() {
    let (small, large) = (removal_of(4000), removal_of(40_000));
    assert!(small <= 30 && large <= 10 * small.max(30), "{small} and {large}");
}

/// The changes in each log, if so many are made in a large file while the replicas keep the mount
/// waiting, each with those that were acknowledged and not confirmed. `change` gets the file and
/// the number of the change.
fn logs_of(changes: u64, change: impl Fn(Ino, u64) -> Operation) -> Vec<(usize, u64)> {
    let mut world = World::with_memory(1, 1 << 30);
    world.host.checked = false;
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    let file = world.make(0, create(top, "file", 0o644));
    world.root(0, truncate(file, 1 << 40)).unwrap();
    world.flush(0, file).unwrap();
    world.unanswered = Some(Vec::new());
    for at in 0..changes {
        world.begin(0, change(file, at));
    }
    let (flush, mut logs) = (world.begin_flush(0, file), Vec::new());
    while world.result(0, flush).is_none() || world.unsent(0) > 0 {
        let sent = world.unanswered.replace(Vec::new()).unwrap();
        if sent.is_empty() {
            world.pass_time();
        }
        for (request, call) in sent {
            if let Operation::Log { entries, .. } = Call::decode(&call).unwrap().operation {
                logs.push((entries.len(), world.unsent(0)));
            }
            let result = world.replicas(0, &call, How::Ordered);
            world.step(0, |client, now, cache| client.answered(now, request, Ok(result), cache));
        }
    }
    logs
}

#[test]
fn logs_change_only_so_many_blocks_until_a_checkpoint() {
    let changes: [fn(Ino, u64) -> Operation; 3] = [
        |file, block| write(file, block << 15, "x"),
        |ino, block| Operation::Allocate {
            ino,
            offset: block << 15,
            length: 1,
            how: Allocation::Punch,
        },
        |ino, block| {
            let (target_offset, touch) = ((block + 1) << 15, Touch::Never);
            Operation::Copy { ino, offset: 0, target: ino, target_offset, length: 1, touch }
        },
    ];
    for change in changes {
        let logs = logs_of(9000, change);
        let changes = |logs: &[(usize, u64)]| logs.iter().map(|log| log.0).sum::<usize>();
        assert_eq!(changes(&logs), 9000);
        assert!(logs[64..100].iter().all(|(_, unsent)| *unsent < 128), "{logs:?}");
        let most = logs.windows(128).map(changes).max();
        assert!(most.is_some_and(|blocks| blocks << 15 < 270 << 20), "{logs:?}");
    }
    let repeated = logs_of(9000, |file, at| write(file, (at % 500) << 15, "x"));
    assert!(repeated.len() < 40, "{repeated:?}");
}
