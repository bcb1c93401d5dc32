//! New files below retained directories.

use bftfs_fs::history::{Balance, HistoryChange, RETENTION_XATTR, reservations, seal_value};
use bftfs_fs::internals::UNSENT_BYTES_MAX;
use bftfs_fs::{Errno, Ino, Operation, XattrMode};
use bftfs_proto::types::Wall;

use crate::rig::calls::{DONE, EIO, File, attributes, plain, stat, truncate};
use crate::rig::{MILLI, Rig, SECOND};

use super::{
    LOGS, change_history, chmod, create_with, data, finish, initialize, mounts, ordered_since, put,
    retain, terms, write,
};

/// The first mount has made `audit/f`, and has not sent "abc".
pub(super) fn writer(is_append_only: bool, grace_secs: u64, mode: u32) -> (Rig, Ino, File) {
    let mut rig = mounts();
    let audit = retain(&mut rig, is_append_only, grace_secs);
    let file = create_with(&mut rig, audit, "f", mode);
    put(&mut rig, file, &[(0, "abc")]);
    (rig, audit, file)
}

fn retention(rig: &mut Rig, ino: Ino) -> String {
    let question = plain(Operation::Getxattr { ino, name: RETENTION_XATTR.into() });
    String::from_utf8(data(finish(rig, 0, question))).unwrap()
}

pub(super) fn reserve(bytes: u64) -> HistoryChange {
    let balance = Balance { bytes: bytes.cast_signed(), inodes: 9, memory_bytes: 1 << 20 };
    HistoryChange::Reserve { name: "audit".into(), client: None, balance: Some(balance) }
}

#[test]
fn what_retention_refuses_fails_in_its_own_call() {
    let attempts: [fn(&mut Rig, File) -> bftfs_fs::Outcome; 4] = [
        |rig, file| rig.call(0, write(file, 2, "X")),
        |rig, file| rig.call(0, file.change([truncate(file.ino, 1)])),
        |rig, file| rig.call(0, write(file, 2 << 30, "X")),
        |rig, file| {
            rig.call(0, initialize(file, chmod(file.ino, 0o444)))?;
            rig.call(0, write(file, 3, "X"))
        },
    ];
    for (index, attempt) in attempts.into_iter().enumerate() {
        let (mut rig, _, file) = writer(true, 0, 0o644);
        assert_eq!(attempt(&mut rig, file), Err(Errno::EPERM), "{index}");
        assert_eq!((rig.call(0, file.flush(1)), rig.contents(file.ino)), (DONE, "abc".into()));
    }
}

#[test]
fn the_maker_can_rewrite_its_file_within_the_grace() {
    let (mut rig, _, file) = writer(false, 60, 0o644);
    rig.call(0, write(file, 1, "B")).unwrap();
    assert_eq!(rig.contents(file.ino), "aBc");
}

#[test]
fn an_append_waits_and_takes_one_request() {
    let (mut rig, _, file) = writer(true, 0, 0o644);
    let append = Operation::Write { ino: file.ino, offset: 0, append: true, data: "d".into() };
    let before = rig.requests.len();
    rig.hold(LOGS);
    let ticket = rig.start(0, file.change([append.clone()]));
    assert_eq!(rig.result(ticket), None);
    rig.resume();
    rig.call(0, file.change([append])).unwrap();
    assert_eq!(ordered_since(&rig, before), ["log", "write"]);
    assert_eq!(rig.contents(file.ino), "abcdd");
}

#[test]
fn a_file_that_was_idle_for_a_second_writes_through() {
    let (mut rig, _, file) = writer(false, 0, 0o644);
    rig.pass(SECOND - MILLI);
    put(&mut rig, file, &[(3, "d")]);
    rig.pass(SECOND + MILLI);
    rig.call(0, write(file, 4, "e")).unwrap();
    assert_eq!(rig.contents(file.ino), "abcde");
}

#[test]
fn a_file_whose_writer_waits_for_a_slow_link_is_not_idle() {
    let (mut rig, _, file) = writer(false, 0, 0o644);
    rig.hold(LOGS);
    let ticket = rig.start(0, write(file, 3, vec![1; 100_000]));
    for _ in 0..2 {
        rig.pass(3 * SECOND);
        assert_eq!(rig.result(ticket), None);
        rig.round_trip();
    }
    rig.pass(SECOND - MILLI);
    put(&mut rig, file, &[(100_003, "a")]);
}

#[test]
fn a_hold_and_a_closing_take_effect_at_once_and_recall_the_file() {
    let changes = [
        HistoryChange::Hold { path: "audit/f".into() },
        HistoryChange::Hold { path: "audit".into() },
        HistoryChange::Close { path: "audit/f".into() },
    ];
    for change in changes {
        let (mut rig, _, file) = writer(false, 60, 0o644);
        assert_eq!(change_history(&mut rig, change), DONE);
        assert_eq!(rig.contents(file.ino), "abc");
        assert_eq!(rig.call(0, write(file, 0, "X")), Err(Errno::EPERM));
    }
}

#[test]
fn new_terms_a_reservation_and_an_erasure_wait_for_the_file() {
    let changes: [fn(&Rig, Ino) -> HistoryChange; 4] = [
        |_, _| terms(true, 0),
        |_, _| reserve(1),
        |_, ino| HistoryChange::Erase { path: "audit/f".into(), ino },
        |rig, _| {
            let asked = Wall(rig.wall()).into();
            HistoryChange::EraseAll { path: "audit/f".into(), asked, is_forced: true }
        },
    ];
    for (index, change) in changes.into_iter().enumerate() {
        let (mut rig, _, file) = writer(false, 0, 0o444);
        let change = change(&rig, file.ino);
        assert_eq!(change_history(&mut rig, change.clone()), Err(Errno::EBUSY), "{index}");
        assert_eq!(rig.contents(file.ino), "abc");
        assert_eq!(change_history(&mut rig, change), DONE, "{index}");
        assert_eq!((rig.call(0, file.flush(1)), rig.mounts[0].lost), (DONE, 0));
    }
}

#[test]
fn the_holder_can_seal_the_file_as_it_has_seen_it() {
    let (mut rig, _, file) = writer(false, 60, 0o644);
    let (ino, ctime) = (file.ino, attributes(rig.call(0, stat(file.ino))).ctime);
    let (name, value, mode) = (RETENTION_XATTR.into(), seal_value(ctime).into(), XattrMode::Set);
    assert_eq!(rig.call(0, initialize(file, Operation::Setxattr { ino, name, value, mode })), DONE);
    assert!(retention(&mut rig, ino).ends_with(" frozen"));
    assert_eq!(rig.contents(ino), "abc");
}

#[test]
fn the_last_close_finishes_a_file_without_write_bits() {
    for is_flushed in [true, false] {
        let (mut rig, _, file) = writer(true, 0, 0o444);
        if is_flushed {
            assert_eq!(rig.call(0, file.flush(1)), DONE);
        }
        rig.close(file);
        assert!(retention(&mut rig, file.ino).ends_with(" frozen"));
        assert_eq!(rig.contents(file.ino), "abc");
    }
}

#[test]
fn writes_complete_a_file_that_only_the_end_of_their_session_froze() {
    for is_revoked_before in [false, true] {
        let (mut rig, _, file) = writer(true, 0, 0o444);
        if is_revoked_before {
            rig.reclaim(file.ino);
        }
        rig.expire_session(0);
        rig.call(0, write(file, 3, "d")).unwrap();
        assert_eq!((rig.call(0, file.flush(1)), rig.contents(file.ino)), (DONE, "abcd".into()));
        rig.close(file);
        assert!(retention(&mut rig, file.ino).ends_with(" frozen"));
    }
}

#[test]
fn they_complete_no_file_that_was_sealed_meanwhile() {
    let (mut rig, _, file) = writer(true, 0, 0o444);
    rig.reclaim(file.ino);
    let (ino, found) = (file.ino, attributes(rig.outside(Operation::Getattr { ino: file.ino })));
    let (name, value) = (RETENTION_XATTR.into(), seal_value(found.ctime).into());
    assert_eq!(rig.outside(Operation::Setxattr { ino, name, value, mode: XattrMode::Set }), DONE);
    rig.expire_session(0);
    assert_eq!((rig.call(0, file.flush(1)), rig.contents(ino)), (EIO, "".into()));
}

#[test]
fn a_reservation_pays_for_the_log_and_is_never_overdrawn_by_it() {
    let left = |rig: &Rig| reservations(&rig.host.tree)[0].left.bytes.cast_unsigned();
    let mut rig = mounts();
    let audit = retain(&mut rig, false, 0);
    assert_eq!(change_history(&mut rig, reserve(UNSENT_BYTES_MAX + 1000)), DONE);
    let file = create_with(&mut rig, audit, "f", 0o644);
    let (before, other) = (left(&rig), rig.create(1, audit, "one holder fits"));
    assert_eq!((rig.files(0).owns(file.ino), rig.files(1).owns(other.ino)), (true, false));
    let named = before - left(&rig);
    put(&mut rig, file, &[(0, "abc")]);
    assert_eq!(rig.call(0, file.sync()), DONE);
    assert_eq!((before - named - left(&rig), rig.files(0).owns(file.ino)), (3, true));

    // The first takes some of the holder's room, and the second has to wait for the holder.
    put(&mut rig, file, &[(3, "d")]);
    rig.call(1, write(other, 0, [1; 1000])).unwrap();
    finish(&mut rig, 1, write(other, 1000, "a")).unwrap();
    assert_eq!((rig.files(0).owns(file.ino), rig.contents(file.ino)), (false, "abcd".into()));
}

#[test]
fn a_holder_returns_its_file_when_its_own_log_leaves_the_reservation_short() {
    let mut rig = mounts();
    let audit = retain(&mut rig, false, 0);
    assert_eq!(change_history(&mut rig, reserve(UNSENT_BYTES_MAX + 1000)), DONE);
    let file = create_with(&mut rig, audit, "f", 0o644);
    rig.call(0, write(file, 0, [1; 1000])).unwrap();
    assert_eq!((rig.call(0, file.sync()), rig.files(0).owns(file.ino)), (DONE, true));
    put(&mut rig, file, &[(1000, "a")]);
    assert_eq!((rig.call(0, file.sync()), rig.files(0).owns(file.ino)), (DONE, false));
}
