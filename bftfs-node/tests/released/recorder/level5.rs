//! Scenes that meet rules of level 5 at level 4, and again after the rise.

use bftfs_fs::Errno::{EAGAIN, EEXIST, EINVAL, EIO, ENAMETOOLONG, EOPNOTSUPP};
use bftfs_fs::history::{HistoryQuestion, PATH_BYTES_MAX, PATH_NAMES_MAX};
use bftfs_fs::{Ino, LockClass, LockKind, Operation, ROOT, Response, XattrMode};
use bftfs_proto::Digest;
use bftfs_proto::config::PIPELINE_BATCHES;
use bftfs_proto::message::Answer;

use super::administration::{CONFINED, revoke, set_client};
use super::authors::{append, authors};
use super::closings::{close, expired};
use super::history::{at, remove, snapshot};
use super::reservations::reserve;
use super::retention::retained;
use super::script::{
    Actor, Script, bytes, create, lock_all, mkdir, mkdir_delegated, read, redelegate, setxattr,
    unlink, write,
};
use super::terms::{erase, hold, release, with_options, written};

fn report(s: &mut Script, replicas: usize) {
    for replica in &s.open_replicas()[..replicas] {
        s.succeed(*replica, [Operation::ReportLevel { level: 5 }]);
    }
}

pub(super) fn rise(s: &mut Script) {
    around_5(s, |s, _| report(s, 4));
}

pub(super) fn raise(s: &mut Script) {
    around_5(s, |s, admin| {
        report(s, 3);
        s.succeed(admin, [Operation::RaiseLevel { level: 5 }]);
    });
}

#[track_caller]
fn expect_session(s: &mut Script, who: Actor, is_open: bool) {
    let request = s.request(who, &who.encode(Operation::Null));
    let found = s.batch(vec![request]);
    s.expect(matches!(found, Some(Answer::NoSession)) != is_open, &found);
}

fn exclusive(ino: Ino) -> Operation {
    lock_all(ino, LockClass::Flock, LockKind::Write, 1)
}

/// The operations of level 5 begin to exist, and a client that was revoked loses its lock.
fn around_5(s: &mut Script, rise: fn(&mut Script, Actor)) {
    let [admin, other, revoked, cacher] = [1, 2, 3, 4].map(|client| s.open(client));
    let top = retained(s, admin, "a");
    let ino = s.file(revoked, create(ROOT, "locked", 0o666));
    s.succeed(revoked, [exclusive(ino)]);
    s.succeed(admin, [revoke(3)]);
    expect_session(s, revoked, true);
    s.refuse(other, EAGAIN, [exclusive(ino)]);
    let requests = Operation::AskHistory(HistoryQuestion::RequestsUpTo(5));
    let new = [close("a"), expired(top, 0, 0), requests];
    s.refuse(admin, EOPNOTSUPP, new.clone());
    s.restore();
    s.lease(cacher);
    s.succeed(cacher, [Operation::Getattr { ino }]);

    let recalls = s.says("recall all", |s| rise(s, admin));
    s.expect(recalls, &"no recall");
    expect_session(s, revoked, false);
    s.succeed(other, [exclusive(ino)]);
    s.succeed(admin, new);
}

/// Only the cluster file has the key of client 3.
pub(super) fn revocations(s: &mut Script) {
    let (admin, other) = (s.open(1), s.open(2));
    s.succeed(admin, [set_client(4, Some(104), |_| ())]);
    s.idle(PIPELINE_BATCHES, 1000);
    for (client, key) in [(3, None), (4, Some(104))] {
        let (revoked, second) = (s.open(client), s.open(client));
        let ino = s.file(revoked, create(ROOT, &format!("locked-{client}"), 0o666));
        let top = s.file(second, mkdir_delegated(ROOT, &format!("held-{client}")));
        s.succeed(revoked, [exclusive(ino)]);
        // The second sets no further barrier.
        s.succeed(admin, [revoke(client), revoke(client)]);
        expect_session(s, revoked, false);
        expect_session(s, second, false);
        s.succeed(other, [exclusive(ino), mkdir(top, "free")]);
        s.idle(PIPELINE_BATCHES, 1000);
        s.succeed(admin, [set_client(client, key, |_| ())]);
        s.idle(PIPELINE_BATCHES, 1000);
        let admitted = s.open(client);
        s.succeed(admitted, [Operation::Getattr { ino }]);
    }
}

pub(super) fn long_paths(s: &mut Script) {
    let (admin, name) = (s.open(1), "n".repeat(255));
    let top = retained(s, admin, "a");
    let ino = (0..16).fold(top, |parent, _| s.file(admin, mkdir(parent, &name)));
    let path = format!("a{}", format!("/{name}").repeat(16));
    let find = Operation::AskHistory(HistoryQuestion::Find { path: bytes(&path) });
    let changes = [find, hold(&path), release(&path), erase(&path, ino)];
    s.refuse(admin, ENAMETOOLONG, changes.clone());
    report(s, 4);
    s.succeed(admin, [close(&path)]);
    s.succeed(admin, changes);
    s.succeed(admin, [Operation::AdminLog { after: 0 }]);
    // These lead nowhere, which is found only within the limits.
    let longest = ["n".repeat(PATH_BYTES_MAX), "n".repeat(4096) + &"/".repeat(PATH_NAMES_MAX - 1)];
    s.refuse(admin, EINVAL, longest.each_ref().map(|path| hold(path)));
    s.refuse(admin, ENAMETOOLONG, longest.map(|path| hold(&(path + "/"))));
}

/// The capacity and the use of inodes.
fn inodes(s: &mut Script, who: Actor) -> (u64, u64) {
    match s.call(who, Operation::Statfs) {
        Ok(Response::Statistics(shown)) => (shown.capacity_inodes, shown.used_inodes),
        other => panic!("no statistics: {other:?}"),
    }
}

pub(super) fn balances(s: &mut Script) {
    let [admin, payer, other] = [1, 2, 3].map(|client| s.open(client));
    let (top, outside) = (retained(s, admin, "paid"), s.file(admin, mkdir(ROOT, "outside")));
    for (client, subtree) in [(CONFINED, top), (5, outside)] {
        s.succeed(admin, [set_client(client, None, |rule| rule.subtree = Some(subtree))]);
    }
    let (inside, outside) = (s.open(CONFINED), s.open(5));
    for (client, inodes) in [(Some(2), 10), (Some(CONFINED), 20), (None, 40)] {
        s.succeed(admin, [reserve("paid", client, [9000, inodes, 90_000])]);
    }
    let ino = written(s, inside, (top, "log"), 0o666);
    let clients = [payer, other, inside, outside];
    let before = clients.map(|who| inodes(s, who));
    let (all, used) = before[0];
    s.expect(before == [(all, used); 4], &before);
    report(s, 4);
    let after = clients.map(|who| inodes(s, who));
    s.expect(after == [(all, used + 59), (all, used + 29), (20, 1), (all, used + 69)], &after);

    // A balance that is overdrawn shows no room of any kind.
    snapshot(s, admin, "paid");
    s.succeed(admin, [reserve("paid", Some(CONFINED), [9, 9, 9000])]);
    s.succeed(inside, [append(ino)]);
    let overdrawn = inodes(s, inside);
    s.expect(overdrawn == (9, 9), &overdrawn);
    // When the quota is used up, only the balance that a client can use is free.
    let less = Operation::SetCapacity { bytes: Some(9999), inodes: Some(9), memory_bytes: None };
    s.succeed(admin, [less]);
    let full = inodes(s, other);
    s.expect(full.0 - full.1 == 40, &full);
}

fn memory_left(s: &mut Script, admin: Actor) -> i64 {
    match s.call(admin, Operation::AskHistory(HistoryQuestion::Reservations)) {
        Ok(Response::Reservations(all)) => all[0].left.memory_bytes,
        other => panic!("no reservations: {other:?}"),
    }
}

pub(super) fn counted_runs(s: &mut Script) {
    let (admin, maker) = (s.open(1), s.open(2));
    let top = with_options(s, admin, "logs", false, 600);
    s.succeed(admin, [reserve("logs", Some(2), [1 << 20, 9, 1 << 20])]);
    let ino = written(s, maker, (top, "log"), 0o666);
    let two_runs = [maker.user(7), maker].map(|who| (who, append(ino)));
    let costs = ["before", "after"].map(|name| {
        if name == "after" {
            report(s, 4);
        }
        let number = snapshot(s, admin, name);
        let (seen, left) = (s.call(admin, authors(ino, Some(number), 0)), memory_left(s, admin));
        s.repeat(5, &two_runs);
        let again = s.call(admin, authors(ino, Some(number), 0));
        s.expect(seen.is_ok() && again == seen, &again);
        left - memory_left(s, admin)
    });
    s.expect(costs[1] < costs[0], &costs);

    // A rewrite cannot remove so many runs. Later ones replace those that a snapshot still counts.
    s.repeat(150, &two_runs);
    let number = snapshot(s, admin, "long");
    let last = [authors(ino, Some(number), 300)];
    let seen = s.call(admin, last[0].clone());
    s.succeed(maker, [write(ino, 0, 1)]);
    s.repeat(165, &two_runs);
    let again = s.call(admin, last[0].clone());
    s.expect(matches!(&seen, Ok(Response::Authors(runs)) if runs.len() > 9), &seen);
    s.expect(again == seen, &again);
    s.succeed(maker, [unlink(top, "log", false)]);
    s.succeed(admin, last);
    s.succeed(admin, [remove(&[number])]);
}

/// A salvage at level 4 leaves a file only the last of its attributes, and so raises the level.
pub(super) fn lost_attributes(s: &mut Script) {
    let admin = s.open(1);
    let top = s.file(admin, mkdir(ROOT, "salvaged"));
    let ino = s.file(admin, create(top, "file", 0o666));
    let names = ["security.capability", "user.a", "user.b", "user.c", "user.kept"];
    let set = |name, mode| setxattr(ino, name, &[7; 600], mode);
    let get = |name| Operation::Getxattr { ino, name: bytes(name) };
    s.succeed(admin, names.map(|name| set(name, XattrMode::Set)));
    let number = snapshot(s, admin, "whole");
    let of_level_5 = [Operation::AskHistory(HistoryQuestion::RequestsUpTo(5))];
    s.refuse(admin, EOPNOTSUPP, of_level_5.clone());
    s.adopt(Digest::ZERO, &[0, 1, 2, 3]);
    let admin = s.open(1);
    s.succeed(admin, of_level_5);
    s.refuse(admin, EIO, names[..4].iter().copied().map(get));
    s.refuse(admin, EEXIST, [set("user.a", XattrMode::Create)]);
    let whole = [
        get("user.kept"),
        Operation::Listxattr { ino },
        set("user.a", XattrMode::Replace),
        get("user.a"),
        Operation::Removexattr { ino, name: bytes("user.b") },
        write(ino, 0, 9),
        read(ino, 0, 9),
    ];
    s.succeed(admin, whole);
    s.refuse(admin, EIO, at(number, ["user.a", "user.b", "user.c"].map(get)));
    s.succeed(admin, [redelegate(top)]);
    s.refuse(admin, EIO, [Operation::Records { top, of: None, after: bytes("") }]);
    s.succeed(admin, [s.log(0, &[], &[top])]);
    s.restore();
    s.succeed(admin, [unlink(top, "file", false), remove(&[number]), Operation::Statfs]);
}
