//! Scenes in which snapshots meet delegations, a full quota and short disks.

use bftfs_fs::Errno::{EBUSY, ENOENT, ENOSPC, EOPNOTSUPP};
use bftfs_fs::{Allocation, Ino, Operation, ROOT, RenameMode, Response, XattrMode};

use super::grants::leave;
use super::history::{at, remove, report, schedule, snapshot, take};
use super::retention::retain;
use super::script::{
    BLOCK, SECOND, Script, allocate, bytes, copy, create, link, list, lookup, mkdir,
    mkdir_delegated, read, redelegate, rename, resize, rmdir, scatter, set, setxattr, unlink,
    write,
};

pub(super) fn logs(s: &mut Script) {
    let (admin, holder, other) = (s.open(1), s.open(2), s.open(3));
    let top = s.file(holder, mkdir_delegated(ROOT, "held"));
    let ino = Ino(top.0 + 1);
    let calls = [create(top, "sent", 0o666), write(ino, 0, 700), write(ino, 1, 2), mkdir(top, "a")];
    let calls = calls.map(|it| holder.encode(it));
    s.succeed(holder, [s.log(0, &calls[..2], &[])]);
    // The snapshot lacks what was unsent, although that has an earlier time.
    let unsent = s.log(2, &calls[2..], &[]);
    let number = snapshot(s, admin, "held");
    s.succeed(holder, [unsent]);
    for who in [holder, other] {
        s.succeed(who, at(number, [list(ROOT, true), list(top, true), read(ino, 0, 9)]));
        s.succeed(who, [Operation::Snapshots { ino: top, name: None }]);
        s.refuse(who, ENOENT, at(number, [lookup(top, "a")]));
        s.all(who, [Operation::RetainedTop { ino }]);
    }
    // Where a long log is cut tells the steps, of which snapshots take none.
    let round = [create(top, "b", 0o600), scatter(ino, 2, 2), unlink(top, "b", false)];
    let calls: Vec<_> = round.map(|it| holder.encode(it)).into_iter().cycle().take(1500).collect();
    let executed = s.replay(holder, 4, &calls);
    s.expect(executed < 1500, &executed);
    let logged = s.call(holder, s.log(executed, &[holder.encode(take("logged", 1))], &[]));
    s.expect(matches!(logged, Ok(Response::Replayed { refused: 1, .. })), &logged);
    s.succeed(admin, [remove(&[number])]);
}

pub(super) fn quota(s: &mut Script) {
    let (admin, root) = (s.open(1), s.open(2));
    let top = s.file(root, mkdir(ROOT, "full"));
    let [ino, gone] = ["file", "gone"].map(|name| s.file(root, create(top, name, 0o666)));
    s.succeed(root, [write(ino, 0, 5000), write(gone, 0, 5000), mkdir(top, "below")]);
    s.succeed(root, [setxattr(ino, "user.a", b"old", XattrMode::Set)]);
    let number = snapshot(s, admin, "full");
    let new = s.file(root, create(top, "new", 0o666));
    s.succeed(root, [write(new, 0, 9)]);
    leave(s, admin, 0);
    let changes = [
        write(ino, 0, 1),
        scatter(ino, 1, 1),
        copy(gone, ino, 0),
        allocate(ino, 0, Allocation::Punch),
        resize(ino, 1),
        set(ino, |set| set.mode = Some(0o600)),
        setxattr(ino, "user.a", b"new", XattrMode::Set),
        Operation::Removexattr { ino, name: bytes("user.a") },
        rename((top, "file"), (top, "f"), RenameMode::Replace),
        link(ino, top, "link"),
        mkdir(top, "more"),
    ];
    s.refuse(root, ENOSPC, changes);
    s.refuse(admin, ENOSPC, [retain("audit", 1, None)]);
    // A write needs room for its bytes, and a write-back for its blocks.
    leave(s, admin, 100);
    s.refuse(root, ENOSPC, [write(ino, 0, 101), scatter(ino, 1, 1)]);
    s.succeed(root, [write(ino, 0, 100), write(new, 1, 1), read(ino, 0, 1), resize(ino, 0)]);
    s.succeed(root, [unlink(top, "gone", false), rmdir(top, "below"), Operation::Statfs]);
    s.refuse(root, ENOSPC, [resize(ino, 0), write(new, 9, 1)]);
    let later = snapshot(s, admin, "fuller");
    s.succeed(admin, [remove(&[number, later])]);
    s.succeed(root, [write(new, 9, 1), Operation::Statfs]);
    leave(s, admin, 1 << 39);

    // A holder's changes are stored without room. It is recalled, and snapshots wait for it.
    s.succeed(root, [redelegate(top)]);
    let number = snapshot(s, admin, "held");
    leave(s, admin, 0);
    s.replay(root, 0, &[root.encode(write(new, 2, 1))]);
    s.refuse(admin, EBUSY, [take("waits", 1)]);
    s.succeed(root, [s.log(1, &[], &[top]), Operation::Statfs]);
    let later = snapshot(s, admin, "waits");
    leave(s, admin, 1 << 39);

    let memory = |it| Operation::SetCapacity { bytes: None, inodes: None, memory_bytes: Some(it) };
    s.succeed(admin, [memory(1)]);
    s.refuse(root, ENOSPC, [write(new, 3, 1)]);
    s.succeed(root, [unlink(top, "new", false)]);
    s.succeed(admin, [memory(1 << 30), remove(&[number, later])]);
}

pub(super) fn disks(s: &mut Script) {
    let (admin, root, [one, two, ..]) = (s.open(1), s.open(2), s.open_replicas());
    let ino = s.file(root, create(ROOT, "copied", 0o666));
    let top = s.file(root, mkdir_delegated(ROOT, "short"));
    // The second report recalls the holders.
    let number = snapshot(s, admin, "roomy");
    for replica in [one, two] {
        s.succeed(replica, [report(true)]);
        s.succeed(admin, [Operation::ListHistory]);
    }
    s.succeed(root, [s.log(0, &[], &[top])]);
    s.idle(6, SECOND);
    s.refuse(root, EOPNOTSUPP, [redelegate(top)]);
    // So does the first snapshot.
    s.succeed(admin, [remove(&[number]), schedule("hourly", 3600, 1)]);
    s.succeed(root, [redelegate(top)]);
    s.refuse(one, EBUSY, [report(true)]);
    s.refuse(admin, EBUSY, [take("waits", 1)]);
    s.succeed(root, [s.log(0, &[], &[top])]);
    s.succeed(root, [write(ino, 0, 1 << 20), write(ino, 1 << 20, 1 << 20), write(ino, 2 << 20, 1)]);
    s.succeed(one, [report(true)]);
    // One operation copies at most 2 MiB, and eight of them need new reports.
    s.refuse(root, ENOSPC, [scatter(ino, 65, BLOCK)]);
    for round in 0..8 {
        s.succeed(root, [scatter(ino, 64, BLOCK)]);
        s.succeed(admin, [take(&round.to_string(), 1)]);
    }
    s.refuse(root, EBUSY, [write(ino, 0, 1)]);
    s.succeed(one, [report(true)]);
    s.succeed(root, [write(ino, 0, 1)]);
    s.succeed(one, [report(false)]);
    s.close(two);
}
