//! Permission checks: the rules of POSIX as implemented by Linux, and those of NFS for open files.
//!
//! Replicas do not record open files, so they cannot know that a file was opened before its mode
//! changed. As on NFS servers, the owner of a file may always read and write it when it is open,
//! and a user who may execute a file may read it.
//!
//! From level 6, a client that could act as the owner or as root is trusted to have opened the
//! file. It gains nothing by that, and the operation stays one of the real user.

use crate::attributes::{FileType, Ino, SetTime};
use crate::call::Credentials;
use crate::errno::Errno;
use crate::files::acl::AclKind;
use crate::layout::{Inode, mark};
use crate::level::{Feature, Levels, has};
use crate::operation::{SetAttributes, access};
use crate::state::Reader;

/// Set-user-ID.
pub const S_ISUID: u16 = 0o4000;
/// Set-group-ID. On a directory: new files get its group.
pub const S_ISGID: u16 = 0o2000;
/// Sticky. On a directory: only owners remove files in it.
pub(crate) const S_ISVTX: u16 = 0o1000;
const S_IXGRP: u16 = 0o010;

impl Credentials {
    pub(crate) fn is_root(&self) -> bool {
        self.uid == 0
    }

    pub(crate) fn is_in(&self, gid: u32) -> bool {
        self.gid == gid || self.groups.contains(&gid)
    }

    pub(crate) fn owns(&self, inode: &Inode) -> bool {
        self.is_root() || self.uid == inode.uid
    }

    /// Whether the caller may leave the set-group-ID bit on a file of this group.
    fn may_keep_sgid(&self, gid: u32) -> bool {
        self.is_root() || self.is_in(gid)
    }
}

impl Reader<'_> {
    /// Whether permission bits and ACL grant all of `mask`, by the algorithm in acl(5).
    fn grants(&self, ino: Ino, inode: &Inode, mask: u8) -> bool {
        let who = self.who;
        if who.is_root() {
            return mask & access::EXECUTE == 0 || inode.is_directory() || inode.mode & 0o111 != 0;
        }
        let shift = match () {
            () if who.uid == inode.uid => 6,
            () if inode.mode & mark::ACCESS_ACL != 0 => {
                return self.acl(ino, AclKind::Access).grants(who, inode.gid, mask);
            }
            () if who.is_in(inode.gid) => 3,
            () => 0,
        };
        (inode.mode >> shift) & u16::from(mask) == u16::from(mask)
    }

    /// access(2): EACCES unless all of `mask` is granted.
    pub(crate) fn check(&self, ino: Ino, inode: &Inode, mask: u8) -> Result<(), Errno> {
        if self.grants(ino, inode, mask) { Ok(()) } else { Err(Errno::EACCES) }
    }

    /// Whether the rights of the open still count, whatever the file permits now.
    fn trusts_open(&self, inode: &Inode) -> bool {
        let trusts = inode.kind == FileType::Regular
            && (self.rule.may_be(0) || self.rule.may_be(inode.uid))
            && has(self.tree, Feature::OpenRights);
        if trusts {
            // The answer is no older than the rise.
            self.tree.uncounted(|| Levels::load(self.tree));
        }
        trusts
    }

    /// read(2) of an open file.
    pub(crate) fn check_read_open(&self, ino: Ino, inode: &Inode) -> Result<(), Errno> {
        let granted = self.who.owns(inode)
            || self.grants(ino, inode, access::READ)
            || (inode.kind == FileType::Regular && self.grants(ino, inode, access::EXECUTE))
            || self.trusts_open(inode);
        if granted { Ok(()) } else { Err(Errno::EACCES) }
    }

    /// write(2) to an open file.
    pub(crate) fn check_write_open(&self, ino: Ino, inode: &Inode) -> Result<(), Errno> {
        let granted = self.may_change(ino, inode) || self.trusts_open(inode);
        if granted { Ok(()) } else { Err(Errno::EACCES) }
    }

    /// Whether the caller owns the file or may write it. Such a caller may remove set-ID bits and
    /// capabilities.
    pub(crate) fn may_change(&self, ino: Ino, inode: &Inode) -> bool {
        self.who.owns(inode) || self.grants(ino, inode, access::WRITE)
    }

    /// Checks permissions for chmod(2), chown(2), truncate(2) and utimensat(2).
    pub(crate) fn check_set(
        &self,
        ino: Ino,
        inode: &Inode,
        set: &SetAttributes,
        open: bool,
    ) -> Result<(), Errno> {
        let who = self.who;
        let owns = who.owns(inode);
        if set.mode.is_some() && !owns {
            return Err(Errno::EPERM);
        }
        if set.uid.is_some_and(|uid| !(who.is_root() || owns && uid == inode.uid)) {
            return Err(Errno::EPERM);
        }
        let may_give = |gid| who.is_root() || owns && (gid == inode.gid || who.is_in(gid));
        if set.gid.is_some_and(|gid| !may_give(gid)) {
            return Err(Errno::EPERM);
        }
        let loses = || mode_after_chown(who, inode) != inode.mode;
        if *set == SetAttributes::default() && loses() && !self.may_change(ino, inode) {
            return Err(Errno::EPERM);
        }
        if set.size.is_some() {
            if open {
                self.check_write_open(ino, inode)
            } else {
                self.check(ino, inode, access::WRITE)
            }?;
        }
        match (set.atime, set.mtime) {
            (None, None) => Ok(()),
            // Truncating updates mtime anyway.
            (None, Some(SetTime::Now)) if set.size.is_some() => Ok(()),
            _ if owns => Ok(()),
            (Some(SetTime::Now), Some(SetTime::Now)) => self.check(ino, inode, access::WRITE),
            _ => Err(Errno::EPERM),
        }
    }
}

/// Checks the sticky bit: whether a name of `victim` may be removed from `directory`.
pub(crate) fn check_sticky(
    who: &Credentials,
    directory: &Inode,
    victim: &Inode,
) -> Result<(), Errno> {
    let free = directory.mode & S_ISVTX == 0 || who.owns(directory) || who.owns(victim);
    if free { Ok(()) } else { Err(Errno::EPERM) }
}

/// The mode after chown(2), by any caller: a program must not run with the rights of its new owner.
pub(crate) fn mode_after_chown(who: &Credentials, inode: &Inode) -> u16 {
    if inode.is_directory() {
        return inode.mode;
    }
    let keeps_sgid = inode.mode & S_IXGRP == 0 && who.may_keep_sgid(inode.gid);
    inode.mode & !(S_ISUID | if keeps_sgid { 0 } else { S_ISGID })
}

/// The mode after chmod(2) to `mode`.
pub(crate) fn mode_after_chmod(who: &Credentials, gid: u32, mode: u16) -> u16 {
    if who.may_keep_sgid(gid) { mode } else { mode & !S_ISGID }
}

/// The mode after a change of contents. The superuser may change programs without this loss.
pub(crate) fn mode_after_write(who: &Credentials, inode: &Inode) -> u16 {
    if who.is_root() { inode.mode } else { mode_after_chown(who, inode) }
}

/// The group and mode of a new file with permission bits `mode` in `directory`.
pub(crate) fn inherit(
    who: &Credentials,
    directory: &Inode,
    kind: FileType,
    mode: u16,
) -> (u32, u16) {
    let inherits = directory.mode & S_ISGID != 0;
    let gid = if inherits { directory.gid } else { who.gid };
    let mode = match kind {
        // mkdir(2) ignores set-ID bits. Subdirectories inherit set-group-ID.
        FileType::Directory => (mode & 0o1777) | if inherits { S_ISGID } else { 0 },
        _ if mode & S_IXGRP != 0 => mode_after_chmod(who, gid, mode),
        _ => mode,
    };
    (gid, mode)
}
