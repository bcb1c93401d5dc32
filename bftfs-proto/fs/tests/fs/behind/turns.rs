//! Mounts take turns with a directory, however far away they are.

use std::collections::BTreeMap;

use bftfs_fs::{Errno, Operation, ROOT, Response};
use bftfs_proto::client::How;
use bftfs_proto::types::{ReplicaId, SessionId};

use super::{SECOND, World};
use crate::harness::{create, errno, lookup, mkdir, rmdir, write};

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
        world.step(0, |behind, now, known| behind.on_timeout(now, known));
        for (request, call) in up.remove(&tick).unwrap_or_default() {
            let result = world.replicas(1, &call, How::Ordered);
            down.entry(tick + delay).or_default().push((request, result));
        }
        world.unanswered = Some(Vec::new());
        if tick == first {
            ticket = world.begin(1, lookup(top, "other"));
        }
        for (request, result) in down.remove(&tick).unwrap_or_default() {
            world.step(1, |behind, now, known| behind.answered(now, request, Ok(result), known));
        }
        world.step(1, |behind, now, known| behind.on_timeout(now, known));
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
    world.step(0, |behind, now, _| behind.wanted(now, top));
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
    let held = |world: &World| world.mounts[0].behind.status().delegations;
    assert_eq!(held(&world), 1);

    // Nudges come long after the grant: before the refusal, and from slower replicas after it.
    world.now += SECOND / 2;
    let refusal = world.replicas(0, call, How::Ordered);
    world.step(0, |behind, now, known| behind.answered(now, *request, Ok(refusal), known));
    world.now += TICK;
    world.step(0, |behind, now, _| behind.wanted(now, top));
    assert!(world.wait(0, ticket).is_ok());
    assert_eq!(held(&world), 1);

    assert!(world.root(1, lookup(top, "file")).is_ok());
    assert_eq!(held(&world), 0, "another mount gets it");
}
