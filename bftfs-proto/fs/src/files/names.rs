//! Creating files, and adding and removing their names.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::attributes::{FileType, Ino};
use crate::errno::Errno;
use crate::files::acl::AclKind;
use crate::files::directory::entry_bytes;
use crate::files::inode::mode_bits;
use crate::files::permissions;
use crate::files::xattr::xattr_bytes;
use crate::layout::{self, COOKIE_FIRST, Dentry, Inode, LINKS_MAX, TARGET_BYTES_MAX, mark};
use crate::operation::{Outcome, Response, access, unmasked};
use crate::state::{Reader, Writer};

/// A file to create.
#[derive(Clone, Copy)]
struct New<'a> {
    kind: FileType,
    mode: u32,
    rdev: u32,
    target: &'a [u8],
    /// It begins a home, so its number is not from that of its directory.
    is_top: bool,
}

impl New<'_> {
    const fn of(kind: FileType, mode: u32) -> Self {
        Self { kind, mode, rdev: 0, target: &[], is_top: false }
    }
}

const HOMELESS: New<'static> = New::of(FileType::Directory, 0o755);
const WHITEOUT: New<'static> = New::of(FileType::CharDevice, 0);

fn acl_bytes(acls: &[(AclKind, Vec<u8>)]) -> u64 {
    acls.iter().map(|(kind, acl)| xattr_bytes(kind.name(), acl.len())).sum()
}

/// EMLINK if the directory has the maximum number of subdirectories.
pub(crate) fn check_subdirectory(directory: &Inode, kind: FileType) -> Result<(), Errno> {
    let full = kind == FileType::Directory && directory.nlink == u32::MAX;
    if full { Err(Errno::EMLINK) } else { Ok(()) }
}

impl Reader<'_> {
    /// The bytes of the ACL that a whiteout inherits in this directory.
    pub(crate) fn whiteout_acl_bytes(&self, parent: Ino, directory: &Inode) -> u64 {
        acl_bytes(&self.inherit(parent, directory, &WHITEOUT).2)
    }

    /// Whether [`Writer::make_checked_directory`] can make these directories, each in the one
    /// before. There is at least one, and all but the first name are valid.
    pub(crate) fn check_directories(&self, parent: Ino, names: &[&[u8]]) -> Result<(), Errno> {
        let directory = self.find_free(parent, names[0])?;
        check_subdirectory(&directory, FileType::Directory)?;
        let (.., acls) = self.inherit(parent, &directory, &HOMELESS);
        let bytes = names.iter().map(|name| entry_bytes(name) + acl_bytes(&acls)).sum();
        self.check_room(bytes, names.len() as u64)
    }

    /// The group, mode and ACLs that a new file inherits from its directory.
    fn inherit(
        &self,
        parent: Ino,
        directory: &Inode,
        new: &New<'_>,
    ) -> (u32, u16, Vec<(AclKind, Vec<u8>)>) {
        let by_acl = directory.mode & mark::DEFAULT_ACL != 0 && new.kind != FileType::Symlink;
        let mode = mode_bits(if by_acl { unmasked(new.mode) } else { new.mode });
        let (gid, mode) = permissions::inherit(self.who, directory, new.kind, mode);
        let (mode, acls) =
            if by_acl { self.inherit_acls(parent, new.kind, mode) } else { (mode, Vec::new()) };
        (gid, mode, acls)
    }
}

impl Writer<'_> {
    pub(crate) fn mknod(
        &mut self,
        parent: Ino,
        name: &[u8],
        kind: FileType,
        mode: u32,
        rdev: u32,
    ) -> Outcome {
        let device = matches!(kind, FileType::CharDevice | FileType::BlockDevice);
        match kind {
            FileType::Symlink => return Err(Errno::EINVAL),
            FileType::Directory => return Err(Errno::EPERM),
            // A whiteout is not a device.
            FileType::CharDevice if rdev == 0 => {}
            _ if device && !self.who.is_root() => return Err(Errno::EPERM),
            _ => {}
        }
        let rdev = if device { rdev } else { 0 };
        self.make(parent, name, New { rdev, ..New::of(kind, mode) })
    }

    pub(crate) fn mkdir(&mut self, parent: Ino, name: &[u8], mode: u32) -> Outcome {
        let is_top = self.reader().needs_home(parent);
        let made = self.make(parent, name, New { is_top, ..New::of(FileType::Directory, mode) })?;
        if let (Response::Attributes(made), true) = (&made, is_top) {
            self.begin_home(made.ino);
        }
        Ok(made)
    }

    /// Makes a directory after [`Reader::check_directories`]. Unless it `is_top` of a home or lies
    /// in one, it cannot be delegated.
    pub(crate) fn make_checked_directory(&mut self, parent: Ino, name: &[u8], is_top: bool) -> Ino {
        let new = New { is_top, ..HOMELESS };
        let Ok(Response::Attributes(made)) = self.make_if(parent, name, new, |_| Ok(())) else {
            unreachable!("the caller has checked that it is possible")
        };
        if is_top {
            self.begin_home(made.ino);
        }
        made.ino
    }

    pub(crate) fn symlink(&mut self, parent: Ino, name: &[u8], target: &Bytes) -> Outcome {
        match target.len() {
            0 => return Err(Errno::ENOENT),
            len if len > TARGET_BYTES_MAX => return Err(Errno::ENAMETOOLONG),
            _ if target.contains(&0) => return Err(Errno::EINVAL),
            _ => {}
        }
        self.make(parent, name, New { target, ..New::of(FileType::Symlink, 0o777) })
    }

    /// open(2) with `O_CREAT`.
    pub(crate) fn create(
        &mut self,
        parent: Ino,
        name: &[u8],
        mode: u32,
        exclusive: bool,
        mask: u8,
        truncate: bool,
    ) -> Outcome {
        let made = if self.reader().refuses_new_open(parent, mask, self.now) {
            self.reader().find_free(parent, name).and(Err(Errno::EPERM))
        } else {
            self.mknod(parent, name, FileType::Regular, mode, 0)
        };
        if made != Err(Errno::EEXIST) || exclusive {
            return made;
        }
        let (_, dentry) = self.reader().find(parent, name)?;
        let dentry = dentry.ok_or(Errno::ENOENT)?;
        match dentry.kind {
            FileType::Regular => self.open(dentry.ino, mask, truncate),
            FileType::Directory => Err(Errno::EISDIR),
            _ => Err(Errno::ESTALE),
        }
    }

    /// Creates a whiteout in place of a name that this operation moved. That cannot be taken back,
    /// so the quota grows if it must: at level 1, the rename has not counted inherited ACLs.
    pub(crate) fn leave_whiteout(&mut self, parent: Ino, name: &[u8]) {
        let mut fits = true;
        let made = self.make_if(parent, name, WHITEOUT, |room| {
            fits = room.is_ok();
            Ok(())
        });
        made.expect("there is the right to make it");
        if !fits {
            self.set_quota(None, None);
        }
    }

    fn make(&mut self, parent: Ino, name: &[u8], new: New<'_>) -> Outcome {
        self.make_if(parent, name, new, |room| room)
    }

    /// Makes a file, unless `decide` fails. That is told whether there is room.
    fn make_if(
        &mut self,
        parent: Ino,
        name: &[u8],
        new: New<'_>,
        decide: impl FnOnce(Result<(), Errno>) -> Result<(), Errno>,
    ) -> Outcome {
        let directory = self.reader().find_free(parent, name)?;
        check_subdirectory(&directory, new.kind)?;
        let (ino, inode) = self.make_inode((parent, &directory), new, entry_bytes(name), decide)?;
        self.save(ino, &inode);
        if new.kind == FileType::Symlink {
            self.set_value(&layout::target_key(ino), new.target);
        }
        self.attach(parent, name, ino, new.kind);
        let is_placeholder = new.kind == FileType::Regular && mode_bits(unmasked(new.mode)) == 0;
        self.retain_name(ino, parent, is_placeholder);
        Ok(Response::Attributes(inode.attributes(ino)))
    }

    /// open(2) with `O_TMPFILE`.
    pub(crate) fn tmpfile(&mut self, parent: Ino, mode: u32) -> Outcome {
        let reader = self.reader();
        let directory = reader.directory(parent)?;
        reader.check(parent, &directory, access::EXECUTE)?;
        reader.check_addition(parent, &directory)?;
        let new = New::of(FileType::Regular, mode);
        let (ino, inode) = self.make_inode((parent, &directory), new, 0, |room| room)?;
        let inode = Inode { nlink: 0, parent, ..inode };
        self.save(ino, &inode);
        self.tree.insert(&layout::orphan_key(self.session, ino), Vec::new());
        Ok(Response::Unnamed(inode.attributes(ino)))
    }

    /// Takes a number and room for a file and its name, and gives it its ACLs. The caller saves it.
    fn make_inode(
        &mut self,
        (parent, directory): (Ino, &Inode),
        new: New<'_>,
        name_bytes: u64,
        decide: impl FnOnce(Result<(), Errno>) -> Result<(), Errno>,
    ) -> Result<(Ino, Inode), Errno> {
        let (gid, mode, acls) = self.reader().inherit(parent, directory, &new);
        let bytes = new.target.len() as u64 + name_bytes;
        decide(self.reader().check_room(bytes + acl_bytes(&acls), 1))?;

        let ino = self.allocate((!new.is_top).then_some(parent), bytes);
        let mut inode = self.new_inode(ino, parent, (gid, mode), new);
        self.begin_grace(ino, parent);
        for (kind, acl) in acls {
            self.put_xattr(ino, &mut inode, kind.name(), Some(acl));
        }
        Ok((ino, inode))
    }

    fn new_inode(&self, ino: Ino, parent: Ino, (gid, mode): (u32, u16), new: New<'_>) -> Inode {
        let is_directory = new.kind == FileType::Directory;
        Inode {
            kind: new.kind,
            mode: mode | mark::BARE,
            uid: self.who.uid,
            gid,
            nlink: if is_directory { 2 } else { 1 },
            rdev: new.rdev,
            size: new.target.len() as u64,
            held: new.target.len() as u64,
            fork: if new.kind == FileType::Regular { ino.0 } else { 0 },
            parent: if is_directory { parent } else { Ino(0) },
            next_cookie: if is_directory { COOKIE_FIRST } else { 0 },
            atime: self.now,
            mtime: self.now,
            ctime: self.now,
            btime: self.now,
        }
    }

    pub(crate) fn link(&mut self, ino: Ino, parent: Ino, name: &[u8]) -> Outcome {
        let reader = self.reader();
        let mut inode = reader.inode(ino)?;
        reader.find_free(parent, name)?;
        let orphan = layout::orphan_key(self.session, ino);
        match inode.nlink {
            _ if inode.is_directory() => return Err(Errno::EPERM),
            0 if inode.is_temporary() && self.tree.contains(&orphan) => {}
            0 => return Err(Errno::ENOENT),
            LINKS_MAX.. => return Err(Errno::EMLINK),
            _ => {}
        }
        reader.check_linkable(ino, &inode, parent)?;
        reader.check_room(entry_bytes(name), 0)?;

        self.carry_grace(ino);
        self.remake_in_grace(ino);
        if inode.is_temporary() {
            if self.reader().retained_top(parent).is_none() {
                self.forget_retained(ino);
            }
            self.tree.remove(&orphan);
            inode.parent = Ino(0);
        }
        inode.nlink += 1;
        inode.ctime = self.now;
        self.save(ino, &inode);
        self.edit_superblock(|superblock| superblock.used_bytes += entry_bytes(name));
        self.attach(parent, name, ino, inode.kind);
        self.retain_name(ino, parent, false);
        Ok(Response::Attributes(inode.attributes(ino)))
    }

    pub(crate) fn unlink(&mut self, parent: Ino, name: &[u8], keep: bool) -> Outcome {
        let (dentry, victim) = self.reader().find_victim(parent, name)?;
        if victim.is_directory() {
            return Err(Errno::EISDIR);
        }
        self.check_expired(dentry.ino)?;
        self.note_unlink(dentry);
        Ok(Response::Removed { kept: self.remove_name(parent, name, dentry, keep) })
    }

    pub(crate) fn rmdir(&mut self, parent: Ino, name: &[u8], keep: bool) -> Outcome {
        let (dentry, victim) = self.reader().find_victim(parent, name)?;
        match victim.size {
            _ if !victim.is_directory() => return Err(Errno::ENOTDIR),
            0 => {}
            _ => return Err(Errno::ENOTEMPTY),
        }
        self.check_expired(dentry.ino)?;
        self.note_unlink(dentry);
        Ok(Response::Removed { kept: self.remove_name(parent, name, dentry, keep) })
    }

    /// Removes a name. Returns the file if this session keeps it.
    pub(crate) fn remove_name(
        &mut self,
        parent: Ino,
        name: &[u8],
        dentry: Dentry,
        keep: bool,
    ) -> Option<Ino> {
        self.remove_entry(parent, name, dentry);
        self.lose_name(dentry.ino, parent, keep)
    }

    /// Removes a name from its directory, but not from its inode.
    pub(crate) fn remove_entry(&mut self, parent: Ino, name: &[u8], dentry: Dentry) {
        self.end_grace_of_others(dentry.ino);
        self.detach(parent, name, dentry);
        self.edit_superblock(|superblock| superblock.used_bytes -= entry_bytes(name));
    }
}
