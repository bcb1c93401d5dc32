//! Calls that wait for a lock.

use bftfs_fs::Operation;

use crate::locks::{fail_unlock, locked};
use crate::rig::calls::{DONE, EAGAIN, EIO, File, byte};
use crate::rig::{MILLI, Rig, SECOND, kind};

/// The second client waits for the lock of the first. Returns the holder's file and the ticket.
fn waiting() -> (Rig, File, u64) {
    let (mut rig, file) = locked();
    let other = rig.open(1, file.ino);
    let ticket = rig.start(1, other.wait(1));
    assert_eq!(rig.result(ticket), None);
    (rig, file, ticket)
}

#[test]
fn a_wait_ends_with_its_notification_or_else_with_a_poll() {
    for (drops_nudges, pause) in [(false, 0), (true, SECOND)] {
        let (mut rig, file, ticket) = waiting();
        rig.drops_nudges = drops_nudges;
        rig.pass(100 * SECOND);
        rig.close(file);
        rig.pass(pause);
        assert_eq!((rig.outcome(ticket), rig.is_locked(file.ino)), (DONE, true));
    }
}

#[test]
fn of_waiting_calls_the_first_polls_and_the_others_in_rotation() {
    let (mut rig, file) = locked();
    let other = rig.open(1, file.ino);
    let tickets = [0, 1, 2, 3].map(|owner| rig.start(1, other.wait(owner)));
    let poll = |rig: &mut Rig, millis: u64| -> Vec<u64> {
        assert_eq!(rig.due(1).unwrap().0, rig.now + millis * MILLI);
        let before = rig.requests.len();
        rig.pass(millis * MILLI);
        let owners = rig.requests[before..].iter().map(|request| {
            let Operation::SetLockOf { lock, .. } = request.operation else { panic!("no poll") };
            lock.owner
        });
        owners.collect()
    };
    let polled = [50, 100, 200, 400, 800].map(|millis| poll(&mut rig, millis));
    assert_eq!(polled, [vec![0, 1], vec![0, 2], vec![0, 3], vec![0], vec![0, 1]]);
    rig.cancel(1, tickets[0]);
    assert_eq!(poll(&mut rig, 1000), [1, 3]);
    tickets.into_iter().for_each(|ticket| rig.cancel(1, ticket));
    assert_eq!(tickets.map(|ticket| rig.outcome(ticket)), [EAGAIN; 4]);
    assert_eq!(rig.due(1), None);
}

#[test]
fn a_cancelled_wait_keeps_its_lock_only_if_it_reports_it() {
    for (pause, outcome) in [(0, DONE), (SECOND, EAGAIN)] {
        let (mut rig, file, ticket) = waiting();
        rig.hold(kind!(CancelLockOf));
        rig.cancel(1, ticket);
        rig.close(file);
        rig.pass(pause);
        rig.resume();
        assert_eq!(rig.outcome(ticket), outcome);
        assert_eq!(rig.is_locked(file.ino), outcome == DONE);
    }
}

#[test]
fn a_failed_cancellation_of_a_wait_is_repeated() {
    let (mut rig, file, ticket) = waiting();
    // So the wait cannot end with a release of all that its owner has.
    let other = rig.open(1, file.ino);
    assert_eq!(rig.call(1, other.set_lock(byte(5, 1), false)), DONE);
    rig.hold(kind!(CancelLockOf));
    rig.cancel(1, ticket);
    for _ in 0..2 {
        rig.drop_held();
        rig.pass(SECOND);
    }
    assert_eq!(rig.outcome(ticket), EAGAIN);
    rig.resume();
    assert_eq!(rig.call(0, file.unlock(1)), DONE);
    assert!(!rig.is_locked(file.ino), "nobody waits");
    assert_eq!(rig.call(0, file.set_lock(byte(5, 1), false)), EAGAIN);
}

#[test]
fn a_waiting_lock_outlasts_a_failed_unlock() {
    let (mut rig, file) = locked();
    fail_unlock(&mut rig, file);
    let ticket = rig.start(0, file.wait(1));
    rig.drop_held();
    assert_eq!(rig.result(ticket), None);
    rig.resume();
    rig.pass(10 * SECOND);
    assert_eq!((rig.outcome(ticket), rig.is_locked(file.ino)), (DONE, true));
}

#[test]
fn a_wait_outlasts_its_session_unless_its_file_has_lost_locks() {
    for outcome in [DONE, EIO] {
        let (mut rig, file, ticket) = waiting();
        if outcome == EIO {
            let other = rig.open(1, file.ino);
            assert_eq!(rig.call(1, other.set_lock(byte(5, 1), false)), DONE);
        }
        rig.lose_session(1);
        rig.close(file);
        rig.pass(SECOND);
        assert_eq!(rig.outcome(ticket), outcome);
        assert_eq!(rig.is_locked(file.ino), outcome == DONE);
    }
}
