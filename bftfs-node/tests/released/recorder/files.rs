//! Scenes of one mount with files.

use bftfs_fs::{
    Allocation, Call, Credentials, FileType, GROUPS_MAX, Ino, Operation, RELEASES_MAX, ROOT,
    RenameMode, Response, SetTime, Sought, Time, Touch, XattrMode, masked,
};

use super::script::{
    SECOND, Script, bytes, create, list, lookup, mkdir, read, rename, rmdir, set, setxattr, unlink,
    write,
};

/// The data directory is made from this scene: two checkpoints, and changes after them.
pub(super) fn everyday(s: &mut Script) {
    let root = s.open(2);
    let user = root.user(1000);
    s.all(root, [Operation::Null, set(ROOT, |set| set.mode = Some(0o777))]);
    let home = s.file(user, mkdir(ROOT, "home"));
    let file = s.file(user, create(home, "file", 0o640));
    let target = bytes("file");
    let link = s.file(user, Operation::Symlink { parent: home, name: bytes("link"), target });
    s.all(user, [write(file, 0, 20), write(file, 32_700, 300), read(file, 10, 30)]);
    let kinds = [FileType::Fifo, FileType::Socket, FileType::CharDevice, FileType::BlockDevice];
    for (rdev, kind) in (0x801..).zip(kinds) {
        let name = bytes(&format!("node-{rdev}"));
        s.all(root, [Operation::Mknod { parent: home, name, kind, mode: 0o604, rdev }]);
    }
    // Enough whole blocks to fill a cold pack.
    let blocks = s.file(user, create(home, "blocks", 0o600));
    s.all(user, [0, 1 << 15].map(|offset| write(blocks, offset, 1 << 15)));
    s.idle(128, 1000);
    let time = |sec, nsec| Some(SetTime::At(Time { sec, nsec }));
    let operations = [
        Operation::Link { ino: file, parent: ROOT, name: bytes("second") },
        Operation::Readlink { ino: link, touch: Touch::Always },
        Operation::Readlink { ino: link, touch: Touch::Never },
        Operation::Access { ino: file, mask: 6 },
        Operation::Open { ino: file, mask: 4, truncate: false },
        Operation::Write { ino: file, offset: 0, append: true, data: bytes("end") },
        set(file, |set| (set.atime, set.mtime) = (time(-5, 6), time(1_900_000_000, 8))),
        set(file, |set| (set.gid, set.mtime) = (Some(50), Some(SetTime::Now))),
        setxattr(file, "user.colour", b"green", XattrMode::Create),
        setxattr(file, "user.colour", b"red", XattrMode::Replace),
        setxattr(file, "user.size", b"", XattrMode::Set),
        Operation::Getxattr { ino: file, name: bytes("user.colour") },
        Operation::Removexattr { ino: file, name: bytes("user.size") },
        Operation::Listxattr { ino: file },
        Operation::Getattr { ino: file },
        lookup(home, "link"),
        list(home, true),
        Operation::Readdir {
            ino: home,
            cookie: 4,
            bytes_max: 99,
            plus: false,
            touch: Touch::Never,
        },
        Operation::Statfs,
    ];
    s.all(user, operations);
    s.idle(110, 1000);
    let renames = [
        rename((home, "link"), (ROOT, "moved"), RenameMode::NoReplace),
        rename((ROOT, "moved"), (home, "file"), RenameMode::Exchange),
        rename((home, "node-2049"), (home, "node-2050"), RenameMode::Replace),
        rename((home, "node-2050"), (home, "fifo"), RenameMode::Whiteout),
    ];
    s.all(root, renames);
    s.all(user, [mkdir(home, "empty"), rmdir(home, "empty"), unlink(ROOT, "second", false)]);
}

pub(super) fn contents(s: &mut Script) {
    let user = s.open(2).user(1000);
    let [ino, target] = ["holes", "copy"].map(|name| s.file(user, create(ROOT, name, 0o6755)));
    let seek = |offset, sought| Operation::Seek { ino, offset, sought };
    let allocate = |offset, length, how| Operation::Allocate { ino, offset, length, how };
    let (touch, far) = (Touch::Relative, 1 << 40);
    let operations = [
        write(ino, 5, 100_000),
        read(ino, 0, 200_000),
        Operation::Read { ino, offset: 32_768, length: 65_536, touch: Touch::Never },
        allocate(30_000, 40_000, Allocation::Punch),
        seek(0, Sought::Hole),
        seek(40_000, Sought::Data),
        seek(far, Sought::Data),
        allocate(99_000, 2000, Allocation::Zero { keep_size: true }),
        allocate(99_500, 3000, Allocation::Zero { keep_size: false }),
        allocate(0, 300_000, Allocation::Reserve { keep_size: true }),
        allocate(0, 200_000, Allocation::Reserve { keep_size: false }),
        Operation::Copy { ino, offset: 3, target, target_offset: 70, length: 90_000, touch },
        Operation::WriteBack { ino, offset: 2, runs: vec![(1, 2), (4, 3)], data: bytes("12345") },
        read(ino, 0, 20),
        read(target, 0, 100_000),
        set(target, |set| set.size = Some(33_000)),
        Operation::Open { ino: target, mask: 2, truncate: true },
    ];
    s.all(user, operations);
    // More blocks than one operation removes.
    let blocks = (0..300).map(|block| user.encode(write(target, block << 15, 1)));
    let requests: Vec<String> = blocks.map(|call| s.request(user, &call)).collect();
    requests.chunks(150).for_each(|batch| drop(s.batch(batch.to_vec())));
    let punch = Operation::Allocate { ino: target, offset: 0, length: far, how: Allocation::Punch };
    let truncate = set(target, |set| set.size = Some(0));
    let undone = s.file(user, create(ROOT, "many", 0o600));
    let length = 1 << 20;
    for at in 0..9 {
        let (offset, target_offset) = (at * length, at * length);
        let copy =
            Operation::Copy { ino: target, offset, target: undone, target_offset, length, touch };
        s.all(user, [copy]);
    }
    s.all(user, [unlink(ROOT, "many", false), punch, truncate, Operation::Statfs]);
    // After a day, a read is due to update the time of last access.
    s.all(user, [read(ino, 0, 1), read(ino, 0, 1)]);
    s.idle(1, 86_400 * SECOND);
    s.all(user, [read(ino, 0, 1), unlink(ROOT, "holes", false), unlink(ROOT, "copy", false)]);
}

pub(super) fn access_lists(s: &mut Script) {
    let root = s.open(2);
    let (owner, guest, other) = (root.user(1000), root.user(1001), root.user(1002));
    let none = u32::MAX;
    let entries = [(1, 7, none), (4, 5, none), (2, 7, 1001), (0x10, 7, none), (0x20, 1, none)];
    let mut acl = 2_u32.to_le_bytes().to_vec();
    for (tag, permissions, id) in entries {
        acl.extend([tag, 0, permissions, 0].into_iter().chain(id.to_le_bytes()));
    }
    let directory = s.file(owner, mkdir(ROOT, "listed"));
    for name in ["system.posix_acl_access", "system.posix_acl_default"] {
        s.all(owner, [setxattr(directory, name, &acl, XattrMode::Set)]);
    }
    s.all(owner, [set(directory, |set| set.mode = Some(0o3771))]);
    let ino = s.file(guest, create(directory, "file", masked(0o666, 0o027)));
    let get = Operation::Getxattr { ino, name: bytes("system.posix_acl_access") };
    s.all(other, [create(directory, "other", 0o600), Operation::Access { ino, mask: 4 }]);
    s.all(guest, [get.clone(), set(ino, |set| set.mode = Some(0o750)), get]);
    s.all(guest, [mkdir(directory, "below"), setxattr(ino, "trusted.a", b"1", XattrMode::Set)]);
    s.all(root, [setxattr(ino, "trusted.a", b"1", XattrMode::Set)]);
    let capability = [&[1, 0, 0, 2][..], &[1; 16]].concat();
    s.all(root, [setxattr(ino, "security.capability", &capability, XattrMode::Set)]);
    s.all(guest, [Operation::Listxattr { ino }, write(ino, 0, 1), Operation::Listxattr { ino }]);
    s.all(root, [set(ino, |set| (set.uid, set.gid) = (Some(7), Some(8)))]);
    s.all(guest, [unlink(directory, "file", false)]);
    s.all(owner, [unlink(directory, "file", false)]);
}

pub(super) fn temporary(s: &mut Script) {
    let (user, other) = (s.open(2).user(1000), s.open(3).user(1001));
    let tmpfile = |parent| Operation::Tmpfile { parent, mode: masked(0o666, 0o027) };
    let listed = s.file(user, lookup(ROOT, "listed"));
    let [ino, dropped, _] = [ROOT, listed, ROOT].map(|parent| s.file(user, tmpfile(parent)));
    let link = Operation::Link { ino, parent: ROOT, name: bytes("named") };
    s.all(other, [link.clone(), tmpfile(ino)]);
    s.all(user, [write(ino, 0, 9), link, Operation::Release { inos: vec![ino, dropped] }]);
    let Ok(Response::Attributes(found)) = s.call(user, Operation::Getattr { ino }) else {
        panic!("the file has a name");
    };
    let accessed = |ctime| Operation::Accessed { ino, ctime };
    s.all(other, [accessed(None), Operation::Getattr { ino: dropped }]);
    s.all(user, [Some(Time::default()), Some(found.ctime), None].map(accessed));
}

pub(super) fn refusals(s: &mut Script) {
    let root = s.open(2);
    let top = s.file(root, Operation::Mkdir { parent: ROOT, name: bytes("no"), mode: 0o755 });
    let ino = s.file(root, create(top, "file", 0o600));
    let below = s.file(root, mkdir(top, "below"));
    let refused = [
        lookup(top, "none"),
        lookup(ino, "file"),
        lookup(top, &"n".repeat(256)),
        Operation::Getattr { ino: Ino(999_999_999) },
        create(top, "file", 0o600),
        create(top, "a/b", 0o600),
        mkdir(top, ".."),
        mkdir(top, ""),
        unlink(top, "below", false),
        rmdir(top, "file"),
        rmdir(ROOT, "no"),
        rename((ROOT, "no"), (below, "loop"), RenameMode::Replace),
        rename((top, "file"), (top, "below"), RenameMode::Replace),
        rename((top, "file"), (top, "below"), RenameMode::NoReplace),
        rename((top, "file"), (top, "none"), RenameMode::Exchange),
        Operation::Link { ino: below, parent: top, name: bytes("again") },
        Operation::Symlink { parent: top, name: bytes("long"), target: vec![b't'; 4096].into() },
        Operation::Readlink { ino, touch: Touch::Never },
        Operation::Release { inos: vec![ROOT; RELEASES_MAX + 1] },
        Operation::Allocate { ino, offset: 0, length: 0, how: Allocation::Punch },
        Operation::WriteBack { ino, offset: 0, runs: vec![(0, 9)], data: bytes("short") },
        read(top, 0, 1),
        write(ino, u64::MAX / 2, 2),
        write(ino, 0, (1 << 20) + 1),
        set(ino, |set| set.size = Some(u64::MAX)),
        setxattr(ino, "", b"", XattrMode::Set),
        setxattr(ino, "unknown.a", b"", XattrMode::Set),
        setxattr(ino, "user.a", b"", XattrMode::Replace),
        setxattr(ino, "user.a", &vec![1; 65_537], XattrMode::Set),
        setxattr(ino, "system.posix_acl_access", b"bad", XattrMode::Set),
    ];
    s.all(root, refused);
    let forbidden = [
        create(top, "mine", 0o600),
        Operation::Open { ino, mask: 4, truncate: false },
        set(ino, |set| set.mode = Some(0o666)),
        set(ino, |set| set.uid = Some(1000)),
        Operation::Link { ino, parent: ROOT, name: bytes("mine") },
    ];
    s.all(root.user(1000), forbidden);
    for groups in [GROUPS_MAX, GROUPS_MAX + 1] {
        let credentials = Credentials { uid: 1, gid: 2, groups: vec![3; groups] };
        drop(s.order(root, &Call { credentials, operation: Operation::Getattr { ino } }.encode()));
    }
}
