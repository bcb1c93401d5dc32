//! Locks that the holder of a delegation grants itself.

use bftfs_file_client::{FileCall, Notice};
use bftfs_fs::{
    Errno, FILE_LOCKS_MAX, Ino, LEVEL, Lock, LockClass, LockKind, Operation, ROOT, Response,
};
use bftfs_proto::client::{Failure, How};

use crate::rig::calls::{DONE, EAGAIN, EIO, File, attributes, byte, plain};
use crate::rig::{Rig, SECOND, kind};

/// The first client makes a directory with a file, and locks until it asks for custody. Owner 9
/// keeps byte 9.
pub(crate) fn ask(rig: &mut Rig) -> (Ino, File) {
    let mkdir = Operation::Mkdir { parent: ROOT, name: "d".into(), mode: 0o755 };
    let top = attributes(rig.call(0, plain(mkdir))).ino;
    let file = rig.create(0, top, "a");
    for call in [file.lock(1), file.unlock(1), file.set_lock(byte(9, 9), false)] {
        assert_eq!(rig.call(0, call), DONE);
    }
    let asked =
        rig.requests.iter().filter(|it| matches!(it.operation, Operation::TakeCustody { .. }));
    assert_eq!(asked.map(|it| it.how).collect::<Vec<_>>(), [How::Fenced]);
    (top, file)
}

/// Owner 1 then has the first byte, which only its client knows.
fn locked() -> (Rig, Ino, File) {
    locked_at(LEVEL)
}

fn locked_at(level: u32) -> (Rig, Ino, File) {
    let mut rig = Rig::writing_behind();
    rig.host = rig.host.at_level(level);
    let (top, file) = ask(&mut rig);
    assert!(is_local(&mut rig, file.lock(1)));
    (rig, top, file)
}

/// Whether a call, which must succeed, sends nothing.
#[track_caller]
fn is_local(rig: &mut Rig, call: FileCall) -> bool {
    let sent = rig.requests.len();
    assert_eq!(rig.call(0, call), DONE);
    rig.requests.len() == sent
}

fn recall(rig: &mut Rig, top: Ino) {
    assert_eq!(rig.outside(Operation::Getattr { ino: top }), Err(Errno::EBUSY));
}

fn flock(file: File) -> FileCall {
    let lock = Lock { end: i64::MAX.unsigned_abs(), ..byte(0, file.open.0) };
    FileCall::Lock { open: file.open, lock, class: LockClass::Flock, wait: false }
}

#[test]
fn locks_tests_and_closes_send_nothing() {
    let (mut rig, _, file) = locked();
    let sent = rig.requests.len();
    assert_eq!(rig.call(0, file.lock(2)), EAGAIN);
    let test = Operation::GetLockOf { ino: file.ino, lock: byte(9, 2), class: LockClass::Fcntl };
    assert_eq!(rig.call(0, plain(test)), Ok(Response::Conflict(Some(byte(9, 9)))));
    for call in [file.unlock(1), file.wait(2), flock(file), file.flush(2)] {
        assert_eq!(rig.call(0, call), DONE);
    }
    rig.close(file);
    let again = rig.open(0, file.ino);
    assert_eq!([flock(again), again.lock(3)].map(|call| rig.call(0, call)), [DONE; 2]);
    rig.pass(5 * SECOND);
    assert_eq!(rig.requests.len(), sent);
}

#[test]
fn a_recall_hands_back_what_is_locked_now() {
    let (mut rig, top, file) = locked();
    let new = rig.create(0, top, "new");
    assert!(is_local(&mut rig, file.lock(1)), "an older file need not wait");
    assert!(!is_local(&mut rig, new.lock(1)), "it waits for its name");
    for call in [new.unlock(1), new.lock(1), file.flush(9), file.unlock(1)] {
        assert!(is_local(&mut rig, call));
    }
    recall(&mut rig, top);
    assert!(rig.is_locked(new.ino));
    let other = rig.open(1, file.ino);
    assert_eq!(rig.call(1, other.set_lock(byte(9, 2), false)), DONE);
}

#[test]
fn a_lock_outlives_a_reclaim_of_which_its_holder_never_hears() {
    let (mut rig, top, file) = locked();
    rig.reclaim(top);
    let other = rig.open(1, file.ino);
    let asked = rig.start(1, other.lock(2));
    rig.pass(9 * SECOND);
    assert_eq!(rig.result(asked), None);
    assert_eq!(rig.outside(Operation::Delegate { ino: top }), Err(Errno::EAGAIN));
    rig.pass(2 * SECOND);
    assert_eq!(rig.outcome(asked), EAGAIN);
    assert!(rig.call(0, file.write("mine")).is_ok());
    assert_eq!((rig.call(0, file.unlock(1)), rig.call(1, other.lock(2))), (DONE, DONE));
}

#[test]
fn a_lock_outlives_the_loss_of_the_log() {
    let (mut rig, top, file) = locked();
    let lost = rig.create(0, top, "lost");
    rig.reclaim(top);
    assert_eq!(rig.call(0, lost.sync()), EIO);
    assert!(rig.is_locked(file.ino) && !rig.exists(lost.ino));
}

#[test]
fn locks_and_custody_end_with_the_session() {
    let (mut rig, _, file) = locked();
    rig.lose_session(0);
    assert!(!rig.is_locked(file.ino));
    assert_eq!(rig.call(0, file.write("late")), EIO);
    let again = rig.open(0, file.ino);
    assert!(!is_local(&mut rig, again.lock(2)));
}

#[test]
fn waits_and_deadlocks_are_left_to_the_replicas() {
    let (mut rig, _, file) = locked();
    let waiting = rig.start(0, file.wait(9));
    assert_eq!(rig.call(0, file.set_lock(byte(9, 1), true)), Err(Errno::EDEADLK));
    for _ in 0..70 {
        assert!(!is_local(&mut rig, file.set_lock(byte(5, 5), false)));
    }
    assert_eq!((rig.result(waiting), rig.sent(kind!(TakeCustody))), (None, 2));
    assert_eq!((rig.call(0, file.unlock(1)), rig.outcome(waiting)), (DONE, DONE));
    assert!((0..70).any(|_| is_local(&mut rig, file.set_lock(byte(5, 5), false))));
}

#[test]
fn the_holder_is_asked_about_a_lock_that_is_pending_release() {
    let (mut rig, _, file) = locked();
    assert!(is_local(&mut rig, flock(file)) && is_local(&mut rig, file.flush(1)));
    let again = rig.open(0, file.ino);
    let asked = rig.start(0, flock(again));
    let Some(Notice::Drain(question)) = rig.mounts[0].notices.pop() else { panic!("no question") };
    rig.close(file);
    rig.step(0, |client, now, cache| client.drained(now, question, cache));
    assert_eq!(rig.outcome(asked), DONE);
}

#[test]
fn no_unlock_overtakes_a_write_that_has_timed_out() {
    let (mut rig, _, file) = locked();
    let elsewhere = rig.create(0, ROOT, "b");
    rig.hold(kind!(Write));
    rig.start(0, elsewhere.write("late"));
    let [write] = rig.held();
    rig.time_out(write);
    let unlocking = rig.start(0, file.unlock(1));
    assert_eq!(rig.result(unlocking), None);
    rig.deliver(write);
    assert_eq!(rig.outcome(unlocking), DONE);
}

#[test]
fn requests_that_fail_are_repeated_and_calls_meanwhile_count() {
    let mut rig = Rig::writing_behind();
    rig.hold(kind!(TakeCustody));
    let (top, file) = ask(&mut rig);
    let [take] = rig.held();
    rig.execute(take);
    rig.fail(take, Failure::ResultLost);
    rig.hold(kind!(ReturnCustody));
    let calls = [file.flush(9), file.lock(1)].map(|call| rig.start(0, call));
    rig.pass(2 * SECOND);
    assert_eq!(calls.map(|ticket| rig.outcome(ticket)), [DONE; 2]);
    assert!(is_local(&mut rig, file.set_lock(byte(9, 2), false)));
    recall(&mut rig, top);
    rig.answer_held(&Err(Errno::EACCES));
    rig.resume();
    rig.pass(2 * SECOND);
    assert!(rig.is_locked(file.ino));
}

#[test]
fn below_level_6_many_locks_go_to_the_replicas() {
    let (mut rig, top, file) = locked_at(5);
    let lock = |at: u64| file.set_lock(byte(100 + 2 * at, 1), false);
    assert_eq!((0..600).position(|at| !is_local(&mut rig, lock(at))), Some(510));
    recall(&mut rig, top);
    let other = rig.open(1, file.ino);
    for at in [0, 100, 1118, 1120] {
        assert_eq!(rig.call(1, other.set_lock(byte(at, 2), false)), EAGAIN);
    }
}

#[test]
fn a_mount_keeps_as_many_locks_as_a_file_can_have() {
    let (mut rig, top, file) = locked();
    let all = || (1..FILE_LOCKS_MAX as u64 - 1).map(|at| byte(100 + 2 * at, 1));
    let sent = rig.requests.len();
    for kind in [LockKind::Write, LockKind::Unlock, LockKind::Write] {
        for lock in all() {
            assert_eq!(rig.call(0, file.set_lock(Lock { kind, ..lock }, false)), DONE);
        }
    }
    assert_eq!(rig.requests.len() - sent, 0);
    assert_eq!(rig.call(0, file.set_lock(byte(50, 1), false)), Err(Errno::ENOLCK));
    recall(&mut rig, top);
    for lock in all().step_by(100).chain(all().next_back()) {
        let test = Operation::GetLockOf { ino: file.ino, lock, class: LockClass::Fcntl };
        assert_eq!(
            rig.outside(test),
            Ok(Response::Conflict(Some(Lock { owner: 0, pid: 0, ..lock })))
        );
    }
}

/// A mount executes a call on only some of its locks.
#[test]
fn locks_in_custody_give_the_results_of_the_replicas() {
    for seed in 0..5 {
        let (mut rig, top, kept) = locked();
        let plain_file = rig.create(0, ROOT, "b");
        for call in [plain_file.lock(1), plain_file.set_lock(byte(9, 9), false)] {
            assert_eq!(rig.call(0, call), DONE);
        }
        let test = |file: File, lock| {
            plain(Operation::GetLockOf { ino: file.ino, lock, class: LockClass::Fcntl })
        };
        let mut rng = fastrand::Rng::with_seed(seed);
        for _ in 0..200 {
            let kind = [LockKind::Read, LockKind::Write, LockKind::Unlock][rng.usize(..3)];
            let (start, owner, what) = (rng.u64(..40), rng.u64(1..4), rng.u8(..20));
            let lock = Lock { end: start + rng.u64(..4), kind, ..byte(start, owner) };
            let call = |file: File| match what {
                0 => file.set_lock(Lock { start: 0, end: 99, ..lock }, false),
                1..6 => test(file, lock),
                _ => file.set_lock(lock, false),
            };
            let (expected, sent) = (rig.call(0, call(plain_file)), rig.requests.len());
            assert_eq!((rig.call(0, call(kept)), rig.requests.len()), (expected, sent), "{seed}");
        }
        recall(&mut rig, top);
        for lock in (0..44).flat_map(|at| [1, 2, 3].map(|owner| byte(at, owner))) {
            let lock = Lock { kind: LockKind::Unlock, ..lock };
            assert_eq!(
                rig.call(0, test(kept, lock)),
                rig.call(0, test(plain_file, lock)),
                "{seed}"
            );
        }
    }
}

#[test]
fn the_replicas_take_only_sound_locks_from_the_custodian() {
    let (mut rig, _, file) = locked();
    // The file, the first and the last byte, the sort, session, owner, process and user.
    let back = |locks: &[[u64; 8]]| {
        let locks = postcard::to_vec(locks).unwrap().into();
        Operation::ReturnCustody { ino: file.ino, locks }
    };
    let lock = |Ino(ino), start, end| [ino, start, end, 3, 77, 1, 1, 5];
    assert_eq!(rig.outside(Operation::TakeCustody { ino: file.ino }), EAGAIN);
    assert_eq!(rig.outside(back(&[])), DONE, "without effect");
    let sound = lock(file.ino, 0, 5);
    let foreign = lock(rig.make("b"), 0, 0);
    // Each lock of another process splits the first.
    let inner = (1..=512).map(|at| [file.ino.0, 2 * at, 2 * at, 3, 77, 1, 2, 5]);
    let splitting: Vec<_> = [lock(file.ino, 0, 9999)].into_iter().chain(inner).collect();
    let (reversed, endless) = (lock(file.ino, 1, 0), lock(file.ino, 0, u64::MAX));
    for locks in [&[foreign][..], &[reversed], &[endless], &[sound; 1025], &splitting] {
        assert_eq!(rig.call(0, plain(back(locks))), Err(Errno::EINVAL));
    }
    let directory = lock(Ino(file.ino.0 - 1), 0, 0);
    assert_eq!(rig.call(0, plain(back(&[sound, sound, directory]))), DONE);
    rig.lose_session(0);
    assert!(!rig.is_locked(file.ino), "they were its own");
}
