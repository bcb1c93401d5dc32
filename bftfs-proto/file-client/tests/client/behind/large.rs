//! Delegations of large files and large trees.

use bftfs_fs::{Allocation, Ino, Operation, ROOT, Response, Sought, Touch};
use fastrand::Rng;

use super::turns::{old_tree, round_trips};
use crate::harness::{Host, create, lookup, mkdir, truncate, unlink, write};
use crate::rig::{ALL, NONE, Rig, SECOND};

const MIB: u64 = 1 << 20;

fn read(ino: Ino, offset: u64, length: u32) -> Operation {
    Operation::Read { ino, offset, length, touch: Touch::Never }
}

/// A rig whose first mount holds a directory with a file of so many MiB, of which it has nothing.
fn holder_of_a_file(mebibytes: u64) -> (Rig, Ino) {
    let mut rig = Rig::with_memory(2, 64 * MIB);
    let (_, files) = old_tree(&mut rig, 2);
    for half in 0..2 * mebibytes {
        rig.root(1, write(files[0], half * MIB / 2, vec![7; 1 << 19])).unwrap();
    }
    rig.root(0, Operation::Getattr { ino: files[0] }).unwrap();
    rig.now += 6 * SECOND;
    round_trips(&mut rig, (0..8).map(|_| write(files[1], 0, "x")));
    assert_eq!(rig.delegations(0), 1);
    rig.received = 0;
    (rig, files[0])
}

#[test]
fn appending_to_a_log_that_another_mount_follows_copies_only_its_end() {
    let (mut rig, log) = holder_of_a_file(9);
    let before = rig.files(0).status().local;
    for _ in 0..50 {
        for _ in 0..20 {
            rig.now += SECOND / 20;
            let line = Operation::Write { ino: log, offset: 0, append: true, data: "line".into() };
            rig.root(0, line).unwrap();
        }
        rig.root(1, Operation::Getattr { ino: log }).unwrap();
    }
    assert!(rig.files(0).status().local - before > 500, "most were written behind");
    assert!(rig.received < 1000 * 500, "{} bytes for 1000 lines", rig.received);
    let end = rig.root(1, read(log, 9 * MIB, 1 << 20));
    assert_eq!(end, Ok(Response::Data("line".repeat(1000).into_bytes().into())));
}

#[test]
fn a_holder_reads_a_large_file_in_few_round_trips_and_once() {
    let (mut rig, file) = holder_of_a_file(12);
    let trips = round_trips(&mut rig, (0..12 * 128).map(|at| read(file, at * 8192, 8192)));
    assert!(trips <= 10, "{trips}");
    assert!((12 << 20..13 << 20).contains(&rig.received), "{}", rig.received);
    assert_eq!(rig.delegations(0), 1);

    let (mut rig, file) = holder_of_a_file(12);
    round_trips(&mut rig, [9, 2, 7, 4].map(|at| read(file, at * MIB, 100)).into_iter());
    assert!(rig.received < 5 * (32 << 10), "{} bytes at random places", rig.received);
}

#[test]
fn lost_writes_to_a_file_that_was_copied_in_part_are_rescued() {
    let (mut rig, file) = holder_of_a_file(2);
    rig.root(0, write(file, MIB + 5, "new")).unwrap();
    rig.step(0, |client, now, cache| client.abandon(now, cache));
    let rescue = &rig.rescues[0];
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
        let (mut rng, mut rig) = (Rng::with_seed(seed), Rig::with_memory(2, 64 * MIB));
        let (_, files) = old_tree(&mut rig, 2);
        let mut host = Host::new();
        host.checked = false;
        let alone = host.make(create(ROOT, "file", 0o644)).ino;
        host.order(write(alone, 0, vec![7; 6000])).unwrap();
        for step in 0..120 {
            let at = usize::from(step < 60);
            rig.now += if step == 60 { 6 * SECOND } else { SECOND / 100 };
            let expected = host.order(any_use(&mut rng.clone(), alone));
            rig.hold(ALL);
            let ticket = rig.begin(at, any_use(&mut rng, files[0]));
            loop {
                while let Some(request) = rig.unexecuted() {
                    rig.execute(request);
                    rig.nudge();
                }
                let late = rig.all_held();
                if rig.ended(ticket).is_some() && (late.is_empty() || step != 59) {
                    break;
                } else if late.is_empty() {
                    rig.hold(NONE);
                    rig.pass_time();
                    rig.hold(ALL);
                } else {
                    rig.deliver(late[rng.usize(..late.len())]);
                }
            }
            rig.hold(NONE);
            if step < 60 || step == 119 {
                rig.resume();
            }
            match (rig.ended(ticket).unwrap(), expected) {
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
                rig.root(0, Operation::Getattr { ino: files[0] }).unwrap();
            }
        }
        assert!(rig.files(0).status().local > 0, "seed {seed} wrote nothing behind");
        for offset in [0, MIB, 2 * MIB] {
            let found = rig.root(1, read(files[0], offset, 1 << 20));
            assert!(found == host.order(read(alone, offset, 1 << 20)), "seed {seed}");
        }
    }
}

/// The round trips in which the first mount removes a tree that the second has made.
fn removal_of(files: u32) -> u32 {
    let mut rig = Rig::with_memory(2, 256 * MIB);
    rig.host.checked = false;
    let top = rig.ino(1, mkdir(ROOT, "top", 0o755));
    (0..files).for_each(|name| _ = rig.ino(1, create(top, &name.to_string(), 0o644)));
    rig.root(0, lookup(top, "0")).unwrap();
    rig.now += 6 * SECOND;
    round_trips(&mut rig, (0..files).map(|name| unlink(top, &name.to_string())))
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
    let mut rig = Rig::with_memory(1, 1 << 30);
    rig.host.checked = false;
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let file = rig.ino(0, create(top, "file", 0o644));
    rig.root(0, truncate(file, 1 << 40)).unwrap();
    rig.flush(0, file).unwrap();
    rig.hold(ALL);
    for at in 0..changes {
        rig.begin(0, change(file, at));
    }
    let (flush, mut logs) = (rig.begin_flush(0, file), Vec::new());
    while rig.ended(flush).is_none() || rig.unsent(0) > 0 {
        let sent = rig.all_held();
        if sent.is_empty() {
            rig.pass_time();
        }
        for request in sent {
            if let Operation::Log { entries, .. } = &rig.requests[request].operation {
                logs.push((entries.len(), rig.unsent(0)));
            }
            rig.deliver(request);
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
