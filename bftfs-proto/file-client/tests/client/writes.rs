//! Writes, syncs and write-back errors.

use bftfs_file_client::{FileCall, OpenId};
use bftfs_fs::{Ino, Operation, ROOT, Response};

use crate::rig::calls::{DONE, EIO, File, as_root, attributes, open, plain, truncate, write};
use crate::rig::{Rig, SECOND, kind};

/// A delegated directory, and a file in it whose last write the replicas do not have.
fn unsent() -> (Rig, Ino, File) {
    let mut rig = Rig::writing_behind();
    let mkdir = Operation::Mkdir { parent: ROOT, name: "top".into(), mode: 0o755 };
    let top = attributes(rig.call(0, plain(mkdir))).ino;
    let file = rig.create(0, top, "a");
    assert_eq!(rig.call(0, file.sync()), DONE);
    rig.call(0, file.write("lost")).unwrap();
    assert_eq!(rig.unsent(0), 1);
    (rig, top, file)
}

fn lose(rig: &mut Rig, top: Ino) {
    rig.reclaim(top);
    rig.pass(SECOND);
    assert_eq!(rig.files(0).status().lost, 1);
}

fn synced(file: File) -> FileCall {
    FileCall::Change { open: file.open, parts: vec![write(file.ino, 0, "text")], synced: true }
}

#[test]
fn a_sync_waits_only_for_the_writes_before_it() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    assert_eq!(rig.call(0, file.sync()), DONE, "nothing to wait for");
    rig.hold(kind!(Write));
    let calls = [file.write("a"), file.write("b"), file.sync(), file.write("c")];
    let [_, _, syncing, _] = calls.map(|call| rig.start(0, call));
    let [first, second, _later] = rig.held();
    rig.deliver(second);
    assert_eq!(rig.result(syncing), None);
    rig.deliver(first);
    assert_eq!(rig.outcome(syncing), DONE);
}

#[test]
fn a_write_is_short_if_a_later_part_fails() {
    let mut rig = Rig::new();
    let file = rig.create(0, ROOT, "a");
    let parts = [0, 2, u64::MAX, 4].map(|offset| write(file.ino, offset, "ab"));
    assert!(matches!(rig.call(0, file.change(parts)), Ok(Response::Written { count: 4, .. })));
    assert_eq!(rig.contents(file.ino), "abab");
}

#[test]
fn each_handle_reports_a_loss_once_and_changes_no_contents_before() {
    let (mut rig, top, file) = unsent();
    let other = rig.open(0, file.ino);
    lose(&mut rig, top);
    for it in [file, other] {
        let calls = [it.write("no"), it.change([truncate(it.ino, 9)]), it.sync(), it.sync()];
        assert_eq!(calls.map(|call| rig.call(0, call)), [EIO, EIO, EIO, DONE]);
        rig.call(0, it.write("1")).unwrap();
    }
    let later = rig.open(0, file.ino);
    assert_eq!(rig.call(0, later.sync()), DONE);
    assert_eq!(rig.contents(file.ino), "1");
}

#[test]
fn a_loss_that_nobody_has_heard_of_is_reported_through_a_later_handle() {
    let (mut rig, top, file) = unsent();
    assert_eq!(rig.call(0, file.flush(1)), DONE);
    rig.close(file);
    lose(&mut rig, top);
    let later = rig.open(0, file.ino);
    assert_eq!([(); 2].map(|()| rig.call(0, later.sync())), [EIO, DONE]);
}

#[test]
fn each_close_of_a_writer_reports_a_loss_until_a_sync_has() {
    let (mut rig, top, file) = unsent();
    let (reader, call) = (File { open: OpenId(1), ..file }, as_root(open(file.ino)));
    rig.call(0, FileCall::Open { open: reader.open, call, writes: false }).unwrap();
    lose(&mut rig, top);
    assert_eq!([file.lock(1), reader.flush(2)].map(|call| rig.call(0, call)), [DONE; 2]);
    assert_eq!((rig.call(0, file.flush(1)), rig.is_locked(file.ino)), (EIO, false));
    let calls = [file.flush(1), file.sync(), file.flush(1)];
    assert_eq!(calls.map(|call| rig.call(0, call)), [EIO, EIO, DONE]);
}

#[test]
fn a_synchronous_write_ends_when_the_replicas_have_it() {
    let (mut rig, _, file) = unsent();
    rig.hold(kind!(Log));
    let writing = rig.start(0, synced(file));
    assert_eq!(rig.result(writing), None);
    rig.resume();
    assert!(matches!(rig.outcome(writing), Ok(Response::Written { count: 4, .. })));
    assert_eq!(rig.unsent(0), 0);
}

#[test]
fn a_synchronous_write_that_is_lost_fails_and_so_does_the_next_sync() {
    let (mut rig, top, file) = unsent();
    rig.hold(kind!(Log));
    let writing = rig.start(0, synced(file));
    rig.reclaim(top);
    rig.resume();
    assert_eq!(rig.outcome(writing), EIO);
    let calls = [synced(file), file.sync(), file.sync()];
    assert_eq!(calls.map(|call| rig.call(0, call)), [EIO, EIO, DONE]);
}

#[test]
fn pages_that_meet_a_loss_fail_the_next_sync_of_each_writer() {
    let (mut rig, top, file) = unsent();
    lose(&mut rig, top);
    let (ino, later) = (file.ino, [(); 2].map(|()| rig.open(0, file.ino)));
    rig.outside(write(ino, 0, "old")).unwrap();
    let pages = [Operation::WriteBack { ino, offset: 0, runs: vec![(0, 3)], data: "new".into() }];
    assert_eq!(rig.call(0, file.change(pages.clone())), DONE);
    assert_eq!(rig.contents(ino), "old");
    for writer in later {
        assert_eq!([(); 2].map(|()| rig.call(0, writer.sync())), [EIO, DONE]);
    }
    // The kernel may write the pages of these writers back through the first handle.
    rig.call(0, file.change(pages)).unwrap();
    assert_eq!(rig.contents(ino), "new");
    assert_eq!(rig.call(0, file.sync()), EIO);
}

#[test]
fn a_synchronous_write_that_meets_the_loss_of_another_file_fails_the_next_sync() {
    let (mut rig, top, lost) = unsent();
    let file = rig.create(0, ROOT, "elsewhere");
    rig.hold(kind!(Write));
    let writing = rig.start(0, synced(file));
    rig.call(0, lost.write("more")).unwrap();
    lose(&mut rig, top);
    rig.resume();
    assert_eq!(rig.outcome(writing), EIO);
    assert_eq!([(); 2].map(|()| rig.call(0, file.sync())), [EIO, DONE]);
}

#[test]
fn a_release_that_is_lost_with_its_delegation_is_sent_again() {
    let (mut rig, top, file) = unsent();
    let call = as_root(Operation::Unlink { parent: top, name: "a".into(), keep: false });
    rig.call(0, FileCall::Remove { call, is_sought: false }).unwrap();
    assert_eq!(rig.call(0, file.sync()), DONE);
    rig.close(file);
    rig.reclaim(top);
    assert!(rig.exists(file.ino));
    rig.pass(SECOND);
    assert!(!rig.exists(file.ino));
}
