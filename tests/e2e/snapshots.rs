//! Snapshots as programs see them.

use std::fs::{self, File};
use std::io::Read as _;

use anyhow::ensure;
use bftfs_dev::MountMode;
use rustix::fs::{SeekFrom, XattrFlags, getxattr, listxattr, seek, setxattr};
use rustix::io::Errno;

use crate::admin::admin;
use crate::lab::with_cluster;
use crate::tools::bash;

const RESTORE: &str = r#"
    old=a/tree/.snapshots/first
    same local $old
    [[ $(ls -A a) == tree && $(ls -A a/tree/.snapshots) == first ]]
    [[ $(cd $old/sub && /bin/pwd) == */$old/sub && ! $old/text -ef a/tree/text ]]
    [[ $($old/program runs) == runs ]]
    flock $old/text true
    for change in "touch $old/text" "tee $old/text" "touch $old/new" "rm -f $old/text" \
        "mv $old/text $old/sub" "mkdir $old/../fake" "rmdir $old"; do
        fails 'Read-only file system' $change
    done
    fails 'cross-device' ln $old/text a/tree/link
    cp -a $old a/copy; same local b/copy
    mkdir unpacked; tar -C b/.snapshots/first/tree -cS . | tar -C unpacked -x; same local unpacked
    rsync -aH --delete $old/ a/tree; same local b/tree
"#;

#[test]
fn tools_restore_a_tree_until_its_snapshot_is_removed() {
    with_cluster(4, |lab| {
        let (a, b) = (lab.mount("a", MountMode::Relatime)?, lab.mount("b", MountMode::Relatime)?);
        bash(lab, "sample local; cp -a local a/tree; sync a/tree; [[ -z $(ls b/.snapshots) ]]")?;
        admin(lab, &["snapshot", "take", "first"])?;
        bash(lab, "echo changed >a/tree/text; rm -r a/tree/{sub,large,sparse}; sync a/tree")?;
        bash(lab, "same local b/.snapshots/first/tree")?;
        ensure!(a.counters()?.other["behind"]["delegations"] == 1, "its delegation was recalled");
        bash(lab, RESTORE)?;

        let old = b.point().join("tree/.snapshots/first");
        let (mut file, mut listing) = (File::open(old.join("sparse"))?, fs::read_dir(&old)?);
        let hole = seek(&file, SeekFrom::Hole(0))?;
        ensure!(hole < 512 << 10 && seek(&file, SeekFrom::Data(hole))? == 512 << 10);
        admin(lab, &["snapshot", "remove", "first"])?;
        for error in [file.read(&mut [0]).err(), listing.find_map(Result::err)] {
            ensure!(
                error.as_ref().and_then(Errno::from_io_error) == Some(Errno::STALE),
                "{error:?}"
            );
        }
        ensure!(!old.try_exists()?);
        Ok(())
    });
}

/// `user::rw- user:8:r-- group::r-- mask::r-- other::---`, as in `linux/posix_acl_xattr.h`.
const ACL: [u32; 11] = [2, 0x6_0001, !0, 0x4_0002, 8, 0x4_0004, !0, 0x4_0010, !0, 0x20, !0];
/// `cap_chown=ep`, as in `linux/capability.h`.
const CAPABILITY: [u32; 5] = [0x200_0001, 1, 0, 0, 0];

const RIGHTS: &str = r#"
    as() { setpriv --reuid "$1" --regid "$1" --groups "$2" "${@:3}"; }
    [[ $(as 7 7 a/d/id -u) == 0 ]]
    chmod 600 a/d/secret
    for old in a/d/.snapshots/first strict/d/past/first; do
        as 7 50 cat $old/secret; as 8 8 cat $old/secret
        fails 'Permission denied' as 7 7 cat $old/secret
        [[ $(as 7 7 $old/id -u) == 7 ]]
    done
    [[ $(ls a/.snapshots) == first && $(ls strict/past/first/.snapshots) == first ]]
    [[ $(ls strict) == d && $(ls strict/past) == first && ! -e off/d/.snapshots ]]
    [[ $(<a/.snapshots/first/d/secret) == text && $(ls -A a) != *.snapshots* ]]
    cp -a strict/past/first off/copy; [[ $(ls off/copy/.snapshots) == first ]]
    # Nothing is stored where it would be hidden, not even in a directory that is not sent yet.
    fails 'File exists' cp -a strict/past/first a/copy2
    for top in a/d a/new; do
        mkdir -p $top; fails 'File exists' mkdir $top/.snapshots
        fails 'Is a directory' tee $top/.snapshots </dev/null
        mkdir $top/other; fails 'cannot move' mv -T $top/other $top/.snapshots
        [[ ! -e off/${top#a/}/.snapshots ]]
    done
"#;

#[test]
fn old_permissions_apply_without_privileges_and_options_choose_the_name() {
    with_cluster(1, |lab| {
        let a = lab.mount_with("a", MountMode::Relatime, &["-o", "suid"])?;
        let options = ["-o", "snapdir=past,suid,default_permissions"];
        let _strict = lab.mount_with("strict", MountMode::Strict, &options)?;
        let _off = lab.mount_with("off", MountMode::Relatime, &["-o", "snapdir="])?;
        bash(lab, "mkdir -p a/{d,past/fake}; cp /usr/bin/id a/d; chmod u+s a/d/id")?;
        bash(lab, "mkdir -p off/.snapshots/first/d; echo fake >off/.snapshots/first/d/secret")?;
        bash(lab, "echo text >a/d/secret; chgrp 50 a/d/secret; touch a/d/capable")?;
        let set = |file, name, value: &[u32]| {
            let value: Vec<u8> = value.iter().flat_map(|word| word.to_le_bytes()).collect();
            setxattr(a.point().join(file), name, &value, XattrFlags::empty())
        };
        set("d/secret", "system.posix_acl_access", &ACL)?;
        set("d/capable", "security.capability", &CAPABILITY)?;
        set("d/capable", "user.note", &[7])?;
        bash(lab, "sync a/d off")?;
        admin(lab, &["snapshot", "take", "first"])?;

        let (old, mut room) = (a.point().join("d/.snapshots/first/capable"), [0_u8; 64]);
        ensure!(listxattr(&old, &mut room)? == 10 && room.starts_with(b"user.note\0"));
        ensure!(getxattr(&old, "user.note", &mut room)? == 4 && room[0] == 7);
        ensure!(getxattr(&old, "security.capability", &mut room) == Err(Errno::NODATA));
        bash(lab, RIGHTS)
    });
}

#[test]
fn a_mounted_snapshot_has_the_live_inode_numbers_until_it_is_removed() {
    with_cluster(1, |lab| {
        let _a = lab.mount("a", MountMode::Relatime)?;
        let mount = || lab.mount_with("old", MountMode::Relatime, &["-osnapshot=first,rw"]);
        ensure!(mount().is_err(), "there is no such snapshot");
        bash(lab, "sample local; cp -a local a/tree; sync a; ls -iR a/tree | grep -v : >numbers")?;
        admin(lab, &["snapshot", "take", "first"])?;
        bash(lab, "echo changed >a/tree/text; rm -r a/tree/sub; sync a")?;
        let old = mount()?;
        bash(lab, "same local old/tree; ls -iR old/tree | grep -v : | diff - numbers")?;
        bash(lab, "fails 'Read-only file system' touch old/new; df old")?;
        let mut listing = fs::read_dir(old.point().join("tree"))?;
        admin(lab, &["snapshot", "remove", "first"])?;
        let error = listing.find_map(Result::err);
        ensure!(error.as_ref().and_then(Errno::from_io_error) == Some(Errno::STALE), "{error:?}");
        Ok(())
    });
}
