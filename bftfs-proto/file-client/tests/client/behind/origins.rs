//! Trees whose files were made in different ways and places.

use bftfs_fs::{Errno, Operation, ROOT, RenameMode};

use crate::harness::{
    attributes, chmod, create, errno, lookup, mkdir, rename, unlink, user, write,
};
use crate::rig::{Rig, SECOND};

#[test]
fn a_directory_of_a_mount_that_does_not_write_behind_can_be_delegated() {
    let mut rig = Rig::holders(1);
    let top = rig.host.make(mkdir(ROOT, "top", 0o755)).ino;
    let file = rig.host.make(create(top, "file", 0o644)).ino;
    (0..8).for_each(|at| _ = rig.root(0, write(file, at, "x")).unwrap());
    assert!(rig.unsent(0) > 0);
}

#[test]
fn a_path_through_several_ranges_ends_no_delegation() {
    let mut rig = Rig::holders(2);
    let [outer, inner] = ["outer", "inner"].map(|name| rig.ino(0, mkdir(ROOT, name, 0o700)));
    let loose = rig.ino(0, create(ROOT, "loose", 0o644));
    for name in ["inner", "loose"] {
        rig.root(0, rename((ROOT, name), (outer, name), RenameMode::Replace)).unwrap();
    }
    for directory in [outer, inner] {
        rig.now += 6 * SECOND;
        rig.fill(directory, 0..8);
    }
    rig.root(0, chmod(inner, 0o711)).unwrap();
    rig.root(1, write(loose, 0, "text")).unwrap();
    assert_eq!(attributes(rig.root(0, lookup(outer, "inner"))).mode, 0o711);
    assert_eq!(attributes(rig.root(0, lookup(outer, "loose"))).size, 4);
    assert_eq!(errno(rig.run_as(0, &user(7, 7, &[]), lookup(outer, "loose"))), Errno::EACCES);
    assert_eq!(rig.delegations(0), 2);

    rig.root(0, unlink(outer, "loose")).unwrap();
    assert_eq!(errno(rig.root(1, Operation::Getattr { ino: loose })), Errno::ESTALE);
    assert_eq!(errno(rig.root(0, lookup(outer, "loose"))), Errno::ENOENT);
}
