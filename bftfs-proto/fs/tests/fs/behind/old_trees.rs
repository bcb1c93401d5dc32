//! Directories that have used up their inode numbers.

use bftfs_fs::history::HistoryChange;
use bftfs_fs::{Errno, LEVEL, Operation, ROOT, RenameMode, Rule};
use bftfs_proto::types::{ClientId, Object};

use super::setup::{NUMBERS, all_ranges, first_range, planted, rise, set_rule, waste};
use crate::harness::{ADMIN, create, errno, lookup, mkdir, rename, rmdir};

#[test]
fn no_retained_file_gets_a_home() {
    // At level 1 a directory has no range, so the next numbers are anybody's.
    let (mut host, [top, dir, _]) = planted(1);
    rise(&mut host);
    let retain = HistoryChange::Retain { name: "audit".into(), period_secs: 60, owner: None };
    host.order_as(ADMIN, &Operation::ChangeHistory(retain));
    let audit = host.make(lookup(ROOT, "audit")).ino;
    host.make(mkdir(ROOT, "gone", 0o755));
    host.order(rmdir(ROOT, "gone")).unwrap();
    let made = [dir, audit].map(|parent| host.make(create(parent, "new", 0o644)).ino);
    for ino in made.into_iter().chain([top, audit]) {
        for grant in [all_ranges(ino), first_range(ino), Operation::Delegate { ino }] {
            assert_eq!(errno(host.order(grant)), Errno::EOPNOTSUPP);
        }
    }
}

#[test]
fn what_was_moved_out_of_a_removed_tree_empties_no_caches() {
    let (mut host, [top, dir, _]) = planted(LEVEL);
    waste(&mut host, top, all_ranges, NUMBERS);
    host.order(rename((top, "dir"), (ROOT, "dir"), RenameMode::Replace)).unwrap();
    host.order(rmdir(ROOT, "top")).unwrap();
    host.make(create(dir, "new", 0o644));
    assert!(!host.tree.objects().changed.contains(&Object::ALL.0));
}

#[test]
fn a_confined_client_gets_no_tree_of_whose_later_range_a_file_has_left() {
    let (mut host, [top, dir, _]) = planted(LEVEL);
    waste(&mut host, top, all_ranges, NUMBERS);
    let pen = host.make(mkdir(ROOT, "pen", 0o755)).ino;
    host.order(rename((ROOT, "top"), (pen, "top"), RenameMode::Replace)).unwrap();
    host.make(create(dir, "secret", 0o600));
    set_rule(&mut host, ClientId(1), Rule { subtree: Some(pen), ..Rule::default() });
    let granted = [(dir, ROOT), (ROOT, dir)].map(|(from, to)| {
        host.order_as(ADMIN, &rename((from, "secret"), (to, "secret"), RenameMode::Replace));
        host.order(all_ranges(top)).is_ok()
    });
    assert_eq!(granted, [false, true]);
}
