//! Where later ranges meet restores, moves, locks and large trees.

use bftfs_fs::{FileSystem, Ino, LEVEL, Operation, Outcome, ROOT, RenameMode, Response};
use bftfs_proto::service::Service as _;
use bftfs_proto::types::{ReplicaId, SessionId};
use bytes::Bytes;

use crate::harness::{Host, create, mkdir, rename, rmdir};

/// So many losses use up a first range.
const LOSSES: u32 = 16;
const FILES_MAX: u64 = 33_000;

/// A file system with the directory `/top/dir`.
struct Old {
    host: Host,
    top: Ino,
    dir: Ino,
}

impl Old {
    fn at(level: u32) -> Self {
        let mut host = Host::with(FileSystem { founders: 1, ..FileSystem::new(1 << 40, 1 << 20) })
            .at_level(level);
        let top = host.make(mkdir(ROOT, "top", 0o755)).ino;
        Self { dir: host.make(mkdir(top, "dir", 0o755)).ino, top, host }
    }

    fn file(&mut self, parent: Ino, name: &str) -> Ino {
        self.host.make(create(parent, name, 0o644)).ino
    }

    fn grant(&mut self, ino: Ino) -> Outcome {
        self.host.order(Operation::RedelegateRanges { ino, files_max: FILES_MAX })
    }

    /// Ends the delegation as after a loss, which leaves out numbers.
    fn lose(&mut self) {
        let returned = vec![Ino(self.top.0 + 1)];
        let log = Operation::Log { first: 0, entries: Vec::new(), returned, data: Bytes::new() };
        self.host.order(log).unwrap();
    }

    fn waste(&mut self, losses: u32) {
        for _ in 0..losses {
            self.host.order(Operation::Redelegate { ino: self.top, files_max: FILES_MAX }).unwrap();
            self.lose();
        }
    }

    fn move_out(&mut self) {
        self.host.order(rename((self.top, "dir"), (ROOT, "dir"), RenameMode::Replace)).unwrap();
    }

    fn rise(&mut self) {
        self.host.order_as(ReplicaId(0).as_client(), &Operation::ReportLevel { level: LEVEL });
    }

    fn restore(&mut self) {
        self.host.begin_anew();
        self.host.service.begin_at_level(&mut self.host.tree, LEVEL);
    }
}

#[test]
fn a_home_that_is_made_again_gives_no_second_custody() {
    let mut old = Old::at(2);
    let ino = old.file(old.dir, "database");
    old.rise();
    old.grant(ino).unwrap();
    old.host.order(Operation::TakeCustody { ino }).unwrap();
    old.lose();
    // The checker would end the test before the second custody.
    (old.host.session, old.host.checked) = (SessionId(2), false);
    old.move_out();
    old.host.order(rmdir(ROOT, "top")).unwrap();
    old.file(old.dir, "journal");
    let second = old.grant(ino).and_then(|_| old.host.order(Operation::TakeCustody { ino }));
    assert!(second.is_err(), "two sessions grant the locks of one file");
}

#[test]
fn a_range_that_begins_in_a_restore_has_no_number_of_a_lost_file() {
    let mut old = Old::at(LEVEL);
    old.waste(LOSSES - 1);
    old.grant(old.top).unwrap();
    let backup = old.host.tree.clone();
    let lost = ["a", "b", "c", "d"].map(|name| old.host.make(mkdir(ROOT, name, 0o755)).ino);
    old.host.tree = backup;
    old.restore();
    old.file(old.dir, "new");
    let Ok(Response::RegrantedRanges { ranges, next, .. }) = old.grant(old.top) else {
        panic!("it is not delegated");
    };
    let to_come = Ino(next)..ranges.last().unwrap().1;
    assert!(!lost.iter().any(|ino| to_come.contains(ino)), "{lost:?} and {to_come:?}");
}

#[test]
fn a_used_up_tree_that_is_not_intact_is_delegated_after_a_restore() {
    let mut old = Old::at(2);
    old.move_out();
    old.waste(LOSSES);
    old.restore();
    let new = old.file(old.top, "new");
    old.grant(new).unwrap();
}

#[test]
fn what_was_moved_out_of_a_used_up_tree_does_not_keep_it_from_being_delegated() {
    let mut old = Old::at(2);
    old.move_out();
    old.waste(LOSSES);
    old.rise();
    old.file(old.dir, "first");
    let new = old.file(old.top, "second");
    old.grant(new).unwrap();
}

#[test]
fn directories_that_never_had_a_home_do_not_share_one() {
    let mut old = Old::at(1);
    let other = old.host.make(mkdir(ROOT, "other", 0o755)).ino;
    // This leaves out many numbers.
    old.host.service.begin_at_level(&mut old.host.tree, 2);
    old.rise();
    old.host.make(mkdir(ROOT, "gone", 0o755));
    old.host.order(rmdir(ROOT, "gone")).unwrap();
    let new = old.file(old.top, "new");
    let granted = old.grant(new);
    old.host.session = SessionId(2);
    let made = old.host.order(create(other, "new", 0o644));
    assert!(made.is_ok(), "{made:?} after {granted:?}");
}

#[test]
fn an_old_tree_may_have_as_many_files_as_a_new_one() {
    let mut old = Old::at(LEVEL);
    old.host.checked = false;
    old.waste(LOSSES);
    for at in 0..FILES_MAX {
        let parent = if at < 100 { ROOT } else { old.dir };
        old.host.order(create(parent, &at.to_string(), 0o644)).unwrap();
    }
    old.grant(old.top).unwrap();
}
