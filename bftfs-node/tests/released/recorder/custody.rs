//! Scenes in which a session keeps locks itself.

use bftfs_fs::Errno::{EAGAIN, EBUSY, EINVAL};
use bftfs_fs::{Ino, LockClass, LockKind, Operation, ROOT};
use bftfs_proto::codec;

use super::level6::rise;
use super::script::{Script, create, lock, lock_all, mkdir, mkdir_delegated, redelegate};

/// Hands back read locks of owner 1, each with its file and its first and last byte. They name a
/// session that is not the caller's.
pub(super) fn hand_back(ino: Ino, locks: &[(Ino, u64, u64)]) -> Operation {
    let (sort, owner, pid, uid) = (0_u8, (0_u64, 1_u64), 9_u32, 7_u32);
    let locks: Vec<_> = locks.iter().map(|place| (place, sort, owner, pid, uid)).collect();
    Operation::ReturnCustody { ino, locks: codec::encode(&locks).into() }
}

fn take(ino: Ino) -> Operation {
    Operation::TakeCustody { ino }
}

fn flock(ino: Ino, owner: u64) -> Operation {
    lock_all(ino, LockClass::Flock, LockKind::Write, owner)
}

pub(super) fn refusals(s: &mut Script) {
    let (holder, other) = (s.open(2), s.open(3));
    let top = s.file(holder, mkdir(ROOT, "kept"));
    let [ino, second] = ["file", "second"].map(|name| s.file(holder, create(top, name, 0o666)));
    let doubt = Operation::DoubtLocks { ino, owner: 11 };
    s.succeed(holder, [flock(ino, 11), doubt.clone()]);
    s.all(other, [flock(ino, 22)]);
    let confirm = Operation::ConfirmLocks { question: s.question() };
    s.succeed(holder, [confirm.clone()]);
    s.refuse(holder, EAGAIN, [take(ino)]);
    s.succeed(holder, [redelegate(ino), take(ino)]);
    let (lock, class) = (lock(LockKind::Write, 12, 0, 9), LockClass::Fcntl);
    let of_all = [
        flock(second, 12),
        Operation::SetLock { ino, lock, wait: true },
        Operation::GetLock { ino, lock },
        Operation::GetLockOf { ino, lock, class },
    ];
    let cancel = Operation::CancelLockOf { ino, lock, class };
    let of_own = [cancel, Operation::ReleaseLocks { ino, owner: 11 }, doubt, confirm];
    s.refuse(holder, EBUSY, of_all.clone());
    // The custody outlasts the delegation, but not for later files.
    s.succeed(holder, [s.log(0, &[], &[top]), take(ino)]);
    s.refuse(holder, EBUSY, of_own.clone());
    s.all(other, of_own);
    s.succeed(other, [hand_back(ino, &[])]);
    s.refuse(other, EBUSY, of_all);
    s.refuse(other, EAGAIN, [take(ino), redelegate(ino)]);
    let later = s.file(other, create(top, "later", 0o666));
    s.succeed(other, [flock(later, 22)]);
    let wrong = [(later, 0, 0), (ROOT, 0, 0), (ino, 1, 0), (ino, 0, 1 << 63)];
    s.refuse(holder, EINVAL, wrong.map(|lock| hand_back(ino, &[lock])));
    let raw = |locks: Vec<u8>| Operation::ReturnCustody { ino, locks: locks.into() };
    s.refuse(holder, EINVAL, [vec![1], vec![0; (64 << 10) + 1]].map(raw));
    let locks = [(second, 0, 5), (second, 3, i64::MAX.unsigned_abs()), (top, 0, 0)];
    s.succeed(holder, [hand_back(ino, &locks), hand_back(ino, &[])]);
    s.succeed(other, [flock(ino, 22), Operation::GetLock { ino: second, lock }]);
    s.refuse(other, EAGAIN, [Operation::SetLock { ino: second, lock, wait: false }]);
}

pub(super) fn limits(s: &mut Script) {
    let (holder, other) = (s.open(2), s.open(3));
    let top = s.file(holder, mkdir(ROOT, "many"));
    let ino = s.file(holder, create(top, "file", 0o666));
    let wait =
        |owner| Operation::SetLock { ino, lock: lock(LockKind::Write, owner, 0, 9), wait: true };
    s.all(holder, [wait(11), wait(12)]);
    s.succeed(holder, [redelegate(ino)]);
    s.refuse(holder, EAGAIN, [take(ino)]);
    s.succeed(holder, [Operation::ReleaseLocks { ino, owner: 12 }, take(ino)]);
    let locks: Vec<_> = (0..=1024).map(|at| (ino, 2 * at, 2 * at)).collect();
    s.refuse(holder, EINVAL, [hand_back(ino, &locks)]);
    s.succeed(holder, [hand_back(ino, &locks[..512])]);

    let tops: Vec<_> =
        (0..9).map(|name| s.file(holder, mkdir_delegated(ROOT, &name.to_string()))).collect();
    let one_more = lock_all(ino, LockClass::Fcntl, LockKind::Read, 2);
    s.succeed(holder, [take(tops[0]), one_more]);
    s.refuse(holder, EAGAIN, [take(tops[1])]);
    s.succeed(holder, [Operation::ReleaseLocks { ino, owner: 1 }]);
    s.succeed(holder, tops[1..8].iter().copied().map(take));
    s.refuse(holder, EAGAIN, [take(tops[8])]);
    // It keeps the numbers of files that it may have made and not sent.
    let lost = Ino(tops[0].0 + 1);
    s.succeed(holder, [s.log(0, &[], &[lost]), take(lost), hand_back(lost, &[(lost, 0, 0)])]);
    s.close(holder);
    s.succeed(other, [redelegate(tops[1]), take(tops[1])]);
}

/// From level 6 on a custody can end with more locks than it can begin with.
pub(super) fn large(s: &mut Script) {
    let holder = s.open(2);
    let top = s.file(holder, mkdir(ROOT, "large"));
    let ino = s.file(holder, create(top, "file", 0o666));
    s.succeed(holder, [redelegate(ino), take(ino)]);
    let locks: Vec<_> = (1..=1024).map(|at| (ino, 2 * at, 2 * at)).collect();
    let too_long = Operation::ReturnCustody { ino, locks: vec![0; (32 << 10) + 1].into() };
    s.refuse(holder, EINVAL, [hand_back(ino, &locks[..513]), too_long]);
    rise(s);
    s.succeed(holder, [take(ino), hand_back(ino, &locks)]);
    s.refuse(holder, EAGAIN, [take(ino)]);
}
