//! What retained directories allow, and what the model does not know of them.

use bftfs_fs::history::{HistoryChange, RETENTION_XATTR};
use bftfs_fs::{Errno, Operation, ROOT};

use super::rig::*;
use crate::harness::*;

#[test]
fn a_file_grows_until_it_is_made_read_only() {
    let mut host = host();
    let top = host.retain("audit");
    let file = host.ino(create(top, "log", 0o444));
    host.must(chmod(file, 0o400));
    host.must(write(file, 0, "ab"));
    host.must(write(file, 3, "c"));
    for change in [write(file, 2, "x"), truncate(file, 3), unlink(top, "log")] {
        assert_eq!(host.order(change), Err(Errno::EPERM));
    }
    host.must(chmod(file, 0o400));
    host.must(chmod(file, 0o600));
    assert_eq!(host.order(write(file, 4, "d")), Err(Errno::EPERM));
    assert_eq!(host.read(file, 0, 9), "ab\0c");
}

#[test]
fn only_an_empty_file_that_was_made_with_mode_0_can_be_removed_at_once() {
    let mut host = host();
    let top = host.retain("audit");
    let files = [("placeholder", 0), ("written", 0), ("changed", 0)];
    let [placeholder, written, changed] =
        files.map(|(name, mode)| host.ino(create(top, name, mode)));
    host.must(write(written, 0, "a"));
    host.must(chmod(changed, 0));
    let removals = files.map(|(name, _)| host.order(unlink_kept(top, name)).err());
    assert_eq!(removals, [None, Some(Errno::EPERM), Some(Errno::EPERM)]);
    assert_eq!(host.order(write(placeholder, 0, "lost")), Err(Errno::EPERM));
}

#[test]
fn a_temporary_file_of_the_directory_is_free_until_it_has_a_name() {
    let mut host = host();
    let top = host.retain("audit");
    let [inside, outside] = [top, ROOT].map(|parent| host.tmpfile(parent, 0));
    assert_eq!(host.order(link(outside, top, "f")), Err(Errno::EPERM));
    host.must(write(inside, 0, "draft"));
    host.must(write(inside, 0, "final"));
    host.must(link(inside, top, "f"));
    for change in [write(inside, 0, "x"), unlink(top, "f"), link(inside, ROOT, "f")] {
        assert_eq!(host.order(change), Err(Errno::EPERM));
    }
}

#[test]
fn the_directory_has_its_owner_and_stays_until_its_period_is_0() {
    let mut host = host();
    let keys = host.tree_without_log().len();
    let owned = |owner| {
        Operation::ChangeHistory(HistoryChange::Retain { name: name("a"), period_secs: 1, owner })
    };
    host.order_as(ADMIN, &owned(Some((5, 6))));
    assert_eq!(host.by(ADMIN, owned(Some((5, 7)))), Err(Errno::EINVAL));
    let top = host.make(lookup(ROOT, "a"));
    assert_eq!((top.uid, top.gid), (5, 6));
    host.wait(HOUR);
    assert_eq!(host.order(rmdir(ROOT, "a")), Err(Errno::EPERM));
    host.order_as(ADMIN, &retain("a", 0));
    host.must(rmdir(ROOT, "a"));
    assert_eq!(host.tree_without_log().len(), keys);
}

#[test]
fn from_level_4_a_frozen_file_is_not_opened_for_writing_and_a_temporary_one_freezes() {
    for (level, refusal) in [(3, None), (4, Some(Errno::EPERM))] {
        let mut host = host_at(level);
        let top = host.retain("audit");
        let named = host.ino(create(top, "named", 0o644));
        let [unnamed, unchanged] = [0o600, 0o444].map(|mode| host.tmpfile(top, mode));
        [named, unnamed, unchanged].into_iter().for_each(|ino| host.must(write(ino, 0, "a")));
        [named, unnamed].into_iter().for_each(|ino| host.must(chmod(ino, 0o444)));
        host.must(link(unnamed, top, "unnamed"));
        host.must(link(unchanged, top, "unchanged"));
        for call in
            [open(named, 2), open(named, 6), create(top, "named", 0), write(unnamed, 1, "b")]
        {
            assert_eq!(host.root(call).err(), refusal);
        }
        host.must(open(named, 4));
        host.must(write(unchanged, 1, "b"));
    }
}

#[test]
fn a_file_tells_of_its_retention_in_an_attribute_that_is_not_listed() {
    let mut host = host();
    let top = host.retain_with(true, 60);
    let ino = host.ino(create(top, "f", 0o644));
    let until = "retained until=2023-11-15T22:44:20Z";
    assert_eq!(host.says(ino), format!("{until} grace=2023-11-14T22:14:20Z append-only"));
    host.must(write(ino, 0, "a"));
    host.must(chmod(ino, 0o444));
    host.order_as(ADMIN, &hold("a"));
    assert_eq!(host.says(ino), format!("{until} append-only frozen held"));
    assert_eq!(host.says(top), "retained until=forever append-only held");
    assert_eq!(host.root(Operation::Listxattr { ino }), data(b""));
    assert_eq!(host.root(setxattr(ino, RETENTION_XATTR, "no")), Err(Errno::EINVAL));
    assert_eq!(host.root(getxattr(ROOT, RETENTION_XATTR)), Err(Errno::ENODATA));
    assert_eq!(host_at(3).root(getxattr(ROOT, RETENTION_XATTR)), Err(Errno::EOPNOTSUPP));
}
