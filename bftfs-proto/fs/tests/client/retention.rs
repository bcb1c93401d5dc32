//! Writers in retained directories.

use bftfs_fs::history::HistoryChange;
use bftfs_fs::{Errno, Operation};

use crate::rig::calls::{DONE, File, attributes, lookup, write};
use crate::rig::{MILLI, Rig, kind};

fn retained_file() -> (Rig, File) {
    let mut rig = Rig::writing_behind();
    let retain = HistoryChange::Retain { name: "audit".into(), period_secs: 3600, owner: None };
    assert_eq!(rig.administer(Operation::ChangeHistory(retain)), DONE);
    let top = attributes(rig.call(0, lookup("audit"))).ino;
    let file = rig.create(0, top, "log");
    (rig, file)
}

#[test]
fn an_appender_asks_for_a_delegation_once_and_hears_of_a_refusal_at_once() {
    let (mut rig, file) = retained_file();
    for offset in 0..100 {
        rig.call(0, file.change([write(file.ino, offset, "x")])).unwrap();
        rig.pass(200 * MILLI);
    }
    assert_eq!(rig.call(0, file.write("forged")), Err(Errno::EPERM));
    assert_eq!([rig.sent(kind!(Redelegate)), rig.sent(kind!(Log))], [1, 0]);
}

#[test]
fn the_last_piece_of_a_write_does_not_overtake_the_first() {
    for bytes in [256, 600_000] {
        let (mut rig, file) = retained_file();
        rig.hold(kind!(Write));
        let (ino, data) = (file.ino, vec![1; bytes].into());
        let first = Operation::Write { ino, offset: 0, append: false, data };
        let tickets =
            [first, write(ino, bytes as u64, "end")].map(|it| rig.start(0, file.change([it])));
        while let Some(&latest) = rig.all_held().last() {
            rig.deliver(latest);
        }
        assert_eq!(tickets.map(|ticket| rig.outcome(ticket).err()), [None, None]);
    }
}

#[test]
fn a_piece_that_fails_leaves_no_hole_before_the_next() {
    let (mut rig, file) = retained_file();
    rig.hold(kind!(Write));
    let (ino, data) = (file.ino, vec![1; 600_000].into());
    let first = Operation::Write { ino, offset: 0, append: false, data };
    for piece in [first.clone(), write(ino, 600_000, "end")] {
        rig.start(0, file.change([piece]));
    }
    rig.answer_held(&Err(Errno::ENOSPC));
    rig.resume();
    assert_eq!(rig.call(0, file.change([first])).err(), None);
}
