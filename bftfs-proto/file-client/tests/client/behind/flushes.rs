//! A flush succeeds only if the replicas have the changes, whatever happens while it waits.

use bftfs_fs::{Errno, Ino, Lock, LockKind, Operation, Outcome, ROOT, Response};
use bftfs_proto::client::Failure;
use bftfs_proto::types::{ReplicaId, SessionId};

use crate::harness::{create, errno, mkdir, rmdir, unlink, write};
use crate::rig::{ALL, NONE, Rig, SECOND};

const LOST: Option<Outcome> = Some(Err(Errno::EIO));
const DONE: Option<Outcome> = Some(Ok(Response::Done));

/// A mount with a file in a delegated directory. The replicas have both, and from now on get only
/// the requests that the test passes on.
pub(super) struct Scene {
    pub(super) rig: Rig,
    pub(super) top: Ino,
    pub(super) file: Ino,
}

impl Scene {
    pub(super) fn new() -> Self {
        let mut rig = Rig::holders(1);
        let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
        let file = rig.ino(0, create(top, "file", 0o644));
        assert_eq!(rig.flush(0, file), Ok(Response::Done));
        rig.hold(ALL);
        Self { rig, top, file }
    }

    pub(super) fn write(&mut self, bytes: usize) {
        self.rig.root(0, write(self.file, 0, vec![7; bytes])).unwrap();
    }

    /// Locks a byte of the file, or waits for it.
    fn lock(&mut self, owner: u64, byte: u64) -> Outcome {
        let lock = Lock { start: byte, end: byte, kind: LockKind::Write, owner, pid: 1 };
        self.rig.root(0, Operation::SetLock { ino: self.file, lock, wait: true })
    }

    fn begin_flush(&mut self, ino: Ino) -> u64 {
        self.rig.begin_flush(0, ino)
    }

    /// Executes the oldest request that was not executed, and keeps its answer back.
    pub(super) fn execute(&mut self) -> usize {
        let request = self.rig.unexecuted().expect("a request");
        self.rig.execute(request);
        self.rig.nudge();
        request
    }

    /// Executes and answers requests until there are none, except those executed before.
    pub(super) fn serve(&mut self) {
        while self.rig.unexecuted().is_some() {
            let request = self.execute();
            self.rig.deliver(request);
        }
    }

    /// The replicas take the directory away. The mount does not hear of it.
    pub(super) fn reclaim(&mut self) {
        let host = &mut self.rig.host;
        host.session = SessionId(9);
        assert_eq!(errno(host.order(rmdir(ROOT, "top"))), Errno::EBUSY);
        host.order_as(ReplicaId(0).as_client(), &Operation::Reclaim { ino: self.top });
        host.nudges.clear();
    }
}

#[test]
fn all_flushes_that_wait_for_a_refused_log_fail() {
    let mut scene = Scene::new();
    scene.write(1);
    let flushes = [scene.file, scene.file, scene.top, ROOT].map(|ino| scene.begin_flush(ino));
    scene.reclaim();
    scene.serve();
    assert_eq!(flushes.map(|flush| scene.rig.ended(flush)), [LOST; 4]);
    let again = scene.begin_flush(scene.file);
    assert_eq!(scene.rig.ended(again), DONE, "the program knows");
}

#[test]
fn a_flush_fails_if_the_mount_learns_meanwhile_that_the_directory_is_gone() {
    let mut scene = Scene::new();
    scene.write(1);
    let flush = scene.begin_flush(scene.file);
    scene.reclaim();
    scene.rig.begin(0, Operation::Getattr { ino: scene.file });
    // The question overtakes the log.
    let [_log, question] = scene.rig.held();
    scene.rig.deliver(question);
    scene.serve();
    assert_eq!(scene.rig.ended(flush), LOST);
}

#[test]
fn a_flush_fails_if_the_answer_to_its_log_is_lost() {
    for failure in [Failure::Deadline, Failure::ResultLost] {
        let mut scene = Scene::new();
        scene.write(1);
        let flush = scene.begin_flush(scene.file);
        scene.reclaim();
        let request = scene.execute();
        scene.rig.fail(request, failure);
        scene.serve();
        assert_eq!((scene.rig.ended(flush), scene.rig.mounts[0].lost), (LOST, 1), "{failure:?}");
    }
}

#[test]
fn the_answer_to_a_later_log_does_not_confirm_an_earlier_one() {
    for is_refused in [false, true] {
        let mut scene = Scene::new();
        // Each write is a log, and both are under way at once.
        scene.write(1);
        let flush = scene.begin_flush(scene.file);
        scene.write(20 << 10);
        if is_refused {
            scene.reclaim();
        }
        let first = scene.execute();
        let second = scene.execute();
        scene.rig.deliver(second);
        assert_eq!(scene.rig.ended(flush), None);
        scene.rig.deliver(first);
        assert_eq!(scene.rig.ended(flush), if is_refused { LOST } else { DONE });
        assert_eq!(scene.rig.unsent(0), 0);
    }
}

#[test]
fn a_loss_is_told_to_the_directories_and_the_targets_of_changes_and_to_the_root() {
    let mut scene = Scene::new();
    let (top, ino) = (scene.top, scene.file);
    scene.rig.hold(NONE);
    let rig = &mut scene.rig;
    let [made, removed, intact] = ["a", "b", "c"].map(|at| rig.ino(0, mkdir(top, at, 0o755)));
    let target = rig.ino(0, create(top, "target", 0o644));
    rig.ino(0, create(removed, "file", 0o644));
    rig.root(0, write(ino, 0, "text")).unwrap();
    assert_eq!(rig.flush(0, ROOT), Ok(Response::Done));
    rig.ino(0, create(made, "file", 0o644));
    rig.root(0, unlink(removed, "file")).unwrap();
    let touch = bftfs_fs::Touch::Never;
    let copy = Operation::Copy { ino, offset: 0, target, target_offset: 0, length: 4, touch };
    rig.root(0, copy).unwrap();
    scene.reclaim();
    scene.rig.pass_time();
    assert_eq!(scene.rig.flush(0, intact), Ok(Response::Done));
    for ino in [made, removed, target, ROOT] {
        assert_eq!(scene.rig.flush(0, ino), Err(Errno::EIO), "{ino}");
    }
}

#[test]
fn a_deadlock_is_no_loss() {
    let mut scene = Scene::new();
    scene.rig.hold(NONE);
    for (owner, byte) in [(1, 1), (2, 2), (1, 2)] {
        scene.lock(owner, byte).unwrap();
    }
    assert_eq!(scene.lock(2, 1), Err(Errno::EDEADLK));
    scene.write(1);
    let flushes = [scene.file, ROOT].map(|ino| scene.begin_flush(ino));
    assert_eq!(flushes.map(|flush| scene.rig.ended(flush)), [DONE; 2]);
    assert_eq!(scene.rig.mounts[0].lost, 0);
}

/// Otherwise the mount would send the rest again and again. On a slow link that takes longer than
/// the replicas wait for a directory.
#[test]
fn a_log_is_executed_at_once_while_the_replicas_remove_what_others_have_left() {
    let mut scene = Scene::new();
    let host = &mut scene.rig.host;
    (host.session, host.checked) = (SessionId(9), false);
    let large = host.make(create(ROOT, "large", 0o644)).ino;
    (0..20_000).for_each(|block| drop(host.order(write(large, block << 15, "x")).unwrap()));
    let before = host.tree.memory();
    host.order(unlink(ROOT, "large")).unwrap();
    host.checked = true;
    let of_one_operation = before - host.tree.memory();

    (0..200).for_each(|_| scene.write(1));
    let flush = scene.begin_flush(scene.file);
    let log = scene.execute();
    scene.rig.deliver(log);
    assert_eq!((scene.rig.unsent(0), scene.rig.ended(flush)), (0, DONE));
    let removed = before - scene.rig.host.tree.memory();
    assert!(removed > 10 * of_one_operation, "a log removes as much as many operations");
}

#[test]
fn a_log_is_executed_at_once_if_it_removes_contents_that_the_mount_has_not_copied() {
    let mut rig = Rig::holders(2);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let file = rig.ino(1, create(top, "file", 0o644));
    rig.host.checked = false;
    for at in 0..60 {
        let ino = rig.host.make(create(top, &format!("old{at}"), 0o644)).ino;
        (0..256).for_each(|block| drop(rig.host.order(write(ino, block << 15, "x")).unwrap()));
    }
    rig.now += 6 * SECOND;
    rig.fill(top, 0..10);
    assert_eq!(rig.flush(0, top), Ok(Response::Done));
    rig.hold(ALL);
    (0..60).for_each(|at| drop(rig.root(0, unlink(top, &format!("old{at}"))).unwrap()));
    assert_eq!(rig.unsent(0), 60);

    let (mut scene, mut sent) = (Scene { rig, top, file }, 0);
    let flush = scene.begin_flush(top);
    while let Some(request) = scene.rig.unexecuted() {
        if let Operation::Log { entries, .. } = &scene.rig.requests[request].operation {
            sent += entries.len();
        }
        scene.rig.deliver(request);
    }
    assert_eq!((scene.rig.ended(flush), sent), (DONE, 60));
}

#[test]
fn the_runs_of_write_backs_do_not_cut_the_log() {
    let mut rig = Rig::holders(1);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let ino = rig.ino(0, create(top, "mapped", 0o644));
    // This also shows the mount that its link carries what follows.
    rig.root(0, write(ino, 0, vec![0; 400 << 10])).unwrap();
    rig.flush(0, ino).unwrap();
    for byte in 1..=16 {
        let (runs, data) = (vec![(1, 1); 1024], vec![byte; 1024].into());
        rig.root(0, Operation::WriteBack { ino, offset: 0, runs, data }).unwrap();
    }
    assert_eq!(rig.unsent(0), 16);
    rig.hold(ALL);
    rig.begin_flush(0, ino);
    let first = &rig.requests[rig.all_held()[0]];
    let Operation::Log { entries, .. } = &first.operation else { panic!("it is no log") };
    assert_eq!(entries.len(), 16);
}
