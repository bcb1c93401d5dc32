//! What an append-only directory refuses beyond other retained ones.

use bftfs_fs::history::{HOLE_BYTES_MAX, RETENTION_XATTR};
use bftfs_fs::{Allocation, Errno, FileType, Ino, Operation, ROOT, Touch};
use bftfs_proto::service::{Context, Service as _};
use bftfs_proto::types::{Object, Seq, SessionId, Wall};

use super::rig::*;
use crate::harness::*;

fn file(host: &mut Host, parent: Ino, at: &str, mode: u32) -> Ino {
    host.ino(Operation::Mknod { parent, name: name(at), kind: FileType::Regular, mode, rdev: 0 })
}

/// The objects under which a mount may cache the answer. `None` if it has to be ordered.
fn objects(host: &Host, operation: Operation) -> Option<Vec<u64>> {
    host.tree.objects();
    host.query(&encode(operation)).map(|_| host.tree.objects().read)
}

#[test]
fn no_file_is_opened_for_a_mapping_and_no_cache_says_otherwise() {
    let mut host = host();
    let top = host.retain("a");
    let [log, plain] = [top, ROOT].map(|parent| file(&mut host, parent, "log", 0o644));
    assert_ne!(objects(&host, open(plain, 6)).unwrap(), [0; 0]);
    let cached = objects(&host, open(log, 6)).unwrap();
    host.by(ADMIN, retain_with(DAY, true, 0)).unwrap();
    assert!(host.tree.objects().changed.iter().any(|changed| cached.contains(changed)));
    host.refuses([open(log, 6), create(top, "log", 0o644), create(top, "new", 0o644)]);
    assert_eq!(host.order(lookup(top, "new")), Err(Errno::ENOENT));
    host.must(open(log, 2));

    host.retain_with(true, 60);
    let new = host.ino(create(top, "new", 0o644));
    assert_eq!(objects(&host, open(new, 6)), None);
    host.must(open(new, 6));
    host.wait(60);
    host.refuses([open(new, 6)]);
}

#[test]
fn a_file_without_write_bits_grows_only_until_its_session_has_closed_it() {
    let mut host = host();
    let top = host.retain_with(true, 0);
    let [closed, left] = ["closed", "left"].map(|name| file(&mut host, top, name, 0o444));
    host.session = SessionId(2);
    host.refuses([open(closed, 2), write(closed, 0, "x")]);
    host.must(Operation::Release { inos: vec![closed] });
    host.session = SessionId(1);
    host.must(write(closed, 0, "a"));
    host.must(Operation::Release { inos: vec![closed] });
    assert!(host.says(closed).ends_with("frozen"));
    host.refuses([write(closed, 1, "x")]);
    host.must(chmod(closed, 0o644));
    host.refuses([write(closed, 1, "x")]);
    host.must(write(left, 0, "a"));
    host.begin_anew();
    host.refuses([write(left, 1, "x")]);
}

#[test]
fn holes_are_bounded_however_they_are_made_and_the_log_goes_on() {
    let mut host = host();
    let (top, end) = (host.retain_with(true, 0), HOLE_BYTES_MAX);
    let (ino, unnamed) = (file(&mut host, top, "log", 0o644), host.tmpfile(top, 0o644));
    host.must(truncate(ino, end));
    host.must(truncate(unnamed, end + 1));
    let (how, touch) = (Allocation::Reserve { keep_size: false }, Touch::Never);
    host.refuses([
        truncate(ino, end + 1),
        write(ino, end + BLOCK, "x"),
        Operation::Allocate { ino, offset: end + BLOCK, length: 1, how },
        Operation::Copy { ino, offset: 0, target: ino, target_offset: end, length: 1, touch },
        link(unnamed, top, "next"),
    ]);
    host.must(write(ino, end, "line"));
}

#[test]
fn a_chmod_or_the_end_of_its_session_finishes_a_file_that_was_never_closed() {
    let ends: [fn(&mut Host, Ino); 2] =
        [|host, ino| host.must(chmod(ino, 0o644)), |host, _| host.close(host.session)];
    let says_frozen = ends.map(|end| {
        let mut host = host();
        let top = host.retain_with(true, 0);
        let ino = file(&mut host, top, "f", 0o444);
        host.must(write(ino, 0, "a"));
        assert!(!host.says(ino).contains("frozen"));
        end(&mut host, ino);
        host.session.0 += 1;
        host.says(ino).contains("frozen") && host.order(write(ino, 1, "b")) == Err(Errno::EPERM)
    });
    assert_eq!(says_frozen, [true; 2]);
}

#[test]
fn the_rise_to_level_4_empties_the_caches_and_gives_changed_answers_a_new_version() {
    let mut host = host_at(3);
    let top = host.retain("a");
    let ino = file(&mut host, top, "f", 0o644);
    host.must(write(ino, 0, "a"));
    host.must(chmod(ino, 0o444));
    let readings = |host: &Host| {
        let (client, session, time) = (host.client, host.session, Wall(host.time));
        let context = Context { client, session, time, seq: Seq(0) };
        [open(ino, 6), getxattr(ino, RETENTION_XATTR)].map(|operation| {
            let call = encode(operation);
            host.service.query(&host.tree, &context, &call).unwrap().version
        })
    };
    let before = readings(&host);
    for id in 0..4 {
        host.by(replica(id), Operation::ReportLevel { level: 4 }).unwrap();
    }
    assert!(host.tree.objects().changed.contains(&Object::ALL.0));
    assert!(before.iter().zip(readings(&host)).all(|(before, after)| *before < after));
}
