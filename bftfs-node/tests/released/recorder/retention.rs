//! Scenes with retained directories.

use bftfs_fs::Errno::{EEXIST, EINVAL, ENAMETOOLONG, EOPNOTSUPP, EPERM};
use bftfs_fs::history::{
    Balance, FOR_EVER, HOLE_BYTES_MAX, HistoryChange, HistoryQuestion, MARGIN_SECS, RETENTION_XATTR,
};
use bftfs_fs::{Allocation, Ino, Operation, ROOT, RenameMode, Response, XattrMode};
use bftfs_proto::Digest;

use super::administration::{CONFINED, set_client};
use super::history::age;
use super::script::{
    Actor, SECOND, Script, allocate, bytes, copy, create, link, lookup, mkdir, mkdir_delegated,
    redelegate, rename, resize, rmdir, scatter, set, setxattr, unlink, write,
};

pub(super) fn retain(name: &str, period_secs: u64, owner: Option<(u32, u32)>) -> Operation {
    Operation::ChangeHistory(HistoryChange::Retain { name: bytes(name), period_secs, owner })
}

/// Makes a directory that is retained for a minute.
pub(super) fn retained(s: &mut Script, admin: Actor, name: &str) -> Ino {
    s.succeed(admin, [retain(name, 60, Some((1000, 8)))]);
    s.file(admin, lookup(ROOT, name))
}

pub(super) fn chmod(ino: Ino, mode: u32) -> Operation {
    set(ino, |set| set.mode = Some(mode))
}

pub(super) fn periods(s: &mut Script) {
    let (admin, root, [replica, ..]) = (s.open(1), s.open(2), s.open_replicas());
    s.next_second();
    let top = retained(s, admin, "periods");
    let [idle, grown, named] =
        ["idle", "grown", "named"].map(|name| s.file(root, create(top, name, 0o666)));
    s.succeed(root, [mkdir(top, "below")]);
    let remove = |name| unlink(top, name, true);
    age(s, replica, MARGIN_SECS + 59);
    s.refuse(root, EPERM, [remove("idle"), rmdir(top, "below")]);
    s.succeed(root, [chmod(idle, 0o600), write(grown, 0, 1), link(named, top, "again")]);
    s.idle(1, SECOND);
    s.succeed(root, [remove("idle"), rmdir(top, "below")]);
    s.refuse(root, EPERM, [write(idle, 0, 1), remove("grown"), remove("named")]);
    // A jump of the clocks ends no period.
    s.idle(1, 1_000_000 * SECOND);
    s.refuse(root, EPERM, [remove("grown")]);
    age(s, replica, 2400);
    s.succeed(admin, [retain("periods", FOR_EVER, None)]);
    s.refuse(root, EPERM, [remove("grown")]);
    s.succeed(admin, [retain("periods", 1, Some((1000, 8)))]);
    s.succeed(root, ["grown", "named", "again"].map(remove));
    s.refuse(root, EPERM, [rmdir(ROOT, "periods")]);
    s.succeed(admin, [retain("periods", 0, None), Operation::ListHistory]);
    s.succeed(root, [create(top, "new", 0o600), remove("new"), rmdir(ROOT, "periods")]);
}

pub(super) fn contents(s: &mut Script) {
    let (admin, root) = (s.open(1), s.open(2));
    let top = retained(s, admin, "contents");
    let [ino, free] = [top, ROOT].map(|parent| s.file(root, create(parent, "log", 0o666)));
    let truncate = Operation::Open { ino, mask: 2, truncate: true };
    let append = Operation::Write { ino, offset: 0, append: true, data: bytes("line") };
    let (zero, reserve) =
        (Allocation::Zero { keep_size: false }, Allocation::Reserve { keep_size: false });
    // An empty file is not frozen.
    s.succeed(root, [write(free, 0, 9), truncate.clone(), chmod(ino, 0o444), write(ino, 0, 9)]);
    let name = bytes("log");
    let changes = [
        write(ino, 8, 2),
        scatter(ino, 1, 1),
        copy(free, ino, 8),
        resize(ino, 8),
        truncate,
        Operation::Create { parent: top, name, mode: 0, exclusive: false, mask: 2, truncate: true },
        allocate(ino, 8, Allocation::Punch),
        allocate(ino, 8, zero),
    ];
    s.refuse(root, EPERM, changes);
    let harmless = [
        write(ino, 0, 0),
        resize(ino, 9),
        allocate(ino, 0, reserve),
        copy(ino, free, 0),
        chmod(ino, 0o402),
        set(ino, |set| set.uid = Some(7)),
        setxattr(ino, "user.a", b"b", XattrMode::Set),
    ];
    s.succeed(root, harmless);
    let growth = |from: u64| {
        let holes = [allocate(ino, from + 70_000, reserve), allocate(ino, from + 80_000, zero)];
        [append.clone(), write(ino, from, 1), copy(free, ino, from + 1), resize(ino, from + 50)]
            .into_iter()
            .chain(holes)
    };
    for operation in growth(100) {
        // Each begins the period anew.
        s.idle(1, SECOND);
        s.succeed(root, [operation]);
    }
    s.succeed(root, [allocate(ino, 40_000, Allocation::Punch)]);
    s.refuse(root, EPERM, [write(ino, 40_000, 1)]);
    s.succeed(root, [chmod(ino, 0o555), chmod(ino, 0o666), link(ino, top, "frozen")]);
    s.refuse(root, EPERM, growth(100_000));
}

pub(super) fn names(s: &mut Script) {
    use RenameMode::{Exchange, NoReplace, Replace, Whiteout};
    let (admin, root, confined) = (s.open(1), s.open(2), s.open(CONFINED));
    let [top, other] = ["names", "other"].map(|name| retained(s, admin, name));
    let [ino, free] = [top, ROOT].map(|parent| s.file(root, create(parent, "file", 0o666)));
    let below = s.file(root, mkdir_delegated(top, "below"));
    let symlink = Operation::Symlink { parent: below, name: bytes("link"), target: bytes("to") };
    s.succeed(root, [symlink, mkdir(ROOT, "plain"), link(ino, below, "again")]);
    s.refuse(root, EOPNOTSUPP, [top, below, ino].map(redelegate));
    s.refuse(admin, EEXIST, [retain("plain", 1, None)]);
    s.refuse(admin, EINVAL, [retain("a/b", 1, None), retain("names", 60, Some((0, 0)))]);
    s.refuse(admin, ENAMETOOLONG, [retain(&"n".repeat(256), 1, None)]);
    let changes = [
        rename((top, "file"), (top, "new"), NoReplace),
        rename((top, "below"), (ROOT, "out"), Whiteout),
        rename((ROOT, "file"), (top, "in"), Replace),
        rename((ROOT, "file"), (top, "file"), Replace),
        rename((ROOT, "names"), (ROOT, "new"), Replace),
        rename((ROOT, "plain"), (ROOT, "other"), Replace),
        rename((ROOT, "plain"), (ROOT, "names"), Exchange),
        link(ino, ROOT, "out"),
        link(ino, other, "across"),
        link(free, top, "in"),
        unlink(below, "link", false),
    ];
    s.refuse(root, EPERM, changes);

    // A file from `O_TMPFILE` is free until it gets a name.
    let [stays, leaves, foreign] =
        [top, top, ROOT].map(|parent| s.file(root, Operation::Tmpfile { parent, mode: 0o600 }));
    s.succeed(root, [write(stays, 0, 9), write(stays, 1, 1), link(stays, below, "stays")]);
    s.refuse(
        root,
        EPERM,
        [write(stays, 1, 1), link(foreign, top, "in"), link(leaves, other, "in")],
    );
    s.succeed(root, [link(leaves, ROOT, "leaves")]);
    // The placeholders of tar(1).
    let [empty, filled, set] =
        ["empty", "filled", "set"].map(|it| s.file(root, create(top, it, 0)));
    s.succeed(root, [link(empty, top, "twin"), write(filled, 0, 1), chmod(set, 0)]);
    s.succeed(root, ["empty", "twin"].map(|name| unlink(top, name, false)));
    s.refuse(root, EPERM, ["filled", "set"].map(|name| unlink(top, name, false)));

    s.succeed(admin, [set_client(CONFINED, None, |rule| rule.subtree = Some(below))]);
    s.refuse(confined, EPERM, [unlink(ROOT, "stays", false)]);
    for who in [root, confined] {
        s.all(who, [ROOT, top, stays, leaves, empty].map(|ino| Operation::RetainedTop { ino }));
    }
}

pub(super) fn options(s: &mut Script) {
    let (admin, root) = (s.open(1), s.open(2));
    let change = Operation::ChangeHistory;
    let with = HistoryChange::RetainWith {
        name: bytes("a"),
        period_secs: 60,
        owner: None,
        is_append_only: Some(true),
        grace_secs: Some(10),
    };
    let balance = Some(Balance { bytes: 9000, inodes: 9, memory_bytes: 9000 });
    let reserve = HistoryChange::Reserve { name: bytes("a"), client: None, balance };
    s.succeed(admin, [change(with), change(reserve)]);
    let top = s.file(root, lookup(ROOT, "a"));
    let case = s.file(root, mkdir(top, "new"));
    let [held, ino] = [case, top].map(|parent| s.file(root, create(parent, "f", 0o444)));
    let open = Operation::Open { ino, mask: 6, truncate: false };
    let moved = rename((top, "new"), (top, "case"), RenameMode::Replace);
    let drafts = [write(ino, 0, 9), write(ino, 0, 1), open.clone(), moved];
    s.refuse(admin, EPERM, drafts.clone());
    s.succeed(root, drafts);

    let (path, name) = (bytes("a/case"), bytes(RETENTION_XATTR));
    s.succeed(admin, [change(HistoryChange::Hold { path: path.clone() })]);
    s.succeed(root, [held, ino].map(|ino| Operation::Getxattr { ino, name: name.clone() }));
    let questions = [
        HistoryQuestion::Retention,
        HistoryQuestion::Reservations,
        HistoryQuestion::Find { path: path.clone() },
        HistoryQuestion::Keepers { ino },
        HistoryQuestion::Authors { ino, snapshot: None, skip: 0 },
    ];
    s.succeed(admin, questions.map(Operation::AskHistory));
    let erase = change(HistoryChange::Erase { path: bytes("a/case/f"), ino: held });
    s.refuse(admin, EPERM, [erase.clone()]);
    s.refuse(admin, EINVAL, [change(HistoryChange::Restored { backup: Digest::ZERO })]);
    s.succeed(admin, [change(HistoryChange::Release { path })]);
    s.refuse(root, EPERM, [unlink(case, "f", false)]);
    s.succeed(admin, [erase, Operation::AdminLog { after: 0 }]);
    s.restore();

    s.idle(1, 10 * SECOND);
    s.refuse(root, EPERM, [write(ino, 0, 1), open, resize(ino, HOLE_BYTES_MAX + 10)]);
    s.succeed(root, [resize(ino, HOLE_BYTES_MAX), Operation::Release { inos: vec![ino] }]);
    s.refuse(root, EPERM, [write(ino, HOLE_BYTES_MAX, 1)]);
}

pub(super) fn gathering(s: &mut Script) {
    let (admin, holder) = (s.open(1), s.open(2));
    let awaited = Operation::AskHistory(HistoryQuestion::Awaited);
    s.succeed(holder, [mkdir_delegated(ROOT, "held")]);
    s.refuse(holder, EPERM, [Operation::Gather]);
    s.succeed(admin, [Operation::Gather]);
    s.succeed(holder, [Operation::Gathered { round: 0 }]);
    s.succeed(admin, [awaited.clone()]);
    s.succeed(admin, [Operation::Gather]);
    s.succeed(holder, [Operation::Gathered { round: s.time }]);
    let left = s.call(admin, awaited.clone());
    s.expect(left == Ok(Response::Found(0)), &left);
    s.succeed(admin, [Operation::Gather]);
    s.close(holder);
    s.succeed(admin, [awaited, Operation::Gather]);
}
