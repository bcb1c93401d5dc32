//! Scenes with delegations: logs, reclaims, confined clients, and room.

use bftfs_fs::{DiskSpace, Ino, Logged, Operation, ROOT, RenameMode, XattrMode};
use bftfs_proto::types::Wall;

use super::administration::CONFINED;
use super::script::{
    SECOND, Script, bytes, create, list, lookup, mkdir, mkdir_delegated, read, rename, set,
    setxattr, unlink, write,
};

pub(super) fn logs(s: &mut Script) {
    let (holder, other) = (s.open(2).user(1000), s.open(3));
    s.all(holder, [s.log(0, &[], &[])]);
    let top = s.file(holder, mkdir_delegated(ROOT, "held"));
    let (ino, below) = (Ino(top.0 + 1), Ino(top.0 + 2));
    let operations = [
        create(top, "file", 0o644),
        mkdir(top, "below"),
        write(ino, 3, 700),
        read(ino, 0, 9),
        setxattr(ino, "user.a", b"b", XattrMode::Set),
        Operation::Symlink { parent: below, name: bytes("link"), target: bytes("../file") },
        rename((top, "file"), (below, "moved"), RenameMode::Replace),
        set(ino, |set| set.size = Some(50)),
    ];
    let calls = operations.map(|operation| holder.encode(operation));
    // A log, one after a gap, and one that repeats a part.
    s.all(holder, [s.log(0, &calls[..3], &[]), s.log(5, &calls[5..], &[top])]);
    s.all(
        holder,
        [s.log(2, &calls[2..], &[]), Operation::Holds { ino: top }, lookup(top, "below")],
    );
    s.all(other, [Operation::Holds { ino: top }, list(ROOT, true), lookup(ROOT, "held")]);
    s.all(other, [Operation::Getattr { ino }, Operation::Delegate { ino }]);
    s.all(holder, [s.log(8, &[], &[top]), Operation::Delegate { ino }]);
    s.all(other, [read(ino, 0, 60), create(top, "shared", 0o666), mkdir_delegated(top, "inner")]);
    s.idle(6, SECOND);
    let records = |of, after: &[u8]| Operation::Records { top, of, after: after.to_vec().into() };
    s.all(other, [Operation::Delegate { ino: ROOT }, Operation::Delegate { ino }]);
    s.all(other, [records(None, &[]), records(None, &[5]), records(Some(ino), &[])]);
    s.all(other, [records(Some(ROOT), &[])]);
    s.all(holder, [records(None, &[])]);
    // Entries that are refused: outside, not for logs, undecodable, and by the file system.
    let refused = [mkdir(ROOT, "out"), Operation::Statfs, unlink(top, "none", false)];
    let mut calls = refused.map(|operation| other.encode(operation)).to_vec();
    calls.extend([bytes("?"), other.encode(write(ino, 0, 2))]);
    s.all(other, [s.log(0, &calls, &[])]);
    // That has ended the delegation.
    s.all(other, [Operation::Holds { ino: top }, Operation::Delegate { ino }]);
    // Times of the past and of the future, and a length beyond the data.
    let data = other.encode(write(ino, 1, 2));
    let length = u32::try_from(data.len()).unwrap();
    for (first, time, bytes) in [(5, 1, length), (6, u64::MAX, length), (7, 1, length + 1)] {
        let (entries, data) = (vec![Logged { time: Wall(time), bytes }], data.clone());
        s.all(other, [Operation::Log { first, entries, returned: Vec::new(), data }]);
    }
    s.close(other);
    s.all(holder, [Operation::Getattr { ino }, create(top, "later", 0o600)]);
}

pub(super) fn reclaims(s: &mut Script) {
    let (holder, other, replicas) = (s.open(2), s.open(3), s.open_replicas());
    let [top, second] = ["kept", "too"].map(|name| s.file(holder, mkdir_delegated(ROOT, name)));
    let reclaim = |ino| [Operation::Reclaim { ino }];
    // Nobody wants it yet.
    s.all(replicas[0], reclaim(top));
    s.all(other, [mkdir(top, "wanted"), Operation::Reclaim { ino: top }]);
    s.all(replicas[0], reclaim(ROOT));
    for replica in [3, 3, 0, 2, 1] {
        s.all(replicas[replica], reclaim(top));
        s.read(holder, &holder.encode(Operation::Holds { ino: second }));
    }
    s.all(holder, [s.log(0, &[holder.encode(mkdir(top, "lost"))], &[top])]);
    s.all(other, [mkdir(top, "wanted"), Operation::Delegate { ino: top }]);
    s.idle(6, SECOND);
    // This one ends with its session.
    s.all(other, [Operation::Delegate { ino: top }]);
}

pub(super) fn confined(s: &mut Script) {
    let (free, confined) = (s.open(2), s.open(CONFINED));
    let home = s.file(free, lookup(ROOT, "confined"));
    let file = s.file(free, lookup(home, "inside"));
    // The client's own root is delegated to another session.
    s.all(free, [Operation::Delegate { ino: home }]);
    let looks = || [lookup(ROOT, "inside"), Operation::Getattr { ino: file }, read(file, 0, 5)];
    s.all(confined, looks());
    s.all(confined, [list(ROOT, true), create(ROOT, "new", 0o600), write(file, 0, 1)]);
    s.all(free, [s.log(0, &[], &[home])]);
    s.all(confined, looks());
    s.all(confined, [Operation::Delegate { ino: file }, mkdir_delegated(ROOT, "plain")]);
}

pub(super) fn room(s: &mut Script) {
    let (admin, user, replicas) = (s.open(1), s.open(2), s.open_replicas());
    let ino = s.file(user, create(ROOT, "room", 0o666));
    let top = s.file(user, mkdir_delegated(ROOT, "spare"));
    let report = |space| [Operation::ReportDisk { space }];
    let grow = |name| [write(ino, 0, 10), write(ino, 1 << 20, 10), mkdir_delegated(ROOT, name)];
    s.all(replicas[0], report(DiskSpace::Scarce));
    s.all(replicas[2], report(DiskSpace::Low));
    s.all(user, grow("low"));
    s.all(replicas[3], report(DiskSpace::Scarce));
    s.all(user, grow("scarce"));
    s.all(user, [s.log(0, &[user.encode(create(top, "fits", 0o600))], &[])]);
    s.all(replicas[3], report(DiskSpace::Enough));
    s.close(replicas[0]);
    let restarted = s.open(replicas[0].client);
    s.all(restarted, report(DiskSpace::Enough));
    s.close(restarted);
    s.all(user, [s.log(1, &[], &[top]), Operation::ReportDisk { space: DiskSpace::Low }]);
    let capacity =
        |bytes, inodes, memory_bytes| Operation::SetCapacity { bytes, inodes, memory_bytes };
    let bounds = [(Some(1), None, None), (None, Some(1), None), (None, None, Some(1))];
    for (name, (bytes, inodes, memory)) in ["bytes", "inodes", "memory"].into_iter().zip(bounds) {
        s.all(admin, [capacity(bytes, inodes, memory)]);
        s.all(user, [write(ino, 1 << 30, 1), mkdir(ROOT, name), Operation::Statfs]);
        s.all(admin, [capacity(Some(1 << 39), Some(1 << 19), Some(u64::MAX))]);
    }
    s.all(user, [capacity(None, None, None)]);
}
