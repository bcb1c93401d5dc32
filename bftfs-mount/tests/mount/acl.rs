//! Access control lists on a mount.

use std::fs;
use std::path::Path;

use bftfs_mount::session::Mode;
use bftfs_mount::stats::Kind;
use rustix::fs::{AtFlags, CWD, StatxFlags, XattrFlags, setxattr, statx};

use crate::double::Double;
use crate::kernel::{as_user, chmod};
use crate::mounted::{Mounted, need_fuse};
use crate::script::xattr::acl;
use crate::setting::{Setting, in_every_setting};

in_every_setting! {
    users_get_what_acls_grant_as_on_a_local_file_system,
}

const NO_ID: u32 = u32::MAX;

/// Makes a file or a directory with a file in it, and gives it an ACL that grants `named` to user
/// 1001, `group` to the owning group and `other` to group 2002, all limited by `mask`.
fn grant(path: &Path, [named, group, other, mask]: [u16; 4]) {
    let entries = [
        (1, 7, NO_ID),
        (2, named, 1001),
        (4, group, NO_ID),
        (8, other, 2002),
        (16, mask, NO_ID),
        (32, 0, NO_ID),
    ];
    let set = setxattr(path, "system.posix_acl_access", &acl(&entries), XattrFlags::empty());
    set.expect("the file system has ACLs");
}

fn lay_out(root: &Path) {
    chmod(root, 0o755);
    for (name, permissions) in [
        ("user", [6, 0, 0, 7]),
        ("user-masked", [7, 0, 0, 4]),
        ("user-not", [0, 7, 7, 7]),
        ("all", [7, 7, 7, 7]),
    ] {
        fs::write(root.join(name), b"#!/bin/sh\nexit 7\n").expect("write");
        grant(&root.join(name), permissions);
        let directory = root.join(format!("{name}-dir"));
        fs::create_dir(&directory).expect("mkdir");
        fs::write(directory.join("inside"), b"inside").expect("write");
        grant(&directory, permissions);
    }
    // Without an entry for the user, that of the group counts.
    fs::write(root.join("group"), b"contents").expect("write");
    let entries = [(1, 6, NO_ID), (4, 0, NO_ID), (8, 6, 2002), (16, 4, NO_ID), (32, 0, NO_ID)];
    let set = setxattr(
        root.join("group"),
        "system.posix_acl_access",
        &acl(&entries),
        XattrFlags::empty(),
    );
    set.expect("the file system has ACLs");
}

const SCRIPT: &str = r#"
    try() { "$@" >/dev/null 2>&1; echo "$*: $?"; }
    for name in user user-masked user-not all group; do
        try cat $name; try sh -c "echo x >> $name"; try test -r $name; try test -w $name
        try test -x $name; try ./$name; try truncate -s 100 $name; try touch $name
        try chmod 777 $name; stat -c '%n %a' $name
    done
    for name in user user-masked user-not all; do
        try ls $name-dir; try cat $name-dir/inside; try touch $name-dir/new; try cd $name-dir
        try mkdir $name-dir/new-dir; try mv $name-dir/new $name-dir/moved; try rm $name-dir/moved
        try chmod 777 $name-dir; stat -c '%n %a' $name-dir
    done
"#;

fn users_get_what_acls_grant_as_on_a_local_file_system(setting: Setting) {
    let local = tempfile::tempdir().expect("temporary directory");
    lay_out(local.path());
    let expected = as_user(local.path(), SCRIPT);
    assert!(expected.lines().count() > 70, "{expected}");
    for (mode, option) in setting.variants(&[
        (Mode::Strict, "rw"),
        (Mode::RoLookup, "rw"),
        (Mode::RoLookup, "nodefault_permissions"),
    ]) {
        let mount = Mounted::with_option(&setting.double(), mode, option);
        lay_out(mount.path());
        let seen = as_user(mount.path(), SCRIPT);
        for (expected, seen) in expected.lines().zip(seen.lines()) {
            assert_eq!(expected, seen, "left: local file system, right: {mode} mount, {option}");
        }
        assert_eq!(expected.lines().count(), seen.lines().count(), "{seen}");
    }
}

#[test]
fn the_kernel_keeps_no_names_or_attributes() {
    need_fuse!();
    let (mount, _) = Mounted::by_default(&Double::default());
    // The owner may read and write, group and others nothing.
    let acl = acl(&[(0x01, 6, NO_ID), (0x04, 0, NO_ID), (0x20, 0, NO_ID)]);
    for (name, depth) in [("f", 1), ("new/f", 2)] {
        let path = mount.at(name);
        let mode = || statx(CWD, &path, AtFlags::empty(), StatxFlags::MODE).map(|it| it.stx_mode);
        let asked = || (mount.stats.count(Kind::Lookup), mount.stats.count(Kind::Getattr));
        let before = asked();
        assert_eq!([mode(), mode()], [Err(rustix::io::Errno::NOENT); 2]);
        assert_eq!(asked().0 - before.0, 2 * depth, "{name}");
        fs::write(&path, b"").expect("create");
        rustix::fs::chmod(&path, 0o644.into()).expect("chmod");
        let before = asked();
        assert_eq!([mode(), mode()], [Ok(0o100_644); 2]);
        // The permissions of each directory, and the attributes of the file.
        assert_eq!(asked(), (before.0 + 2 * depth, before.1 + 2 * (depth + 1)), "{name}");
        setxattr(&path, "system.posix_acl_access", &acl, XattrFlags::empty()).expect("setxattr");
        assert_eq!(mode(), Ok(0o100_600), "{name}");
    }
}
