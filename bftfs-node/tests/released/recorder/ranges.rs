//! A scene with a directory that has several ranges of inode numbers.

use bftfs_fs::Errno::{EAGAIN, EBUSY, EFBIG, EOPNOTSUPP, ERANGE};
use bftfs_fs::{Ino, LockClass, LockKind, Operation, ROOT, RenameMode, Response};
use bytes::Bytes;

use super::administration::{CONFINED, set_client};
use super::custody::hand_back;
use super::script::{
    Actor, Script, create, lock_all, mkdir, read, redelegate, rename, rmdir, unlink, write,
};

/// So many grants use up a first range, if their holders lose their changes.
pub(super) const LOSSES: usize = 16;

pub(super) fn with_ranges(ino: Ino) -> Operation {
    Operation::RedelegateRanges { ino, files_max: 100 }
}

/// Has a directory granted so many times, and returns it as after a loss.
pub(super) fn lose(
    s: &mut Script,
    who: Actor,
    top: Ino,
    grant: fn(Ino) -> Operation,
    times: usize,
) {
    let round = [grant(top), s.log(0, &[], &[Ino(top.0 + 1)])];
    s.together(who, round.into_iter().cycle().take(2 * times));
}

pub(super) fn play(s: &mut Script) {
    let (admin, holder, other, confined) = (s.open(1), s.open(2), s.open(3), s.open(CONFINED));
    let root = s.file(holder, mkdir(ROOT, "subtree"));
    s.succeed(admin, [set_client(CONFINED, None, |rule| rule.subtree = Some(root))]);
    let top = s.file(confined, mkdir(ROOT, "old"));
    let early = s.file(holder, mkdir(top, "early"));
    lose(s, holder, top, redelegate, LOSSES);
    s.restore();
    // A new file brings the second range, and a grant the third. A new directory is a home.
    let ino = s.file(holder, create(top, "late", 0o666));
    s.succeed(holder, [mkdir(top, "home"), rmdir(top, "home")]);
    s.refuse(holder, ERANGE, [redelegate(ino)]);
    s.refuse(holder, EOPNOTSUPP, [Operation::Delegate { ino }, with_ranges(ROOT)]);
    for who in [holder, confined] {
        s.refuse(who, EFBIG, [Operation::RedelegateRanges { ino, files_max: 2 }]);
    }
    s.succeed(other, [lock_all(ino, LockClass::Flock, LockKind::Read, 1)]);
    s.refuse(holder, EOPNOTSUPP, [with_ranges(top)]);
    s.succeed(other, [Operation::ReleaseLocks { ino, owner: 1 }]);
    lose(s, confined, top, with_ranges, 4 * LOSSES);
    let granted = s.call(holder, Operation::RedelegateRanges { ino, files_max: 3 });
    let Ok(Response::RegrantedRanges { ranges, next, .. }) = granted else { panic!("{granted:?}") };
    assert_eq!(ranges.len(), 3);
    let moved = rename((top, "early"), (Ino(next), "early"), RenameMode::Replace);
    let calls = [mkdir(top, "last"), write(ino, 0, 9), moved].map(|it| holder.encode(it));
    s.replay(holder, 0, &calls);
    let records = |of| Operation::Records { top, of, after: Bytes::new() };
    s.succeed(holder, [None, Some(ino), Some(early)].map(records));
    s.succeed(holder, [Operation::Blocks { top, of: ino, first: 0, end: 1 }]);
    s.succeed(holder, [Operation::TakeCustody { ino }, s.log(3, &[], &[top])]);
    s.restore();
    s.refuse(other, EAGAIN, [with_ranges(top)]);
    s.succeed(holder, [hand_back(ino, &[]), with_ranges(top)]);
    s.refuse(other, EBUSY, [read(ino, 0, 9)]);
    s.close(holder);
    s.succeed(confined, [read(ino, 0, 9), rmdir(Ino(next), "early"), rmdir(top, "last")]);
    s.succeed(confined, [unlink(top, "late", false), rmdir(ROOT, "old")]);
}
