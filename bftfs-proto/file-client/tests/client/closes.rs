//! Locks of open files between close(2) and RELEASE. Owner 1 is the open file, 2 its process.

use bftfs_file_client::Notice;
use bftfs_fs::ROOT;

use crate::locks::locked;
use crate::rig::calls::{DONE, EAGAIN, File, byte};
use crate::rig::{Rig, SECOND, kind};

/// Another client requests the lock, and the holder's driver has no more closes to pass on.
fn ask(rig: &mut Rig, file: File, owner: u64) -> u64 {
    let other = rig.open(1, file.ino);
    let ticket = rig.start(1, other.lock(owner));
    let Some(Notice::Drain(question)) = rig.mounts[0].notices.pop() else { panic!("no question") };
    rig.step(0, |client, now, cache| client.drained(now, question, cache));
    ticket
}

#[test]
fn a_close_marks_the_other_owners_of_its_handle_once_for_each_lock() {
    let (mut rig, file) = locked();
    let other = rig.open(0, file.ino);
    let marks = |rig: &mut Rig, call| {
        let before = rig.sent(kind!(DoubtLocks));
        assert_eq!(rig.call(0, call), DONE);
        rig.sent(kind!(DoubtLocks)) - before
    };
    assert_eq!(marks(&mut rig, file.flush(1)), 0, "its own close releases them");
    for _ in 0..2 {
        let calls = [file.lock(1), other.flush(2), file.flush(2), file.flush(2)];
        assert_eq!(calls.map(|call| marks(&mut rig, call)), [0, 0, 1, 0]);
    }
    assert_eq!(rig.call(0, file.lock(1)), DONE);
    rig.hold(kind!(DoubtLocks));
    let closing = rig.start(0, file.flush(2));
    assert_eq!(rig.result(closing), None);
    rig.drop_held();
    rig.resume();
    assert_eq!(rig.outcome(closing), DONE);
    assert_eq!(marks(&mut rig, file.flush(2)), 1, "the last mark has failed");
}

#[test]
fn no_question_is_answered_between_the_last_close_and_its_unlock() {
    let (mut rig, file) = locked();
    assert_eq!(rig.call(0, file.flush(2)), DONE);
    rig.hold(kind!(SetLockOf));
    rig.start(0, file.set_lock(byte(5, 1), false));
    let [request] = rig.held();
    rig.hold(kind!(ReleaseLocks));
    let while_open = ask(&mut rig, file, 7);
    assert_eq!(rig.outcome(while_open), EAGAIN);
    rig.close(file);
    let before_unlock = ask(&mut rig, file, 8);
    rig.deliver(request);
    let during_unlock = ask(&mut rig, file, 9);
    assert_eq!(rig.sent(kind!(ConfirmLocks)), 1);
    rig.resume();
    assert_eq!((rig.result(before_unlock), rig.outcome(during_unlock)), (None, DONE));
}

#[test]
fn no_question_is_confirmed_after_a_failed_unlock() {
    let (mut rig, file) = locked();
    assert_eq!(rig.call(0, file.flush(2)), DONE);
    rig.hold(kind!(ReleaseLocks));
    rig.close(file);
    let before = ask(&mut rig, file, 7);
    rig.drop_held();
    let after = ask(&mut rig, file, 7);
    assert_eq!(rig.sent(kind!(ConfirmLocks)), 0);
    rig.resume();
    rig.pass(2 * SECOND);
    assert_eq!([before, after].map(|ticket| rig.outcome(ticket)), [DONE; 2]);
}

#[test]
fn a_cancelled_lock_refuses_nobody_after_its_close() {
    for delays_withdrawals in [false, true] {
        let mut rig = Rig::new();
        let file = rig.create(0, ROOT, "a");
        rig.delays_withdrawals = delays_withdrawals;
        rig.hold(kind!(SetLockOf));
        let locking = rig.start(0, file.lock(1));
        let [request] = rig.held();
        rig.hold(kind!(ReleaseLocks));
        rig.cancel(0, locking);
        let closing = rig.start(0, file.flush(2));
        assert_eq!(rig.result(closing), None, "the lock may still be granted");
        rig.deliver(request);
        assert_eq!((rig.outcome(closing), rig.is_locked(file.ino)), (DONE, true));
        let next = ask(&mut rig, file, 7);
        rig.resume();
        assert_eq!(rig.outcome(next), DONE);
    }
}

#[test]
fn a_close_waits_for_the_end_of_its_abandoned_wait() {
    let (mut rig, file) = locked();
    let other = rig.open(1, file.ino);
    let waiting = rig.start(1, other.wait(1));
    rig.hold(kind!(CancelLockOf));
    rig.cancel(1, waiting);
    rig.pass(SECOND);
    assert_eq!(rig.outcome(waiting), EAGAIN);
    let closing = rig.start(1, other.flush(2));
    assert_eq!(rig.call(0, file.unlock(1)), DONE);
    assert_eq!(rig.result(closing), None, "the wait has the lock, without a mark");
    rig.resume();
    assert_eq!((rig.outcome(closing), rig.call(0, file.lock(1))), (DONE, DONE));
}
