//! What a default mount has not sent when its delegation or its session ends.

use bftfs_file_client::FileCall;
use bftfs_fs::{Errno, Ino, LEVEL, Lane, Operation, ROOT, RenameMode};
use bftfs_proto::client::Failure;

use crate::harness as fs;
use crate::returned::{congest, initialize, scene};
use crate::rig::calls::*;
use crate::rig::{ALL, Rig, SECOND, kind};

const SESSION_LOST: Option<Result<bftfs_fs::Outcome, Failure>> = Some(Err(Failure::SessionLost));

fn append(ino: Ino, text: &'static str) -> Operation {
    Operation::Write { ino, offset: 0, append: true, data: text.into() }
}

/// The link fails, and these calls return all the same. Their log is on its way.
pub(crate) fn cut_off(rig: &mut Rig, calls: impl IntoIterator<Item = FileCall>) {
    rig.hold(ALL);
    calls.into_iter().for_each(|call| drop(rig.call(0, call).unwrap()));
    rig.pass(SECOND);
}

/// Closes a file once the link is back. Returns the result and the contents.
pub(crate) fn finish(rig: &mut Rig, file: File) -> (bftfs_fs::Outcome, bytes::Bytes) {
    let close = rig.start(0, file.flush(1));
    rig.resume();
    let result = rig.outcome(close);
    assert_eq!((rig.files(0).status().unsent, rig.rescues.is_empty()), (0, result == DONE));
    (result, rig.contents(file.ino))
}

#[test]
fn writes_and_attributes_are_sent_again() {
    for expires in [false, true] {
        let (mut rig, top, file) = scene(LEVEL);
        let writes = [(0, "ab"), (2, "cd"), (1, "X")].map(|(at, text)| write(file.ino, at, text));
        let attribute = initialize(file, fs::setxattr(file.ino, "user.a", "b"));
        let chmod = initialize(file, fs::chmod(file.ino, 0o600));
        cut_off(&mut rig, [attribute, file.change(writes), chmod]);
        if expires {
            rig.expire_session(0);
        } else {
            rig.reclaim(top);
        }
        assert_eq!(finish(&mut rig, file), (DONE, "aXcd".into()));
        assert_eq!(attributes(rig.call(1, stat(file.ino))).mode, 0o600);
        assert_eq!(rig.sent(kind!(IfUnchanged)), 4, "adjacent writes are joined");
    }
}

#[test]
fn a_clock_that_is_ahead_neither_hides_a_conflict_nor_makes_one() {
    for has_conflict in [false, true] {
        let (mut rig, top, file) = scene(LEVEL);
        // A slow answer leaves the holder a minute of choice for its times.
        rig.mounts[0].lag = (3600 * SECOND).wrapping_neg();
        rig.pass(31 * SECOND);
        rig.hold(kind!(Budget));
        rig.call(0, file.write("a")).unwrap();
        rig.pass(60 * SECOND);
        rig.resume();
        [file.write("b"), file.sync()].into_iter().for_each(|call| drop(rig.call(0, call)));
        cut_off(&mut rig, [file.write("c")]);
        rig.reclaim(top);
        if has_conflict {
            rig.outside(write(file.ino, 0, "z")).unwrap();
        }
        let expected = if has_conflict { (EIO, "z".into()) } else { (DONE, "c".into()) };
        assert_eq!(finish(&mut rig, file), expected);
    }
}

#[test]
fn after_a_change_by_another_mount_only_appends_are_sent_again() {
    for (level, is_changed) in [(LEVEL, true), (5, false)] {
        let (mut rig, top, file) = scene(level);
        let (log, ino) = (rig.create(0, top, "log"), file.ino);
        let mixed = [append(ino, "1"), write(ino, 0, "old"), append(ino, "2")];
        cut_off(&mut rig, [file.change(mixed), log.change([append(log.ino, "line")])]);
        rig.reclaim(top);
        let newer = if is_changed { "new" } else { "" };
        [ino, log.ino].into_iter().for_each(|ino| drop(rig.outside(write(ino, 0, newer))));
        assert_eq!(finish(&mut rig, file), (EIO, format!("{newer}12").into()));
        assert_eq!((rig.mounts[0].lost, rig.rescues[0].files().count()), (1, 1));
        assert_eq!(rig.call(0, log.flush(1)), DONE);
        assert_eq!(rig.contents(log.ino), format!("{newer}line"));
    }
}

#[test]
fn calls_that_wait_get_their_true_results_after_the_writes() {
    let (mut rig, top, file) = scene(LEVEL);
    cut_off(&mut rig, [file.write("data")]);
    let renames = rig.start(0, plain(fs::rename((top, "f"), (top, "g"), RenameMode::Replace)));
    let makes = rig.start(0, plain(fs::mkdir(top, "lock", 0o777)));
    rig.reclaim(top);
    rig.outside(fs::mkdir(top, "lock", 0o777)).unwrap();
    rig.round_trip();
    let looks = rig.start(0, stat(file.ino));
    rig.resume();
    assert_eq!(rig.outcome(makes), Err(Errno::EEXIST));
    assert_eq!((rig.outcome(renames).is_ok(), attributes(rig.outcome(looks)).size), (true, 4));
    assert_eq!(finish(&mut rig, file), (DONE, "data".into()));
}

#[test]
fn a_log_whose_reply_was_lost_is_not_repeated() {
    for has_record in [true, false] {
        let (mut rig, _, file) = scene(LEVEL);
        cut_off(&mut rig, [file.change([append(file.ino, "once")])]);
        let [log] = rig.held();
        rig.execute(log);
        if has_record {
            rig.expire_session(0);
        } else {
            rig.lose_session(0);
        }
        assert_eq!(finish(&mut rig, file), (if has_record { DONE } else { EIO }, "once".into()));
    }
}

#[test]
fn nothing_goes_into_the_next_session_if_a_lock_was_lost() {
    for is_unlocked_here in [false, true] {
        let (mut rig, top, file) = scene(LEVEL);
        let lock = rig.create(0, top, "lock");
        for call in [lock.lock(1), lock.unlock(1), lock.lock(1)] {
            rig.call(0, call).unwrap();
        }
        let unlock = is_unlocked_here.then(|| lock.unlock(1));
        cut_off(&mut rig, [file.write("data")].into_iter().chain(unlock));
        let makes = rig.start(0, plain(fs::mkdir(top, "done", 0o777)));
        let elsewhere = rig.start(0, plain(fs::symlink(ROOT, "done", "d")));
        rig.expire_and_contest(0, lock.ino);
        assert_eq!([rig.result(makes), rig.result(elsewhere)], [SESSION_LOST; 2]);
        assert_eq!(finish(&mut rig, file), (EIO, "".into()));
    }
}

#[test]
fn writes_are_sent_again_under_a_lock_that_was_reclaimed() {
    for earlier_locks in [0, 1] {
        let (mut rig, _, file) = scene(LEVEL);
        for _ in 0..earlier_locks {
            [file.lock(1), file.unlock(1)].into_iter().for_each(|call| drop(rig.call(0, call)));
        }
        rig.call(0, file.lock(1)).unwrap();
        cut_off(&mut rig, [file.write("data")]);
        rig.expire_session(0);
        rig.resume();
        assert!(rig.is_locked(file.ino));
        assert_eq!(rig.sent(kind!(ReturnCustody)), earlier_locks);
        assert_eq!(finish(&mut rig, file), (DONE, "data".into()));
    }
}

#[test]
fn a_custody_is_returned_only_after_the_writes() {
    let (mut rig, top, file) = scene(LEVEL);
    for call in [file.lock(1), file.unlock(1), file.lock(1)] {
        rig.call(0, call).unwrap();
    }
    cut_off(&mut rig, [file.write("data")]);
    let unlock = rig.start(0, file.unlock(1));
    rig.reclaim(top);
    rig.round_trip();
    assert_eq!((rig.sent(kind!(IfUnchanged)), rig.sent(kind!(ReturnCustody))), (1, 0));
    assert_eq!(rig.result(unlock), None);
    assert_eq!(finish(&mut rig, file), (DONE, "data".into()));
    assert_eq!((rig.outcome(unlock), rig.is_locked(file.ino)), (DONE, false));
}

#[test]
fn what_one_lane_has_executed_before_a_refusal_in_the_other_is_not_repeated() {
    let (mut rig, top, large) = scene(LEVEL);
    let log = rig.create(0, top, "log");
    congest(&mut rig, large);
    rig.create(0, top, "first in the express lane");
    cut_off(&mut rig, [log.change([append(log.ino, "once")])]);
    let [main, express] = rig.held();
    assert!(matches!(
        rig.requests[express].operation,
        Operation::LaneLog { lane: Lane::Express, .. }
    ));
    rig.execute(express);
    rig.reclaim(top);
    rig.deliver(main);
    assert_eq!(finish(&mut rig, log), (DONE, "once".into()));
    assert_eq!(finish(&mut rig, large), (DONE, vec![b'x'; 100].into()));
}

#[test]
fn no_log_is_executed_ahead_of_an_empty_one_that_is_lost() {
    let (mut rig, top, file) = scene(LEVEL);
    let other = attributes(rig.call(0, plain(fs::mkdir(ROOT, "other", 0o777)))).ino;
    rig.pass(SECOND);
    rig.hold(ALL);
    rig.recall(0, other);
    let makes = rig.start(0, plain(fs::mkdir(top, "lock", 0o777)));
    let data = vec![b'x'; 20_000].into();
    rig.call(0, file.change([Operation::Write { ino: file.ino, offset: 0, append: true, data }]))
        .unwrap();
    rig.all_held().into_iter().skip(1).for_each(|large| rig.execute(large));
    rig.expire_session(0);
    assert_eq!(finish(&mut rig, file).0, DONE);
    assert_eq!(attributes(rig.call(1, stat(file.ino))).size, 20_000);
    assert!(rig.outcome(makes).is_ok());
}

#[test]
fn no_write_builds_on_a_truncation_that_is_then_dropped_or_repeated() {
    for is_killed in [false, true] {
        let (mut rig, top, file) = scene(LEVEL);
        [file.write("old contents"), file.flush(1)]
            .into_iter()
            .for_each(|it| drop(rig.call(0, it)));
        rig.hold(kind!(LaneLog));
        let cuts = rig.start(0, plain(truncate(file.ino, 0)));
        if is_killed {
            rig.cancel(0, cuts);
        }
        let later = [stat(file.ino), file.write("new")].map(|call| rig.start(0, call));
        assert_eq!(later.map(|ticket| rig.result(ticket)), [None, None]);
        rig.reclaim(top);
        rig.resume();
        let (size, contents) = if is_killed { (12, "new contents") } else { (0, "new") };
        assert_eq!(attributes(rig.outcome(later[0])).size, size);
        assert_eq!(finish(&mut rig, file), (DONE, contents.into()));
    }
}

#[test]
fn other_files_do_not_wait_for_what_is_sent_again() {
    let (mut rig, top, file) = scene(LEVEL);
    cut_off(&mut rig, [file.write("data")]);
    rig.reclaim(top);
    rig.hold(kind!(IfUnchanged));
    rig.round_trip();
    rig.call(0, plain(fs::symlink(ROOT, "elsewhere", "d"))).unwrap();
    assert_eq!(rig.files(0).status().unsent, 1);
}
