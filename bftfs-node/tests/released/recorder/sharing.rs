//! Scenes of several sessions: their lives, their locks, and files that they keep.

use bftfs_fs::{FILE_LOCKS_MAX, LockClass, LockKind, Operation, ROOT, Response};
use bftfs_proto::config::CLIENT_SESSIONS_MAX;

use super::script::{Actor, SECOND, Script, create, lock, lock_all, read, unlink, write};
use crate::text::hex;

pub(super) fn sessions(s: &mut Script) {
    let (null, statfs) = (Operation::Null, Operation::Statfs);
    let opening = s.opening(2);
    s.batch(vec![opening.clone()]);
    // Again, with an old number, and with a new number and a known nonce.
    let nonce = opening.rsplit(' ').next().unwrap();
    s.batch(vec![opening.clone(), "open 2 1 5".to_owned()]);
    s.batch(vec![format!("open 2 900 {nonce}")]);
    let openings = (0..=CLIENT_SESSIONS_MAX).map(|_| s.opening(9)).collect();
    s.batch(openings);

    let (used, unused, closed) = (s.open(2), s.open(3), s.open(3));
    let call = hex(&used.encode(null.clone()));
    let request = |client, slot, number| {
        format!("call {client} {} {slot} {number} Null {call}", used.session)
    };
    // In order, repeated, forgotten, too early, in the last slot, and by another client.
    for (client, slot, number) in [(2, 5, 1), (2, 5, 2), (2, 5, 2), (2, 5, 1), (2, 5, 4)] {
        s.batch(vec![request(client, slot, number)]);
    }
    s.batch(vec![request(2, 63, 1), request(3, 6, 1)]);
    s.read(used, &used.encode(null.clone()));
    s.read(Actor { client: 3, ..used }, &used.encode(statfs.clone()));
    s.close(closed);
    s.close(closed);
    // A primary whose clock is behind, and an outage: it ages no session by much.
    s.time -= 5 * SECOND;
    s.all(used, [create(ROOT, "early", 0o600)]);
    s.idle(1, 3600 * SECOND);
    for seconds in [9, 2, 70, 7, 1, 1, 1, 1, 9] {
        s.idle(seconds, SECOND);
        s.all(used, [null.clone()]);
        s.read(unused, &unused.encode(statfs.clone()));
    }
    let late = s.request(unused, &unused.encode(null));
    s.batch(vec![late]);
    s.open(9);
}

pub(super) fn locks(s: &mut Script) {
    use LockKind::{Read, Unlock, Write};
    let (one, two, three) = (s.open(2).user(1000), s.open(3), s.open(3).user(1001));
    let ino = s.file(one, create(ROOT, "locked", 0o666));
    let take = |lock| Operation::SetLock { ino, lock, wait: false };
    let wait = |lock| Operation::SetLock { ino, lock, wait: true };
    let test = |lock| Operation::GetLock { ino, lock };
    let cancel = |lock| Operation::CancelLock { ino, lock };
    s.all(one, [take(lock(Write, 11, 10, 99)), take(lock(Read, 11, 40, 49))]);
    s.all(one, [test(lock(Write, 12, 0, 20)), test(lock(Unlock, 11, 45, 60))]);
    s.all(two, [take(lock(Write, 22, 200, 299)), take(lock(Read, 22, 41, 42))]);
    s.all(two, [take(lock(Read, 22, 0, 15)), test(lock(Read, 22, 0, 15))]);
    s.all(two, [wait(lock(Write, 22, 12, 15)), take(lock(Read, 22, 9, 8))]);
    // A deadlock, then a grant.
    s.all(one, [wait(lock(Read, 11, 250, 260)), take(lock(Unlock, 11, 0, 30))]);
    s.all(two, [wait(lock(Write, 22, 12, 15)), cancel(lock(Write, 22, 12, 15))]);
    s.all(three, [wait(lock(Read, 33, 90, 95)), cancel(lock(Read, 33, 90, 95))]);
    s.all(three, [wait(lock(Write, 33, 60, 70)), wait(lock(Write, 34, 210, 220))]);
    s.all(one, [Operation::ReleaseLocks { ino, owner: 11 }]);
    // Grants because a session is closed, and because one expires.
    s.close(two);
    s.idle(50, SECOND);
    s.all(one, [wait(lock(Write, 13, 0, 1000))]);
    s.idle(50, SECOND);
    s.all(one, [wait(lock(Write, 13, 0, 1000))]);
}

pub(super) fn classes(s: &mut Script) {
    use LockClass::{Any, Fcntl, Flock};
    use LockKind::{Read, Unlock, Write};
    let (one, two) = (s.open(2), s.open(3).user(1001));
    let ino = s.file(one, create(ROOT, "classes", 0o644));
    let whole = |kind, owner| lock(kind, owner, 0, i64::MAX.unsigned_abs());
    let take = |class, kind, owner| lock_all(ino, class, kind, owner);
    let wait = |class, lock| Operation::SetLockOf { ino, lock, wait: true, class };
    let test = |class| Operation::GetLockOf { ino, lock: whole(Write, 22), class };
    let cancel = |class| Operation::CancelLockOf { ino, lock: whole(Write, 22), class };
    s.all(one, [take(Fcntl, Write, 11)]);
    s.all(two, [Any, Fcntl, Flock].map(test));
    // Only flock(2) needs no right to write, and has no ranges.
    s.all(two, [take(Fcntl, Write, 22), take(Flock, Write, 22), wait(Flock, lock(Read, 22, 1, 2))]);
    s.all(two, [take(Any, Read, 23), take(Flock, Read, 22), wait(Fcntl, lock(Read, 22, 1, 2))]);
    // An owner that cannot convert its lock loses it.
    s.all(one, [take(Flock, Read, 11)]);
    s.all(two, [take(Flock, Write, 22), wait(Flock, whole(Write, 22)), cancel(Fcntl)]);
    s.all(two, [cancel(Flock), wait(Flock, whole(Write, 22))]);
    s.all(one, [take(Flock, Unlock, 11), take(Fcntl, Unlock, 11)]);
    s.all(two, [cancel(Flock)]);
}

pub(super) fn doubts(s: &mut Script) {
    let (holder, other) = (s.open(2), s.open(3));
    let ino = s.file(holder, create(ROOT, "doubted", 0o666));
    let take = |class, owner| lock_all(ino, class, LockKind::Write, owner);
    s.all(holder, [take(LockClass::Flock, 11), Operation::DoubtLocks { ino, owner: 11 }]);
    s.all(other, [take(LockClass::Any, 22), take(LockClass::Flock, 22)]);
    let confirm = Operation::ConfirmLocks { question: s.question() };
    s.all(other, [confirm.clone()]);
    s.all(holder, [confirm.clone(), Operation::ReleaseLocks { ino, owner: 11 }, confirm]);
    s.all(other, [take(LockClass::Flock, 22)]);
}

pub(super) fn too_many_locks(s: &mut Script) {
    let root = s.open(2);
    let ino = s.file(root, create(ROOT, "crowded", 0o666));
    let take = |at| Operation::SetLock { ino, lock: lock(LockKind::Read, 1, at, at), wait: false };
    let calls = (0..).step_by(2).take(FILE_LOCKS_MAX + 1).map(|at| root.encode(take(at)));
    let requests: Vec<String> = calls.map(|call| s.request(root, &call)).collect();
    requests.chunks(256).for_each(|batch| drop(s.batch(batch.to_vec())));
    s.close(root);
}

pub(super) fn unlinked(s: &mut Script) {
    let (one, two, silent) = (s.open(2), s.open(3), s.open(3));
    let subscribe = |s: &mut Script, who, seen| match s.call(who, Operation::Subscribe { seen }) {
        Ok(Response::Unlinked { seen, .. }) => seen,
        other => panic!("no subscription: {other:?}"),
    };
    let [alone, ino, other] = ["a", "b", "c"].map(|name| s.file(one, create(ROOT, name, 0o666)));
    s.all(one, [write(alone, 0, 9), unlink(ROOT, "a", true), read(alone, 0, 5)]);
    s.all(one, [Operation::Release { inos: vec![alone] }, read(alone, 0, 5)]);
    for who in [one, two, silent] {
        subscribe(s, who, 0);
        s.idle(2, SECOND);
    }
    s.all(one, [write(ino, 0, 9), unlink(ROOT, "b", false), unlink(ROOT, "c", true)]);
    let seen = subscribe(s, two, 0);
    s.all(two, [Operation::Hold { inos: vec![ino, alone, ROOT] }]);
    subscribe(s, silent, seen - 1);
    for _ in 0..5 {
        subscribe(s, one, seen);
        subscribe(s, two, seen);
        s.idle(25, SECOND);
    }
    s.all(two, [read(ino, 0, 5), Operation::Release { inos: vec![ino, other] }, read(ino, 0, 5)]);
    s.close(one);
    s.all(two, [Operation::Getattr { ino: other }]);
}
