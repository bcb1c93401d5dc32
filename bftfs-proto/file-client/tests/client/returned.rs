//! On a default mount, what has returned is at the replicas.

use bftfs_file_client::{FileCall, OpenId};
use bftfs_fs::{Ino, LEVEL, Lane, Operation, ROOT, RenameMode, Response};

use crate::harness as fs;
use crate::rig::calls::*;
use crate::rig::{ALL, Rig, SECOND, kind};

/// Client 0 holds a directory, and has created a file in it that is still open.
pub(crate) fn scene(level: u32) -> (Rig, Ino, File) {
    let mut rig = Rig::delegating(level);
    let top = attributes(rig.call(0, plain(fs::mkdir(ROOT, "d", 0o777)))).ino;
    let file = rig.create(0, top, "f");
    assert!(rig.files(0).owns(file.ino));
    (rig, top, file)
}

pub(crate) fn initialize(file: File, operation: Operation) -> FileCall {
    FileCall::Initialize { open: file.open, call: as_root(operation) }
}

/// Whether a call waits for the replicas. If so, they have all changes afterwards.
#[track_caller]
fn waits(rig: &mut Rig, call: FileCall) -> bool {
    rig.hold(ALL);
    let ticket = rig.start(0, call);
    let waits = rig.result(ticket).is_none();
    rig.resume();
    rig.outcome(ticket).unwrap();
    assert!(!waits || rig.files(0).status().unsent == 0);
    waits
}

#[test]
fn only_writes_and_the_first_attributes_of_a_new_file_return_early() {
    for level in [5, LEVEL] {
        let (mut rig, top, file) = scene(level);
        let ino = file.ino;
        let mapped = Operation::WriteBack { ino, offset: 0, runs: vec![(0, 1)], data: "x".into() };
        for (call, must_wait) in [
            (file.write("data"), false),
            (initialize(file, fs::chmod(ino, 0o600)), false),
            (initialize(file, fs::setxattr(ino, "user.a", "b")), false),
            (stat(ino), false),
            (initialize(file, fs::chmod(top, 0o700)), true),
            (initialize(file, truncate(ino, 3)), true),
            (plain(fs::chmod(ino, 0o640)), true),
            (file.change([truncate(ino, 2)]), true),
            (file.change([mapped]), true),
            (plain(fs::mkdir(top, "e", 0o777)), true),
            (plain(fs::link(ino, top, "g")), true),
            (plain(fs::rename((top, "g"), (top, "h"), RenameMode::Replace)), true),
            (plain(fs::unlink(top, "h")), true),
            (file.write("more"), false),
            (file.flush(1), true),
            (file.flush(1), false),
            (initialize(file, fs::chmod(ino, 0o600)), true),
        ] {
            assert_eq!(waits(&mut rig, call.clone()), must_wait, "{call:?} at level {level}");
        }
        assert!(rig.files(0).owns(ino));
    }
}

#[test]
fn a_close_and_an_unlock_wait_for_the_writes_of_their_file_only() {
    let (mut rig, top, file) = scene(LEVEL);
    let (other, second) = (rig.create(0, top, "g"), rig.open(0, file.ino));
    for _ in 0..3 {
        [file.lock(1), file.unlock(1)].into_iter().for_each(|call| drop(rig.call(0, call)));
    }
    assert!(!waits(&mut rig, file.lock(1)), "it has the custody");
    rig.call(0, file.write("data")).unwrap();
    assert!(!waits(&mut rig, other.flush(2)));
    assert!(waits(&mut rig, file.unlock(1)));
    rig.call(0, file.write("more")).unwrap();
    assert!(waits(&mut rig, second.flush(2)));
}

#[test]
fn a_copied_file_takes_two_operations_and_closers_share_them() {
    let (mut rig, top, _) = scene(LEVEL);
    let before = rig.requests.len();
    let files = ["a", "b", "c", "d"].map(|name| rig.create(0, top, name));
    for file in files {
        rig.call(0, file.write("data")).unwrap();
        rig.call(0, initialize(file, fs::chmod(file.ino, 0o600))).unwrap();
    }
    rig.hold(ALL);
    let closes = files.map(|file| rig.start(0, file.flush(1)));
    rig.resume();
    assert_eq!(closes.map(|ticket| rig.outcome(ticket)), [DONE; 4]);
    assert_eq!(rig.requests.len() - before, 4 + 1);
}

/// Holds the main lane, with a large write of this file in it.
pub(crate) fn congest(rig: &mut Rig, file: File) {
    rig.hold(|operation| matches!(operation, Operation::LaneLog { lane: Lane::Main, .. }));
    rig.call(0, file.change([fs::write(file.ino, 0, vec![b'x'; 30_000])])).unwrap();
}

#[test]
fn small_calls_overtake_the_large_writes_of_another_file() {
    let (mut rig, top, large) = scene(LEVEL);
    congest(&mut rig, large);
    let blocked = rig.start(0, large.change([fs::write(large.ino, 0, vec![b'y'; 1 << 20])]));
    let small = rig.create(0, top, "g");
    rig.call(0, small.write("data")).unwrap();
    assert_eq!(rig.call(0, small.flush(1)), DONE);
    rig.call(0, plain(fs::rename((top, "g"), (top, "h"), RenameMode::Replace))).unwrap();
    rig.call(0, plain(fs::symlink(ROOT, "elsewhere", "d"))).unwrap();
    let renames = rig.start(0, plain(fs::rename((top, "f"), (top, "i"), RenameMode::Replace)));
    assert_eq!([blocked, renames].map(|ticket| rig.result(ticket)), [None, None]);
    rig.resume();
    assert!([blocked, renames].iter().all(|ticket| rig.outcome(*ticket).is_ok()));
    let shown = [top, small.ino, large.ino].map(|ino| (ino, rig.call(0, stat(ino))));
    rig.recall(0, top);
    for (ino, shown) in shown {
        assert_eq!(rig.outside(Operation::Getattr { ino }), shown);
    }
    assert_eq!(rig.sent(kind!(Log)), 0);
}

#[test]
fn a_change_that_waits_shows_to_no_other_call() {
    let (mut rig, top, file) = scene(LEVEL);
    let empty = attributes(rig.call(0, plain(fs::mkdir(top, "empty", 0o777)))).ino;
    let makes = fs::mkdir(empty, "new", 0o777);
    for (change, sees, is_free) in [
        (makes.clone(), makes, fs::lookup(empty, "other")),
        (fs::rmdir(empty, "new"), fs::lookup(empty, "new"), Operation::Getattr { ino: empty }),
        (fs::symlink(empty, "l", "x"), fs::readdir(empty, 0, 999), fs::readdir(top, 0, 999)),
        (fs::unlink(empty, "l"), fs::rmdir(top, "empty"), write(file.ino, 0, "data")),
        (fs::chmod(file.ino, 0o600), fs::lookup(top, "f"), fs::lookup(top, "g")),
    ] {
        rig.hold(kind!(LaneLog));
        let tickets = [change, sees.clone(), is_free].map(|it| rig.start(0, plain(it)));
        assert_eq!(tickets.map(|it| rig.result(it).is_some()), [false, false, true], "{sees:?}");
        rig.resume();
        assert!(tickets.iter().all(|it| rig.result(*it).is_some()));
    }
}

#[test]
fn nothing_returns_early_for_a_file_with_a_name_outside_of_its_delegation() {
    let (mut rig, top, file) = scene(LEVEL);
    let inside = rig.create(0, top, "g");
    rig.call(0, plain(fs::link(file.ino, ROOT, "f"))).unwrap();
    rig.pass(6 * SECOND);
    (0..8).for_each(|_| drop(rig.call(0, file.write("old")).unwrap()));
    assert!(rig.files(0).owns(file.ino));
    assert_eq!([file, inside].map(|it| waits(&mut rig, it.write("new"))), [true, false]);
}

#[test]
fn a_creator_that_only_reads_waits_for_its_attributes_since_its_close_reports_nothing() {
    let (mut rig, top, _) = scene(LEVEL);
    let (open, call) = (OpenId(rig.number()), as_root(create(top, "g")));
    let ino = attributes(rig.call(0, FileCall::Open { open, call, writes: false })).ino;
    assert!(waits(&mut rig, initialize(File { at: 0, open, ino }, fs::chmod(ino, 0o600))));
}

fn append(ino: Ino, data: Vec<u8>) -> Operation {
    Operation::Write { ino, offset: 0, append: true, data: data.into() }
}

/// Two programs make names in a directory, each one after the other. A third lists it.
#[test]
fn a_listing_does_not_starve_beside_two_creators() {
    let (mut rig, top, _) = scene(LEVEL);
    rig.hold(kind!(LaneLog));
    let make = |rig: &mut Rig| {
        let name = format!("n{}", rig.number());
        rig.start(0, plain(fs::symlink(top, &name, "x")))
    };
    let mut creators = [make(&mut rig), make(&mut rig)];
    let lists = rig.start(0, plain(fs::readdir(top, 0, 999)));
    let mut made = 0;
    for _ in 0..100 {
        rig.round_trip();
        for creator in &mut creators {
            if rig.result(*creator).is_some() {
                (*creator, made) = (make(&mut rig), made + 1);
            }
        }
    }
    assert!(rig.result(lists).is_some(), "it still waits after {made} later calls have returned");
}

/// A logger has got into the express lane. Another program appends a large record to its file.
#[test]
fn a_large_write_beside_a_logger_does_not_stop_the_mount() {
    let (mut rig, top, large) = scene(LEVEL);
    let (log, other) = (rig.create(0, top, "log"), rig.create(0, top, "other"));
    let second = rig.open(0, log.ino);
    congest(&mut rig, large);
    rig.create(0, top, "first in the express lane");
    rig.hold(kind!(LaneLog));
    let line = log.change([append(log.ino, b"line".into())]);
    let mut logs = rig.start(0, line.clone());
    let record = rig.start(0, second.change([append(log.ino, vec![b'x'; 30_000])]));
    let mut later = None;
    for round in 0..100 {
        if rig.result(logs).is_some() {
            logs = rig.start(0, line.clone());
        }
        rig.round_trip();
        rig.pass(SECOND / 100);
        if round == 5 {
            later = Some(
                [other.write("x"), plain(fs::mkdir(top, "e", 0o777))].map(|it| rig.start(0, it)),
            );
        }
    }
    assert!(rig.sent(|it| matches!(it, Operation::LaneLog { lane: Lane::Express, .. })) > 0);
    let [writes, makes] = later.unwrap();
    assert_eq!([record, writes, makes].map(|it| rig.result(it).is_some()), [true; 3]);
}

#[test]
fn a_listing_does_not_show_a_truncation_that_is_then_dropped() {
    let (mut rig, top, file) = scene(LEVEL);
    [file.write("old contents"), file.flush(1)]
        .into_iter()
        .for_each(|it| drop(rig.call(0, it).unwrap()));
    rig.hold(kind!(LaneLog));
    let cuts = rig.start(0, plain(truncate(file.ino, 0)));
    let lists = rig.start(0, plain(fs::readdir(top, 0, 999)));
    rig.cancel(0, cuts);
    rig.reclaim(top);
    rig.resume();
    let Ok(Response::Entries { entries, .. }) = rig.outcome(lists) else { panic!() };
    let listed = entries.iter().find(|it| it.name == "f").unwrap().attributes.map(|it| it.size);
    assert_eq!((listed, attributes(rig.call(0, stat(file.ino))).size), (None, 12));
}
