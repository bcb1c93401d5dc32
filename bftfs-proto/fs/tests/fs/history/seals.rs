//! The owner of a retained file makes it final, unless it has changed.

use bftfs_fs::history::{MARGIN_SECS, RETENTION_XATTR, seal_value};
use bftfs_fs::{Allocation, Errno, Ino, Operation, ROOT, RenameMode};

use super::rig::*;
use crate::harness::*;

impl Host {
    /// Seals a file as it is now.
    pub(super) fn seal_of(&mut self, ino: Ino) -> Operation {
        setxattr(ino, RETENTION_XATTR, seal_value(self.getattr(ino).ctime))
    }

    fn seal(&mut self, ino: Ino) -> Result<(), Errno> {
        let seal = self.seal_of(ino);
        self.order(seal).map(drop)
    }
}

#[test]
fn a_sealed_file_is_final_even_if_it_is_empty() {
    for is_append_only in [false, true] {
        let mut host = host();
        let top = host.retain_with(is_append_only, HOUR);
        let [full, empty, placeholder] = [("full", 0o2666), ("empty", 0o444), ("placeholder", 0)]
            .map(|(name, mode)| host.ino(create(top, name, mode)));
        host.must(write(full, 0, "text"));
        let [link, directory] =
            [symlink(top, "link", "full"), mkdir(top, "directory", 0o777)].map(|it| host.ino(it));
        for ino in [full, empty, placeholder, link, directory] {
            assert_eq!(host.seal(ino), Ok(()));
            assert!(!host.says(ino).contains("grace"));
        }
        assert_eq!([full, directory].map(|it| host.getattr(it).mode), [0o2444, 0o777]);
        for ino in [full, empty, placeholder] {
            host.must(chmod(ino, 0o666));
            host.refuses([write(ino, 0, "x"), write(ino, 4, "x"), truncate(ino, 9), open(ino, 2)]);
        }
        for name in ["full", "empty", "placeholder", "link"] {
            host.refuses([unlink(top, name), rename((top, name), (top, "b"), RenameMode::Replace)]);
        }
        host.refuses([rmdir(top, "directory")]);
        host.must(create(directory, "late", 0o666));
    }
}

#[test]
fn any_change_since_the_comparison_prevents_it() {
    let mut host = host();
    let top = host.retain_with(false, HOUR);
    let case = host.ino(mkdir(top, "case", 0o777));
    let [ino, other] = ["f", "g"].map(|name| host.ino(create(case, name, 0o666)));
    host.must(write(other, 0, "other"));
    let changes = [
        (ino, write(ino, 0, "text")),
        (ino, scatter(ino, 0..1, 7)),
        (ino, Operation::Allocate { ino, offset: 1, length: 1, how: Allocation::Punch }),
        (ino, truncate(ino, 2)),
        (ino, rename((case, "f"), (case, "g"), RenameMode::Exchange)),
        (case, rename((case, "f"), (case, "g"), RenameMode::Exchange)),
        (case, link(ino, case, "h")),
        (case, unlink(case, "h")),
        (case, rename((top, "case"), (top, "moved"), RenameMode::Replace)),
        // Also once it is final.
        (ino, chmod(ino, 0o444)),
    ];
    for (ino, change) in changes {
        let seal = host.seal_of(ino);
        host.must(change.clone());
        assert_eq!(host.order(seal), Err(Errno::ENODATA), "{change:?}");
        assert!(host.says(ino).contains("grace"));
    }
    let late = host.seal_of(ino);
    assert_eq!(host.seal(ino), Ok(()));
    assert_eq!(host.order(late), Err(Errno::ENODATA));
}

#[test]
fn only_the_owner_seals_and_anybody_learns_that_a_file_is_final() {
    let mut host = host();
    let top = host.retain_with(true, HOUR);
    let ino = host.ino(create(top, "f", 0o666));
    host.must(chown(ino, Some(1), None));
    let (owner, stranger, seal) = (user(1, 1, &[]), user(2, 2, &[]), host.seal_of(ino));
    assert_eq!(host.call(&stranger, seal.clone()), Err(Errno::EPERM));
    host.client = GUEST;
    assert_eq!(host.call(&owner, seal), DONE, "on another client than the maker");
    let (before, again) = (host.getattr(ino), host.seal_of(ino));
    assert_eq!(host.call(&stranger, again), DONE);
    assert_eq!(host.getattr(ino), before);
    assert!(!host.says(ino).contains("grace"));
}

#[test]
fn it_needs_level_6_and_a_name_that_stays() {
    let mut old = host_at(5);
    let top = old.retain("a");
    assert_eq!(old.seal(top), Err(Errno::EOPNOTSUPP));

    let mut host = host();
    let top = host.retain_with(false, HOUR);
    let [free, ino] = [ROOT, top].map(|parent| host.ino(create(parent, "f", 0o666)));
    let unnamed = host.tmpfile(top, 0o666);
    assert_eq!([free, unnamed].map(|it| host.seal(it)), [Err(Errno::EOPNOTSUPP); 2]);
    host.wait(DAY + MARGIN_SECS - 700);
    assert_eq!(host.seal(ino), Ok(()));
    host.wait(200);
    assert_eq!([ino, top].map(|it| host.seal(it)), [Err(Errno::ERANGE), Ok(())]);
    host.order_as(ADMIN, &retain("a", 0));
    let new = host.ino(create(top, "new", 0o666));
    assert_eq!(host.seal(new), Err(Errno::ERANGE));
}
