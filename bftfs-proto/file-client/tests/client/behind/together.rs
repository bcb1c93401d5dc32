//! Where two mechanisms of write-behind meet.

use bftfs_fs::{Errno, Ino, Operation, ROOT, RenameMode, Response, decode_outcome};

use super::flushes::Scene;
use super::setup::{CHARGE_BYTES, OTHER, ROOM_BYTES, long, report_low_disk, spend};
use crate::harness::{attributes, create, errno, lookup, mkdir, rename, unlink_kept, user, write};
use crate::rig::{NONE, Rig, SECOND};

#[test]
fn a_whiteout_at_the_end_of_the_budget_stops_no_mount() {
    let mut scene = Scene::new();
    let top = scene.top;
    scene.rig.ino(0, create(top, &long(), 0o644));
    scene.rig.begin_flush(0, ROOT);
    scene.serve();
    for copy in spend(scene.file, ROOM_BYTES / 2 - (CHARGE_BYTES + 140)) {
        scene.rig.root(0, copy).unwrap();
    }
    let moved = scene.rig.begin(0, rename((top, &long()), (top, "b"), RenameMode::Whiteout));
    scene.serve();
    assert_eq!(scene.rig.ended(moved), Some(Ok(Response::Removed { kept: None })));
}

#[test]
fn the_number_of_a_lost_file_is_never_that_of_another() {
    let mut scene = Scene::new();
    let made = scene.rig.begin(0, mkdir(ROOT, "new", 0o755));
    scene.write(1);
    scene.rig.begin_flush(0, ROOT);
    scene.reclaim();
    // The log is refused before the grant, and the mount hears of the grant first.
    let [grant, log] = scene.rig.held();
    scene.rig.execute(log);
    scene.rig.deliver(grant);
    let new = attributes(scene.rig.ended(made).unwrap()).ino;
    let own = scene.rig.ino(0, create(new, "own", 0o644));
    scene.rig.deliver(log);
    scene.rig.host.session = OTHER;
    assert_eq!(errno(scene.rig.host.order(lookup(ROOT, "new"))), Errno::EBUSY);
    scene.rig.nudge();
    scene.serve();
    scene.rig.host.session = OTHER;
    assert_ne!(scene.rig.host.make(create(new, "foreign", 0o644)).ino, own);
}

#[test]
fn a_grant_that_is_heard_after_the_room_became_short_brings_no_new_budget() {
    let mut scene = Scene::new();
    let made = scene.rig.begin(0, mkdir(ROOT, "new", 0o755));
    let grant = scene.execute();
    for is_short in [false, true] {
        for copy in spend(scene.file, 30 << 20) {
            scene.rig.root(0, copy).unwrap();
        }
        if is_short {
            report_low_disk(&mut scene.rig.host);
            scene.rig.nudge();
        }
        scene.rig.begin_flush(0, ROOT);
        scene.serve();
    }
    scene.rig.deliver(grant);
    scene.serve();
    let (new, rig) = (attributes(scene.rig.ended(made).unwrap()).ino, &mut scene.rig);
    rig.hold(NONE);
    let file = rig.ino(0, create(new, "file", 0o644));
    for copy in spend(file, 30 << 20) {
        rig.root(0, copy).unwrap();
    }
    assert_eq!((rig.flush(0, ROOT), rig.mounts[0].lost), (Ok(Response::Done), 0));
}

fn moved(rig: &mut Rig, from: (Ino, &str), parent: Ino) -> Result<Response, Errno> {
    rig.root(0, rename(from, (parent, from.1), RenameMode::Replace))
}

fn delegate_again(rig: &mut Rig, top: Ino) {
    rig.now += 6 * SECOND;
    rig.fill(top, 0..8);
    assert!(rig.files(0).owns(top));
}

#[test]
fn a_holder_moves_no_directory_into_itself() {
    let mut rig = Rig::holders(1);
    let older = rig.host.make(mkdir(ROOT, "older", 0o755)).ino;
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let [outer, inner] = ["outer", "inner"].map(|at| rig.ino(0, mkdir(top, at, 0o755)));
    moved(&mut rig, (ROOT, "older"), outer).unwrap();
    moved(&mut rig, (top, "inner"), older).unwrap();
    delegate_again(&mut rig, top);
    assert_eq!(moved(&mut rig, (top, "outer"), inner), Err(Errno::EINVAL));
}

#[test]
fn a_holder_moves_no_directory_into_the_delegated_one_that_lies_within_it() {
    let mut rig = Rig::holders(1);
    let older = rig.host.make(mkdir(ROOT, "older", 0o755)).ino;
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let outer = rig.ino(0, mkdir(top, "outer", 0o755));
    let inner = rig.ino(0, mkdir(outer, "inner", 0o755));
    moved(&mut rig, (top, "outer"), ROOT).unwrap();
    moved(&mut rig, (ROOT, "older"), inner).unwrap();
    moved(&mut rig, (ROOT, "top"), older).unwrap();
    delegate_again(&mut rig, top);
    assert_eq!(moved(&mut rig, (outer, "inner"), top), Err(Errno::EINVAL));
    assert_eq!(rig.mounts[0].lost, 0);
}

/// The replicas make a delegated directory, and take it back before the mount hears of it. The
/// mount finds it, and makes files until it asks for it. Returns the directory, and the request
/// that made it.
fn unheard_directory(scene: &mut Scene) -> (Ino, usize) {
    scene.rig.begin(0, mkdir(ROOT, "late", 0o755));
    let request = scene.execute();
    let answer = scene.rig.requests[request].result.clone().unwrap().unwrap();
    let Ok(Ok(Response::Delegated { attributes, .. })) = decode_outcome(&answer) else { panic!() };
    scene.reclaim();
    scene.rig.now += 6 * SECOND;
    for at in 0..4 {
        scene.serve();
        scene.rig.begin(0, create(attributes.ino, &format!("{at}"), 0o644));
    }
    (attributes.ino, request)
}

#[test]
fn a_late_answer_to_a_mkdir_does_not_empty_a_directory_that_was_delegated_again() {
    let mut scene = Scene::new();
    let (late, request) = unheard_directory(&mut scene);
    scene.serve();
    scene.rig.hold(NONE);
    let file = scene.rig.ino(0, create(late, "unsent", 0o644));
    assert_eq!(scene.rig.unsent(0), 1);
    scene.rig.deliver(request);
    assert_eq!(scene.rig.ino(0, lookup(late, "unsent")), file);
}

#[test]
fn a_late_answer_to_a_mkdir_is_not_taken_for_the_next_grant() {
    let mut scene = Scene::new();
    let (late, request) = unheard_directory(&mut scene);
    let (_create, _grant) = (scene.execute(), scene.execute());
    scene.rig.deliver(request);
    let look = scene.rig.begin(0, lookup(late, "0"));
    assert_ne!(scene.rig.ended(look), Some(Err(Errno::ENOENT)));
}

#[test]
fn the_name_of_a_delegated_directory_needs_the_right_to_search_its_parent() {
    let mut rig = Rig::holders(1);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let private = rig.ino(0, mkdir(top, "private", 0o700));
    moved(&mut rig, (top, "private"), ROOT).unwrap();
    moved(&mut rig, (ROOT, "top"), private).unwrap();
    delegate_again(&mut rig, top);
    assert_eq!(rig.run_as(0, &user(5, 5, &[]), lookup(private, "top")), Err(Errno::EACCES));
}

#[test]
fn contents_that_were_never_copied_free_no_memory() {
    let mut rig = Rig::with_memory(2, 1 << 20);
    let top = rig.ino(0, mkdir(ROOT, "top", 0o755));
    let old = rig.ino(1, create(top, "old", 0o644));
    for at in 0..4 {
        rig.host.order(write(old, at << 20, vec![7; 1 << 20])).unwrap();
    }
    delegate_again(&mut rig, top);
    rig.root(0, unlink_kept(top, "old")).unwrap();
    rig.root(0, Operation::Release { inos: vec![old] }).unwrap();
    let new = rig.ino(0, create(top, "new", 0o644));
    // No block of a file without a name is dropped.
    rig.root(0, unlink_kept(top, "new")).unwrap();
    for at in 0..6 {
        rig.root(0, write(new, at << 19, vec![7; 1 << 19])).unwrap();
    }
    assert!(!rig.files(0).owns(top), "it keeps 3 MiB, and may keep 1");
}
