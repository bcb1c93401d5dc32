//! Mounts take turns with a directory, however far away they are.

use std::collections::BTreeMap;

use bftfs_fs::{Call, Errno, Ino, Lock, LockKind, Operation, ROOT, Response, SetAttributes, Touch};
use bftfs_proto::client::How;
use bftfs_proto::types::{ReplicaId, SessionId};

use super::{SECOND, World};
use crate::harness::{create, errno, lookup, mkdir, rmdir, root, setattr, unlink, write};

const TICK: u64 = SECOND / 200;

/// How long the second mount needs for a look at a directory in which the first keeps writing, if
/// its messages take so many ticks each way.
fn look_beside_a_writer(delay: u64) -> u64 {
    let mut world = World::new(2);
    world.host.checked = false;
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    let [log, _] = ["log", "other"].map(|name| world.make(0, create(top, name, 0o644)));
    let (mut up, mut down) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::<_, Vec<_>>::new());
    let (mut ticket, first) = (0, SECOND / TICK);
    for tick in 0..60 * SECOND / TICK {
        world.now += TICK;
        world.begin(0, write(log, 0, "line"));
        world.step(0, |client, now, cache| client.on_timeout(now, cache));
        for (request, call) in up.remove(&tick).unwrap_or_default() {
            let result = world.replicas(1, &call, How::Ordered);
            down.entry(tick + delay).or_default().push((request, result));
        }
        world.unanswered = Some(Vec::new());
        if tick == first {
            ticket = world.begin(1, lookup(top, "other"));
        }
        for (request, result) in down.remove(&tick).unwrap_or_default() {
            world.step(1, |client, now, cache| client.answered(now, request, Ok(result), cache));
        }
        world.step(1, |client, now, cache| client.on_timeout(now, cache));
        up.insert(tick + delay, world.unanswered.take().unwrap());
        if let Some(found) = world.result(1, ticket) {
            assert!(found.is_ok());
            return tick - first;
        }
    }
    panic!("the call does not end");
}

#[test]
fn a_distant_mount_gets_its_turn_beside_a_near_one_that_keeps_writing() {
    for delay in [1, 10, 30, 100] {
        let ticks = look_beside_a_writer(delay);
        assert!(ticks <= 8 * delay + 30, "{ticks} ticks with a delay of {delay}");
    }
}

#[test]
fn a_late_report_does_not_count_against_the_next_grant() {
    let mut world = World::new(1);
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    let first = world.host.now();
    world.recall(0, top);
    (world.host.time, world.host.session) = (world.host.time + SECOND, SessionId(8));
    let Ok(Response::Granted { time, .. }) = world.host.order(Operation::Delegate { ino: top })
    else {
        panic!("it is delegated again")
    };
    let host = &mut world.host;
    host.session = SessionId(9);
    assert_eq!(errno(host.order(rmdir(ROOT, "top"))), Errno::EBUSY);
    host.client = ReplicaId(0).as_client();
    assert_eq!(host.order(Operation::ReclaimGrant { ino: top, since: first }), Err(Errno::ESTALE));
    assert_eq!(host.order(Operation::ReclaimGrant { ino: top, since: time }), Ok(Response::Done));
}

#[test]
fn a_call_that_the_grant_overtakes_does_not_end_the_delegation() {
    let mut world = World::new(2);
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    let file = world.make(1, create(top, "file", 0o644));
    world.now += 6 * SECOND;
    world.unanswered = Some(Vec::new());
    let ticket = world.begin(0, lookup(top, "file"));
    let [(request, call)] = &world.unanswered.take().unwrap()[..] else { panic!("one request") };
    for _ in 0..5 {
        world.root(0, write(file, 0, "line")).unwrap();
    }
    let held = |world: &World| world.mounts[0].client.status().delegations;
    assert_eq!(held(&world), 1);

    // Nudges come long after the grant: before the refusal, and from slower replicas after it.
    world.now += SECOND / 2;
    let refusal = world.replicas(0, call, How::Ordered);
    world.step(0, |client, now, cache| client.answered(now, *request, Ok(refusal), cache));
    world.now += TICK;
    world.recall(0, top);
    assert!(world.wait(0, ticket).is_ok());
    assert_eq!(held(&world), 1);

    assert!(world.root(1, lookup(top, "file")).is_ok());
    assert_eq!(held(&world), 0, "another mount gets it");
}

/// A tree that the second mount has made and returned, and its files.
pub(super) fn old_tree(world: &mut World, files: u32) -> (Ino, Vec<Ino>) {
    world.host.checked = false;
    let top = world.make(1, mkdir(ROOT, "top", 0o755));
    let make = |number: u32| {
        let file = world.make(1, create(top, &number.to_string(), 0o644));
        world.root(1, write(file, 0, vec![7; 6000])).unwrap();
        file
    };
    let files = (0..files).map(make).collect();
    world.root(1, Operation::Subscribe { seen: 0 }).unwrap();
    world.root(0, lookup(top, "0")).unwrap();
    world.now += 6 * SECOND;
    (top, files)
}

/// How many round trips the first mount takes for these calls, one after the other.
pub(super) fn round_trips(world: &mut World, calls: impl Iterator<Item = Operation>) -> u32 {
    let mut round_trips = 0;
    world.unanswered = Some(Vec::new());
    for call in calls {
        let ticket = world.begin(0, call);
        while world.result(0, ticket).is_none() {
            (world.now, round_trips) = (world.now + TICK, round_trips + 1);
            world.step(0, |client, now, cache| client.on_timeout(now, cache));
            for (request, call) in world.unanswered.replace(Vec::new()).unwrap() {
                let result = Ok(world.replicas(0, &call, How::Ordered));
                world.step(0, |client, now, cache| client.answered(now, request, result, cache));
            }
        }
        assert!(world.result(0, ticket).unwrap().is_ok());
    }
    for (request, call) in world.unanswered.take().unwrap() {
        let result = Ok(world.replicas(0, &call, How::Ordered));
        world.step(0, |client, now, cache| client.answered(now, request, result, cache));
    }
    round_trips
}

#[test]
fn changing_or_removing_all_files_of_an_old_tree_takes_few_round_trips() {
    let mut world = World::with_memory(2, 64 << 20);
    let (_, files) = old_tree(&mut world, 300);
    let appends = round_trips(&mut world, files.iter().map(|file| write(*file, 6000, "x")));
    assert!(appends <= 15, "{appends}");
    world.flush(0, ROOT).unwrap();
    let expected = [vec![7; 6000], b"x".to_vec()].concat();
    for ino in files {
        let read = Operation::Read { ino, offset: 0, length: 1 << 20, touch: Touch::Never };
        assert_eq!(world.root(0, read), Ok(Response::Data(expected.clone().into())));
    }

    // The first ones stay in limbo, because the other mount has subscribed.
    let mut world = World::with_memory(2, 64 << 20);
    let (top, _) = old_tree(&mut world, 300);
    let removals = round_trips(&mut world, (0..300).map(|name| unlink(top, &name.to_string())));
    assert!(removals <= 10, "{removals}");
}

#[test]
fn a_holder_acknowledges_nothing_about_a_file_that_had_no_name_at_the_grant() {
    let mut world = World::new(2);
    let (top, files) = old_tree(&mut world, 8);
    round_trips(&mut world, (0..6).map(|name| unlink(top, &name.to_string())));
    assert_eq!(world.mounts[0].client.status().delegations, 1);
    // The replicas free the first files.
    world.root(1, Operation::Subscribe { seen: u64::MAX }).unwrap();
    let set = SetAttributes { mode: Some(0), ..SetAttributes::default() };
    assert_eq!(errno(world.root(0, setattr(files[0], set))), Errno::ESTALE);
    assert_eq!(world.mounts[0].lost, 0);
}

#[test]
fn only_the_locks_of_other_mounts_keep_a_directory_shared() {
    for (locker, expected) in [(0, 1), (1, 0)] {
        let mut world = World::new(2);
        let (_, files) = old_tree(&mut world, 2);
        let lock = Lock { start: 0, end: 9, kind: LockKind::Write, owner: 1, pid: 1 };
        world.root(locker, Operation::SetLock { ino: files[0], lock, wait: false }).unwrap();
        round_trips(&mut world, (0..8).map(|_| write(files[1], 0, "x")));
        assert_eq!(world.mounts[0].client.status().delegations, expected);
    }
}

#[test]
fn a_file_that_is_removed_while_it_is_copied_leaves_the_delegation_alone() {
    let mut world = World::new(2);
    let (top, files) = old_tree(&mut world, 8);
    round_trips(&mut world, (0..8).map(|_| write(files[0], 0, "x")));
    world.unanswered = Some(Vec::new());
    let ticket = world.begin(0, write(files[1], 0, "x"));
    let copies = world.unanswered.take().unwrap();
    assert_eq!(copies.len(), 7);
    world.root(0, unlink(top, "2")).unwrap();
    world.flush(0, ROOT).unwrap();
    world.root(1, Operation::Subscribe { seen: u64::MAX }).unwrap();
    for (request, call) in copies {
        let result = Ok(world.replicas(0, &call, How::Read));
        world.step(0, |client, now, cache| client.answered(now, request, result, cache));
    }
    assert!(world.wait(0, ticket).is_ok());
    assert_eq!(world.mounts[0].client.status().delegations, 1);
}

#[test]
fn changes_of_a_file_without_a_name_lead_to_no_delegation() {
    let mut world = World::new(2);
    let (top, _) = old_tree(&mut world, 2);
    let made = world.root(0, Operation::Tmpfile { parent: top, mode: 0o600 });
    let Ok(Response::Unnamed(file)) = made else { panic!("{made:?}") };
    for _ in 0..8 {
        world.root(0, write(file.ino, 0, "x")).unwrap();
        assert_eq!(world.mounts[0].client.status().delegations, 0);
    }
}

/// cpio takes linked files for the same if these bits are equal.
#[test]
fn files_of_different_directories_differ_in_the_low_bits_of_their_numbers() {
    let (mut world, mut low) = (World::new(1), std::collections::BTreeSet::new());
    world.host.checked = false;
    for directory in 0..20 {
        let top = world.make(0, mkdir(ROOT, &directory.to_string(), 0o755));
        for file in 0..100 {
            let ino = world.make(0, create(top, &file.to_string(), 0o644));
            assert!(low.insert(ino.0 % (1 << 16)), "{ino:?}");
        }
    }
}

#[test]
fn unused_delegations_make_way_for_new_ones() {
    let mut world = World::with_memory(1, 64 << 20);
    world.host.checked = false;
    let busy = world.make(0, mkdir(ROOT, "busy", 0o755));
    for number in 0..200 {
        let top = world.make(0, mkdir(ROOT, &number.to_string(), 0o755));
        world.make(0, Operation::Getattr { ino: busy });
        let owns = |ino: &Ino| world.mounts[0].client.owns(*ino);
        assert!([busy, top].iter().all(owns), "{number}");
    }
}

#[test]
fn a_guess_leaves_the_delegations_of_its_mount_alone() {
    let mut world = World::new(2);
    let (_, files) = old_tree(&mut world, 2);
    round_trips(&mut world, (0..8).map(|_| write(files[0], 0, "x")));
    let operation = Operation::Read { ino: files[1], offset: 0, length: 9, touch: Touch::Never };
    let read = Call { credentials: root(), operation };
    world.unanswered = Some(Vec::new());
    assert_eq!(world.submit(0, 1 << 32, (read, How::Guess)), Some(Err(Errno::EAGAIN)));
    assert_eq!(world.unanswered, Some(Vec::new()));
}
