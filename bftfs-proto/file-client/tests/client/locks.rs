//! Taking and releasing locks, with requests that fail or overtake each other.

use bftfs_file_client::Notice;
use bftfs_fs::{LockClass, Operation, ROOT, Response, SetAttributes, Touch};

use crate::rig::calls::{DONE, EIO, File, TIMED_OUT, byte, plain, truncate, write};
use crate::rig::{Rig, SECOND, kind};

/// The first client has a file open, and owner 1 has locked it.
pub(crate) fn locked() -> (Rig, File) {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    assert_eq!(rig.call(0, file.lock(1)), DONE);
    (rig, file)
}

/// An unlock of owner 1 times out without being executed. Later lock requests are held.
pub(crate) fn fail_unlock(rig: &mut Rig, file: File) {
    rig.hold(kind!(SetLockOf));
    let unlocking = rig.start(file.at, file.unlock(1));
    rig.drop_held();
    assert_eq!(rig.result(unlocking), TIMED_OUT);
}

/// Whether the client has nothing left to send for owner 1, now or later.
fn is_forgotten(rig: &mut Rig, file: File) -> bool {
    let sent = rig.requests.len();
    rig.start(0, file.unlock(1));
    rig.start(0, file.flush(1));
    rig.close(file);
    rig.pass(10 * SECOND);
    rig.requests.len() == sent
}

#[test]
fn an_owner_is_remembered_until_it_holds_nothing() {
    for has_another in [false, true] {
        let (mut rig, file) = locked();
        if has_another {
            assert_eq!(rig.call(0, file.set_lock(byte(5, 1), false)), DONE);
        }
        assert_eq!(rig.call(0, file.unlock(1)), DONE);
        assert!(!rig.is_locked(file.ino));
        assert_eq!(is_forgotten(&mut rig, file), !has_another);
    }
}

#[test]
fn an_unlock_that_keeps_failing_ends_with_the_last_handle() {
    let (mut rig, file) = locked();
    let other = rig.open(0, file.ino);
    fail_unlock(&mut rig, file);
    rig.close(file);
    assert!(!rig.is_locked(file.ino) && is_forgotten(&mut rig, other));
}

#[test]
fn overlapping_answers_leave_the_owner_possibly_holding_locks() {
    let (mut rig, file) = locked();
    let other = rig.open(0, file.ino);
    rig.hold(kind!(SetLockOf));
    let calls = [other.lock(1), file.unlock(1)].map(|call| rig.start(0, call));
    let [_lock, unlock] = rig.held();
    rig.execute(unlock);
    rig.resume();
    assert_eq!(calls.map(|ticket| rig.outcome(ticket)), [DONE; 2]);
    for handle in [file, other] {
        assert!(rig.is_locked(file.ino));
        rig.close(handle);
    }
    assert!(!rig.is_locked(file.ino));
}

#[test]
fn a_lock_that_is_granted_after_the_close_is_released() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    rig.hold(kind!(SetLockOf));
    rig.start(0, file.lock(1));
    rig.close(file);
    assert_eq!(rig.sent(kind!(ReleaseLocks)), 0, "an answer is missing");
    rig.resume();
    assert!(!rig.is_locked(file.ino));
}

#[test]
fn a_lock_request_waits_for_the_unlock_before_it() {
    let (mut rig, file) = locked();
    rig.hold(kind!(ReleaseLocks));
    rig.close(file);
    // Another open file to which the kernel gave the same owner number.
    let other = rig.open(0, file.ino);
    let locking = rig.start(0, other.lock(1));
    rig.resume();
    assert_eq!((rig.outcome(locking), rig.is_locked(file.ino)), (DONE, true));
    rig.close(other);
    assert!(!rig.is_locked(file.ino));
}

#[test]
fn an_overdue_unlock_is_sent_before_a_new_lock_request() {
    let (mut rig, file) = locked();
    fail_unlock(&mut rig, file);
    let locking = rig.start(0, file.lock(1));
    let [unlock] = rig.held();
    assert_eq!(rig.requests[unlock].operation, rig.requests[unlock - 1].operation);
    rig.drop_held();
    assert_eq!(rig.result(locking), TIMED_OUT);
    rig.resume();
    assert_eq!(rig.call(0, file.lock(1)), DONE);
    rig.pass(10 * SECOND);
    assert!(rig.is_locked(file.ino));
}

#[test]
fn an_owner_is_remembered_until_its_unlock_succeeds() {
    let (mut rig, file) = locked();
    let other = rig.open(0, file.ino);
    rig.hold(kind!(ReleaseLocks));
    rig.close(file);
    for _ in 0..2 {
        rig.drop_held();
        rig.pass(3 * SECOND);
    }
    rig.resume();
    assert!(!rig.is_locked(file.ino) && is_forgotten(&mut rig, other));
}

#[test]
fn a_lock_whose_call_failed_is_released_if_its_owner_has_no_others() {
    for has_another in [false, true] {
        let mut rig = Rig::new();
        let file = rig.create(0, ROOT, "a");
        if has_another {
            assert_eq!(rig.call(0, file.set_lock(byte(5, 1), false)), DONE);
        }
        rig.hold(kind!(SetLockOf));
        let locking = rig.start(0, file.lock(1));
        let [request] = rig.held();
        rig.time_out(request);
        rig.deliver(request);
        assert_eq!((rig.result(locking), rig.is_locked(file.ino)), (TIMED_OUT, has_another));
    }
}

#[test]
fn a_cancelled_write_never_takes_effect_after_the_unlock() {
    for delays_withdrawals in [false, true] {
        let (mut rig, file) = locked();
        rig.delays_withdrawals = delays_withdrawals;
        rig.hold(kind!(Write));
        let parts = [write(file.ino, 0, "one"), write(file.ino, 3, "two")];
        let writing = rig.start(0, file.change(parts));
        let [first] = rig.held();
        rig.cancel(0, writing);
        let closing = rig.start(0, file.flush(1));
        assert!(rig.is_locked(file.ino), "the write may still be executed");
        rig.deliver(first);
        assert_eq!((rig.outcome(closing), rig.is_locked(file.ino)), (DONE, false));
        rig.resume();
        assert_eq!(rig.contents(file.ino), "one");
    }
}

#[test]
fn a_lost_session_concerns_the_files_that_had_locks() {
    let (mut rig, file) = locked();
    let (same, other) = (rig.open(0, file.ino), rig.create(0, ROOT, "b"));
    rig.hold(kind!(SetLockOf));
    rig.start(0, other.lock(1));
    rig.lose_session(0);
    let told = [Notice::UserStopped { ino: file.ino, uid: 0, pid: 1 }, Notice::LocksLost(1)];
    assert_eq!(rig.mounts[0].notices, told, "the other held nothing yet");
    let new = rig.open(0, file.ino);
    let have_lost = [file, same, other, new].map(|it| rig.files(0).has_lost_locks(it.open));
    assert_eq!(have_lost, [true, true, false, false]);
    assert!(is_forgotten(&mut rig, file));
}

#[test]
fn a_handle_whose_locks_were_lost_can_only_unlock_and_close() {
    let (mut rig, file) = locked();
    rig.lose_session(0);
    let set = SetAttributes { mode: Some(0o600), ..SetAttributes::default() };
    let calls = |file: File| {
        [
            file.read(0, 1, Touch::Never),
            file.write("text"),
            file.change([truncate(file.ino, 0)]),
            file.change([Operation::Setattr { ino: file.ino, set, open: true }]),
            file.lock(1),
            file.wait(1),
        ]
    };
    assert_eq!(calls(file).map(|call| rig.call(0, call)), [EIO; 6]);
    assert_eq!([file.unlock(1), file.flush(1)].map(|call| rig.call(0, call)), [DONE; 2]);
    let new = rig.open(0, file.ino);
    assert_eq!(calls(new).map(|call| rig.call(0, call).err()), [None; 6]);
}

#[test]
fn a_write_that_waits_while_its_lock_is_lost_is_not_sent() {
    let (mut rig, file) = locked();
    rig.mounts[0].policy.caches = true;
    rig.call(0, file.read(0, 1, Touch::Relative)).unwrap();
    rig.hold(kind!(Accessed));
    let writing = rig.start(0, file.write("text"));
    rig.lose_session(0);
    assert_eq!((rig.outcome(writing), rig.sent(kind!(Write))), (EIO, 0));
}

#[test]
fn a_question_does_not_overtake_the_release_that_follows_a_close() {
    for has_failed in [false, true] {
        let (mut rig, file) = locked();
        rig.hold(kind!(ReleaseLocks));
        rig.close(file);
        if has_failed {
            rig.drop_held();
        }
        let (ino, lock, class) = (file.ino, byte(0, 2), LockClass::Fcntl);
        let asking = rig.start(0, plain(Operation::GetLockOf { ino, lock, class }));
        rig.resume();
        assert_eq!(rig.outcome(asking), Ok(Response::Conflict(None)));
    }
}
