//! Scenes with the authors of retained files.

use bftfs_fs::Errno::{EPERM, ESTALE};
use bftfs_fs::history::{AUTHOR_RUNS_PAGE, HistoryQuestion};
use bftfs_fs::{Allocation, Ino, Operation, Response};

use super::administration::set_client;
use super::history::{remove, snapshot};
use super::retention::retained;
use super::script::{
    Actor, SECOND, Script, allocate, bytes, copy, link, mkdir, resize, scatter, write,
};
use super::terms::{erase, moved, tmpfile, with_options, written};

pub(super) fn authors(ino: Ino, snapshot: Option<u64>, skip: u64) -> Operation {
    Operation::AskHistory(HistoryQuestion::Authors { ino, snapshot, skip })
}

pub(super) fn append(ino: Ino) -> Operation {
    Operation::Write { ino, offset: 0, append: true, data: bytes("line") }
}

#[track_caller]
pub(super) fn expect_runs(s: &mut Script, admin: Actor, ino: Ino, count: usize) {
    let found = s.read(admin, &admin.encode(authors(ino, None, 0)));
    s.expect(matches!(&found, Some(Ok(Response::Authors(runs))) if runs.len() == count), &found);
}

pub(super) fn runs(s: &mut Script) {
    let (admin, one, two) = (s.open(1), s.open(2), s.open(3));
    let top = retained(s, admin, "authors");
    let ino = written(s, one, (top, "log"), 0o666);
    s.idle(1, 60 * SECOND - SECOND / 100);
    for count in [2, 3] {
        s.succeed(one, [append(ino)]);
        expect_runs(s, admin, ino, count);
    }
    let number = snapshot(s, admin, "authors");
    // Another key, user or client begins a run, also for a hole.
    s.succeed(admin, [set_client(2, Some(102), |_| ())]);
    s.succeed(one, [append(ino)]);
    s.succeed(one.user(1000), [copy(ino, ino, 50)]);
    s.succeed(two, [resize(ino, 100)]);
    s.succeed(one, [allocate(ino, 200, Allocation::Reserve { keep_size: false })]);
    expect_runs(s, admin, ino, 7);
    s.succeed(admin, [authors(ino, None, 6), authors(ino, None, 7), authors(top, None, 0)]);
    s.refuse(one, EPERM, [authors(ino, None, 0)]);

    let unnamed = s.file(one, tmpfile(top));
    s.refuse(two, EPERM, [append(unnamed)]);
    s.succeed(one, [append(unnamed), link(unnamed, top, "named")]);
    expect_runs(s, admin, unnamed, 1);

    s.repeat(AUTHOR_RUNS_PAGE / 2, &[two, two.user(7)].map(|who| (who, append(ino))));
    expect_runs(s, admin, ino, AUTHOR_RUNS_PAGE);
    s.succeed(admin, [erase("authors/log", ino), authors(ino, Some(number), 0), remove(&[number])]);
    s.refuse(admin, ESTALE, [authors(ino, Some(number), 0)]);
}

pub(super) fn grace(s: &mut Script) {
    let (admin, maker) = (s.open(1), s.open(2));
    let top = with_options(s, admin, "drafts", false, 600);
    let below = s.file(maker, mkdir(top, "below"));
    let ino = written(s, maker, (below, "file"), 0o666);
    let number = snapshot(s, admin, "drafts");
    // More runs than one operation removes.
    s.repeat(150, &[maker, maker.user(7)].map(|who| (who, append(ino))));
    for change in [
        write(ino, 5, 2000),
        scatter(ino, 1, 1),
        copy(ino, ino, 9),
        allocate(ino, 0, Allocation::Punch),
        resize(ino, 9),
        link(ino, top, "link"),
        moved((below, "file"), (below, "new")),
        moved((top, "below"), (top, "new")),
    ] {
        s.succeed(maker, [append(ino), change]);
        expect_runs(s, admin, ino, 1);
    }
    s.succeed(admin, [authors(ino, Some(number), 0), authors(below, None, 0)]);
}
