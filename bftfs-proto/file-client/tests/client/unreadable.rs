//! A mount that writes behind, in a directory whose records the replicas cannot read.

use bftfs_fs::{Errno, Ino, Operation, ROOT};
use bftfs_proto::client::{Failure, How};

use crate::rig::calls::{attributes, create, plain};
use crate::rig::{MILLI, Rig, SECOND, kind};

/// A directory that can be delegated, and whose records the test answers.
fn returned() -> (Rig, Ino) {
    let mut rig = Rig::writing_behind();
    let mkdir = Operation::Mkdir { parent: ROOT, name: "top".into(), mode: 0o755 };
    let top = attributes(rig.call(0, plain(mkdir))).ino;
    rig.start(1, plain(create(top, "first")));
    rig.pass(60 * SECOND);
    rig.hold(kind!(Records));
    (rig, top)
}

/// Makes 60 files in less than a second. Returns how often records were asked for so far, and how
/// many of the calls waited for them.
fn creates(rig: &mut Rig, top: Ino, prefix: &str, end: impl Fn(&mut Rig, usize)) -> (usize, usize) {
    let mut waits = 0;
    for number in 0..60 {
        let ticket = rig.start(0, plain(create(top, &format!("{prefix}{number}"))));
        rig.pass(10 * MILLI);
        if rig.result(ticket).is_none() {
            let [id] = rig.held();
            waits += 1;
            end(rig, id);
            rig.pass(MILLI);
        }
        rig.outcome(ticket).unwrap();
    }
    (rig.sent(kind!(Records)), waits)
}

#[test]
fn changes_wait_once_in_five_minutes_for_records_that_cannot_be_read() {
    let ends: [fn(&mut Rig, usize); 3] = [
        |rig, id| rig.fail(id, Failure::ContentsUnavailable),
        |rig, id| rig.fail(id, Failure::ContentsLost),
        |rig, _| rig.answer_held(&Err(Errno::EIO)),
    ];
    for end in ends {
        let (mut rig, top) = returned();
        for (prefix, pause, expected) in [("a", 0, (1, 1)), ("b", 60, (1, 0)), ("c", 240, (2, 1))] {
            rig.pass(pause * SECOND);
            assert_eq!(creates(&mut rig, top, prefix, end), expected, "{prefix}");
        }
        let mut copies =
            rig.requests.iter().filter(|it| matches!(it.operation, Operation::Records { .. }));
        assert!(copies.all(|it| it.how == How::Optional));
    }
}
