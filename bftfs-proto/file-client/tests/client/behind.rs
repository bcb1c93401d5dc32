//! Mounts that execute operations on delegated files themselves.

mod absence;
mod answers;
mod deeds;
mod flushes;
mod large;
mod level6;
mod links;
mod memory;
mod old_trees;
mod origins;
mod prefetch;
mod rules;
#[path = "../../../fs/tests/fs/behind/setup.rs"]
mod setup;
mod together;
mod turns;

use bftfs_file_client::BehindStatus;
use bftfs_fs::{DiskSpace, Errno, FileSystem, Operation, ROOT, Response, Touch};
use bftfs_proto::types::{ReplicaId, SessionId};

use crate::harness::{Host, chmod, create, errno, lookup, mkdir, name, rmdir, write};
use crate::rig::{ALL, NONE, Rig, SECOND};

/// Enough simulated time to repeat an operation a few times.
const SOON: u64 = SECOND / 100;

#[test]
fn what_is_made_in_a_new_directory_is_sent_later_and_together() {
    let mut rig = Rig::holders(1);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    for at in 0..100 {
        let file = rig.ino(0, create(top, &format!("{at}"), 0o644));
        rig.root(0, write(file, 0, vec![7; 10])).unwrap();
        assert_eq!(rig.ino(0, lookup(top, &format!("{at}"))), file);
    }
    assert_eq!(rig.unsent(0), 200);
    assert_eq!(rig.host.names(ROOT), [name("top")]);
    rig.pass_time();
    assert_eq!(rig.unsent(0), 0);
    let status = rig.files(0).status();
    assert_eq!((status.delegations, status.lost), (1, 0));
}

#[test]
fn another_mount_sees_every_change_that_was_acknowledged() {
    let mut rig = Rig::holders(2);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let file = rig.ino(0, create(top, "file", 0o644));
    rig.root(0, write(file, 0, "text")).unwrap();
    assert_eq!(rig.unsent(0), 2);
    let read = Operation::Read { ino: file, offset: 0, length: 9, touch: Touch::Never };
    assert_eq!(rig.root(1, read), Ok(Response::Data("text".into())));
    assert_eq!(rig.unsent(0), 0);
    assert_eq!(rig.delegations(0), 0);
    // From now on both use the replicas.
    rig.root(1, write(file, 0, "TEXT")).unwrap();
    rig.root(0, write(file, 4, "!")).unwrap();
    let read = Operation::Read { ino: file, offset: 0, length: 9, touch: Touch::Never };
    assert_eq!(rig.root(0, read), Ok(Response::Data("TEXT!".into())));
}

#[test]
fn neither_a_return_nor_a_chmod_waits_for_the_kernel() {
    let mut rig = Rig::holders(2);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    assert!(rig.time(0, chmod(top, 0o750)) < SOON);
    assert!(rig.time(1, Operation::Getattr { ino: top }) < SOON);
}

#[test]
fn a_directory_that_exists_is_delegated_after_some_changes() {
    let mut rig = Rig::holders(2);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let dir = rig.ino(0, mkdir(top, "dir", 0o755));
    let old = rig.ino(0, create(dir, "old", 0o644));
    rig.root(0, write(old, 0, vec![7; 100_000])).unwrap();
    // The other mount looks at it, makes a file, and rests.
    let by_other = rig.ino(1, create(dir, "other", 0o644));
    assert_eq!(rig.delegations(0), 0);
    rig.now += 6 * SECOND;
    for at in 0..20 {
        let file = rig.ino(0, create(dir, &format!("{at}"), 0o644));
        rig.root(0, write(file, 0, "new")).unwrap();
    }
    let status = rig.files(0).status();
    assert_eq!((status.delegations, status.lost), (1, 0));
    assert!(status.unsent > 20, "{status:?}");
    // What was there before is read, extended and removed here.
    rig.root(0, write(old, 50_000, vec![8; 10])).unwrap();
    rig.root(0, Operation::Unlink { parent: dir, name: name("other"), keep: false }).unwrap();
    assert_eq!(errno(rig.root(0, Operation::Getattr { ino: by_other })), Errno::ESTALE);
    let mut expected = vec![7; 100_000];
    expected[50_000..50_010].fill(8);
    let read = Operation::Read { ino: old, offset: 0, length: 1 << 20, touch: Touch::Never };
    for mount in [0, 1] {
        assert_eq!(rig.root(mount, read.clone()), Ok(Response::Data(expected.clone().into())));
    }
    assert_eq!(rig.host.names(dir).len(), 21);
}

/// Two mounts use a directory in turn. Each works alone in it while the other does something else,
/// unless the handovers would cost more than that saves.
#[test]
fn a_directory_goes_to_and_fro_if_each_mount_uses_it_for_a_while() {
    const TURN: u64 = SECOND / 20;
    let mut rig = Rig::holders(2);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let file = rig.ino(0, create(top, "file", 0o644));
    let work = |rig: &mut Rig, at: usize, rest: u64| {
        for _ in 0..140 {
            rig.root(at, write(file, 0, "text")).unwrap();
            rig.now += TURN / 20;
        }
        let holds = rig.delegations(at) == 1;
        rig.now += rest;
        holds
    };
    for round in 0..10 {
        assert!(work(&mut rig, round % 2, 0), "round {round}");
        let waited = rig.time(1 - round % 2, Operation::Getattr { ino: file });
        assert!(waited < SOON, "round {round}: {waited} ns");
    }
    // One that looks at each change has nothing to wait for, soon.
    let mut delegated = 0;
    for _ in 0..100 {
        rig.root(0, write(file, 0, "text")).unwrap();
        delegated += rig.delegations(0);
        rig.now += TURN / 20;
        rig.root(1, Operation::Getattr { ino: file }).unwrap();
    }
    assert!(delegated <= 1, "{delegated} times");
    assert!(!work(&mut rig, 0, 6 * SECOND));
    assert!(work(&mut rig, 0, 0), "the other has not looked for a while");
}

/// A question about a delegation may be answered after the mount has returned it and has a new one.
#[test]
fn a_late_answer_says_nothing_about_a_new_delegation() {
    let mut rig = Rig::holders(2);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    rig.trusting = false;
    rig.hold(ALL);
    let look = rig.begin(0, Operation::Getattr { ino: top });
    assert_eq!(rig.ended(look), None);
    // It asks whether it still holds the directory.
    let [question] = rig.held();
    rig.trusting = true;
    rig.hold(NONE);
    rig.ino(1, create(top, "other", 0o644));
    assert_eq!(rig.delegations(0), 0);
    rig.now += 6 * SECOND;
    for at in 0..20 {
        rig.ino(0, create(top, &format!("{at}"), 0o644));
    }
    assert_eq!(rig.delegations(0), 1);
    rig.refuse(question, Errno::ESTALE);
    let status = rig.files(0).status();
    assert_eq!((status.delegations, rig.mounts[0].lost), (1, 0));
    rig.ino(1, lookup(top, "19"));
}

#[test]
fn a_flush_waits_for_the_replicas() {
    let mut rig = Rig::holders(1);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let file = rig.ino(0, create(top, "file", 0o644));
    assert_eq!(rig.flush(0, file), Ok(Response::Done));
    assert_eq!(rig.unsent(0), 0);
    // So does a change of other files: after a crash it must not be there alone.
    rig.ino(0, create(top, "first", 0o644));
    rig.ino(0, create(ROOT, "second", 0o644));
    assert_eq!(rig.unsent(0), 0);
}

#[test]
fn mounts_wait_for_their_changes_while_disks_are_low() {
    let mut rig = Rig::holders(1);
    let report = |rig: &mut Rig, space| {
        let before = std::mem::replace(&mut rig.host.session, SessionId(9));
        let client = ReplicaId(0).as_client();
        rig.host.order_as(client, &Operation::ReportDisk { space });
        rig.host.session = before;
    };
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    rig.ino(0, create(top, "before", 0o644));
    assert_eq!((rig.unsent(0), rig.host.names(ROOT).len()), (1, 1));
    report(&mut rig, DiskSpace::Low);
    rig.nudge();
    assert_eq!(rig.delegations(0), 0);
    assert_eq!(rig.host.names(top), [name("before")]);
    // Everything goes on, only slower.
    for at in 0..9 {
        let dir = rig.ino(0, mkdir(top, &format!("{at}"), 0o755));
        let file = rig.ino(0, create(dir, "file", 0o644));
        rig.root(0, write(file, 0, "text")).unwrap();
        assert_eq!(rig.unsent(0), 0);
    }
    report(&mut rig, DiskSpace::Enough);
    rig.ino(0, mkdir(ROOT, "after", 0o755));
    assert_eq!(rig.delegations(0), 1);
}

#[test]
fn a_quorum_of_replicas_reclaims_what_a_silent_mount_holds() {
    let mut rig = Rig::holders(1);
    rig.host.service.founders = 4;
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let file = rig.ino(0, create(top, "file", 0o644));
    let other = rig.ino(0, create(top, "other", 0o644));
    rig.host.session = SessionId(9);
    let reclaim = Operation::Reclaim { ino: top };
    let as_replica = |host: &mut Host, id| {
        let client = std::mem::replace(&mut host.client, ReplicaId(id).as_client());
        let outcome = host.order(reclaim.clone());
        host.client = client;
        outcome
    };
    assert_eq!(errno(as_replica(&mut rig.host, 0)), Errno::ESTALE, "nobody wants it");
    assert_eq!(errno(rig.host.order(rmdir(ROOT, "top"))), Errno::EBUSY);
    assert_eq!(errno(rig.host.order(reclaim.clone())), Errno::EPERM, "a client says so");
    for id in [0, 1, 1] {
        as_replica(&mut rig.host, id).unwrap();
        assert_eq!(errno(rig.host.order(rmdir(ROOT, "top"))), Errno::EBUSY);
    }
    as_replica(&mut rig.host, 2).unwrap();
    rig.host.order(rmdir(ROOT, "top")).unwrap();
    // The mount notices, and says what it has lost.
    let touched = Operation::Getattr { ino: file };
    assert_eq!(errno(rig.root(0, touched)), Errno::EIO);
    assert_eq!(errno(rig.flush(0, file)), Errno::EIO);
    assert_eq!(rig.flush(0, file), Ok(Response::Done), "the program knows");
    assert_eq!(rig.mounts[0].lost, 2);
    // Each file is told by itself.
    assert_eq!([(); 2].map(|()| rig.flush(0, other)), [Err(Errno::EIO), Ok(Response::Done)]);
}

#[test]
fn without_room_for_what_is_not_sent_there_are_no_delegations() {
    let mut rig = Rig::holders(1);
    rig.host = Host::with(FileSystem::new(64 << 20, 1 << 20));
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    rig.ino(0, create(top, "file", 0o644));
    assert_eq!(rig.files(0).status(), BehindStatus::default());
}
