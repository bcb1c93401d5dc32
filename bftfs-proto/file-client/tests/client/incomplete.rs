//! No call promises the writes of a file that could not be sent again.

use bftfs_file_client::{FileCall, OpenId};
use bftfs_fs::{Credentials, Errno, Ino, LEVEL, Operation, ROOT, RenameMode, Touch};

use crate::harness as fs;
use crate::resend::{cut_off, finish};
use crate::returned::scene;
use crate::rig::calls::*;
use crate::rig::{ALL, Rig, SECOND, kind};

#[test]
fn a_rename_does_not_publish_a_file_whose_writes_are_lost() {
    let (mut rig, top, file) = scene(LEVEL);
    cut_off(&mut rig, [file.write("data")]);
    let renames = rig.start(0, plain(fs::rename((top, "f"), (top, "g"), RenameMode::Replace)));
    rig.reclaim(top);
    rig.outside(fs::chmod(file.ino, 0o600)).unwrap();
    assert_eq!(finish(&mut rig, file), (EIO, "".into()));
    assert_eq!(rig.outcome(renames), EIO);
    assert_eq!(rig.outside(fs::lookup(top, "g")), Err(Errno::ENOENT));
}

#[test]
fn the_first_change_that_would_publish_a_file_after_its_loss_fails() {
    let changes: [fn(Ino, Ino) -> Operation; 3] = [
        |top, _| fs::rename((top, "f"), (top, "g"), RenameMode::Replace),
        |top, ino| fs::link(ino, top, "g"),
        |_, ino| fs::chmod(ino, 0o444),
    ];
    for change in changes {
        let (mut rig, top, file) = scene(5);
        cut_off(&mut rig, [file.write("data")]);
        rig.reclaim(top);
        rig.resume();
        assert_eq!(rig.call(0, plain(change(top, file.ino))), EIO);
        assert_eq!(rig.outside(fs::lookup(top, "g")), Err(Errno::ENOENT));
    }
}

#[test]
fn an_unlock_that_waits_for_lost_writes_fails() {
    for earlier_locks in [0, 1] {
        let (mut rig, _, file) = scene(LEVEL);
        for _ in 0..earlier_locks {
            [file.lock(1), file.unlock(1)].into_iter().for_each(|call| drop(rig.call(0, call)));
        }
        rig.call(0, file.lock(1)).unwrap();
        cut_off(&mut rig, [file.write("data")]);
        let unlock = rig.start(0, file.unlock(1));
        rig.expire_and_contest(0, file.ino);
        assert_eq!((rig.outcome(unlock), rig.sent(kind!(TakeCustody))), (EIO, earlier_locks));
    }
}

#[test]
fn a_rename_between_two_delegations_does_not_publish_a_file_whose_writes_are_lost() {
    let (mut rig, target, bystander) = scene(LEVEL);
    let source = attributes(rig.call(0, plain(fs::mkdir(ROOT, "tmp", 0o777)))).ino;
    let file = rig.create(0, source, "f");
    rig.hold(ALL);
    [bystander.write("x"), file.write("data")]
        .into_iter()
        .for_each(|call| drop(rig.call(0, call).unwrap()));
    rig.pass(SECOND);
    let rename = fs::rename((source, "f"), (target, "g"), RenameMode::Replace);
    let renames = rig.start(0, plain(rename));
    rig.expire_session(0);
    rig.outside(fs::chmod(file.ino, 0o600)).unwrap();
    rig.resume();
    rig.pass(SECOND);
    assert_eq!((rig.contents(file.ino), rig.mounts[0].lost), ("".into(), 1));
    assert_eq!(rig.outcome(renames), EIO);
}

/// The writes of the file are lost, and nobody has had an error yet.
fn lose_write(rig: &mut Rig, top: Ino, file: File) {
    rig.hold(ALL);
    rig.call(0, file.write("data")).unwrap();
    rig.pass(SECOND);
    rig.reclaim(top);
    rig.outside(fs::chmod(file.ino, 0o600)).unwrap();
    rig.resume();
    assert_eq!((rig.contents(file.ino), rig.mounts[0].lost), ("".into(), 1));
}

#[test]
fn an_unlock_after_a_loss_fails_as_one_that_has_waited_for_it() {
    let (mut rig, top, file) = scene(LEVEL);
    rig.call(0, file.lock(1)).unwrap();
    lose_write(&mut rig, top, file);
    assert_eq!(rig.call(0, file.unlock(1)), EIO);
}

#[test]
fn a_reader_does_not_let_a_rename_publish_a_file_whose_writes_are_lost() {
    let (mut rig, top, file) = scene(LEVEL);
    lose_write(&mut rig, top, file);
    let open = OpenId(rig.number());
    let call = as_root(Operation::Open { ino: file.ino, mask: 4, truncate: false });
    rig.call(0, FileCall::Open { open, call, writes: false }).unwrap();
    let rename = fs::rename((top, "f"), (top, "g"), RenameMode::Replace);
    assert_eq!(rig.call(0, plain(rename.clone())), EIO);
    assert!(rig.call(0, plain(rename)).is_ok(), "a log can still be rotated");
}

/// The rename has begun before the loss, but waits in the session: `ls` has left an atime update.
#[test]
fn a_rename_behind_an_atime_update_does_not_publish_a_file_whose_writes_are_lost() {
    let (mut rig, top, file) = scene(LEVEL);
    let (open, who) = (OpenId(rig.number()), Credentials::default());
    rig.call(0, FileCall::OpenDirectory { open, who, ino: top }).unwrap();
    rig.hold(ALL);
    rig.call(0, file.write("data")).unwrap();
    rig.pass(SECOND);
    let list = FileCall::List { open, cookie: 0, touch: Touch::Relative };
    rig.call(0, list).unwrap();
    rig.reclaim(top);
    rig.outside(fs::chmod(file.ino, 0o600)).unwrap();
    let renames = rig.start(0, plain(fs::rename((top, "f"), (top, "g"), RenameMode::Replace)));
    rig.resume();
    assert_eq!((rig.contents(file.ino), rig.mounts[0].lost), ("".into(), 1));
    assert_eq!(rig.outcome(renames), EIO);
}

/// The same behind the call of a killed process.
#[test]
fn a_rename_behind_a_killed_call_does_not_publish_a_file_whose_writes_are_lost() {
    let (mut rig, top, file) = scene(LEVEL);
    rig.hold(ALL);
    rig.call(0, file.write("data")).unwrap();
    rig.pass(SECOND);
    let killed = rig.start(0, plain(fs::symlink(ROOT, "elsewhere", "d")));
    rig.cancel(0, killed);
    let renames = rig.start(0, plain(fs::rename((top, "f"), (top, "g"), RenameMode::Replace)));
    rig.reclaim(top);
    rig.outside(fs::chmod(file.ino, 0o600)).unwrap();
    rig.resume();
    let late = rig.requests.iter().position(|request| request.is_withdrawn).unwrap();
    rig.deliver(late);
    assert_eq!((rig.contents(file.ino), rig.mounts[0].lost), ("".into(), 1));
    assert_eq!(rig.outcome(renames), EIO);
}
