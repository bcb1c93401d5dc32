//! Scenes with graces, append-only directories and holds.

use bftfs_fs::Errno::{
    EINVAL, EISDIR, ENAMETOOLONG, ENODATA, ENOENT, ENOTEMPTY, EPERM, ERANGE, ESTALE,
};
use bftfs_fs::history::{
    GRACE_SECS_MAX, HOLDS_MAX, HOLE_BYTES_MAX, HistoryChange, HistoryQuestion, RETENTION_XATTR,
};
use bftfs_fs::registry::PATHS_MAX;
use bftfs_fs::{Allocation, Ino, Operation, ROOT, RenameMode};
use bftfs_proto::Digest;

use super::history::{at, snapshot};
use super::retention::{chmod, retain};
use super::script::{
    Actor, SECOND, Script, allocate, bytes, copy, create, link, lookup, mkdir, rename, resize,
    rmdir, scatter, unlink, write,
};
use crate::player::ROUND;

pub(super) fn options(name: &str, is_append_only: bool, grace_secs: u64) -> Operation {
    Operation::ChangeHistory(HistoryChange::RetainWith {
        name: bytes(name),
        period_secs: 60,
        owner: None,
        is_append_only: Some(is_append_only),
        grace_secs: Some(grace_secs),
    })
}

/// Makes or changes a directory that is retained for a minute.
pub(super) fn with_options(
    s: &mut Script,
    admin: Actor,
    name: &str,
    is_append_only: bool,
    grace_secs: u64,
) -> Ino {
    s.succeed(admin, [options(name, is_append_only, grace_secs)]);
    s.file(admin, lookup(ROOT, name))
}

pub(super) fn hold(path: &str) -> Operation {
    Operation::ChangeHistory(HistoryChange::Hold { path: bytes(path) })
}

pub(super) fn release(path: &str) -> Operation {
    Operation::ChangeHistory(HistoryChange::Release { path: bytes(path) })
}

pub(super) fn erase(path: &str, ino: Ino) -> Operation {
    Operation::ChangeHistory(HistoryChange::Erase { path: bytes(path), ino })
}

pub(super) fn attribute(ino: Ino) -> Operation {
    Operation::Getxattr { ino, name: bytes(RETENTION_XATTR) }
}

pub(super) fn open(ino: Ino, mask: u8) -> Operation {
    Operation::Open { ino, mask, truncate: false }
}

pub(super) fn tmpfile(parent: Ino) -> Operation {
    Operation::Tmpfile { parent, mode: 0o666 }
}

pub(super) fn moved(from: (Ino, &str), to: (Ino, &str)) -> Operation {
    rename(from, to, RenameMode::Replace)
}

/// Makes a file of nine bytes, which is opened only for writing.
pub(super) fn written(s: &mut Script, who: Actor, (parent, name): (Ino, &str), mode: u32) -> Ino {
    let name = bytes(name);
    let make = Operation::Create { parent, name, mode, exclusive: true, mask: 2, truncate: false };
    let ino = s.file(who, make);
    s.succeed(who, [write(ino, 0, 9)]);
    ino
}

pub(super) fn grace(s: &mut Script) {
    let [admin, maker, again, other] = [1, 2, 2, 3].map(|client| s.open(client));
    s.refuse(admin, EINVAL, [options("grace", false, GRACE_SECS_MAX + 1)]);
    let top = with_options(s, admin, "grace", false, 10);
    let ino = written(s, maker, (top, "file"), 0o666);
    let made = s.time;
    let [grown, changed, linked, _] =
        ["grown", "changed", "linked", "gone"].map(|it| written(s, maker, (top, it), 0o666));
    let below = s.file(maker, mkdir(top, "below"));
    let drafts = [
        write(ino, 0, 1),
        scatter(ino, 2, 2),
        copy(grown, ino, 1),
        allocate(ino, 1, Allocation::Punch),
        resize(ino, 8),
        moved((top, "file"), (below, "file")),
        unlink(top, "gone", false),
    ];
    s.refuse(other, EPERM, drafts.clone());
    s.succeed(again, drafts);
    s.succeed(maker, [chmod(ino, 0o444), attribute(ino), open(ino, 2), chmod(ino, 0o644)]);
    s.refuse(maker, EPERM, [moved((below, "file"), (ROOT, "out"))]);
    // The change of another client ends it.
    s.succeed(other, [write(grown, 9, 1), chmod(changed, 0o600), link(linked, below, "link")]);
    s.refuse(maker, EPERM, [grown, changed, linked].map(|it| write(it, 0, 1)));
    s.refuse(
        maker,
        EPERM,
        [moved((top, "below"), (top, "new")), moved((below, "file"), (top, "grown"))],
    );
    // A longer one is only for later files.
    let unnamed = s.file(maker, tmpfile(top));
    with_options(s, admin, "grace", false, GRACE_SECS_MAX);
    let later = written(s, maker, (top, "later"), 0o666);
    s.idle(1, made + 10 * SECOND - SECOND / 50 - s.time);
    s.succeed(maker, [write(ino, 0, 1)]);
    s.refuse(maker, EPERM, [write(ino, 0, 1)]);
    s.idle(1, SECOND);
    s.succeed(maker, [write(ino, 8, 1), write(later, 0, 1), link(unnamed, top, "named")]);
    s.refuse(maker, EPERM, [unlink(top, "named", false)]);
    s.adopt(Digest::of(b"backup"), &[]);
    let maker = s.open(2);
    s.refuse(maker, EPERM, [write(later, 0, 1)]);
    s.succeed(maker, [attribute(later), mkdir(top, "new"), rmdir(top, "new")]);
}

pub(super) fn append_only(s: &mut Script) {
    let [admin, maker, again] = [1, 2, 2].map(|client| s.open(client));
    let top = with_options(s, admin, "logs", true, 0);
    let log = written(s, maker, (top, "log"), 0o666);
    s.refuse(maker, EPERM, [create(top, "mapped", 0o666), open(log, 6)]);
    s.succeed(again, [open(log, 2), open(log, 4), write(log, 9, 1)]);
    let far = HOLE_BYTES_MAX + (1 << 20);
    let holes = [
        resize(log, HOLE_BYTES_MAX + 11),
        write(log, far, 1),
        copy(log, log, far),
        allocate(log, far, Allocation::Reserve { keep_size: false }),
    ];
    s.refuse(maker, EPERM, holes);
    let sparse = s.file(maker, tmpfile(top));
    s.succeed(maker, [resize(log, HOLE_BYTES_MAX + 10), resize(sparse, HOLE_BYTES_MAX + 1)]);
    s.refuse(maker, EPERM, [link(sparse, top, "sparse")]);
    s.succeed(maker, [resize(sparse, HOLE_BYTES_MAX), link(sparse, top, "sparse")]);

    // A file without a write bit is finished by a close, a chmod or the end of its session.
    let all @ [closed, changed, left] =
        ["closed", "changed", "left"].map(|it| written(s, maker, (top, it), 0o444));
    s.refuse(again, EPERM, [write(left, 9, 1), open(left, 2)]);
    s.succeed(again, [Operation::Release { inos: vec![left] }]);
    s.succeed(maker, [Operation::Release { inos: vec![closed] }, chmod(changed, 0o644)]);
    s.refuse(maker, EPERM, [closed, changed].map(|it| write(it, 9, 1)));
    s.succeed(maker, [write(left, 9, 1), attribute(left)]);
    s.close(maker);
    s.succeed(again, all.map(attribute));
    s.succeed(admin, [retain("logs", 90, None), attribute(top), options("logs", false, 0)]);
    s.succeed(again, [open(log, 6), write(closed, 9, 1)]);
}

pub(super) fn holds(s: &mut Script) {
    let (admin, maker, other) = (s.open(1), s.open(2), s.open(3));
    let top = with_options(s, admin, "cases", false, 600);
    let case = s.file(maker, mkdir(top, "17"));
    let [ino, draft] = [case, top].map(|parent| written(s, maker, (parent, "f"), 0o666));
    let old = written(s, other, (top, "old"), 0o666);
    s.succeed(maker, [link(ino, top, "link")]);
    let number = snapshot(s, admin, "cases");
    s.refuse(maker, EPERM, [hold("cases")]);
    s.refuse(admin, EINVAL, [hold(""), hold("none")]);
    s.refuse(admin, ENOENT, [hold("cases/18")]);
    s.refuse(admin, ENAMETOOLONG, [hold(&"n/".repeat(2500))]);
    s.refuse(admin, ENODATA, [release("cases/17"), attribute(ROOT)]);
    s.refuse(admin, ENODATA, at(number, [attribute(ino)]));
    s.refuse(admin, ESTALE, [erase("cases/f", ino)]);
    s.refuse(admin, EISDIR, [erase("cases", top)]);
    s.refuse(admin, ENOTEMPTY, [erase("cases/17", case)]);
    s.succeed(admin, [hold("cases/17"), hold("cases/17"), retain("cases", 0, None)]);
    s.refuse(maker, EPERM, [write(ino, 0, 1), unlink(top, "link", false), link(old, case, "in")]);
    s.refuse(admin, EPERM, [erase("cases/link", ino)]);
    s.succeed(admin, [attribute(ino), retain("cases", 60, None), release("cases/17")]);
    // A release gives no grace back, and takes none from what comes later.
    s.refuse(maker, EPERM, [write(ino, 0, 1)]);
    s.succeed(maker, [moved((top, "f"), (case, "draft")), write(draft, 0, 1)]);
    let names =
        [("cases/link", ino), ("cases/17/f", ino), ("cases/17/draft", draft), ("cases/17", case)];
    s.succeed(admin, names.map(|(path, ino)| erase(path, ino)));
    s.succeed(admin, [Operation::AskHistory(HistoryQuestion::Keepers { ino })]);
}

pub(super) fn limits(s: &mut Script) {
    let admin = s.open(1);
    let (top, name) = (with_options(s, admin, "many", false, 0), "n".repeat(250));
    let deep = (0..4).fold(top, |parent, _| s.file(admin, mkdir(parent, &name)));
    // The path is shortened.
    s.succeed(admin, [hold(&format!("many{}", format!("/{name}").repeat(4)))]);
    let paths = |directories| Operation::AskHistory(HistoryQuestion::Paths { directories });
    s.succeed(admin, [Operation::AskHistory(HistoryQuestion::Retention), paths(vec![deep, top])]);
    s.succeed(admin, [paths(vec![ROOT; PATHS_MAX])]);
    s.refuse(admin, EINVAL, [paths(vec![ROOT; PATHS_MAX + 1])]);
    // These also push all out of the log but the snapshot of the last scene.
    let round = [create(top, ROUND, 0o600), hold(&format!("many/{ROUND}"))];
    s.repeat(HOLDS_MAX - 1, &round.map(|it| (admin, it)));
    s.refuse(admin, ERANGE, [hold("many")]);
}
