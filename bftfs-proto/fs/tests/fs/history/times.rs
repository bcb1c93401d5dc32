//! A holder cannot hide a change between two snapshots by the times in its log.

use bftfs_fs::{Ino, Operation, ROOT, Response, Time};

use super::rig::*;
use crate::harness::*;

/// The ctimes that a file has in snapshots, each taken after a logged write that claims a time.
fn ctimes(level: u32, mut claim: impl FnMut(u64) -> u64) -> Vec<Time> {
    let mut host = Host { checked: false, ..host_at(level) };
    let home = host.ino(mkdir(ROOT, "home", 0o777));
    let ino: Ino = host.ino(create(home, "f", 0o644));
    host.must(redelegate(home));
    let granted = host.time;
    let change = |first| {
        let log = logged(first, claim(granted), &[write(ino, 0, "x")]);
        assert!(matches!(host.order(log), Ok(Response::Replayed { refused: 0, .. })));
        let snapshot = host.take();
        attributes(host.at(snapshot, Operation::Getattr { ino })).ctime
    };
    (0..6).map(change).collect()
}

#[test]
fn each_log_gives_a_later_ctime_from_level_4() {
    assert!(ctimes(3, |_| 0).is_sorted_by(|one, next| one == next));
    for mut rng in seeds(16) {
        let times = ctimes(4, |at| rng.choice([0, 0, at, at + 1, at + 2, u64::MAX]).unwrap());
        assert!(times.is_sorted_by(|one, next| one < next), "{times:?}");
    }
}

#[test]
fn a_delegation_from_level_3_hides_no_change_between_snapshots_of_level_4() {
    let mut host = host_at(3);
    let home = host.ino(mkdir(ROOT, "home", 0o777));
    let ino = host.ino(create(home, "f", 0o644));
    host.must(redelegate(home));
    let [old, new] = [(0, "x"), (1, "y")].map(|(first, text)| {
        let log = logged(first, 0, &[write(ino, 0, text)]);
        assert!(matches!(host.order(log), Ok(Response::Replayed { refused: 0, .. })));
        host.report_level(4);
        let snapshot = host.take();
        attributes(host.at(snapshot, Operation::Getattr { ino }))
    });
    assert_ne!(old.ctime, new.ctime);
}
