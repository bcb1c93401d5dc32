//! Giving an extracted file its attributes, except those that are lost or give a program rights.

use std::fs::File;
use std::os::fd::OwnedFd;

use bftfs_fs::{Attributes, FileType, Time};
use bytes::Bytes;
use rustix::fs::{
    AtFlags, Gid, Mode, Timespec, Timestamps, Uid, XattrFlags, chownat, fchmod, fchown, fsetxattr,
    fstat, futimens, utimensat,
};
use rustix::process::geteuid;

use super::Files;
use crate::tools::text::shown;

const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
pub(super) const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";
const ACLS: [&[u8]; 2] = [ACCESS_ACL, DEFAULT_ACL];
const SET_ID: Mode = Mode::SUID.union(Mode::SGID);

/// What a backup still has of a file's attributes.
pub(super) struct Found {
    pub(super) file: Attributes,
    pub(super) xattrs: Vec<(Bytes, Bytes)>,
    pub(super) losses: Vec<anyhow::Error>,
}

pub(super) fn read(files: &Files, file: &Attributes) -> std::io::Result<Found> {
    let (mut file, mut xattrs, mut losses) = (*file, Vec::new(), Vec::new());
    let mut lose = |why: anyhow::Error, may_be_acl: bool| {
        // The bits alone may allow what a lost ACL has refused.
        file.mode &= if may_be_acl { !0o077 } else { !0 };
        losses.push(why);
    };
    let unlisted =
        |why: anyhow::Error| lose(why.context("its extended attributes, if it has any"), true);
    for name in files.xattr_names(file.ino).map_err(unlisted).unwrap_or_default() {
        match files.xattr(file.ino, name.clone()) {
            Ok(value) => xattrs.push((name, value)),
            Err(why) => lose(why.context(attribute(&name)), ACLS.contains(&&name[..])),
        }
    }
    files.check_reachable()?;
    Ok(Found { file, xattrs, losses })
}

/// Sets what it can, and describes what it has left out.
pub(super) fn set(local: &File, file: &Attributes, xattrs: &[(Bytes, Bytes)]) -> Vec<String> {
    let (mut left_out, mut mode) = (Vec::new(), Mode::from_raw_mode(file.mode.into()));
    left_out.extend(set_owner(file, |uid, gid| fchown(local, uid, gid)));
    // `user.` before the ACL, which may take away the permission to write them.
    for (name, value) in xattrs.iter().rev() {
        // Capabilities, and the labels of security modules.
        if name.starts_with(b"security.") {
            left_out.push(attribute(name));
        } else if let Err(errno) = fsetxattr(local, &name[..], value, XattrFlags::empty()) {
            left_out.push(format!("{}: {errno}", attribute(name)));
            if name == ACCESS_ACL {
                // The bits alone may allow what the ACL has refused.
                mode -= Mode::RWXG | Mode::RWXO;
                left_out.push("the permissions of group and others".to_owned());
            }
        }
    }
    // On a directory, set-group-ID only passes on the group, which has to be the right one.
    let passes_group =
        file.kind == FileType::Directory && fstat(local).is_ok_and(|it| it.st_gid == file.gid);
    let dropped = if passes_group { Mode::SUID } else { SET_ID };
    left_out.extend(mode.intersects(dropped).then(|| "the set-ID bits".to_owned()));
    left_out.extend(failure("mode", fchmod(local, mode - dropped)));
    left_out.extend(failure("times", futimens(local, &times(file))));
    left_out
}

/// The same for a symbolic link in the stage, which cannot be opened.
pub(super) fn set_of_symlink(
    stage: &OwnedFd,
    file: &Attributes,
    xattrs: &[(Bytes, Bytes)],
) -> Vec<String> {
    let (name, flags) = (file.ino.to_string(), AtFlags::SYMLINK_NOFOLLOW);
    let mut left_out: Vec<_> = xattrs.iter().map(|(name, _)| attribute(name)).collect();
    left_out.extend(set_owner(file, |uid, gid| chownat(stage, &name, uid, gid, flags)));
    left_out.extend(failure("times", utimensat(stage, &name, &times(file), flags)));
    left_out
}

fn set_owner(
    file: &Attributes,
    chown: impl FnOnce(Option<Uid>, Option<Gid>) -> rustix::io::Result<()>,
) -> Option<String> {
    let (uid, gid) = (Uid::from_raw_unchecked(file.uid), Gid::from_raw_unchecked(file.gid));
    failure("owner", geteuid().is_root().then(|| chown(Some(uid), Some(gid)))?)
}

fn times(file: &Attributes) -> Timestamps {
    let local = |time: Time| Timespec { tv_sec: time.sec, tv_nsec: time.nsec.into() };
    Timestamps { last_access: local(file.atime), last_modification: local(file.mtime) }
}

fn attribute(name: &[u8]) -> String {
    format!("the attribute {}", shown(name))
}

fn failure(what: &str, result: rustix::io::Result<()>) -> Option<String> {
    result.err().map(|errno| format!("the {what}: {errno}"))
}
