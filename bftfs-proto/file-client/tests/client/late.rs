//! Late changes, releases that meet a create, and waits whose cancellation fails.

use bftfs_file_client::{FileCall, OpenId, UNKNOWN_GROUPS};
use bftfs_fs::{Errno, Ino, Lock, LockKind, Operation, ROOT, RenameMode};
use bftfs_proto::client::Failure;

use crate::rig::calls::{
    DONE, EAGAIN, EIO, File, RENEW, as_root, attributes, byte, create, plain, shared, unlink,
};
use crate::rig::{Rig, SECOND, kind};

fn rename(from: &'static str, to: &'static str) -> FileCall {
    let (name, new_name, mode) = (from.into(), to.into(), RenameMode::Replace);
    plain(Operation::Rename { parent: ROOT, name, new_parent: ROOT, new_name, mode, keep: false })
}

fn mkdir(name: &'static str) -> FileCall {
    plain(Operation::Mkdir { parent: ROOT, name: name.into(), mode: 0o777 })
}

/// The only held request times out, and no further ones are held.
fn time_out(rig: &mut Rig) -> usize {
    let [late] = rig.held();
    rig.hold(|_| false);
    rig.time_out(late);
    late
}

/// Delivers a late request now if the call waits for it. Otherwise returns it.
fn unless_awaited(rig: &mut Rig, late: usize, ticket: u64) -> Option<usize> {
    if rig.result(ticket).is_some() {
        return Some(late);
    }
    rig.deliver(late);
    None
}

#[test]
fn an_unlink_that_was_repeated_with_success_takes_no_later_file() {
    let mut rig = Rig::new();
    rig.make("a");
    rig.hold(kind!(Unlink));
    rig.start(0, unlink("a"));
    let late = time_out(&mut rig);
    let again = rig.start(0, unlink("a"));
    let late = unless_awaited(&mut rig, late, again);
    let file = rig.create(1, ROOT, "a");
    rig.close(file);
    late.into_iter().for_each(|id| rig.deliver(id));
    assert!(rig.exists(file.ino));
}

#[test]
fn a_cancelled_unlink_takes_no_file_of_a_later_rename() {
    let mut rig = Rig::new();
    let [_, new] = ["a", "new"].map(|name| rig.make(name));
    rig.delays_withdrawals = true;
    rig.hold(kind!(Unlink));
    let removing = rig.start(0, unlink("a"));
    rig.cancel(0, removing);
    let moving = rig.start(0, rename("new", "a"));
    let late = time_out(&mut rig);
    rig.deliver(late);
    rig.outcome(moving).unwrap();
    assert!(rig.exists(new));
}

/// A create has found a file whose release is held, and which is now named "b".
fn create_during_release() -> (Rig, Ino, u64) {
    let mut rig = Rig::new();
    assert_eq!(rig.call(0, RENEW), DONE);
    let making = rig.start_open(0, Operation::Tmpfile { parent: ROOT, mode: 0o644 });
    let file = rig.opened(0, making);
    rig.call(0, plain(Operation::Link { ino: file.ino, parent: ROOT, name: "a".into() })).unwrap();
    rig.hold(kind!(Release));
    rig.close(file);
    let opening = rig.start_open(0, create(ROOT, "a"));
    rig.call(1, rename("a", "b")).unwrap();
    (rig, file.ino, opening)
}

#[test]
fn a_late_release_frees_no_file_that_an_unlink_has_kept_for_a_create() {
    let (mut rig, ino, opening) = create_during_release();
    let late = time_out(&mut rig);
    rig.start(0, unlink("b"));
    rig.deliver(late);
    assert!(rig.outcome(opening).is_err() || rig.exists(ino));
}

#[test]
fn a_slow_release_frees_no_file_that_an_unlink_has_kept_for_a_create() {
    let (mut rig, ino, opening) = create_during_release();
    rig.start(0, unlink("b"));
    rig.resume();
    assert!(rig.outcome(opening).is_err() || rig.exists(ino));
}

#[test]
fn a_create_opens_no_file_that_a_close_has_freed() {
    let mut rig = Rig::new();
    assert_eq!(rig.call(0, RENEW), DONE);
    let file = rig.create(0, ROOT, "a");
    rig.hold(kind!(Create));
    let opening = rig.start_open(0, create(ROOT, "a"));
    let [creating] = rig.held();
    rig.execute(creating);
    rig.call(1, rename("a", "b")).unwrap();
    rig.start(0, unlink("b"));
    rig.close(file);
    rig.resume();
    assert!(!rig.exists(file.ino));
    assert_eq!(rig.outcome(opening), Err(Errno::ESTALE));
}

#[test]
fn a_removed_file_is_freed_while_a_create_waits_for_a_delegation() {
    frees_during(|rig, top| {
        rig.start_open(0, create(top, "b"));
    });
}

/// Two clients have a file open, and the second has locked byte 1.
fn contended() -> (Rig, File, File) {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    let other = rig.open(1, file.ino);
    assert_eq!(rig.call(1, other.set_lock(byte(1, 2), false)), DONE);
    (rig, file, other)
}

#[test]
fn a_wait_whose_cancellation_is_refused_does_not_weaken_a_lock_unnoticed() {
    let (mut rig, file, other) = contended();
    assert_eq!(rig.call(0, file.lock(1)), DONE);
    let waiting = rig.start(0, file.set_lock(shared(Lock { end: 1, ..byte(0, 1) }), true));
    rig.hold(kind!(CancelLockOf));
    rig.cancel(0, waiting);
    let [cancelling] = rig.held();
    rig.fail(cancelling, Failure::Refused);
    assert_eq!(rig.outcome(waiting), EAGAIN);
    assert_eq!(rig.call(1, other.flush(2)), DONE);
    rig.resume();
    let is_shared = rig.call(1, other.set_lock(shared(byte(0, 2)), false)) == DONE;
    assert!(!is_shared || rig.call(0, file.write("x")) == EIO);
}

#[test]
fn an_interrupted_wait_breaks_no_file_whose_exclusive_lock_was_released() {
    let (mut rig, file, _) = contended();
    let bystander = rig.open(0, file.ino);
    assert_eq!(rig.call(0, file.set_lock(shared(byte(9, 1)), false)), DONE);
    assert_eq!([file.lock(1), file.unlock(1)].map(|call| rig.call(0, call)), [DONE; 2]);
    let waiting = rig.start(0, file.set_lock(shared(Lock { end: 1, ..byte(0, 1) }), true));
    rig.hold(kind!(CancelLockOf));
    rig.cancel(0, waiting);
    rig.pass(SECOND);
    rig.resume();
    assert_ne!(rig.call(0, bystander.write("x")), EIO);
}

#[test]
fn a_lock_granted_between_an_unlock_and_a_repeated_cancellation_is_released() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    let other = rig.open(1, file.ino);
    assert_eq!(rig.call(1, other.lock(2)), DONE);
    assert_eq!(rig.call(0, file.set_lock(byte(9, 1), false)), DONE);
    let waiting = rig.start(0, file.wait(1));
    rig.hold(kind!(CancelLockOf | SetLockOf));
    rig.cancel(0, waiting);
    rig.drop_held();
    rig.drop_held();
    rig.start(0, file.set_lock(Lock { kind: LockKind::Unlock, ..byte(9, 1) }, false));
    rig.pass(SECOND);
    let [unlocking, cancelling] = rig.held();
    rig.execute(unlocking);
    assert_eq!(rig.call(1, other.flush(2)), DONE);
    rig.deliver(cancelling);
    rig.resume();
    assert_eq!(rig.call(0, file.flush(1)), DONE);
    rig.close(file);
    rig.pass(60 * SECOND);
    assert!(!rig.is_locked(file.ino));
}

#[test]
fn a_late_rmdir_takes_no_later_directory() {
    let mut rig = Rig::new();
    let rmdir = || plain(Operation::Rmdir { parent: ROOT, name: "d".into(), keep: false });
    rig.call(0, mkdir("d")).unwrap();
    rig.hold(kind!(Rmdir));
    rig.start(0, rmdir());
    let late = time_out(&mut rig);
    let again = rig.start(0, rmdir());
    let late = unless_awaited(&mut rig, late, again);
    let making = rig.start(0, mkdir("d"));
    late.into_iter().for_each(|id| rig.deliver(id));
    let ino = attributes(rig.outcome(making)).ino;
    assert!(rig.exists(ino));
}

#[test]
fn a_late_truncating_open_takes_no_synced_contents() {
    let mut rig = Rig::new();
    let ino = rig.make("a");
    let open = || Operation::Open { ino, mask: 6, truncate: true };
    rig.hold(kind!(Open));
    rig.start_open(0, open());
    let late = time_out(&mut rig);
    let again = rig.start_open(0, open());
    let late = unless_awaited(&mut rig, late, again);
    let file = rig.opened(0, again);
    rig.call(0, file.write("x")).unwrap();
    assert_eq!(rig.call(0, file.sync()), DONE);
    late.into_iter().for_each(|id| rig.deliver(id));
    assert_eq!(rig.contents(ino), "x");
}

#[test]
fn a_late_write_does_not_undo_a_later_one() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    rig.hold(kind!(Write));
    rig.start(0, file.write("old"));
    let late = time_out(&mut rig);
    let again = rig.start(0, file.write("new"));
    // A reader does not wait for either.
    rig.open(0, file.ino);
    rig.deliver(late);
    rig.outcome(again).unwrap();
    assert!(rig.contents(file.ino).ends_with(b"new"));
}

#[test]
fn an_interrupted_wait_breaks_a_file_just_if_it_could_downgrade_a_byte() {
    let (read, write, unlock) = (LockKind::Read, LockKind::Write, LockKind::Unlock);
    let set = [(write, 4, 5), (write, 6, 9), (unlock, 4, 4), (read, 5, 5), (unlock, 8, 8)];
    for (end, breaks) in [(5, false), (6, true), (8, true)] {
        let (mut rig, file, _) = contended();
        for (kind, start, end) in set {
            assert_eq!(
                rig.call(0, file.set_lock(Lock { kind, end, ..byte(start, 1) }, false)),
                DONE
            );
        }
        let waiting = rig.start(0, file.set_lock(shared(Lock { end, ..byte(1, 1) }), true));
        rig.hold(kind!(CancelLockOf));
        rig.cancel(0, waiting);
        rig.pass(SECOND);
        rig.resume();
        assert_eq!(rig.call(0, file.write("x")) == EIO, breaks, "{end}");
    }
}

#[test]
fn an_unlock_does_not_overtake_a_write_that_waits_for_its_fence() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    assert_eq!(rig.call(0, file.lock(1)), DONE);
    rig.hold(kind!(Mkdir));
    rig.start(0, mkdir("unrelated"));
    let late = time_out(&mut rig);
    assert_eq!(rig.call(0, file.sync()), DONE, "it needs no fence");
    let writing = rig.start(0, file.write("x"));
    rig.start(0, file.unlock(1));
    rig.deliver(late);
    rig.outcome(writing).unwrap();
    let last = |kind: crate::rig::Kind| rig.requests.iter().rposition(|it| kind(&it.operation));
    assert!(last(kind!(Write)) < last(kind!(SetLockOf)));
}

#[test]
fn a_write_is_fenced_from_one_that_timed_out_during_its_fence() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    rig.hold(kind!(Write | Mkdir));
    rig.start(0, mkdir("d"));
    rig.start(0, file.write("old"));
    let [making, old] = rig.held();
    rig.time_out(making);
    rig.deliver(making);
    rig.hold(kind!(Null));
    let again = rig.start(0, file.write("new"));
    rig.time_out(old);
    rig.resume();
    rig.deliver(old);
    rig.outcome(again).unwrap();
    assert_eq!(rig.contents(file.ino), "new");
}

/// `begin` starts a create in a directory whose holder does not answer.
fn frees_during(begin: impl FnOnce(&mut Rig, Ino)) {
    let mut rig = Rig::writing_behind();
    let top = attributes(rig.call(2, mkdir("top"))).ino;
    rig.drops_nudges = true;
    let ino = rig.make("a");
    begin(&mut rig, top);
    rig.call(0, unlink("a")).unwrap();
    rig.pass(20 * SECOND);
    rig.call(0, plain(Operation::Statfs)).unwrap();
    assert!(!rig.exists(ino), "statfs has counted it");
}

#[test]
fn a_removed_file_is_freed_while_a_create_waits_behind_an_unlink() {
    frees_during(|rig, top| {
        rig.start(0, plain(Operation::Unlink { parent: top, name: "b".into(), keep: false }));
        rig.start_open(0, create(top, "b"));
    });
}

#[test]
fn a_removed_file_is_freed_while_a_create_checks_its_groups() {
    frees_during(|rig, top| {
        let mut call = as_root(create(top, "b"));
        (call.credentials.uid, call.credentials.groups) = (7, [UNKNOWN_GROUPS].into());
        rig.start(0, FileCall::Open { open: OpenId(1), call, writes: true });
    });
}

#[test]
fn a_lock_whose_release_is_overdue_causes_no_deadlock() {
    for is_answered_late in [false, true] {
        let mut rig = Rig::new();
        let [a, b] = ["a", "b"].map(|name| rig.create(0, ROOT, name));
        assert_eq!([a.lock(1), b.lock(2)].map(|call| rig.call(0, call)), [DONE; 2]);
        let first = rig.start(0, a.wait(2));
        rig.hold(kind!(ReleaseLocks));
        rig.start(0, a.flush(1));
        rig.drop_held();
        rig.hold(kind!(SetLockOf));
        let second = rig.start(0, b.wait(1));
        let [waiting] = rig.held();
        rig.execute(waiting);
        if is_answered_late {
            rig.pass(SECOND);
        }
        rig.resume();
        rig.pass(3 * SECOND);
        assert_eq!((rig.outcome(first), rig.result(second)), (DONE, None));
        assert_eq!(rig.call(0, b.flush(2)), DONE);
        assert_eq!(rig.outcome(second), DONE);
    }
}
