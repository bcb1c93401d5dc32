//! A mount that was away for so long that the replicas took its directory.

use bftfs_fs::{Errno, Lock, LockKind, Operation, ROOT, Response, Touch};
use bftfs_proto::client::{ClientEvent, Failure};
use bftfs_proto::types::SessionId;

use super::flushes::Scene;
use crate::harness::{attributes, create, errno, lookup, mkdir, name, rename, unlink, write};
use crate::rig::{NONE, SECOND};

#[test]
fn nothing_that_was_not_sent_is_applied_later_and_all_of_it_is_rescued() {
    let mut scene = Scene::new();
    let (top, file) = (scene.top, scene.file);
    let directory = scene.rig.ino(0, mkdir(top, "directory", 0o755));
    let new = scene.rig.ino(0, create(directory, "new", 0o640));
    scene.rig.root(0, write(new, 70_000, "end")).unwrap();
    scene.rig.root(0, unlink(top, "file")).unwrap();
    scene.reclaim();
    let look = scene.rig.begin(0, Operation::Getattr { ino: file });
    scene.serve();
    assert_eq!(attributes(scene.rig.ended(look).unwrap()).nlink, 1);

    let [rescue] = &scene.rig.rescues[..] else { panic!("one directory") };
    let changes: Vec<_> = rescue.changes().map(|(_, call)| call.operation.name()).collect();
    assert_eq!(changes, ["mkdir", "create", "write", "unlink"]);
    let files: Vec<_> = rescue.files().map(|file| (file.ino, file.size, file.mode)).collect();
    assert_eq!((rescue.directory(), files), ((&name("top"), top), vec![(new, 70_003, 0o640)]));
    assert_eq!(rescue.path(new), Some(vec![name("directory"), name("new")]));
    let contents: Vec<_> = rescue.contents(new).collect();
    assert_eq!(contents, [(65_536, [&[0; 70_000 - 65_536][..], b"end"].concat())]);

    // The directory is delegated again.
    scene.rig.hold(NONE);
    scene.rig.now += 6 * SECOND;
    scene.rig.fill(top, 0..8);
    assert_eq!(scene.rig.delegations(0), 1);
    assert_eq!(scene.rig.root(0, lookup(top, "directory")), Err(Errno::ENOENT));
    assert_eq!(scene.rig.ino(0, lookup(top, "file")), file);
}

#[test]
fn no_write_leaves_a_hole_where_lost_bytes_were() {
    let mut scene = Scene::new();
    let file = scene.file;
    scene.rig.root(0, write(file, 0, "lost")).unwrap();
    scene.reclaim();
    let waiting = scene.rig.begin(0, write(file, 4, "next"));
    scene.serve();
    assert_eq!(scene.rig.ended(waiting), Some(Err(Errno::EIO)));
    scene.rig.hold(NONE);
    assert_eq!(scene.rig.root(0, write(file, 8, "late")), Err(Errno::EIO));
    assert_eq!(scene.rig.host.getattr(file).size, 0);
    assert_eq!(scene.rig.files_mut(0).losses(file), 1);
    scene.rig.root(0, write(file, 0, "anew")).unwrap();
}

#[test]
fn changes_that_arrived_before_the_directory_was_taken_are_not_called_lost() {
    let mut scene = Scene::new();
    scene.write(1);
    let flush = scene.rig.begin_flush(0, scene.file);
    let log = scene.execute();
    scene.reclaim();
    scene.rig.begin(0, Operation::Getattr { ino: scene.file });
    scene.serve();
    scene.rig.deliver(log);
    scene.serve();
    assert_eq!((scene.rig.ended(flush), scene.rig.mounts[0].lost), (Some(Ok(Response::Done)), 0));
}

#[test]
fn a_directory_that_was_replaced_is_not_used() {
    let mut scene = Scene::new();
    scene.reclaim();
    let host = &mut scene.rig.host;
    host.root(rename((ROOT, "top"), (ROOT, "old"), bftfs_fs::RenameMode::Replace)).unwrap();
    let new = host.make(mkdir(ROOT, "top", 0o755)).ino;
    scene.rig.hold(NONE);
    assert_eq!(scene.rig.ino(0, lookup(ROOT, "top")), new);
}

#[test]
fn an_old_proof_serves_no_later_read() {
    let mut scene = Scene::new();
    let read = Operation::Read { ino: scene.file, offset: 0, length: 9, touch: Touch::Never };
    scene.rig.trusting = false;
    scene.rig.begin(0, read.clone());
    let question = scene.execute();
    scene.reclaim();
    scene.rig.host.root(write(scene.file, 0, "new")).unwrap();
    let later = scene.rig.begin(0, read);
    scene.rig.deliver(question);
    scene.serve();
    assert_eq!(scene.rig.ended(later), Some(Ok(Response::Data("new".into()))));
}

#[test]
fn a_lock_that_was_granted_outlives_the_delegation() {
    let mut scene = Scene::new();
    scene.rig.hold(NONE);
    let lock = Lock { start: 0, end: 0, kind: LockKind::Write, owner: 1, pid: 1 };
    let ino = scene.rig.ino(0, create(scene.top, "unsent", 0o644));
    let set = Operation::SetLock { ino, lock, wait: false };
    assert_eq!(scene.rig.root(0, set.clone()), Ok(Response::Locked { any: true }));
    let test = Operation::GetLock { ino, lock: Lock { owner: 2, ..lock } };
    assert_eq!(scene.rig.root(0, test), Ok(Response::Conflict(Some(lock))));
    assert_eq!(scene.rig.delegations(0), 1, "locks end none");
    scene.reclaim();
    assert_eq!(errno(scene.rig.host.order(set)), Errno::EAGAIN);
}

#[test]
fn a_directory_whose_grant_was_not_heard_is_returned_when_others_want_it() {
    let mut scene = Scene::new();
    scene.rig.begin(0, mkdir(ROOT, "late", 0o755));
    let request = scene.execute();
    scene.rig.fail(request, Failure::Deadline);
    scene.rig.hold(NONE);
    scene.rig.host.session = SessionId(9);
    assert_eq!(errno(scene.rig.host.order(lookup(ROOT, "late"))), Errno::EBUSY);
    scene.rig.nudge();
    scene.rig.host.session = SessionId(9);
    scene.rig.host.order(lookup(ROOT, "late")).unwrap();
    assert_eq!(scene.rig.delegations(0), 1, "it keeps the other");
}

#[test]
fn only_files_whose_creation_was_lost_give_eio_in_place_of_estale() {
    let mut scene = Scene::new();
    let (top, old) = (scene.top, scene.file);
    let lost = scene.rig.ino(0, create(top, "lost", 0o644));
    scene.reclaim();
    scene.rig.begin_flush(0, ROOT);
    scene.serve();
    let rig = &mut scene.rig;
    rig.hold(NONE);
    let later = rig.host.make(create(top, "later", 0o644)).ino;
    ["file", "later"].into_iter().for_each(|at| drop(rig.host.order(unlink(top, at)).unwrap()));
    let found = [lost, old, later].map(|ino| errno(rig.root(0, Operation::Getattr { ino })));
    assert_eq!(found, [Errno::EIO, Errno::ESTALE, Errno::ESTALE]);
}

#[test]
fn changes_that_are_under_way_when_the_session_is_lost_are_void() {
    let mut scene = Scene::new();
    let send = |scene: &mut Scene, operation: Operation| {
        scene.rig.begin(0, operation.clone());
        scene.rig.requests.iter().rposition(|sent| sent.operation == operation).unwrap()
    };
    let before = [create(ROOT, "before", 0o644), lookup(ROOT, "other")];
    let before = before.map(|operation| send(&mut scene, operation));
    scene.rig.event(0, ClientEvent::SessionLost { session: SessionId(1), is_settled: false });
    let after = send(&mut scene, create(ROOT, "after", 0o644));
    let is_void = |request: usize| scene.rig.requests[request].is_withdrawn;
    assert_eq!([before[0], before[1], after].map(is_void), [true, false, false]);
}
