//! Locks of flock(2) beside those of fcntl(2), and beside those that name no class.

use bftfs_fs::LockClass::{Any, Fcntl, Flock};
use bftfs_fs::LockKind::{Read, Unlock, Write};
use bftfs_fs::{
    Errno, Ino, LEVEL, Lock, LockClass, LockKind, LockNudge, Operation, Outcome, ROOT, Response,
};
use bftfs_proto::service::Service as _;
use bftfs_proto::types::SessionId;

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
    let mut host = Host::new().at_level(5);
    let ino = host.make(create(ROOT, "f", 0o644)).ino;
    let mut take = |class| host.call(&user(7, 7, &[]), set(ino, whole(1, Write), class, false));
    assert_eq!([Any, Fcntl, Flock].map(&mut take), [Err(Errno::EACCES), Err(Errno::EACCES), HELD]);
}

#[test]
fn a_lock_and_a_wait_from_level_1_end_by_operations_with_a_class() {
    let mut host = Host::new().at_level(1);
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

/// The only nudge of the last operation, and its session.
fn nudge(host: &Host) -> (u64, LockNudge) {
    let [nudge] = &host.nudges[..] else { panic!("{:?}", host.nudges) };
    (nudge.session.0, LockNudge::decode(&nudge.about).expect("about locks in doubt"))
}

#[test]
fn the_holder_of_locks_in_doubt_is_asked_before_anybody_is_refused() {
    for class in [Fcntl, Flock] {
        let (mut host, ino) = host();
        let of = |session, operation, host: &mut Host| {
            host.session = SessionId(session);
            host.root(operation)
        };
        let (doubt, take) = (Operation::DoubtLocks { ino, owner: 1 }, whole(2, Write));
        for session in [1, 3] {
            assert_eq!(of(session, set(ino, whole(1, Read), class, false), &mut host), HELD);
        }
        assert_eq!(of(1, doubt.clone(), &mut host), Ok(Response::Done));
        let refused = of(2, set(ino, take, class, false), &mut host);
        assert_eq!(refused, Err(Errno::EAGAIN), "the other lock is not in doubt");
        of(3, Operation::ReleaseLocks { ino, owner: 1 }, &mut host).unwrap();
        assert_eq!(of(2, set(ino, take, Any, false), &mut host), Err(Errno::EAGAIN));
        for is_held in [true, false] {
            let asked = of(2, set(ino, take, class, false), &mut host);
            let Ok(Response::Asked { number }) = asked else { panic!("{asked:?}") };
            let (1, LockNudge::Question(question)) = nudge(&host) else { panic!("no question") };
            assert_eq!((question.ino, question.owner), (ino, 1));
            of(3, Operation::ConfirmLocks { question }, &mut host).unwrap();
            assert_ne!(nudge(&host).1, LockNudge::Answer { number, is_held: false }, "not asked");
            if !is_held {
                of(1, Operation::ReleaseLocks { ino, owner: 1 }, &mut host).unwrap();
                let other_class = if class == Fcntl { Flock } else { Fcntl };
                assert_eq!(of(1, set(ino, whole(1, Write), other_class, false), &mut host), HELD);
            }
            of(1, Operation::ConfirmLocks { question }, &mut host).unwrap();
            assert_eq!(nudge(&host), (2, LockNudge::Answer { number, is_held }));
        }
        assert_eq!(of(2, set(ino, take, class, false), &mut host), HELD);
    }
}
