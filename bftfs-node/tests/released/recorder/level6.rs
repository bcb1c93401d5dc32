//! Scenes that meet rules of level 6 at level 5, and again after the rise.

use bftfs_fs::Errno::{
    EACCES, EBUSY, EINVAL, EIO, EISDIR, ENOENT, ENOSPC, EOPNOTSUPP, EPERM, ESTALE,
};
use bftfs_fs::history::{HistoryChange, HistoryQuestion};
use bftfs_fs::internals::marked_file;
use bftfs_fs::{Allocation, Ino, Lane, LockClass, LockKind, Operation, ROOT, Response, Time};
use bftfs_proto::config::PIPELINE_BATCHES;
use bftfs_proto::message::Answer;
use bftfs_proto::types::SessionId;
use bytes::Bytes;

use super::administration::{revoke, set_client};
use super::history::{at, snapshot};
use super::script::{
    Actor, SECOND, Script, bytes, copy, create, link, lock_all, mkdir, mkdir_delegated, read,
    resize, scatter, unlink, write,
};
use super::terms::{attribute, hold, with_options};

pub(super) fn rise(s: &mut Script) {
    for replica in s.open_replicas() {
        s.succeed(replica, [Operation::ReportLevel { level: 6 }]);
    }
}

fn lane_log(s: &Script, lane: Lane, first: u64, call: Bytes) -> Operation {
    let Operation::Log { first, entries, returned, data } = s.log(first, &[call], &[]) else {
        unreachable!("it is a log");
    };
    Operation::LaneLog { lane, first, entries, returned, data }
}

/// Each lane counts its own entries, and executes none twice.
pub(super) fn lanes(s: &mut Script) {
    let holder = s.open(2);
    let top = s.file(holder, mkdir_delegated(ROOT, "held"));
    let [one, two, three] = ["one", "two", "three"].map(|name| holder.encode(mkdir(top, name)));
    s.refuse(holder, EOPNOTSUPP, [lane_log(s, Lane::Express, 0, one.clone())]);
    s.replay(holder, 0, &[one]);
    rise(s);
    for (lane, first, call) in [(Lane::Express, 0, two), (Lane::Main, 1, three)] {
        let log = lane_log(s, lane, first, call);
        for found in [s.call(holder, log.clone()), s.call(holder, log)] {
            let is_once = matches!(
                found,
                Ok(Response::LaneReplayed { executed, refused: 0, .. }) if executed == first + 1
            );
            s.expect(is_once, &found);
        }
    }
}

/// Others wait for a new file until the log that returns it.
pub(super) fn new_files(s: &mut Script) {
    let (holder, other) = (s.open(2), s.open(2));
    let (name, exclusive, truncate) = (bytes("new"), true, false);
    let make = Operation::CreateDelegated {
        parent: ROOT,
        name,
        mode: 0o644,
        exclusive,
        mask: 2,
        truncate,
    };
    s.refuse(holder, EOPNOTSUPP, [make.clone()]);
    rise(s);
    let Ok(Response::DelegatedFile(grant)) = s.call(holder, make) else { panic!("no delegation") };
    let (ino, marked) = (grant.attributes.ino, marked_file(grant.attributes.ino));
    s.refuse(other, EBUSY, [read(ino, 0, 9)]);
    s.succeed(holder, [s.log(0, &[holder.encode(write(marked, 0, 9))], &[marked])]);
    let found = s.call(other, Operation::Getattr { ino });
    s.expect(matches!(found, Ok(Response::Attributes(it)) if it.size == 9), &found);
}

pub(super) fn ctime(s: &mut Script, who: Actor, ino: Ino) -> Time {
    match s.call(who, Operation::Getattr { ino }) {
        Ok(Response::Attributes(attributes)) => attributes.ctime,
        other => panic!("no attributes: {other:?}"),
    }
}

pub(super) fn conditions(s: &mut Script) {
    let who = s.open(2);
    let ino = s.file(who, create(ROOT, "file", 0o666));
    let since = ctime(s, who, ino);
    let unless_changed =
        |operation| [Operation::IfUnchanged { since, data: who.encode(operation) }];
    s.refuse(who, EOPNOTSUPP, unless_changed(write(ino, 0, 9)));
    rise(s);
    s.refuse(who, EINVAL, unless_changed(mkdir(ROOT, "other")));
    s.succeed(who, unless_changed(write(ino, 0, 9)));
    s.refuse(who, ESTALE, unless_changed(write(ino, 9, 9)));
}

/// Only a session that expires after the rise has a record.
pub(super) fn expired_sessions(s: &mut Script) {
    for (name, has_record) in [("before", false), ("after", true)] {
        if has_record {
            rise(s);
        }
        let who = s.open(2);
        s.succeed(who, [mkdir(ROOT, name)]);
        s.idle(95, SECOND);
        let answer = s.fast_read(who, &Bytes::new());
        s.expect(matches!(answer, Some(Answer::Result(_))) == has_record, &answer);
    }
}

/// The locks of a session that has expired come back, unless its client was revoked meanwhile.
pub(super) fn expired_locks(s: &mut Script) {
    rise(s);
    for (name, is_revoked) in [("kept", false), ("void", true)] {
        let who = s.open(2);
        let ino = s.file(who, create(ROOT, name, 0o666));
        s.succeed(who, [lock_all(ino, LockClass::Flock, LockKind::Write, 1)]);
        s.idle(95, SECOND);
        if is_revoked {
            let admin = s.open(1);
            s.succeed(admin, [revoke(2), set_client(2, Some(102), |_| {})]);
            s.idle(PIPELINE_BATCHES, SECOND);
        }
        let (sessions, back) = (vec![SessionId(who.session)], s.open(2));
        let found = s.call(back, Operation::ReclaimLocks { ino, sessions, is_custody: false });
        s.expect(found == Ok(Response::Locked { any: !is_revoked }), &found);
    }
}

/// Plays a part at level 5, and with `true` after the rise.
fn before_and_after(s: &mut Script, part: impl Fn(&mut Script, Actor, &str, bool)) {
    let who = s.open(2);
    part(s, who, "before", false);
    rise(s);
    part(s, who, "after", true);
}

pub(super) fn truncations(s: &mut Script) {
    before_and_after(s, |s, who, name, has_risen| {
        for blocks_apart in [1, 3] {
            let ino = s.file(who, create(ROOT, &format!("{name}{blocks_apart}"), 0o666));
            let (apart, size) = (blocks_apart << 15, u64::from(blocks_apart) * (600 << 15));
            s.succeed(who, [resize(ino, size), scatter(ino, 600, apart)]);
            let found = s.call(who, resize(ino, size / 2 + 1));
            let is_shorter = matches!(found, Ok(Response::Attributes(it)) if it.size < size);
            s.expect(is_shorter == has_risen, &found);
            s.succeed(who, [resize(ino, size / 2 + 1)]);
        }
    });
}

pub(super) fn allocations(s: &mut Script) {
    before_and_after(s, |s, who, name, has_risen| {
        let ino = s.file(who, create(ROOT, name, 0o666));
        let allocate = |offset, length, how| Operation::Allocate { ino, offset, length, how };
        let (reserve, zero) =
            (Allocation::Reserve { keep_size: false }, Allocation::Zero { keep_size: false });
        s.succeed(who, [write(ino, 40_000, 9), allocate(7, 70_000, reserve)]);
        s.succeed(who, [allocate(40_005, 70_000, zero), read(ino, 39_990, 30)]);
        let hole = s.file(who, create(ROOT, &format!("hole {name}"), 0o666));
        s.succeed(who, [resize(hole, 1 << 16), copy(hole, ino, 110_000)]);
        s.refuse(who, ENOSPC, [allocate(0, 1 << 60, reserve)]);
        let found = s.call(who, allocate(0, 1 << 20, Allocation::Reserve { keep_size: true }));
        s.expect((found == Err(EOPNOTSUPP)) == has_risen, &found);
        let found = s.call(who, allocate(0, 5 << 18, reserve));
        s.expect(matches!(found, Ok(Response::Reached(_))) == has_risen, &found);
    });
}

pub(super) fn open_rights(s: &mut Script) {
    before_and_after(s, |s, who, name, has_risen| {
        let ino = s.file(who, create(ROOT, name, 0o4700));
        let uses = [write(ino, 0, 9), read(ino, 0, 9)];
        if has_risen {
            s.succeed(who.user(7), uses);
        } else {
            s.refuse(who.user(7), EACCES, uses);
        }
        s.refuse(who.user(7), EACCES, [resize(ino, 0)]);
    });
}

/// A tree with a removed, a large, a linked, a held and a later file.
pub(super) fn erasure(s: &mut Script) {
    let (admin, who) = (s.open(1), s.open(2));
    let top = with_options(s, admin, "cases", false, 3600);
    let case = s.file(who, mkdir(top, "17"));
    let [removed, kept, large, linked, held] = ["removed", "kept", "large", "linked", "held"]
        .map(|name| s.file(who, create(case, name, 0o666)));
    s.succeed(who, [removed, kept, linked, held].map(|ino| write(ino, 0, 9)));
    s.succeed(who, [resize(large, 600 << 15), scatter(large, 600, 1 << 15)]);
    let number = snapshot(s, admin, "before");
    s.succeed(who, [unlink(case, "removed", false), link(linked, top, "twin")]);
    s.succeed(who, [unlink(case, "kept", true), read(kept, 0, 9)]);
    s.succeed(admin, [hold("cases/17/held")]);
    let asked = ctime(s, who, linked);
    let later = s.file(who, create(case, "later", 0o666));
    let erase = |path| {
        [Operation::ChangeHistory(HistoryChange::EraseAll {
            path: bytes(path),
            asked,
            is_forced: false,
        })]
    };
    let (after, known, files) = ((case, 0), bytes("held"), vec![removed, large, linked, later]);
    let questions = [
        HistoryQuestion::Names { after, last: case, until: None, with_live: true, known },
        HistoryQuestion::Erasure { files },
    ]
    .map(Operation::AskHistory);
    s.refuse(admin, EOPNOTSUPP, erase("cases/17").into_iter().chain(questions.clone()));
    rise(s);
    s.refuse(admin, EISDIR, erase("cases"));
    s.refuse(admin, ENOENT, erase("cases/18"));
    s.refuse(admin, EPERM, erase("cases/17/held"));
    s.succeed(admin, erase("cases/17").into_iter().chain(questions.clone()));
    s.refuse(who, EIO, at(number, [removed, large].map(|ino| read(ino, 0, 9))));
    s.refuse(who, ESTALE, [read(kept, 0, 9)]);
    s.succeed(who, [read(later, 0, 9)]);
    s.succeed(who, at(number, [read(linked, 0, 9), read(held, 0, 9), attribute(large)]));
    for replica in s.open_replicas() {
        s.succeed(replica, [Operation::ReportHistory { is_disk_short: false }]);
    }
    s.succeed(admin, questions.into_iter().chain([Operation::AdminLog { after: 0 }]));
}
