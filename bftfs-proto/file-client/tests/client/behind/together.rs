//! Where two mechanisms of write-behind meet.

use bftfs_fs::{Errno, Ino, Operation, ROOT, RenameMode, Response, decode_outcome};
use bytes::Bytes;

use super::flushes::Scene;
use super::setup::{CHARGE_BYTES, OTHER, ROOM_BYTES, long, report_low_disk, spend};
use super::{SECOND, World};
use crate::harness::{attributes, create, errno, lookup, mkdir, rename, unlink_kept, user, write};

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
