//! Locks of a session that has expired: they are reclaimed, or their user is stopped.

use bftfs_file_client::{FileCall, Notice};
use bftfs_fs::{
    Call, Credentials, Errno, Ino, Lock, LockClass, LockKind, Operation, Outcome, ROOT, Response,
    SetAttributes,
};
use bftfs_proto::client::Failure;

use crate::custody::ask;
use crate::locks::locked;
use crate::rig::calls::{
    DONE, EAGAIN, EIO, File, TIMED_OUT, attributes, byte, plain, shared, unlink,
};
use crate::rig::{Rig, SECOND, kind};

/// The session of the first client expires, and it is still away.
fn leave(rig: &mut Rig) {
    rig.hold(kind!(ReclaimLocks));
    rig.expire_session(0);
}

fn set_outside(rig: &mut Rig, ino: Ino, lock: Lock) -> Outcome {
    rig.outside(Operation::SetLockOf { ino, lock, wait: false, class: LockClass::Fcntl })
}

/// Another mount takes a lock, and releases it.
fn visit(rig: &mut Rig, ino: Ino, lock: Lock) {
    assert_eq!(set_outside(rig, ino, lock), Ok(Response::Locked { any: true }));
    set_outside(rig, ino, Lock { kind: LockKind::Unlock, ..lock }).unwrap();
}

fn mkdir(name: &'static str) -> Operation {
    Operation::Mkdir { parent: ROOT, name: name.into(), mode: 0o755 }
}

fn keeps(rig: &Rig, file: File) -> bool {
    !rig.files(0).has_lost_locks(file.open)
}

#[test]
fn a_lock_comes_back_unless_another_has_conflicted_with_it() {
    let own = byte(0, 1);
    let other = byte(0, 7);
    for (own, other, is_kept) in [
        (own, byte(1, 7), true),
        (own, other, false),
        (own, shared(other), false),
        (shared(own), shared(other), true),
        (shared(own), other, false),
    ] {
        let mut rig = Rig::new();
        let file = rig.create(0, ROOT, "a");
        assert_eq!(rig.call(0, file.set_lock(own, false)), DONE);
        leave(&mut rig);
        assert!(!rig.is_locked(file.ino), "the record blocks nobody");
        visit(&mut rig, file.ino, other);
        rig.resume();
        assert_eq!([keeps(&rig, file), rig.is_locked(file.ino)], [is_kept; 2], "{other:?}");
        assert_eq!(rig.mounts[0].notices.is_empty(), is_kept);
        rig.close(file);
        assert!(!rig.is_locked(file.ino));
    }
}

#[test]
fn a_wait_from_before_the_expiry_gets_the_lock() {
    let (mut rig, file) = locked();
    let (ino, lock, class) = (file.ino, byte(0, 7), LockClass::Fcntl);
    let waiting = rig.outside(Operation::SetLockOf { ino, lock, wait: true, class });
    assert_eq!(waiting, Ok(Response::Waiting));
    leave(&mut rig);
    rig.outside(Operation::ReleaseLocks { ino, owner: 7 }).unwrap();
    rig.resume();
    assert_eq!([keeps(&rig, file), rig.is_locked(ino)], [false; 2]);
}

#[test]
fn calls_that_were_under_way_wait_until_it_is_known_what_is_lost() {
    for is_contested in [false, true] {
        let (mut rig, file) = locked();
        let other = rig.create(0, ROOT, "b");
        rig.hold(kind!(Write));
        let writing = rig.start(0, other.write("text"));
        leave(&mut rig);
        let making = rig.start(0, plain(mkdir("d")));
        assert_eq!([rig.result(writing), rig.result(making)], [None, None]);
        if is_contested {
            visit(&mut rig, file.ino, byte(0, 7));
        }
        rig.resume();
        rig.pass(SECOND);
        let failures = [writing, making].map(|call| rig.result(call).unwrap().err());
        assert_eq!(failures, [is_contested.then_some(Failure::SessionLost); 2]);
        assert_eq!(rig.contents(other.ino).is_empty(), is_contested);
    }
}

#[test]
fn an_unlock_that_was_under_way_follows_the_reclaim() {
    let (mut rig, file) = locked();
    rig.hold(kind!(SetLockOf));
    let unlocking = rig.start(0, file.unlock(1));
    leave(&mut rig);
    rig.resume();
    assert_eq!((rig.outcome(unlocking), rig.is_locked(file.ino)), (DONE, false));
}

#[test]
fn a_call_that_is_held_can_be_killed_and_can_time_out() {
    let (mut rig, file) = locked();
    leave(&mut rig);
    let [killed, late] = ["killed", "late"].map(|name| rig.start(0, plain(mkdir(name))));
    rig.cancel(0, killed);
    rig.pass(1);
    assert_eq!([rig.result(killed), rig.result(late)], [TIMED_OUT, None]);
    rig.drop_held();
    rig.pass(29 * SECOND);
    assert_eq!(rig.result(late), None);
    rig.pass(SECOND);
    assert_eq!(rig.result(late), TIMED_OUT);
    rig.resume();
    assert_eq!((rig.sent(kind!(Mkdir)), keeps(&rig, file)), (0, true));
    assert!(rig.is_locked(file.ino));
}

#[test]
fn a_lock_survives_the_expiry_of_the_session_that_reclaims_it() {
    for is_executed in [false, true] {
        let (mut rig, file) = locked();
        leave(&mut rig);
        let [reclaim] = rig.held();
        if is_executed {
            rig.execute(reclaim);
        }
        rig.expire_session(0);
        rig.resume();
        assert_eq!([keeps(&rig, file), rig.is_locked(file.ino)], [true; 2]);
    }
}

#[test]
fn locks_that_the_mount_had_granted_itself_come_back_unless_one_of_these_files_was_locked() {
    for is_contested in [false, true] {
        let mut rig = Rig::writing_behind();
        let (_, file) = ask(&mut rig);
        assert_eq!(rig.call(0, file.lock(1)), DONE);
        leave(&mut rig);
        if is_contested {
            visit(&mut rig, file.ino, byte(5, 7));
        }
        rig.resume();
        assert_eq!([keeps(&rig, file), rig.is_locked(file.ino)], [!is_contested; 2]);
    }
}

#[test]
fn a_mount_that_has_the_file_in_a_delegation_returns_it_for_the_reclaim() {
    let own = byte(0, 1);
    for (own, rounds, is_kept) in [(shared(own), 0, true), (shared(own), 3, false), (own, 3, true)]
    {
        let mut rig = Rig::holders(2);
        let top = attributes(rig.call(0, plain(mkdir("d")))).ino;
        let file = rig.create(0, top, "a");
        assert_eq!(rig.call(0, file.set_lock(own, false)), DONE);
        leave(&mut rig);
        rig.pass(60 * SECOND);
        let other = rig.open(1, file.ino);
        while !rig.files(1).owns(file.ino) {
            rig.call(1, other.write("text")).unwrap();
            assert!(rig.requests.len() < 1000, "it gets no delegation");
        }
        // After these it asks for custody, where the replicas would not see its locks.
        for _ in 0..rounds {
            assert_eq!(rig.call(1, other.set_lock(byte(5, 7), false)), DONE);
        }
        rig.resume();
        rig.pass(SECOND);
        assert_eq!((rig.sent(kind!(TakeCustody)), keeps(&rig, file)), (rounds / 3, is_kept));
        assert_eq!(rig.call(1, other.lock(7)), if is_kept { EAGAIN } else { DONE });
    }
}

#[test]
fn the_user_of_a_lost_exclusive_lock_changes_nothing_until_it_would_have_ended() {
    let make = |rig: &mut Rig, uid, name| {
        let credentials = Credentials { uid, ..Credentials::default() };
        rig.call(0, FileCall::Plain(Call { credentials, operation: mkdir(name) })).err()
    };
    let ends: [fn(&mut Rig, File); 3] = [
        Rig::close,
        |rig, file| assert_eq!(rig.call(0, file.flush(1)), DONE),
        |rig, file| assert_eq!(rig.call(0, file.unlock(1)), DONE),
    ];
    for end in ends {
        let (mut rig, file) = locked();
        let set = SetAttributes { mode: Some(0o777), ..SetAttributes::default() };
        rig.outside(Operation::Setattr { ino: ROOT, set, open: false }).unwrap();
        let other = rig.create(0, ROOT, "b");
        rig.lose_session(0);
        assert_eq!(rig.mounts[0].notices[0], Notice::UserStopped { ino: file.ino, uid: 0, pid: 1 });
        assert_eq!(rig.call(0, other.write("text")), EIO);
        let elsewhere = file.set_lock(Lock { kind: LockKind::Unlock, ..byte(1, 1) }, false);
        let harmless = [other.sync(), file.flush(2), file.unlock(2), elsewhere];
        assert_eq!(harmless.map(|call| rig.call(0, call)), [DONE; 4]);
        assert_eq!([make(&mut rig, 0, "c"), make(&mut rig, 5, "d")], [Some(Errno::EIO), None]);
        end(&mut rig, file);
        assert_eq!(make(&mut rig, 0, "c"), None);
    }
}

#[test]
fn a_lock_of_a_file_without_a_name_stops_nobody() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    assert_eq!(rig.call(0, file.lock(1)), DONE);
    rig.call(0, unlink("a")).unwrap();
    for name in ["b", "c"] {
        leave(&mut rig);
        rig.resume();
        assert!(!rig.exists(file.ino));
        rig.call(0, plain(mkdir(name))).expect("nobody else can have had the lock");
    }
    assert_eq!(rig.mounts[0].notices, []);
}

#[test]
fn a_lost_shared_lock_stops_nobody() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    assert_eq!(rig.call(0, file.set_lock(shared(byte(0, 1)), false)), DONE);
    rig.lose_session(0);
    assert_eq!(rig.mounts[0].notices, [Notice::LocksLost(1)]);
    rig.create(0, ROOT, "b");
}

#[test]
fn an_unlock_whose_reply_was_lost_loses_no_lock() {
    let (mut rig, file) = locked();
    let other = rig.create(0, ROOT, "b");
    rig.hold(kind!(SetLockOf));
    let unlocking = rig.start(0, file.unlock(1));
    let [unlock] = rig.held();
    rig.execute(unlock);
    leave(&mut rig);
    rig.resume();
    assert_eq!(rig.outcome(unlocking), DONE);
    assert_eq!(rig.mounts[0].notices, []);
    rig.call(0, other.write("text")).expect("nobody has asked for the lock");
}

#[test]
fn an_unlock_that_has_returned_stops_nobody() {
    let (mut rig, file) = locked();
    let other = rig.create(0, ROOT, "b");
    rig.hold(kind!(ReleaseLocks));
    // The process closes its descriptor. A child still has the handle, but never had the lock.
    let closing = rig.start(0, file.flush(1));
    rig.expire_and_contest(0, file.ino);
    assert!(rig.result(closing).is_some());
    rig.call(0, other.write("text")).expect("the lock would have ended with that close");
}
