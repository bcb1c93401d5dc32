//! Where the delegation of a new file meets other mechanisms.

use bftfs_fs::history::{Balance, HistoryChange, RETENTION_XATTR, reservations};
use bftfs_fs::internals::{DELEGATIONS_MAX, UNSENT_BYTES_MAX};
use bftfs_fs::{
    Errno, Ino, Lane, Logged, Operation, Outcome, ROOT, Response, WRITE_BYTES_MAX, check,
};
use bftfs_proto::config::CLIENT_SESSIONS_MAX;
use bftfs_proto::types::{ClientId, SessionId, Wall};

use crate::rig::calls::{self, DONE, File, as_root, attributes, plain};
use crate::rig::{Rig, SECOND, kind};

use super::forgeries::logged;
use super::retained::{reserve, writer};
use super::{
    LOGS, change_history, chmod, create_with, data, directory, finish, mounts, ordered_since, put,
    retain,
};

const ROGUE: SessionId = SessionId(700);

/// An operation of a Byzantine client. Each has its own certificate, and all the sessions it may.
fn as_rogue(rig: &mut Rig, session: SessionId, operation: Operation) -> Outcome {
    let client = 100 + (session.0 - ROGUE.0) / CLIENT_SESSIONS_MAX as u64;
    (rig.host.client, rig.host.session) = (ClientId(client.try_into().unwrap()), session);
    rig.host.order(operation)
}

fn rogue_file(rig: &mut Rig, session: SessionId, parent: Ino, name: String) -> Ino {
    let (name, mode, exclusive, mask, truncate) = (name.into(), 0o644, true, 2, false);
    let create = Operation::CreateDelegated { parent, name, mode, exclusive, mask, truncate };
    let outcome = as_rogue(rig, session, create);
    let Ok(Response::DelegatedFile(grant)) = outcome else { panic!("{outcome:?}") };
    grant.attributes.ino
}

/// Sends these changes in one log. Returns how many were accepted.
fn rogue_log(rig: &mut Rig, changes: Vec<Operation>) -> u64 {
    let mut send = |first, entries, data| {
        let log = Operation::LaneLog { lane: Lane::Main, first, entries, returned: vec![], data };
        let Ok(Response::LaneReplayed { executed, refused, .. }) = as_rogue(rig, ROGUE, log) else {
            panic!()
        };
        executed - u64::from(refused)
    };
    let calls: Vec<_> = changes.into_iter().map(logged).collect();
    let entry = |it: &bytes::Bytes| Logged { time: Wall(0), bytes: it.len().try_into().unwrap() };
    let first = send(0, vec![], "".into());
    send(first, calls.iter().map(entry).collect(), calls.concat().into()) - first
}

fn retention(rig: &mut Rig, ino: Ino) -> String {
    let question = Operation::Getxattr { ino, name: RETENTION_XATTR.into() };
    String::from_utf8(data(rig.outside(question))).unwrap()
}

/// The first mount keeps a new file open, and has asked for its directory. Returns that request.
fn asking_for_the_directory() -> (Rig, File, usize) {
    let mut rig = mounts();
    let home = directory(&mut rig);
    let file = rig.create(0, home, "kept");
    rig.hold(kind!(RedelegateRanges));
    for name in ["f", "g", "h", "i"] {
        let other = rig.create(0, home, name);
        rig.close(other);
    }
    let [request] = rig.held();
    (rig, file, request)
}

#[test]
fn the_log_of_a_revoked_file_is_not_accepted_under_a_later_grant_of_its_directory() {
    let (mut rig, file, request) = asking_for_the_directory();
    put(&mut rig, file, &[(0, "mine")]);
    // The mount is cut off, with its request on the way.
    rig.reclaim(file.ino);
    rig.outside(calls::write(file.ino, 0, "theirs")).unwrap();
    rig.execute(request);
    rig.hold(LOGS);
    let close = rig.start(0, file.flush(1));
    rig.resume();
    rig.pass(SECOND);
    let (closed, found) = (rig.outcome(close), finish(&mut rig, 1, read(file.ino)));
    assert_eq!((closed, String::from_utf8(data(found)).unwrap()), (calls::EIO, "theirs".into()));
}

fn read(ino: Ino) -> bftfs_file_client::FileCall {
    plain(Operation::Read { ino, offset: 0, length: 99, touch: bftfs_fs::Touch::Never })
}

#[test]
fn a_directory_that_is_granted_around_a_revoked_file_is_returned_once() {
    let (mut rig, file, request) = asking_for_the_directory();
    rig.reclaim(file.ino);
    rig.hold(LOGS);
    let before = rig.sent(LOGS);
    rig.deliver(request);
    (0..50).for_each(|_| rig.round_trip());
    assert!(rig.sent(LOGS) - before < 5, "{} logs", rig.sent(LOGS) - before);
}

#[test]
fn another_holder_cannot_spend_the_room_of_acknowledged_writes() {
    let mut rig = mounts();
    let audit = retain(&mut rig, false, 0);
    assert_eq!(change_history(&mut rig, reserve(2 * UNSENT_BYTES_MAX + 10_000)), DONE);
    let file = create_with(&mut rig, audit, "f", 0o644);
    put(&mut rig, file, &[(0, "abc")]);
    let ino = rogue_file(&mut rig, ROGUE, audit, "rogue".into());
    rig.host.checked = false;
    let data = bytes::Bytes::from(vec![1; WRITE_BYTES_MAX]);
    let append = || vec![Operation::Write { ino, offset: 0, append: true, data: data.clone() }];
    while reservations(&rig.host.tree)[0].left.bytes >= 0 && rogue_log(&mut rig, append()) == 1 {
        rig.nudge();
    }
    let closed = finish(&mut rig, 0, file.flush(1));
    assert_eq!((closed, rig.contents(file.ino)), (DONE, "abc".into()));
}

#[test]
fn the_copies_in_one_log_do_not_overdraw_a_reservation() {
    let mut rig = mounts();
    let audit = retain(&mut rig, false, 0);
    assert_eq!(change_history(&mut rig, reserve(UNSENT_BYTES_MAX + (2 << 20))), DONE);
    let ino = rogue_file(&mut rig, ROGUE, audit, "f".into());
    rig.host.checked = false;
    let first = Operation::Write { ino, offset: 0, append: true, data: vec![1; 1 << 20].into() };
    assert_eq!(rogue_log(&mut rig, vec![first]), 1);
    let copy = |number: u64| {
        let (target, target_offset, touch) = (ino, number << 20, bftfs_fs::Touch::Never);
        Operation::Copy { ino, offset: 0, target, target_offset, length: 1 << 20, touch }
    };
    let accepted = rogue_log(&mut rig, (1..100).map(copy).collect());
    let left = reservations(&rig.host.tree)[0].left.bytes;
    assert!(accepted >= 60 && left >= 0, "{accepted} copies leave {left} bytes");
}

#[test]
fn a_mount_that_fills_its_reservation_loses_no_write() {
    let mut rig = mounts();
    let audit = retain(&mut rig, false, 0);
    assert_eq!(change_history(&mut rig, reserve(UNSENT_BYTES_MAX + (2 << 20))), DONE);
    let file = create_with(&mut rig, audit, "f", 0o644);
    rig.host.checked = false;
    rig.hold(LOGS);
    let mut size = 0;
    let refusal = loop {
        match finish(&mut rig, 0, super::write(file, size, vec![1; 512 << 10])) {
            Ok(_) => size += 512 << 10,
            Err(errno) => break errno,
        }
    };
    assert_eq!((refusal, finish(&mut rig, 0, file.flush(1))), (Errno::ENOSPC, DONE));
    assert_eq!(attributes(rig.outside(Operation::Getattr { ino: file.ino })).size, size);
    assert!(size >= UNSENT_BYTES_MAX, "{size}");
}

#[test]
fn a_reservation_does_not_pay_for_delegations_that_have_ended() {
    let spent = [true, false].map(|is_delegated| {
        let mut rig = mounts();
        let audit = retain(&mut rig, false, 0);
        let balance = Some(Balance { bytes: 1 << 30, inodes: 999, memory_bytes: 1 << 20 });
        let change = HistoryChange::Reserve { name: "audit".into(), client: None, balance };
        assert_eq!(change_history(&mut rig, change), DONE);
        let before = rig.host.tree.memory();
        for name in (0..100).map(|it| it.to_string()) {
            if is_delegated {
                let file = rig.create(0, audit, &name);
                rig.close(file);
            } else {
                rig.outside(calls::create(audit, &name)).unwrap();
            }
        }
        let charged = (1 << 20) - reservations(&rig.host.tree)[0].left.memory_bytes;
        (charged, rig.host.tree.memory() - before)
    });
    assert!(spent[0].0 <= spent[1].0 + 1000, "charged and taken, with and without: {spent:?}");
}

#[test]
fn a_file_that_is_closed_after_the_end_of_its_session_is_frozen() {
    let (mut rig, _, file) = writer(true, 0, 0o444);
    assert_eq!(rig.call(0, file.sync()), DONE);
    rig.expire_session(0);
    assert_eq!(rig.call(0, file.flush(1)), DONE);
    rig.close(file);
    rig.pass(3600 * SECOND);
    let (shown, since) = (retention(&mut rig, file.ino), Wall(rig.wall()).into());
    let data = as_root(calls::write(file.ino, 3, "X")).encode();
    let extended = rig.outside(Operation::IfUnchanged { since, data }).err();
    assert_eq!((shown.ends_with(" frozen"), extended), (true, Some(Errno::EPERM)), "{shown}");
}

#[test]
fn a_file_without_write_bits_needs_no_release_unless_it_is_append_only() {
    let mut rig = mounts();
    let audit = retain(&mut rig, false, 0);
    let (before, file) = (rig.requests.len(), create_with(&mut rig, audit, "f", 0o444));
    put(&mut rig, file, &[(0, "abc")]);
    assert_eq!(rig.call(0, file.flush(1)), DONE);
    rig.close(file);
    assert_eq!(ordered_since(&rig, before), ["create", "log"]);
}

/// So many sessions hold all the files that they can in a directory.
fn hoard(rig: &mut Rig, parent: Ino, sessions: usize) {
    rig.host.checked = false;
    for session in (ROGUE.0..).take(sessions) {
        for number in 0..DELEGATIONS_MAX {
            rogue_file(rig, SessionId(session), parent, format!("{session}.{number}"));
        }
    }
}

/// The harness checks the steps.
#[test]
fn a_snapshot_stays_within_its_steps_beside_the_files_of_16_clients() {
    let mut rig = mounts();
    let raise = Operation::SetCapacity { bytes: None, inodes: Some(1 << 24), memory_bytes: None };
    rig.administer(raise).unwrap();
    hoard(&mut rig, ROOT, 16 * CLIENT_SESSIONS_MAX);
    let take = HistoryChange::Take { name: "s".into(), keep_secs: 60 };
    assert_eq!(change_history(&mut rig, take), Err(Errno::EBUSY));
}

#[test]
fn a_log_that_names_an_orphan_beside_its_file_does_no_harm() {
    let mut rig = mounts();
    let audit = retain(&mut rig, false, 60);
    let ino = rogue_file(&mut rig, ROGUE, audit, "f".into());
    let orphan = attributes(as_rogue(&mut rig, ROGUE, calls::create(audit, "g"))).ino;
    as_rogue(&mut rig, ROGUE, calls::write(orphan, 0, "abc")).unwrap();
    let unlink = Operation::Unlink { parent: audit, name: "g".into(), keep: true };
    as_rogue(&mut rig, ROGUE, unlink).unwrap();
    let inos = vec![ino, orphan];
    rogue_log(&mut rig, vec![Operation::Hold { inos: inos.clone() }, Operation::Release { inos }]);
    rig.outside(calls::create(ROOT, "sweeps")).unwrap();
}

#[test]
fn a_restore_ends_the_delegation_and_the_right_to_complete_its_file() {
    let (mut rig, _, file) = writer(true, 60, 0o444);
    assert_eq!(rig.call(0, file.sync()), DONE);
    let time = Wall(rig.wall());
    rig.host.service.clone().begin_restored(&mut rig.host.tree, time);
    assert_eq!(check(&rig.host.tree), []);
    assert!(retention(&mut rig, file.ino).ends_with(" frozen"));
    let data = as_root(calls::write(file.ino, 3, "X")).encode();
    let again = Operation::IfUnchanged { since: Wall(u64::MAX / 2).into(), data };
    assert_eq!(rig.outside(again), Err(Errno::EPERM));
}

#[test]
fn no_log_rewrites_a_file_after_a_hold_or_a_closing() {
    let changes = [
        HistoryChange::Hold { path: "audit/f".into() },
        HistoryChange::Hold { path: "audit".into() },
        HistoryChange::Close { path: "audit/f".into() },
        HistoryChange::Close { path: "audit".into() },
    ];
    let attacks: [fn(Ino) -> Operation; 4] = [
        |ino| calls::write(ino, 0, "X"),
        |ino| calls::truncate(ino, 0),
        |ino| Operation::Allocate { ino, offset: 0, length: 2, how: bftfs_fs::Allocation::Punch },
        |ino| {
            let (target, touch) = (ino, bftfs_fs::Touch::Never);
            Operation::Copy { ino, offset: 2, target, target_offset: 0, length: 1, touch }
        },
    ];
    for (change, attack) in changes.iter().flat_map(|it| attacks.map(|attack| (it, attack))) {
        let mut rig = mounts();
        let audit = retain(&mut rig, false, 60);
        let ino = rogue_file(&mut rig, ROGUE, audit, "f".into());
        assert_eq!(rogue_log(&mut rig, vec![calls::write(ino, 0, "abc")]), 1);
        assert_eq!(change_history(&mut rig, change.clone()), DONE);
        assert_eq!(rogue_log(&mut rig, vec![attack(ino)]), 0, "{change:?} {:?}", attack(ino));
        assert_eq!(rig.contents(ino), "abc");
    }
}

#[test]
fn an_erasure_reaches_a_snapshot_that_has_a_part_of_the_file() {
    let (mut rig, audit, file) = writer(false, 0, 0o644);
    assert_eq!(rig.call(0, file.sync()), DONE);
    let take = HistoryChange::Take { name: "s".into(), keep_secs: 60 };
    assert_eq!(change_history(&mut rig, take.clone()), Err(Errno::EBUSY));
    assert_eq!(change_history(&mut rig, take), DONE);
    let later = create_with(&mut rig, audit, "later", 0o644);
    put(&mut rig, later, &[(0, "x")]);
    let asked = Wall(rig.wall()).into();
    let erase = HistoryChange::EraseAll { path: "audit/f".into(), asked, is_forced: false };
    assert_eq!(change_history(&mut rig, erase.clone()), Err(Errno::EBUSY));
    assert_eq!(change_history(&mut rig, erase), DONE);
    let snapshots = rig.outside(Operation::Snapshots { ino: ROOT, name: None });
    let Ok(Response::Snapshots(snapshots)) = snapshots else { panic!() };
    let touch = bftfs_fs::Touch::Never;
    let read = Operation::Read { ino: file.ino, offset: 0, length: 9, touch };
    assert_eq!(rig.outside(read.at(snapshots[0].0).unwrap()), calls::EIO);
    assert_eq!((rig.call(0, later.flush(1)), rig.contents(later.ino)), (DONE, "x".into()));
}

#[test]
fn a_sealed_file_neither_thaws_nor_grows_through_a_log() {
    let mut rig = mounts();
    let audit = retain(&mut rig, true, 60);
    let ino = rogue_file(&mut rig, ROGUE, audit, "f".into());
    assert_eq!(rogue_log(&mut rig, vec![calls::write(ino, 0, "abc")]), 1);
    let inode = bftfs_fs::internals::layout::inode_key(ino);
    let inode: bftfs_fs::internals::Inode =
        bftfs_fs::internals::layout::load(&rig.host.tree, &inode).unwrap();
    let (name, mode) = (RETENTION_XATTR.into(), bftfs_fs::XattrMode::Set);
    let value = bftfs_fs::history::seal_value(inode.attributes(ino).ctime).into();
    let seal = Operation::Setxattr { ino, name, value, mode };
    assert_eq!(rogue_log(&mut rig, vec![seal, chmod(ino, 0o644), calls::write(ino, 3, "X")]), 2);
    let data = as_root(calls::write(ino, 3, "X")).encode();
    let again = Operation::IfUnchanged { since: Wall(u64::MAX / 2).into(), data };
    assert_eq!(as_rogue(&mut rig, SessionId(701), again), Err(Errno::EPERM));
}
