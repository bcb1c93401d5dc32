//! What retained directories allow, and what the model does not know of them.

use bftfs_fs::history::HistoryChange;
use bftfs_fs::{Errno, Operation, ROOT, Response};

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
    let [inside, outside] = [top, ROOT].map(|parent| {
        let made = host.order(Operation::Tmpfile { parent, mode: 0 });
        let Ok(Response::Unnamed(file)) = made else { panic!("{made:?}") };
        file.ino
    });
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
    let keys = host.tree.len();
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
    assert_eq!(host.tree.len(), keys);
}
