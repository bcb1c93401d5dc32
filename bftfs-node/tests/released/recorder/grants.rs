//! Scenes with delegations as they are from level 2 on: of directories in use, and under rules.

use bftfs_fs::{Ino, LockClass, LockKind, Operation, ROOT, RenameMode, Response, Time};
use bftfs_proto::config::PIPELINE_BATCHES;

use super::administration::{CONFINED, MAPPED, revoke, set_client};
use super::script::{
    Actor, SECOND, Script, create, lock, lock_all, lookup, mkdir, mkdir_delegated, redelegate,
    rename, rmdir, unlink, write,
};

/// Has the home of a file delegated, and returns the time of that.
fn grant(s: &mut Script, who: Actor, ino: Ino) -> Time {
    match s.call(who, redelegate(ino)) {
        Ok(Response::Regranted { time, .. }) => time,
        other => panic!("no grant: {other:?}"),
    }
}

pub(super) fn in_use(s: &mut Script) {
    let (holder, other, replicas) = (s.open(2), s.open(3), s.open_replicas());
    let top = s.file(holder, mkdir(ROOT, "used"));
    let [ino, gone] = ["file", "gone"].map(|name| s.file(holder, create(top, name, 0o666)));
    let (class, take) = (LockClass::Fcntl, |kind| lock_all(ino, LockClass::Fcntl, kind, 5));
    s.all(holder, [write(ino, 0, 9), write(ino, 70_000, 9), unlink(top, "gone", true)]);
    s.all(other, [take(LockKind::Read)]);
    s.all(holder, [take(LockKind::Read), redelegate(ino)]);
    s.all(other, [take(LockKind::Unlock)]);
    s.all(holder, [Operation::Delegate { ino }, Operation::Redelegate { ino, files_max: 2 }]);
    s.all(holder, [redelegate(gone), Operation::Budget]);
    let since = grant(s, holder, ino);
    let blocks = |first, end| Operation::Blocks { top, of: ino, first, end };
    let test = Operation::GetLockOf { ino, lock: lock(LockKind::Write, 6, 0, 9), class };
    s.all(holder, [blocks(0, 1), blocks(1, 9), blocks(2, 2), take(LockKind::Write), test]);
    s.all(holder, [Operation::Budget, Operation::Release { inos: vec![gone] }]);
    s.all(holder, [3, 33].map(|end| Operation::FullBlocks { top, of: ino, first: 2, end }));
    s.all(other, [blocks(0, 1), take(LockKind::Read)]);
    s.all(replicas[1], [Operation::ReclaimGrant { ino: top, since: Time::default() }]);
    for replica in [0, 2, 3] {
        s.all(holder, [Operation::Holds { ino: top }]);
        s.all(replicas[replica], [Operation::ReclaimGrant { ino: top, since }]);
    }
    s.all(holder, [Operation::Holds { ino: top }]);
}

/// A directory that was wanted soon after its grant stays with everybody for longer.
pub(super) fn turns(s: &mut Script) {
    let (holder, other) = (s.open(2), s.open(3));
    let top = s.file(holder, mkdir(ROOT, "turns"));
    for used in [SECOND / 5, SECOND / 4] {
        s.idle(5, SECOND);
        grant(s, holder, top);
        s.idle(1, used);
        s.all(other, [lookup(top, "any")]);
        s.all(holder, [s.log(0, &[], &[top])]);
        s.idle(1, SECOND / 10);
        s.all(other, [redelegate(top)]);
    }
}

pub(super) fn ends(s: &mut Script) {
    let holder = s.open(2);
    let top = s.file(holder, mkdir_delegated(ROOT, "ends"));
    let (upper, lower) = (Ino(top.0 + 1), Ino(top.0 + 2));
    let calls = [mkdir(top, "upper"), mkdir(upper, "lower")].map(|it| holder.encode(it));
    // The changes keep their times, although another grant comes first.
    let log = s.log(0, &calls, &[]);
    let second = s.file(holder, mkdir_delegated(ROOT, "short"));
    s.all(holder, [log, s.log(2, &[], &[ROOT; 1025])]);
    // The holder may have used numbers that it has not sent.
    s.all(holder, [s.log(2, &[], &[Ino(second.0 + 1)]), create(second, "far", 0o600)]);
    s.all(holder, [unlink(second, "far", false), rmdir(ROOT, "short")]);
    let renames = [
        rename((upper, "lower"), (top, "lower"), RenameMode::Replace),
        rename((top, "upper"), (lower, "upper"), RenameMode::Replace),
        rename((top, "lower"), (upper, "loop"), RenameMode::Replace),
        mkdir(top, "lost"),
    ];
    let calls = renames.map(|it| holder.encode(it));
    s.all(holder, [s.log(2, &calls, &[]), Operation::Holds { ino: top }, lookup(top, "lost")]);
}

pub(super) fn moved(s: &mut Script) {
    let (free, confined) = (s.open(2), s.open(CONFINED));
    let root = s.file(free, lookup(ROOT, "confined"));
    let parent = s.file(free, mkdir(root, "parent"));
    let top = s.file(confined, mkdir(parent, "own"));
    let ino = s.file(confined, create(top, "file", 0o666));
    // Neither its own root, nor files that have a name outside.
    s.all(free, [Operation::Link { ino, parent: ROOT, name: "outside".into() }]);
    s.all(confined, [redelegate(ROOT), redelegate(top)]);
    s.all(free, [unlink(ROOT, "outside", false)]);
    grant(s, confined, top);
    let calls = [confined.encode(write(ino, 0, 3))];
    s.all(confined, [s.log(0, &calls, &[]), Operation::Holds { ino: top }]);
    s.all(free, [rename((root, "parent"), (ROOT, "parent"), RenameMode::Replace)]);
    s.all(confined, [Operation::Holds { ino: top }, s.log(1, &calls, &[])]);
    s.all(confined, [s.log(2, &[], &[top]), Operation::Getattr { ino }]);
}

pub(super) fn rules(s: &mut Script) {
    let (admin, mapped, holder) = (s.open(1), s.open(MAPPED).user(1000), s.open(3));
    // A client gets only what it could read.
    let own = s.file(mapped, mkdir(ROOT, "mapped"));
    s.all(holder, [create(own, "secret", 0o600)]);
    s.all(mapped, [redelegate(own), unlink(own, "secret", false)]);
    grant(s, mapped, own);
    s.all(mapped, [s.log(0, &[mapped.user(0).encode(create(own, "squashed", 0o600))], &[own])]);

    let set = |key, read_only| [set_client(3, Some(key), |rule| rule.read_only = read_only)];
    let top = s.file(holder, mkdir_delegated(ROOT, "ruled"));
    let calls = ["sent", "lost"].map(|name| holder.encode(create(top, name, 0o600)));
    s.all(admin, set(103, true));
    s.all(holder, [Operation::Holds { ino: top }, s.log(0, &calls[..1], &[])]);
    s.all(admin, [revoke(3)]);
    s.all(admin, set(103, false));
    // From level 5 on, its session has ended, and a new one waits for the barrier.
    s.attempt(holder, s.log(1, &calls[1..], &[]));
    s.idle(PIPELINE_BATCHES, 1000);
    let holder = s.open(3);
    s.all(holder, [mkdir_delegated(ROOT, "keyed")]);
    // Sessions end with their key, and new ones wait until no request with it is under way.
    s.all(admin, set(113, false));
    s.close(holder);
    for _ in 0..PIPELINE_BATCHES {
        let opening = s.opening(3);
        s.batch(vec![opening]);
    }
}

/// Sets the capacity to so many bytes more than are in use.
pub(super) fn leave(s: &mut Script, admin: Actor, more: u64) {
    let capacity = |bytes| Operation::SetCapacity { bytes, inodes: None, memory_bytes: None };
    let Ok(Response::Capacity(now)) = s.call(admin, capacity(None)) else { panic!("no capacity") };
    s.all(admin, [capacity(Some(now.used_bytes + more))]);
}

pub(super) fn room(s: &mut Script) {
    let (admin, holder, other) = (s.open(1), s.open(2), s.open(3));
    let ino = s.file(other, create(ROOT, "wanting", 0o600));
    let top = s.file(holder, mkdir_delegated(ROOT, "aside"));
    // Others get what is set aside when it is returned. Then nothing is delegated for a while.
    leave(s, admin, (64 << 20) + 1000);
    s.all(other, [write(ino, 0, 5000)]);
    s.all(holder, [s.log(0, &[], &[top]), mkdir_delegated(ROOT, "soon")]);
    s.idle(6, SECOND);
    grant(s, holder, top);
    // What a holder has acknowledged raises a capacity that was lowered meanwhile.
    leave(s, admin, 0);
    let calls = [create(top, "file", 0o600), write(Ino(top.0 + 1), 0, 5000)];
    let calls = calls.map(|it| holder.encode(it));
    s.all(holder, [Operation::Budget, s.log(0, &calls, &[top]), Operation::Statfs]);
    // A whiteout needs room for the ACL that it inherits.
    leave(s, admin, 1000);
    let listed = s.file(other, lookup(ROOT, "listed"));
    s.all(other, [create(listed, "a", 0o600)]);
    for more in [0, 32, 64, 256] {
        leave(s, admin, more);
        s.all(other, [rename((listed, "a"), (listed, "b"), RenameMode::Whiteout)]);
    }
    leave(s, admin, 1 << 39);
}
