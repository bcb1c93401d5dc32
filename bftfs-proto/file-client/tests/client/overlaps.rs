//! Calls that overlap with a failure, a cancellation or the delegation of a dead client.

use bftfs_fs::{Errno, Ino, Lock, LockKind, Operation, ROOT, Touch};
use bftfs_proto::client::Failure;

use crate::rig::calls::{
    DONE, EAGAIN, EIO, INTERVAL, RENEW, attributes, byte, create, open, plain, shared, truncate,
    unlink,
};
use crate::rig::{Rig, SECOND, kind};

/// A directory whose holder hears of no recall.
fn unreturned() -> (Rig, Ino) {
    let mut rig = Rig::writing_behind();
    let mkdir = Operation::Mkdir { parent: ROOT, name: "top".into(), mode: 0o755 };
    let top = attributes(rig.call(2, plain(mkdir))).ino;
    assert!(rig.files(2).owns(top));
    rig.drops_nudges = true;
    (rig, top)
}

/// Requests a lock twice while the replicas refuse everything.
fn assert_refused_twice(wait: bool) {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    rig.hold(|_| true);
    let results = [(); 2].map(|()| {
        let locking = rig.start(0, file.set_lock(byte(0, 1), wait));
        for _ in 0..100 {
            rig.all_held().into_iter().for_each(|id| rig.fail(id, Failure::Refused));
            rig.pass(SECOND);
        }
        rig.result(locking)
    });
    assert_eq!(results, [const { Some(Err(Failure::Refused)) }; 2]);
}

#[test]
fn each_lock_of_a_revoked_client_is_refused() {
    assert_refused_twice(false);
}

#[test]
fn each_wait_of_a_revoked_client_is_refused() {
    assert_refused_twice(true);
}

#[test]
fn a_wait_for_a_file_that_is_gone_ends_after_a_failed_unlock() {
    let mut rig = Rig::new();
    // Like a read-only client, it is no subscriber.
    let file = rig.create(0, ROOT, "a");
    assert_eq!(rig.call(0, file.lock(1)), DONE);
    rig.call(1, unlink("a")).unwrap();
    rig.start(0, file.unlock(1));
    let waiting = rig.start(0, file.wait(1));
    rig.pass(600 * SECOND);
    assert_eq!(rig.result(waiting), Some(Ok(Err(Errno::ESTALE))));
}

#[test]
fn an_interrupted_wait_does_not_weaken_a_later_lock() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    let other = rig.open(1, file.ino);
    assert_eq!(rig.call(1, other.set_lock(byte(1, 2), false)), DONE);
    let waiting = rig.start(0, file.set_lock(shared(Lock { end: 1, ..byte(0, 1) }), true));
    rig.hold(kind!(CancelLockOf));
    rig.cancel(0, waiting);
    rig.pass(SECOND);
    assert_eq!(rig.outcome(waiting), EAGAIN);
    let locking = rig.start(0, file.lock(1));
    assert_eq!(rig.call(1, other.flush(2)), DONE);
    rig.resume();
    assert_eq!(rig.outcome(locking), DONE);
    assert_eq!(rig.call(1, other.set_lock(shared(byte(0, 2)), false)), EAGAIN);
}

#[test]
fn a_cancelled_truncate_by_name_never_takes_effect_after_the_unlock() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    assert_eq!(rig.call(0, file.lock(1)), DONE);
    rig.delays_withdrawals = true;
    rig.hold(kind!(Setattr));
    let cutting = rig.start(0, plain(truncate(file.ino, 0)));
    rig.cancel(0, cutting);
    rig.start(0, file.flush(1));
    assert!(rig.is_locked(file.ino), "the truncate is still on its way");
    rig.resume();
    assert!(!rig.is_locked(file.ino));
}

#[test]
fn a_cancelled_call_is_not_repeated_if_its_answer_overtakes_the_withdrawal() {
    let (mut rig, top) = unreturned();
    rig.delays_withdrawals = true;
    rig.hold(kind!(Create));
    let creating = rig.start_open(0, create(top, "a"));
    rig.cancel(0, creating);
    rig.resume();
    rig.pass(SECOND);
    assert_eq!(rig.sent(kind!(Create)), 1);
}

#[test]
fn a_read_that_waits_while_its_lock_is_lost_fails() {
    let mut rig = Rig::caching();
    let ino = rig.make("a");
    rig.outside(truncate(ino, 1 << 20)).unwrap();
    let file = rig.open(0, ino);
    assert_eq!(rig.call(0, file.lock(1)), DONE);
    rig.hold(|operation| matches!(operation, Operation::Read { offset: 1.., .. }));
    rig.call(0, file.read(0, 64 << 10, Touch::Never)).unwrap();
    let reading = rig.start(0, file.read(64 << 10, 4, Touch::Never));
    rig.lose_session(0);
    rig.resume();
    assert_eq!(rig.outcome(reading), EIO);
}

#[test]
fn a_new_session_subscribes_at_once_if_a_renewal_met_the_loss() {
    let mut rig = Rig::new();
    assert_eq!(rig.call(0, RENEW), DONE);
    rig.hold(kind!(Subscribe));
    rig.pass(INTERVAL);
    rig.lose_session(0);
    rig.resume();
    let file = rig.create(0, ROOT, "a");
    rig.pass(SECOND);
    rig.call(1, unlink("a")).unwrap();
    assert!(rig.exists(file.ino));
}

#[test]
fn an_open_file_is_kept_while_a_create_waits_for_a_delegation() {
    let mut rig = Rig::new();
    assert_eq!([0, 1].map(|at| rig.call(at, RENEW)), [DONE; 2]);
    let file = rig.create(0, ROOT, "a");
    // A holder has 150 s to return a directory.
    rig.hold(kind!(Create));
    rig.start_open(0, create(ROOT, "b"));
    rig.call(1, unlink("a")).unwrap();
    for second in 0..140 {
        rig.pass(SECOND);
        rig.make(&format!("the cluster works {second}"));
    }
    assert!(rig.exists(file.ino));
}

#[test]
fn an_open_does_not_wait_for_an_unlink_in_the_delegation_of_another_client() {
    let (mut rig, top) = unreturned();
    let ino = rig.make("a");
    rig.start(0, plain(Operation::Unlink { parent: top, name: "b".into(), keep: false }));
    let opening = rig.start_open(0, open(ino));
    rig.pass(5 * SECOND);
    assert_eq!(rig.opened(0, opening).ino, ino);
}

#[test]
fn creates_of_one_name_do_not_time_out_in_turn() {
    let mut rig = Rig::new();
    rig.hold(kind!(Create));
    let calls = [(); 10].map(|()| rig.start_open(0, create(ROOT, "a")));
    rig.all_held().into_iter().for_each(|id| rig.fail(id, Failure::Deadline));
    assert_eq!(calls.iter().filter(|call| rig.result(**call).is_none()).count(), 0);
}

#[test]
fn no_release_frees_a_file_that_a_create_has_opened_again() {
    let mut rig = Rig::new();
    let making = rig.start_open(0, Operation::Tmpfile { parent: ROOT, mode: 0o644 });
    let file = rig.opened(0, making);
    rig.call(0, plain(Operation::Link { ino: file.ino, parent: ROOT, name: "a".into() })).unwrap();
    rig.hold(kind!(Release));
    rig.close(file);
    let opening = rig.start_open(0, create(ROOT, "a"));
    rig.start(0, unlink("a"));
    rig.resume();
    assert_eq!(rig.opened(0, opening).ino, file.ino);
    assert!(rig.exists(file.ino));
}

#[test]
fn a_late_unlink_frees_no_file_that_a_create_is_opening() {
    let mut rig = Rig::new();
    rig.create(0, ROOT, "so that unlinks keep their files");
    rig.make("a");
    rig.hold(kind!(Unlink | Create));
    rig.start(0, unlink("a"));
    let [late] = rig.held();
    rig.time_out(late);
    let opening = rig.start_open(0, create(ROOT, "a"));
    rig.all_held().into_iter().for_each(|id| rig.execute(id));
    rig.deliver(late);
    rig.resume();
    let file = rig.opened(0, opening);
    assert!(rig.exists(file.ino));
}

#[test]
fn a_cancelled_lock_does_not_outlast_the_close_of_its_process() {
    let mut rig = Rig::new();
    // The handle stays open in the parent of the process.
    let file = rig.create(0, ROOT, "a");
    assert_eq!(rig.call(0, file.set_lock(byte(1, 1), false)), DONE);
    rig.delays_withdrawals = true;
    rig.hold(kind!(SetLockOf));
    let locking = rig.start(0, file.lock(1));
    rig.cancel(0, locking);
    rig.start(0, file.flush(1));
    rig.resume();
    rig.pass(INTERVAL);
    assert!(!rig.is_locked(file.ino));
}

#[test]
fn a_statfs_does_not_wait_for_a_release_in_the_delegation_of_another_client() {
    let (mut rig, top) = unreturned();
    rig.drops_nudges = false;
    let making = rig.start_open(0, Operation::Tmpfile { parent: top, mode: 0o644 });
    rig.pass(SECOND);
    let file = rig.opened(0, making);
    rig.start(0, plain(Operation::Link { ino: file.ino, parent: top, name: "a".into() }));
    rig.pass(INTERVAL);
    for number in 0..100 {
        rig.start_open(2, create(top, &number.to_string()));
        rig.pass(SECOND / 100);
    }
    assert!(rig.files(2).owns(file.ino));
    rig.drops_nudges = true;
    rig.close(file);
    let counting = rig.start(0, plain(Operation::Statfs));
    rig.pass(5 * SECOND);
    assert!(rig.result(counting).is_some());
}

#[test]
fn an_open_file_is_kept_behind_many_unlinked_ones_while_a_create_waits() {
    let mut rig = Rig::new();
    assert_eq!([0, 1].map(|at| rig.call(at, RENEW)), [DONE; 2]);
    let file = rig.create(0, ROOT, "a");
    rig.hold(kind!(Create));
    rig.start_open(0, create(ROOT, "b"));
    // More than one answer reports.
    for _ in 0..800 {
        rig.make("c");
        rig.call(1, unlink("c")).unwrap();
    }
    rig.call(1, unlink("a")).unwrap();
    for second in 0..1400 {
        rig.pass(SECOND / 10);
        rig.outside(truncate(file.ino, second)).expect("it is open");
    }
    rig.resume();
    rig.pass(INTERVAL);
    assert!(rig.exists(file.ino));
}

#[test]
fn an_unlink_by_another_name_frees_no_file_that_a_create_is_opening() {
    let mut rig = Rig::new();
    assert_eq!(rig.call(0, RENEW), DONE);
    let ino = rig.make("a");
    rig.outside(Operation::Link { ino, parent: ROOT, name: "b".into() }).unwrap();
    rig.hold(kind!(Create));
    let opening = rig.start_open(0, create(ROOT, "a"));
    let [creating] = rig.held();
    rig.execute(creating);
    rig.call(1, unlink("a")).unwrap();
    rig.start(0, unlink("b"));
    rig.resume();
    assert_eq!(rig.opened(0, opening).ino, ino);
    assert!(rig.exists(ino));
}

/// For so many seconds, each held request times out after 30 s.
fn outage(rig: &mut Rig, seconds: u64) {
    for _ in 0..seconds {
        rig.pass(SECOND);
        for id in rig.all_held() {
            if rig.requests[id].sent_at + 30 * SECOND <= rig.now {
                rig.fail(id, Failure::Deadline);
            }
        }
    }
}

#[test]
fn a_lock_without_a_wait_times_out_after_two_failed_unlocks() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    assert_eq!(rig.call(0, file.set_lock(Lock { end: 1, ..byte(0, 1) }, false)), DONE);
    rig.hold(|_| true);
    for at in 0..2 {
        rig.start(0, file.set_lock(Lock { kind: LockKind::Unlock, ..byte(at, 1) }, false));
        outage(&mut rig, 40);
    }
    let locking = rig.start(0, file.lock(1));
    outage(&mut rig, 600);
    assert_eq!(rig.result(locking), Some(Err(Failure::Deadline)));
}

#[test]
fn removals_of_one_name_do_not_time_out_in_turn() {
    let mut rig = Rig::new();
    rig.hold(|_| true);
    let calls = [(); 10].map(|()| rig.start(0, unlink("a")));
    outage(&mut rig, 65);
    assert_eq!(calls.iter().filter(|call| rig.result(**call).is_none()).count(), 0);
}

#[test]
fn a_wait_that_failed_after_its_execution_does_not_weaken_a_later_lock() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    let other = rig.open(1, file.ino);
    assert_eq!(rig.call(0, file.set_lock(byte(9, 1), false)), DONE);
    assert_eq!(rig.call(1, other.set_lock(byte(1, 2), false)), DONE);
    rig.hold(kind!(SetLockOf));
    let waiting = rig.start(0, file.set_lock(shared(Lock { end: 1, ..byte(0, 1) }), true));
    let [sent] = rig.held();
    rig.execute(sent);
    rig.fail(sent, Failure::Refused);
    rig.resume();
    assert_eq!(rig.result(waiting), Some(Err(Failure::Refused)));
    assert_eq!(rig.call(0, file.lock(1)), DONE);
    assert_eq!(rig.call(1, other.flush(2)), DONE);
    assert_eq!(rig.call(1, other.set_lock(shared(byte(0, 2)), false)), EAGAIN, "both hold byte 0");
}

#[test]
fn a_cancelled_write_never_takes_effect_after_the_unlock_of_a_lock_file() {
    let mut rig = Rig::new();
    let [guard, data] = ["lock", "data"].map(|name| rig.create(0, ROOT, name));
    assert_eq!(rig.call(0, guard.lock(1)), DONE);
    rig.delays_withdrawals = true;
    rig.hold(kind!(Write));
    let writing = rig.start(0, data.write("late"));
    rig.cancel(0, writing);
    rig.start(0, guard.flush(1));
    assert!(rig.is_locked(guard.ino), "the write is still on its way");
    rig.resume();
    assert!(!rig.is_locked(guard.ino));
}

#[test]
fn a_file_whose_unlocks_overlapped_loses_no_locks_with_the_session() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    assert_eq!(rig.call(0, file.lock(1)), DONE);
    rig.hold(kind!(SetLockOf | ReleaseLocks));
    let calls = [file.unlock(1), file.flush(1)].map(|call| rig.start(0, call));
    rig.resume();
    assert_eq!(calls.map(|call| rig.outcome(call)), [DONE; 2]);
    rig.lose_session(0);
    assert_ne!(rig.call(0, file.write("x")), EIO);
}

#[test]
fn an_interrupted_wait_does_not_weaken_an_earlier_lock_unnoticed() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    let other = rig.open(1, file.ino);
    assert_eq!(rig.call(0, file.lock(1)), DONE);
    assert_eq!(rig.call(1, other.set_lock(byte(1, 2), false)), DONE);
    let waiting = rig.start(0, file.set_lock(shared(Lock { end: 1, ..byte(0, 1) }), true));
    rig.hold(kind!(CancelLockOf));
    rig.cancel(0, waiting);
    rig.pass(SECOND);
    assert_eq!(rig.call(1, other.flush(2)), DONE);
    rig.resume();
    let is_shared = rig.call(1, other.set_lock(shared(byte(0, 2)), false)) == DONE;
    let is_told = rig.outcome(waiting) == DONE || rig.call(0, file.write("x")) == EIO;
    assert!(!is_shared || is_told, "it writes under a lock that is no longer exclusive");
}
