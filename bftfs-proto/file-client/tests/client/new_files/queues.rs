//! A client that does not delegate, and queues the writes through single handles, as the library.

use bftfs_file_client::{BehindSettings, FileCall, FileClient, OpenId, write_bytes_max};
use bftfs_fs::{Credentials, Ino, LEVEL, ROOT, Touch};

use super::{LOGS, data, finish, ordered_since, put, retain, write};
use crate::rig::calls::{self, DONE, File, as_root, attributes, create, plain, stat};
use crate::rig::{Rig, SECOND, kind};

fn program() -> Rig {
    let mut rig = Rig::delegating(LEVEL);
    let (commit_nanos, bytes_max) = (SECOND, 1 << 27);
    let settings = BehindSettings { commit_nanos, bytes_max, ..BehindSettings::direct(u64::MAX) };
    *rig.files_mut(0) = FileClient::new(settings);
    rig
}

fn create_queued(rig: &mut Rig, parent: Ino) -> File {
    let (open, call) = (OpenId(rig.number()), as_root(create(parent, "large")));
    rig.files_mut(0).queue_writes(open);
    let ino = attributes(rig.call(0, FileCall::Open { open, call, writes: true })).ino;
    assert!(rig.files(0).owns(ino));
    File { at: 0, open, ino }
}

#[test]
fn the_largest_writes_are_under_way_together_in_a_retained_file() {
    let mut rig = program();
    let audit = retain(&mut rig, false, 0);
    let (file, mut most) = (create_queued(&mut rig, audit), 0);
    let part = vec![7; write_bytes_max(&Credentials::default())];
    rig.host.checked = false;
    rig.hold(LOGS);
    for offset in (0..).step_by(part.len()).take(10) {
        let ticket = rig.start(0, write(file, offset, &part));
        while rig.result(ticket).is_none() {
            most = most.max(rig.all_held().len());
            rig.round_trip();
        }
    }
    assert_eq!(finish(&mut rig, 0, file.flush(1)), DONE);
    assert!(most >= 4, "{most}");
    assert_eq!(attributes(finish(&mut rig, 1, stat(file.ino))).size, 10 * part.len() as u64);
}

#[test]
fn all_other_writes_to_the_file_wait() {
    let mut rig = program();
    let file = create_queued(&mut rig, ROOT);
    put(&mut rig, file, &[(0, "a")]);
    let other = rig.open(0, file.ino);
    for call in [write(other, 1, "b"), plain(calls::write(file.ino, 2, "c"))] {
        rig.call(0, call).unwrap();
        assert_eq!((rig.files(0).owns(file.ino), rig.unsent(0)), (true, 0));
    }
}

#[test]
fn other_files_take_no_more_requests() {
    let mut rig = program();
    let large = create_queued(&mut rig, ROOT);
    let small = |rig: &mut Rig, name| {
        let (before, file) = (rig.requests.len(), rig.create(0, ROOT, name));
        rig.call(0, write(file, 0, "a")).unwrap();
        rig.close(file);
        assert_eq!(ordered_since(rig, before), ["create", "write"]);
    };
    small(&mut rig, "beside");
    rig.close(large);
    rig.pass(60 * SECOND);
    small(&mut rig, "after");
    assert_eq!((rig.sent(kind!(CreateDelegated)), rig.sent(kind!(Budget))), (1, 1));
}

#[test]
fn a_read_after_a_revocation_sees_what_others_have_written() {
    let mut rig = program();
    let file = create_queued(&mut rig, ROOT);
    put(&mut rig, file, &[(0, "mine")]);
    assert_eq!(rig.call(0, file.sync()), DONE);
    rig.reclaim(file.ino);
    rig.outside(calls::write(file.ino, 0, "theirs")).unwrap();
    assert_eq!(data(finish(&mut rig, 0, file.read(0, 9, Touch::Never))), b"theirs");
}
