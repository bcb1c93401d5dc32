//! Where two mechanisms of write-behind meet.

use bftfs_fs::{
    COPY_BYTES_MAX, DiskSpace, Errno, FileSystem, Ino, Lock, LockKind, Operation, ROOT, RenameMode,
    Response, Rule, Touch, decode_outcome, wanted_delegations,
};
use bftfs_proto::service::Service as _;
use bftfs_proto::types::{ClientId, ReplicaId, SessionId};
use bytes::Bytes;

use super::answers::set_rule;
use super::flushes::Scene;
use super::{SECOND, World};
use crate::harness::{
    ADMIN, Host, attributes, create, encode, errno, give_back, lookup, mkdir, name, rename,
    unlink_kept, user, write,
};

/// What the replicas set aside for a holder. Its budget is half of that.
const ROOM_BYTES: u64 = 64 << 20;
/// What a logged call takes of it besides its own bytes.
const CHARGE_BYTES: u64 = 1 << 10;
const OTHER: SessionId = SessionId(9);

fn risen(mut host: Host) -> Host {
    host.service.begin_at_level(&mut host.tree, bftfs_fs::LEVEL);
    host
}

fn set_quota(host: &mut Host, bytes: Option<u64>, inodes: Option<u64>) {
    host.order_as(ADMIN, &Operation::SetCapacity { bytes, inodes, memory_bytes: None });
}

fn report_low_disk(host: &mut Host) {
    let session = std::mem::replace(&mut host.session, OTHER);
    host.order_as(ReplicaId(0).as_client(), &Operation::ReportDisk { space: DiskSpace::Low });
    host.session = session;
}

/// Makes a delegated directory, and returns it with the number of its first file.
fn delegate(host: &mut Host) -> (Ino, Ino) {
    let top = host.delegate("top");
    (top, Ino(top.0 + 1))
}

/// Copies of an empty file that take just so many bytes of a budget, and store none.
fn spend(ino: Ino, mut bytes: u64) -> Vec<Operation> {
    let touch = Touch::Never;
    let copy =
        |length| Operation::Copy { ino, offset: 0, target: ino, target_offset: 0, length, touch };
    let fixed = CHARGE_BYTES + encode(copy(COPY_BYTES_MAX)).len() as u64;
    let mut copies = Vec::new();
    while bytes > 0 {
        let length = (bytes - fixed).min(COPY_BYTES_MAX);
        copies.push(copy(length));
        bytes -= fixed + length;
    }
    copies
}

/// A name whose whiteout takes more bytes than the call that leaves it.
fn long() -> String {
    "n".repeat(100)
}

#[test]
fn a_whiteout_at_the_end_of_the_room_stops_no_replica() {
    let mut host = Host::administered();
    let (top, file) = delegate(&mut host);
    set_quota(&mut host, Some(0), Some(0));
    let made = create(top, &long(), 0o644);
    // An inode takes this much.
    let taken = 8 << 10;
    let moved = rename((top, &long()), (top, "b"), RenameMode::Whiteout);
    let spent = spend(file, ROOM_BYTES - taken - (CHARGE_BYTES + 140));
    let refused = host.replay(&[vec![made], spent, vec![moved]].concat());
    assert!(matches!(refused, Ok(0 | 1)), "{refused:?}");
}

#[test]
fn a_whiteout_at_the_end_of_the_budget_stops_no_mount() {
    let mut scene = Scene::new();
    let top = scene.top;
    scene.world.make(0, create(top, &long(), 0o644));
    scene.world.begin_flush(0, ROOT);
    scene.serve();
    for copy in spend(scene.file, ROOM_BYTES / 2 - (CHARGE_BYTES + 140)) {
        scene.world.root(0, copy).unwrap();
    }
    let moved = scene.world.begin(0, rename((top, &long()), (top, "b"), RenameMode::Whiteout));
    scene.serve();
    assert_eq!(scene.result(moved), Some(Ok(Response::Removed { kept: None })));
}

#[test]
fn the_number_of_a_lost_file_is_never_that_of_another() {
    let mut scene = Scene::new();
    let made = scene.world.begin(0, mkdir(ROOT, "new", 0o755));
    scene.write(1);
    scene.world.begin_flush(0, ROOT);
    scene.reclaim();
    // The log is refused before the grant, and the mount hears of the grant first.
    scene.world.unanswered.as_mut().unwrap().reverse();
    let (log, grant) = (scene.execute(), scene.execute());
    scene.answer(grant.0, Ok(grant.1));
    let new = attributes(scene.result(made).unwrap()).ino;
    let own = scene.world.make(0, create(new, "own", 0o644));
    scene.answer(log.0, Ok(log.1));
    scene.world.host.session = OTHER;
    assert_eq!(errno(scene.world.host.order(lookup(ROOT, "new"))), Errno::EBUSY);
    scene.world.nudge();
    scene.serve();
    scene.world.host.session = OTHER;
    assert_ne!(scene.world.host.make(create(new, "foreign", 0o644)).ino, own);
}

#[test]
fn a_grant_that_is_heard_after_the_room_became_short_brings_no_new_budget() {
    let mut scene = Scene::new();
    let made = scene.world.begin(0, mkdir(ROOT, "new", 0o755));
    let grant = scene.execute();
    for is_short in [false, true] {
        for copy in spend(scene.file, 30 << 20) {
            scene.world.root(0, copy).unwrap();
        }
        if is_short {
            report_low_disk(&mut scene.world.host);
            scene.world.nudge();
        }
        scene.world.begin_flush(0, ROOT);
        scene.serve();
    }
    scene.answer(grant.0, Ok(grant.1));
    scene.serve();
    let (new, world) = (attributes(scene.result(made).unwrap()).ino, &mut scene.world);
    world.unanswered = None;
    let file = world.make(0, create(new, "file", 0o644));
    for copy in spend(file, 30 << 20) {
        world.root(0, copy).unwrap();
    }
    assert_eq!((world.flush(0, ROOT), world.mounts[0].lost), (Ok(Response::Done), 0));
}

#[test]
fn a_holder_cannot_raise_the_quota() {
    const INODES: u64 = 8200;
    let mut host = Host::with(FileSystem::new(1 << 40, INODES));
    host.checked = false;
    let top = host.delegate("top");
    let files: Vec<_> = (0..INODES + 300).map(|at| create(top, &format!("{at}"), 0o644)).collect();
    host.replay(&files).unwrap();
    assert_eq!(host.statistics().capacity_inodes, INODES);
}

#[test]
fn a_log_keeps_no_file_outside_of_its_delegation_for_a_confined_client() {
    let mut host = Host::administered();
    let inside = host.make(mkdir(ROOT, "inside", 0o755)).ino;
    let top = host.delegate("top");
    set_rule(&mut host, ClientId(1), Rule { subtree: Some(inside), ..Rule::default() });
    (host.client, host.session) = (ClientId(2), OTHER);
    let ino = host.make(create(ROOT, "outside", 0o600)).ino;
    host.root(write(ino, 0, "private")).unwrap();
    host.root(unlink_kept(ROOT, "outside")).unwrap();
    (host.client, host.session) = (ClientId(1), SessionId(1));
    let read = Operation::Read { ino, offset: 0, length: 9, touch: Touch::Never };
    assert_eq!(host.order(read.clone()), Err(Errno::ESTALE));
    host.replay(&[Operation::Hold { inos: vec![top, ino] }]).unwrap();
    assert_eq!(host.order(read), Err(Errno::ESTALE));
}

#[test]
fn a_rule_that_was_narrowed_at_level_1_still_holds_at_level_2() {
    let mut host = Host::administered().at_level(1);
    let top = host.delegate("top");
    set_rule(&mut host, ClientId(1), Rule { read_only: true, ..Rule::default() });
    let changes = [create(top, "file", 0o4755)];
    assert_eq!(host.replay(&changes), Err(Errno::EROFS));
    let mut host = risen(host);
    let is_executed = host.replay(&changes) == Ok(0);
    let is_reclaimed_soon = wanted_delegations(&host.tree).count() == 1;
    assert!(!is_executed || is_reclaimed_soon);
}

/// Such a mount counts the bytes of its calls, and may have 4096 of them unsent.
#[test]
fn sparse_writes_of_a_released_mount_that_level_1_accepts_are_accepted_at_level_2() {
    let refused = [Host::new().at_level(1), Host::new()].map(|mut host| {
        host.checked = false;
        let (top, file) = delegate(&mut host);
        report_low_disk(&mut host);
        let writes = (1..2100).map(|block| write(file, (block << 15) - 1, "x"));
        let changes: Vec<_> = [create(top, "file", 0o644)].into_iter().chain(writes).collect();
        host.replay(&changes)
    });
    assert_eq!(refused, [Ok(0); 2]);
}

#[test]
fn level_1_answers_a_read_of_level_2_as_a_program_that_cannot_decode_it() {
    let host = Host::new().at_level(1);
    let lock = Lock { start: 0, end: 0, kind: LockKind::Write, owner: 1, pid: 1 };
    let calls = [
        encode(Operation::GetLockOf { ino: ROOT, lock, class: bftfs_fs::LockClass::Fcntl }),
        vec![0xff; 9].into(),
    ];
    let [known, unknown] = calls.map(|call| {
        host.tree.objects();
        (host.query(&call), host.tree.objects())
    });
    assert_eq!(known, unknown);
}

fn moved(world: &mut World, from: (Ino, &str), parent: Ino) -> Result<Response, Errno> {
    world.root(0, rename(from, (parent, from.1), RenameMode::Replace))
}

fn delegate_again(world: &mut World, top: Ino) {
    world.now += 6 * SECOND;
    world.fill(top, 0..8);
    assert!(world.mounts[0].client.owns(top));
}

#[test]
fn a_holder_moves_no_directory_into_itself() {
    let mut world = World::new(1);
    let older = world.host.make(mkdir(ROOT, "older", 0o755)).ino;
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    let [outer, inner] = ["outer", "inner"].map(|at| world.make(0, mkdir(top, at, 0o755)));
    moved(&mut world, (ROOT, "older"), outer).unwrap();
    moved(&mut world, (top, "inner"), older).unwrap();
    delegate_again(&mut world, top);
    assert_eq!(moved(&mut world, (top, "outer"), inner), Err(Errno::EINVAL));
}

#[test]
fn a_holder_moves_no_directory_into_the_delegated_one_that_lies_within_it() {
    let mut world = World::new(1);
    let older = world.host.make(mkdir(ROOT, "older", 0o755)).ino;
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    let outer = world.make(0, mkdir(top, "outer", 0o755));
    let inner = world.make(0, mkdir(outer, "inner", 0o755));
    moved(&mut world, (top, "outer"), ROOT).unwrap();
    moved(&mut world, (ROOT, "older"), inner).unwrap();
    moved(&mut world, (ROOT, "top"), older).unwrap();
    delegate_again(&mut world, top);
    assert_eq!(moved(&mut world, (outer, "inner"), top), Err(Errno::EINVAL));
    assert_eq!(world.mounts[0].lost, 0);
}

/// Mounts of release da18de4 log that.
#[test]
fn a_log_may_move_a_directory_back_below_the_delegated_one() {
    let mut host = Host::administered().at_level(1);
    let older = host.make(mkdir(ROOT, "older", 0o755)).ino;
    let mut host = risen(host);
    let make = Operation::MkdirDelegated { parent: older, name: name("top"), mode: 0o755 };
    let Ok(Response::Delegated { attributes, .. }) = host.order(make) else { panic!() };
    let (top, outer) = (attributes.ino, Ino(attributes.ino.0 + 1));
    let mut changes = vec![mkdir(top, "outer", 0o755), mkdir(outer, "in", 0o755)];
    assert_eq!(host.replay(&changes), Ok(0));
    host.order(give_back(&[top])).unwrap();
    host.order(rename((top, "outer"), (ROOT, "outer"), RenameMode::Replace)).unwrap();
    host.order(Operation::Delegate { ino: top }).unwrap();
    changes.push(rename((outer, "in"), (top, "in"), RenameMode::Replace));
    assert_eq!(host.replay(&changes), Ok(0));
}

/// The replicas make a delegated directory, and take it back before the mount hears of it. The
/// mount finds it, and makes files until it asks for it. Returns the directory, and the request
/// for it with its answer.
fn unheard_directory(scene: &mut Scene) -> (Ino, u64, Bytes) {
    scene.world.begin(0, mkdir(ROOT, "late", 0o755));
    let (request, answer) = scene.execute();
    let Ok(Ok(Response::Delegated { attributes, .. })) = decode_outcome(&answer) else { panic!() };
    scene.reclaim();
    scene.world.now += 6 * SECOND;
    for at in 0..4 {
        scene.serve();
        scene.world.begin(0, create(attributes.ino, &format!("{at}"), 0o644));
    }
    (attributes.ino, request, answer)
}

#[test]
fn a_late_answer_to_a_mkdir_does_not_empty_a_directory_that_was_delegated_again() {
    let mut scene = Scene::new();
    let (late, request, answer) = unheard_directory(&mut scene);
    scene.serve();
    scene.world.unanswered = None;
    let file = scene.world.make(0, create(late, "unsent", 0o644));
    assert_eq!(scene.world.unsent(0), 1);
    scene.answer(request, Ok(answer));
    assert_eq!(scene.world.make(0, lookup(late, "unsent")), file);
}

#[test]
fn a_late_answer_to_a_mkdir_is_not_taken_for_the_next_grant() {
    let mut scene = Scene::new();
    let (late, request, answer) = unheard_directory(&mut scene);
    let (_create, _grant) = (scene.execute(), scene.execute());
    scene.answer(request, Ok(answer));
    let look = scene.world.begin(0, lookup(late, "0"));
    assert_ne!(scene.result(look), Some(Err(Errno::ENOENT)));
}

#[test]
fn the_name_of_a_delegated_directory_needs_the_right_to_search_its_parent() {
    let mut world = World::new(1);
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    let private = world.make(0, mkdir(top, "private", 0o700));
    moved(&mut world, (top, "private"), ROOT).unwrap();
    moved(&mut world, (ROOT, "top"), private).unwrap();
    delegate_again(&mut world, top);
    assert_eq!(world.call(0, &user(5, 5, &[]), lookup(private, "top")), Err(Errno::EACCES));
}

#[test]
fn contents_that_were_never_copied_free_no_memory() {
    let mut world = World::with_memory(2, 1 << 20);
    let top = world.make(0, mkdir(ROOT, "top", 0o755));
    let old = world.make(1, create(top, "old", 0o644));
    for at in 0..4 {
        world.host.order(write(old, at << 20, vec![7; 1 << 20])).unwrap();
    }
    delegate_again(&mut world, top);
    world.root(0, unlink_kept(top, "old")).unwrap();
    world.root(0, Operation::Release { inos: vec![old] }).unwrap();
    let new = world.make(0, create(top, "new", 0o644));
    // No block of a file without a name is dropped.
    world.root(0, unlink_kept(top, "new")).unwrap();
    for at in 0..6 {
        world.root(0, write(new, at << 19, vec![7; 1 << 19])).unwrap();
    }
    assert!(!world.mounts[0].client.owns(top), "it keeps 3 MiB, and may keep 1");
}
