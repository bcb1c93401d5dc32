//! Byte-range locks: holders, waiters, and release.

use bftfs_fs::{
    Call, Errno, FILE_LOCKS_MAX, Ino, Lock, LockKind, Operation, Outcome, ROOT, Response,
    SESSION_LOCKS_MAX, SESSION_WAITS_MAX, check, decode_outcome, nudged_owner,
};
use bftfs_proto::types::SessionId;

use super::harness::{Host, chmod, create, encode, errno, mkdir, unlink, unlink_kept, user};
use LockKind::{Read, Unlock, Write};

const END: u64 = i64::MAX as u64;

/// An owner: its session and its number.
type Owner = (u64, u64);

const A: Owner = (1, 7);
const B: Owner = (1, 8);
/// Another mount may use the same numbers for its owners.
const C: Owner = (2, 7);

fn lock(owner: Owner, kind: LockKind, start: u64, end: u64) -> Lock {
    Lock { start, end, kind, owner: owner.1, pid: 100 }
}

struct Locks {
    host: Host,
    ino: Ino,
}

impl Locks {
    fn new() -> Self {
        let mut host = Host::new();
        let ino = host.make(create(ROOT, "f", 0o644)).ino;
        Self { host, ino }
    }

    fn ask(&mut self, owner: Owner, operation: Operation) -> Outcome {
        self.host.session = SessionId(owner.0);
        self.host.root(operation)
    }

    fn set(&mut self, owner: Owner, kind: LockKind, start: u64, end: u64) -> Outcome {
        let (ino, lock) = (self.ino, lock(owner, kind, start, end));
        self.ask(owner, Operation::SetLock { ino, lock, wait: false })
    }

    fn take(&mut self, owner: Owner, kind: LockKind, start: u64, end: u64) {
        self.set(owner, kind, start, end).expect("there is no conflict");
    }

    /// Sets a lock without checking the whole state. For many locks.
    fn order(&mut self, owner: Owner, kind: LockKind, start: u64, end: u64) {
        let operation =
            Operation::SetLock { ino: self.ino, lock: lock(owner, kind, start, end), wait: false };
        self.host.session = SessionId(owner.0);
        let outcome = self.host.execute(&encode(operation));
        assert_eq!(decode_outcome(&outcome), Ok(HELD));
    }

    fn wait(&mut self, owner: Owner, kind: LockKind, start: u64, end: u64) -> Outcome {
        let (ino, lock) = (self.ino, lock(owner, kind, start, end));
        self.ask(owner, Operation::SetLock { ino, lock, wait: true })
    }

    fn cancel(&mut self, owner: Owner, kind: LockKind, start: u64, end: u64) -> Outcome {
        let (ino, lock) = (self.ino, lock(owner, kind, start, end));
        self.ask(owner, Operation::CancelLock { ino, lock })
    }

    fn release(&mut self, owner: Owner) {
        let operation = Operation::ReleaseLocks { ino: self.ino, owner: owner.1 };
        assert_eq!(self.ask(owner, operation), Ok(Response::Done));
    }

    /// The owners that the last operation nudged about the file.
    fn nudged(&self) -> Vec<Owner> {
        let nudges = self.host.nudges.iter();
        nudges
            .map(|nudge| {
                let (ino, owner) = nudged_owner(&nudge.about).expect("a file and an owner");
                assert_eq!(ino, self.ino);
                (nudge.session.0, owner)
            })
            .collect()
    }

    /// The first lock that conflicts with one of `owner`.
    fn test(&mut self, owner: Owner, kind: LockKind, start: u64, end: u64) -> Option<Lock> {
        let (ino, lock) = (self.ino, lock(owner, kind, start, end));
        match self.ask(owner, Operation::GetLock { ino, lock }) {
            Ok(Response::Conflict(found)) => found,
            other => panic!("{other:?}"),
        }
    }

    /// All locks, as an owner without locks sees them.
    fn all(&mut self) -> Vec<(LockKind, u64, u64)> {
        let (mut found, mut from) = (Vec::new(), 0);
        while let Some(lock) = self.test((1, 99), Write, from, END) {
            found.push((lock.kind, lock.start, lock.end));
            let Some(next) = lock.end.checked_add(1).filter(|next| *next <= END) else { break };
            from = next;
        }
        found
    }
}

/// The lock was granted, so its owner has a lock of the file.
const HELD: Outcome = Ok(Response::Locked { any: true });

#[test]
fn read_locks_are_shared_and_write_locks_are_exclusive() {
    let mut locks = Locks::new();
    locks.take(A, Read, 0, 9);
    for other in [B, C] {
        locks.take(other, Read, 5, 20);
        assert_eq!(errno(locks.set(other, Write, 9, 30)), Errno::EAGAIN);
        locks.take(other, Write, 21, 30);
        assert_eq!(errno(locks.set(A, Read, 21, 21)), Errno::EAGAIN);
        locks.release(other);
    }
    locks.take(A, Write, 0, END);
    assert_eq!(errno(locks.set(C, Read, 100, 100)), Errno::EAGAIN);
    assert_eq!(locks.set(A, Read, 0, END), HELD, "an owner never conflicts with itself");
    locks.take(C, Read, 100, 100);
}

#[test]
fn an_owner_has_one_kind_of_lock_at_each_byte() {
    let mut locks = Locks::new();
    locks.take(A, Write, 10, 19);
    locks.take(A, Write, 20, 29);
    assert_eq!(locks.all(), [(Write, 10, 29)], "adjacent locks are merged");
    locks.take(A, Read, 15, 17);
    assert_eq!(locks.all(), [(Write, 10, 14), (Read, 15, 17), (Write, 18, 29)]);
    locks.take(A, Write, 15, 17);
    assert_eq!(locks.all(), [(Write, 10, 29)]);
    assert_eq!(locks.set(A, Unlock, 20, 22), HELD, "there is more");
    assert_eq!(locks.all(), [(Write, 10, 19), (Write, 23, 29)]);
    locks.take(A, Read, 0, END);
    assert_eq!(locks.all(), [(Read, 0, END)]);
    assert_eq!(locks.set(A, Unlock, 0, END), Ok(Response::Locked { any: false }));
    assert_eq!(locks.all(), []);
    assert_eq!(locks.set(A, Unlock, 0, END), Ok(Response::Locked { any: false }), "twice is fine");
}

#[test]
fn the_first_conflicting_lock_is_reported() {
    let mut locks = Locks::new();
    locks.take(B, Write, 20, 29);
    locks.take(A, Read, 10, 15);
    assert_eq!(locks.test(B, Write, 0, 100), Some(lock(A, Read, 10, 15)));
    assert_eq!(locks.test(B, Read, 0, 100), None, "two may read");
    let strange = Lock { owner: 0, pid: 0, ..lock(A, Read, 10, 15) };
    assert_eq!(locks.test(C, Write, 0, 100), Some(strange), "numbers mean nothing elsewhere");
    assert_eq!(locks.test(C, Write, 16, 19), None);
    assert_eq!(
        locks.test(A, Unlock, 0, 100),
        Some(lock(A, Read, 10, 15)),
        "the owner's lock that would be removed"
    );
    assert_eq!(locks.test(C, Unlock, 0, 100), None);
}

#[test]
fn waiters_are_served_in_order_when_locks_are_released() {
    let mut locks = Locks::new();
    locks.take(A, Write, 0, 9);
    assert_eq!(locks.wait(B, Read, 5, 5), Ok(Response::Waiting));
    assert_eq!(locks.wait(C, Write, 0, 9), Ok(Response::Waiting));
    assert_eq!(locks.wait((2, 9), Read, 9, 9), Ok(Response::Waiting));
    assert_eq!(locks.wait(B, Read, 5, 5), Ok(Response::Waiting), "it keeps its place");
    locks.take(A, Unlock, 0, 9);
    assert_eq!(
        locks.all(),
        [(Read, 5, 5), (Read, 9, 9)],
        "a request that fits passes one that does not"
    );
    assert_eq!(locks.wait(B, Read, 5, 5), HELD, "asking again gives the result");
    assert_eq!(locks.wait(C, Write, 0, 9), Ok(Response::Waiting));
    locks.release(B);
    locks.take((2, 9), Unlock, 9, 9);
    assert_eq!(locks.wait(C, Write, 0, 9), HELD);
    assert_eq!(locks.all(), [(Write, 0, 9)]);
}

#[test]
fn owners_are_nudged_when_their_lock_is_granted() {
    let mut locks = Locks::new();
    locks.take(A, Write, 0, 9);
    for owner in [B, C, (2, 9)] {
        assert_eq!(locks.wait(owner, Read, 0, 4), Ok(Response::Waiting));
    }
    assert_eq!(locks.wait((3, 7), Write, 0, 9), Ok(Response::Waiting));
    assert_eq!(locks.nudged(), [], "no lock was granted");
    locks.take(A, Unlock, 5, 9);
    assert_eq!(locks.nudged(), []);
    locks.take(A, Read, 0, 4);
    assert_eq!(locks.nudged(), [B, C, (2, 9)], "each once, also those of the same session");
    assert_eq!(locks.wait(C, Read, 0, 4), HELD);
    assert_eq!(locks.nudged(), [], "the owner that asks gets an answer instead");
    locks.host.close(SessionId(1));
    assert_eq!(locks.nudged(), [], "others hold it");
    locks.host.close(SessionId(2));
    assert_eq!(locks.nudged(), [(3, 7)], "the end of a session releases locks");
    assert_eq!(locks.wait(C, Write, 0, 0), Ok(Response::Waiting));
    assert_eq!(locks.cancel(C, Write, 0, 0), Ok(Response::Done));
    locks.release((3, 7));
    assert_eq!(locks.nudged(), [], "a cancelled request does not wait");
}

#[test]
fn a_write_lock_that_becomes_a_read_lock_admits_readers() {
    let mut locks = Locks::new();
    locks.take(A, Write, 0, 9);
    assert_eq!(locks.wait(C, Read, 0, 9), Ok(Response::Waiting));
    locks.take(A, Read, 0, 9);
    assert_eq!(locks.wait(C, Read, 0, 9), HELD);
}

#[test]
fn a_granted_lock_may_make_room_for_an_earlier_waiter() {
    let mut locks = Locks::new();
    locks.take(C, Write, 0, 7);
    assert_eq!(locks.wait(A, Write, 7, 9), Ok(Response::Waiting));
    assert_eq!(locks.wait(B, Read, 0, 7), Ok(Response::Waiting));
    assert_eq!(locks.wait(A, Read, 0, 9), Ok(Response::Waiting));
    // A's write lock keeps B out, until A replaces it by a read lock.
    locks.release(C);
    assert_eq!(locks.cancel(B, Read, 0, 7), HELD, "the conflict is gone");
}

#[test]
fn a_cancelled_wait_gets_no_lock_unless_it_was_granted_before() {
    let mut locks = Locks::new();
    locks.take(A, Write, 0, 9);
    for owner in [B, C] {
        assert_eq!(locks.wait(owner, Write, 0, 4), Ok(Response::Waiting));
    }
    assert_eq!(locks.cancel(B, Write, 0, 4), Ok(Response::Done));
    assert_eq!(locks.cancel(B, Write, 0, 4), Ok(Response::Done), "twice is fine");
    locks.release(A);
    assert_eq!(locks.all(), [(Write, 0, 4)]);
    assert_eq!(locks.cancel(C, Write, 0, 4), HELD, "it was granted before");
    assert_eq!(locks.all(), [(Write, 0, 4)]);
    locks.release(C);
    assert_eq!(locks.cancel(C, Write, 0, 4), Ok(Response::Done));
}

#[test]
fn a_wait_that_would_deadlock_is_refused() {
    let mut locks = Locks::new();
    let files = ["g", "h"].map(|name| locks.host.make(create(ROOT, name, 0o644)).ino);
    let on = [locks.ino, files[0], files[1]];
    let owners = [A, B, C];
    for (ino, owner) in on.into_iter().zip(owners) {
        locks.ino = ino;
        locks.take(owner, Write, 0, 0);
    }
    // A waits for B, and B for C, over two sessions and three files.
    locks.ino = on[1];
    assert_eq!(locks.wait(A, Read, 0, 0), Ok(Response::Waiting));
    locks.ino = on[2];
    assert_eq!(locks.wait(B, Write, 0, 0), Ok(Response::Waiting));
    locks.ino = on[0];
    assert_eq!(errno(locks.wait(C, Write, 0, 0)), Errno::EDEADLK);
    assert_eq!(
        errno(locks.set(C, Write, 0, 0)),
        Errno::EAGAIN,
        "who does not wait is in no circle"
    );
    assert_eq!(
        locks.wait((2, 9), Write, 0, 0),
        Ok(Response::Waiting),
        "an owner outside of the cycle may wait for A"
    );
    locks.ino = on[2];
    locks.release(C);
    assert_eq!(locks.wait(B, Write, 0, 0), HELD, "the cycle is gone");
}

#[test]
fn a_deadlock_that_arises_later_is_found_when_a_waiter_asks_again() {
    let mut locks = Locks::new();
    let other = locks.host.make(create(ROOT, "g", 0o644)).ino;
    let first = locks.ino;
    // Two threads of A: one waits for B, the other gets the lock of C that B waits for.
    locks.take(B, Write, 0, 0);
    locks.ino = other;
    locks.take(C, Write, 0, 0);
    assert_eq!(locks.wait(A, Write, 0, 0), Ok(Response::Waiting));
    assert_eq!(locks.wait(B, Write, 0, 0), Ok(Response::Waiting));
    locks.ino = first;
    assert_eq!(locks.wait(A, Write, 0, 0), Ok(Response::Waiting));
    locks.ino = other;
    locks.release(C);
    assert_eq!(errno(locks.wait(B, Write, 0, 0)), Errno::EDEADLK);
    locks.release(A);
    assert_eq!(locks.all(), [], "B does not wait any more");
}

#[test]
fn the_end_of_a_session_removes_its_locks_and_waits() {
    let mut locks = Locks::new();
    locks.take(A, Write, 0, 9);
    assert_eq!(locks.wait(C, Write, 0, 0), Ok(Response::Waiting));
    assert_eq!(locks.wait(B, Write, 0, 0), Ok(Response::Waiting));
    locks.host.close(SessionId(3));
    assert_eq!(locks.all(), [(Write, 0, 9)]);
    locks.host.close(SessionId(1));
    assert_eq!(locks.all(), [(Write, 0, 0)]);
    assert_eq!(locks.wait(C, Write, 0, 0), HELD);
    locks.host.close(SessionId(2));
    assert_eq!(locks.host.tree.len(), 6, "superblock, level, root, the file and its two keys");
}

#[test]
fn many_locks_of_a_session_are_removed_step_by_step() {
    let mut locks = Locks::new();
    locks.host.checked = false;
    let files: Vec<Ino> = (0..200)
        .map(|file| {
            locks.ino = locks.host.make(create(ROOT, &format!("f{file}"), 0o644)).ino;
            locks.take(A, Write, 0, 9);
            locks.ino
        })
        .collect();
    locks.host.checked = true;
    locks.host.close(SessionId(1));
    let free = |locks: &mut Locks| {
        let free = files.iter().filter(|ino| {
            locks.ino = **ino;
            locks.all().is_empty()
        });
        free.count()
    };
    // Reading changes nothing, so it does not remove garbage.
    let first = free(&mut locks);
    assert!((10..100).contains(&first), "{first}");
    for _ in 0..8 {
        locks.host.root(Operation::Null).expect("done");
    }
    assert_eq!(free(&mut locks), 200);
}

#[test]
fn locks_go_with_their_file() {
    let mut locks = Locks::new();
    let keys = locks.host.tree.len();
    locks.take(A, Write, 0, 9);
    assert_eq!(locks.wait(C, Write, 0, 0), Ok(Response::Waiting));
    locks.host.session = SessionId(2);
    locks.host.root(unlink_kept(ROOT, "f")).expect("removed");
    assert_eq!(locks.all(), [(Write, 0, 9)], "it is still open");
    locks.host.close(SessionId(2));
    assert_eq!(errno(locks.wait(C, Write, 0, 0)), Errno::ESTALE);
    assert_eq!(locks.cancel(C, Write, 0, 0), Ok(Response::Done));
    locks.release(A);
    assert_eq!(locks.host.tree.len(), keys - 3, "nothing is left of it");
    let gone = locks.host.make(create(ROOT, "g", 0o644)).ino;
    locks.ino = gone;
    locks.take(A, Read, 0, 0);
    locks.host.root(unlink(ROOT, "g")).expect("removed");
    assert_eq!(locks.host.tree.len(), keys - 3);
}

#[test]
fn locks_need_permission_to_use_the_file() {
    let mut host = Host::new().at_level(5);
    let mut locks = Locks { ino: host.make(create(ROOT, "f", 0o644)).ino, host };
    let (ino, exclusive) = (locks.ino, lock(A, Write, 0, 0));
    let lock = Lock { kind: Read, ..exclusive };
    let set = Operation::SetLock { ino, lock, wait: false };
    let get = Operation::GetLock { ino, lock };
    let private = locks.host.make(create(ROOT, "private", 0o600)).ino;
    let stranger = user(7, 7, &[]);
    assert_eq!(locks.host.call(&stranger, set.clone()), HELD, "with read permission");
    let exclude = Operation::SetLock { ino, lock: exclusive, wait: true };
    let refused = errno(locks.host.call(&stranger, exclude.clone()));
    assert_eq!(refused, Errno::EACCES, "read permission is not enough for a write lock");
    locks.host.make(chmod(ino, 0o622));
    assert_eq!(locks.host.call(&stranger, exclude), HELD, "with write permission");
    locks.host.make(chmod(ino, 0o644));
    assert_eq!(locks.host.call(&stranger, get), Ok(Response::Conflict(None)));
    for operation in [
        Operation::SetLock { ino: private, lock, wait: true },
        Operation::GetLock { ino: private, lock },
    ] {
        assert_eq!(errno(locks.host.call(&stranger, operation)), Errno::EACCES);
    }
    let back = Lock { kind: Unlock, ..lock };
    let unlock = Operation::SetLock { ino, lock: back, wait: false };
    locks.host.make(chmod(ino, 0o600));
    assert_eq!(errno(locks.host.call(&stranger, set)), Errno::EACCES, "the permission was removed");
    let none = Ok(Response::Locked { any: false });
    assert_eq!(locks.host.call(&stranger, unlock), none, "but unlocking needs none");
}

#[test]
fn malformed_locks_are_refused() {
    let mut locks = Locks::new();
    for (start, end) in [(5, 4), (0, END + 1), (u64::MAX, u64::MAX)] {
        for kind in [Read, Write, Unlock] {
            assert_eq!(errno(locks.set(A, kind, start, end)), Errno::EINVAL);
        }
        let (ino, lock) = (locks.ino, lock(A, Read, start, end));
        assert_eq!(errno(locks.ask(A, Operation::GetLock { ino, lock })), Errno::EINVAL);
        assert_eq!(locks.cancel(A, Read, start, end), Ok(Response::Done));
    }
    assert_eq!(errno(locks.cancel(A, Unlock, 0, 0)), Errno::EINVAL, "unlocking never waits");
    locks.ino = locks.host.make(mkdir(ROOT, "d", 0o755)).ino;
    assert_eq!(errno(locks.set(A, Read, 0, 0)), Errno::EISDIR);
    locks.ino = Ino(99);
    assert_eq!(errno(locks.set(A, Read, 0, 0)), Errno::ESTALE);
    assert_eq!(errno(locks.set(A, Unlock, 0, 0)), Errno::ESTALE);
    locks.release(A);
}

#[test]
fn locks_are_bounded_for_each_file_and_session() {
    let mut locks = Locks::new();
    locks.host.checked = false;
    let files = SESSION_LOCKS_MAX / FILE_LOCKS_MAX;
    for file in 0..files {
        locks.ino = locks.host.make(create(ROOT, &format!("f{file}"), 0o644)).ino;
        // Each lock but the first adds two: itself, and the part that it splits off.
        locks.order(A, Write, 0, END - 1);
        for at in 1..FILE_LOCKS_MAX as u64 / 2 {
            locks.order(A, Read, 10 * at, 10 * at + 5);
        }
        locks.take(B, Write, END, END);
        assert_eq!(errno(locks.set(C, Read, 10, 10)), Errno::ENOLCK, "the file is full");
        assert_eq!(errno(locks.wait(C, Read, 0, 0)), Errno::ENOLCK);
        assert_eq!(errno(locks.set(A, Unlock, 2, 3)), Errno::ENOLCK, "one would become two");
        locks.take(A, Unlock, 0, 1);
    }
    locks.ino = locks.host.make(create(ROOT, "one more", 0o644)).ino;
    assert_eq!(errno(locks.set(A, Read, 0, 0)), Errno::ENOLCK, "the session is full");
    locks.take(C, Read, 0, 0);
    locks.host.checked = true;
    locks.release(C);
}

#[test]
fn no_user_takes_all_locks_of_a_session() {
    let mut locks = Locks::new();
    locks.host.checked = false;
    // Owners 1000 to 3000: processes of one user.
    let mut take = |user_id: u32, count: usize| {
        let who = user(user_id, 7, &[]);
        let mut taken = 0;
        for number in 0..count as u64 {
            if number % 64 == 0 {
                let name = format!("{user_id}-{number}");
                locks.ino = locks.host.make(create(ROOT, &name, 0o666)).ino;
            }
            let owner = (1, 1000 * u64::from(user_id) + number % 7);
            let operation = Operation::SetLock {
                ino: locks.ino,
                lock: lock(owner, Write, 2 * number, 2 * number),
                wait: false,
            };
            let call = Call { credentials: who.clone(), operation }.encode();
            match decode_outcome(&locks.host.execute(&call)).expect("well-formed") {
                Ok(_) => taken += 1,
                Err(errno) => assert_eq!(errno, Errno::ENOLCK),
            }
        }
        taken
    };
    let all = SESSION_LOCKS_MAX;
    assert_eq!(take(1, all), all / 2, "as many are left for other users");
    assert_eq!(take(2, all), all / 4);
    assert_eq!(take(0, all), all / 4, "root may have the rest");
    assert_eq!(take(3, 1), 0);
    assert_eq!(check(&locks.host.tree), []);
    let ino = locks.ino;
    locks.host.close(SessionId(1));
    while locks.host.tree.prefix(&[11]).next().is_some() {
        locks.host.order(Operation::Null).expect("the rest is removed");
    }
    assert_eq!(check(&locks.host.tree), []);
    assert!(
        locks.host.tree.try_get(&[&[10][..], &ino.0.to_be_bytes()].concat()).unwrap().is_none()
    );
}

#[test]
fn waits_are_bounded_for_each_session() {
    let mut locks = Locks::new();
    let [one, two] = ["one", "two"].map(|name| locks.host.make(create(ROOT, name, 0o644)).ino);
    locks.host.checked = false;
    for ino in [one, two] {
        locks.ino = ino;
        locks.take(A, Write, 0, 0);
    }
    for number in 0..SESSION_WAITS_MAX as u64 {
        locks.ino = if number < 600 { one } else { two };
        assert_eq!(locks.wait((2, number), Write, 0, 0), Ok(Response::Waiting));
    }
    assert_eq!(errno(locks.wait((2, 9999), Write, 0, 0)), Errno::ENOLCK);
    assert_eq!(locks.wait((3, 9999), Write, 0, 0), Ok(Response::Waiting), "another session may");
    locks.host.checked = true;
    locks.release(A);
    assert_eq!(locks.wait((2, 600), Write, 0, 0), HELD);
}
