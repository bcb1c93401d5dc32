//! Locks of flock(2) beside those of fcntl(2), and beside those that name no class.

use bftfs_fs::LockClass::{Any, Fcntl, Flock};
use bftfs_fs::LockKind::{Read, Unlock, Write};
use bftfs_fs::{Errno, Ino, LEVEL, Lock, LockClass, LockKind, Operation, Outcome, ROOT, Response};
use bftfs_proto::service::Service as _;

use super::harness::{Host, create, errno, user};

const HELD: Outcome = Ok(Response::Locked { any: true });

fn whole(owner: u64, kind: LockKind) -> Lock {
    Lock { start: 0, end: i64::MAX.cast_unsigned(), kind, owner, pid: 100 }
}

/// As a mount of release da18de4 sends it if the class is [`Any`].
fn set(ino: Ino, lock: Lock, class: LockClass, wait: bool) -> Operation {
    match class {
        Any => Operation::SetLock { ino, lock, wait },
        class => Operation::SetLockOf { ino, lock, wait, class },
    }
}

fn host() -> (Host, Ino) {
    let mut host = Host::new();
    host.service.begin_at_level(&mut host.tree, LEVEL);
    let ino = host.make(create(ROOT, "f", 0o644)).ino;
    (host, ino)
}

#[test]
fn locks_conflict_within_their_class_and_with_those_that_name_none() {
    for first in [Any, Fcntl, Flock] {
        for second in [Any, Fcntl, Flock] {
            let (mut host, ino) = host();
            let conflicts = first == second || first == Any || second == Any;
            assert_eq!(host.root(set(ino, whole(1, Write), first, false)), HELD);
            let lock = whole(2, Read);
            let found = host.root(Operation::GetLockOf { ino, lock, class: second });
            assert_eq!(found, Ok(Response::Conflict(conflicts.then(|| whole(1, Write)))));
            let expected = if conflicts { Err(Errno::EAGAIN) } else { HELD };
            assert_eq!(host.root(set(ino, lock, second, false)), expected, "{first:?} {second:?}");
        }
    }
}

#[test]
fn an_owner_has_a_lock_of_each_class() {
    let (mut host, ino) = host();
    for class in [Fcntl, Flock] {
        assert_eq!(host.root(set(ino, whole(1, Write), class, false)), HELD);
    }
    assert_eq!(host.root(set(ino, whole(1, Unlock), Flock, false)), HELD, "the other one");
    assert_eq!(host.root(set(ino, whole(2, Write), Flock, false)), HELD);
    assert_eq!(errno(host.root(set(ino, whole(2, Write), Fcntl, false))), Errno::EAGAIN);

    assert_eq!(host.root(set(ino, whole(1, Write), Flock, true)), Ok(Response::Waiting));
    for _ in 0..2 {
        let cancel = Operation::CancelLockOf { ino, lock: whole(1, Write), class: Flock };
        assert_eq!(host.root(cancel), Ok(Response::Done), "its other lock is not this one");
    }
}

#[test]
fn a_flock_is_converted_as_on_linux_and_never_a_deadlock() {
    let (mut host, ino) = host();
    let other = host.make(create(ROOT, "g", 0o644)).ino;
    let mut flock = |ino, owner, kind, wait| host.root(set(ino, whole(owner, kind), Flock, wait));
    assert_eq!([1, 2].map(|owner| flock(ino, owner, Read, false)), [HELD, HELD]);
    assert_eq!(flock(ino, 1, Write, true), Ok(Response::Waiting));
    assert_eq!(flock(ino, 2, Write, true), HELD, "the first has lost its shared lock");

    assert_eq!(flock(other, 1, Write, false), HELD);
    assert_eq!(flock(other, 2, Write, true), Ok(Response::Waiting), "although that is a cycle");

    assert_eq!([2, 3].map(|owner| flock(ino, owner, Read, false)), [HELD, HELD]);
    assert_eq!(errno(flock(ino, 3, Write, false)), Errno::EAGAIN);
    assert_eq!(flock(ino, 2, Write, false), HELD, "so does one that does not wait");
}

#[test]
fn a_reader_may_take_an_exclusive_flock() {
    let (mut host, ino) = host();
    let mut take = |class| host.call(&user(7, 7, &[]), set(ino, whole(1, Write), class, false));
    assert_eq!([Any, Fcntl, Flock].map(&mut take), [Err(Errno::EACCES), Err(Errno::EACCES), HELD]);
}

#[test]
fn a_lock_and_a_wait_from_level_1_end_by_operations_with_a_class() {
    let mut host = Host::new();
    let ino = host.make(create(ROOT, "f", 0o644)).ino;
    let refused = host.order(set(ino, whole(1, Write), Flock, false));
    assert_eq!(errno(refused), Errno::EOPNOTSUPP);
    assert_eq!(host.root(set(ino, whole(1, Write), Any, false)), HELD);
    assert_eq!(host.root(set(ino, whole(2, Write), Any, true)), Ok(Response::Waiting));
    host.service.begin_at_level(&mut host.tree, LEVEL);
    assert_eq!(host.root(set(ino, whole(2, Write), Flock, true)), Ok(Response::Waiting));
    let cancel = Operation::CancelLockOf { ino, lock: whole(2, Write), class: Flock };
    assert_eq!(host.root(cancel), Ok(Response::Done));
    let unlocked = host.root(set(ino, whole(1, Unlock), Flock, false));
    assert_eq!(unlocked, Ok(Response::Locked { any: false }));
    assert_eq!(host.root(set(ino, whole(3, Write), Any, false)), HELD, "nobody has it");
}

#[test]
fn a_flock_covers_the_whole_file_and_a_repeated_request_takes_none_away() {
    let (mut host, ino) = host();
    let part = Lock { start: 1, ..whole(1, Write) };
    assert_eq!(errno(host.root(set(ino, part, Flock, false))), Errno::EINVAL);
    let mut flock = |owner, kind, wait| host.root(set(ino, whole(owner, kind), Flock, wait));
    assert_eq!(flock(1, Read, false), HELD);
    assert_eq!(flock(2, Write, true), Ok(Response::Waiting));
    assert_eq!(flock(2, Read, false), HELD, "by another process with the same open file");
    assert_eq!(flock(2, Write, true), Ok(Response::Waiting));
    let found = host.root(Operation::GetLock { ino, lock: whole(1, Write) });
    assert_eq!(found, Ok(Response::Conflict(Some(whole(2, Read)))));
}
