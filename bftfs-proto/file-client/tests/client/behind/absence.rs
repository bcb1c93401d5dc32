//! A mount that was away for so long that the replicas took its directory.

use bftfs_fs::{Call, Errno, Lock, LockKind, Operation, ROOT, Response, Touch};
use bftfs_proto::client::{ClientEvent, Failure};
use bftfs_proto::types::SessionId;

use super::SECOND;
use super::flushes::Scene;
use crate::harness::{attributes, create, errno, lookup, mkdir, name, rename, unlink, write};

#[test]
fn nothing_that_was_not_sent_is_applied_later_and_all_of_it_is_rescued() {
    let mut scene = Scene::new();
    let (top, file) = (scene.top, scene.file);
    let directory = scene.world.make(0, mkdir(top, "directory", 0o755));
    let new = scene.world.make(0, create(directory, "new", 0o640));
    scene.world.root(0, write(new, 70_000, "end")).unwrap();
    scene.world.root(0, unlink(top, "file")).unwrap();
    scene.reclaim();
    let look = scene.world.begin(0, Operation::Getattr { ino: file });
    scene.serve();
    assert_eq!(attributes(scene.result(look).unwrap()).nlink, 1);

    let [rescue] = &scene.world.mounts[0].rescues[..] else { panic!("one directory") };
    let changes: Vec<_> = rescue.changes().map(|(_, call)| call.operation.name()).collect();
    assert_eq!(changes, ["mkdir", "create", "write", "unlink"]);
    let files: Vec<_> = rescue.files().map(|file| (file.ino, file.size, file.mode)).collect();
    assert_eq!((rescue.directory(), files), ((&name("top"), top), vec![(new, 70_003, 0o640)]));
    assert_eq!(rescue.path(new), Some(vec![name("directory"), name("new")]));
    let contents: Vec<_> = rescue.contents(new).collect();
    assert_eq!(contents, [(65_536, [&[0; 70_000 - 65_536][..], b"end"].concat())]);

    // The directory is delegated again.
    (scene.world.unanswered, scene.world.now) = (None, scene.world.now + 6 * SECOND);
    scene.world.fill(top, 0..8);
    assert_eq!(scene.world.mounts[0].client.status().delegations, 1);
    assert_eq!(scene.world.root(0, lookup(top, "directory")), Err(Errno::ENOENT));
    assert_eq!(scene.world.make(0, lookup(top, "file")), file);
}

#[test]
fn no_write_leaves_a_hole_where_lost_bytes_were() {
    let mut scene = Scene::new();
    let file = scene.file;
    scene.world.root(0, write(file, 0, "lost")).unwrap();
    scene.reclaim();
    let waiting = scene.world.begin(0, write(file, 4, "next"));
    scene.serve();
    assert_eq!(scene.result(waiting), Some(Err(Errno::EIO)));
    scene.world.unanswered = None;
    assert_eq!(scene.world.root(0, write(file, 8, "late")), Err(Errno::EIO));
    assert_eq!(scene.world.host.getattr(file).size, 0);
    assert_eq!(scene.world.mounts[0].client.losses(file), 1);
    scene.world.root(0, write(file, 0, "anew")).unwrap();
}

#[test]
fn changes_that_arrived_before_the_directory_was_taken_are_not_called_lost() {
    let mut scene = Scene::new();
    scene.write(1);
    let flush = scene.world.begin_flush(0, scene.file);
    let (log, answer) = scene.execute();
    scene.reclaim();
    scene.world.begin(0, Operation::Getattr { ino: scene.file });
    scene.serve();
    scene.answer(log, Ok(answer));
    scene.serve();
    assert_eq!((scene.result(flush), scene.world.mounts[0].lost), (Some(Ok(Response::Done)), 0));
}

#[test]
fn a_directory_that_was_replaced_is_not_used() {
    let mut scene = Scene::new();
    scene.reclaim();
    let host = &mut scene.world.host;
    host.root(rename((ROOT, "top"), (ROOT, "old"), bftfs_fs::RenameMode::Replace)).unwrap();
    let new = host.make(mkdir(ROOT, "top", 0o755)).ino;
    scene.world.unanswered = None;
    assert_eq!(scene.world.make(0, lookup(ROOT, "top")), new);
}

#[test]
fn an_old_proof_serves_no_later_read() {
    let mut scene = Scene::new();
    let read = Operation::Read { ino: scene.file, offset: 0, length: 9, touch: Touch::Never };
    scene.world.trusting = false;
    scene.world.begin(0, read.clone());
    let (question, proof) = scene.execute();
    scene.reclaim();
    scene.world.host.root(write(scene.file, 0, "new")).unwrap();
    let later = scene.world.begin(0, read);
    scene.answer(question, Ok(proof));
    scene.serve();
    assert_eq!(scene.result(later), Some(Ok(Response::Data("new".into()))));
}

#[test]
fn a_lock_that_was_granted_outlives_the_delegation() {
    let mut scene = Scene::new();
    scene.world.unanswered = None;
    let lock = Lock { start: 0, end: 0, kind: LockKind::Write, owner: 1, pid: 1 };
    let ino = scene.world.make(0, create(scene.top, "unsent", 0o644));
    let set = Operation::SetLock { ino, lock, wait: false };
    assert_eq!(scene.world.root(0, set.clone()), Ok(Response::Locked { any: true }));
    let test = Operation::GetLock { ino, lock: Lock { owner: 2, ..lock } };
    assert_eq!(scene.world.root(0, test), Ok(Response::Conflict(Some(lock))));
    assert_eq!(scene.world.mounts[0].client.status().delegations, 1, "locks end none");
    scene.reclaim();
    assert_eq!(errno(scene.world.host.order(set)), Errno::EAGAIN);
}

#[test]
fn a_directory_whose_grant_was_not_heard_is_returned_when_others_want_it() {
    let mut scene = Scene::new();
    scene.world.begin(0, mkdir(ROOT, "late", 0o755));
    let (request, _unheard) = scene.execute();
    scene.answer(request, Err(Failure::Deadline));
    scene.world.unanswered = None;
    scene.world.host.session = SessionId(9);
    assert_eq!(errno(scene.world.host.order(lookup(ROOT, "late"))), Errno::EBUSY);
    scene.world.nudge();
    scene.world.host.session = SessionId(9);
    scene.world.host.order(lookup(ROOT, "late")).unwrap();
    assert_eq!(scene.world.mounts[0].client.status().delegations, 1, "it keeps the other");
}

#[test]
fn only_files_whose_creation_was_lost_give_eio_in_place_of_estale() {
    let mut scene = Scene::new();
    let (top, old) = (scene.top, scene.file);
    let lost = scene.world.make(0, create(top, "lost", 0o644));
    scene.reclaim();
    scene.world.begin_flush(0, ROOT);
    scene.serve();
    let world = &mut scene.world;
    world.unanswered = None;
    let later = world.host.make(create(top, "later", 0o644)).ino;
    ["file", "later"].into_iter().for_each(|at| drop(world.host.order(unlink(top, at)).unwrap()));
    let found = [lost, old, later].map(|ino| errno(world.root(0, Operation::Getattr { ino })));
    assert_eq!(found, [Errno::EIO, Errno::ESTALE, Errno::ESTALE]);
}

#[test]
fn changes_that_are_under_way_when_the_session_is_lost_are_void() {
    let mut scene = Scene::new();
    let send = |scene: &mut Scene, operation: Operation| {
        scene.world.begin(0, operation.clone());
        let mut sent = scene.world.unanswered.iter().flatten();
        sent.rfind(|(_, call)| Call::decode(call).unwrap().operation == operation).unwrap().0
    };
    let before = [create(ROOT, "before", 0o644), lookup(ROOT, "other")];
    let before = before.map(|operation| send(&mut scene, operation));
    scene.world.step(0, |client, now, cache| client.handle(now, &ClientEvent::SessionLost, cache));
    let after = send(&mut scene, create(ROOT, "after", 0o644));
    let is_void = |request| scene.world.mounts[0].withdrawn.contains(&request);
    assert_eq!([before[0], before[1], after].map(is_void), [true, false, false]);
}
