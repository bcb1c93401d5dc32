//! Operations on inodes: attributes, permissions, and the end of a file.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::attributes::{FileType, Ino, SetTime, Statistics, Time};
use crate::errno::Errno;
use crate::files::permissions;
use crate::layout::{
    self, BLOCK_BYTES, FILE_BYTES_MAX, Garbage, Inode, NAME_BYTES_MAX, Superblock, mark,
};
use crate::objects;
use crate::operation::{Outcome, Response, SetAttributes, Touch, access};
use crate::state::{Reader, Writer};

/// The permission bits of a mode that a client sent.
pub(crate) fn mode_bits(mode: u32) -> u16 {
    (mode & 0o7777) as u16
}

fn resolve(set: SetTime, now: Time) -> Time {
    match set {
        SetTime::Now => now,
        SetTime::At(time) => time,
    }
}

fn check_time(set: Option<SetTime>) -> Result<(), Errno> {
    match set {
        Some(SetTime::At(time)) if time.nsec >= 1_000_000_000 => Err(Errno::EINVAL),
        _ => Ok(()),
    }
}

/// EISDIR or EINVAL unless it is a regular file.
pub(crate) fn check_regular(inode: &Inode) -> Result<(), Errno> {
    match inode.kind {
        FileType::Regular => Ok(()),
        FileType::Directory => Err(Errno::EISDIR),
        _ => Err(Errno::EINVAL),
    }
}

impl Reader<'_> {
    /// Whether reading the file now updates its time of last access.
    pub(crate) fn is_due(&self, ino: Ino, touch: Touch, now: Time) -> bool {
        let Ok(inode) = self.inode(ino) else { return false };
        match touch {
            Touch::Never => false,
            Touch::Always => true,
            Touch::Relative => inode.attributes(ino).is_access_due(now),
        }
    }

    /// The attributes of a file that the caller may have read, unless it has changed since it had
    /// this `ctime`.
    pub(crate) fn accessed(&self, ino: Ino, ctime: Option<Time>) -> Outcome {
        let inode = self.inode(ino)?;
        if ctime.is_some_and(|ctime| ctime != inode.ctime) {
            return Err(Errno::ESTALE);
        }
        match inode.kind {
            FileType::Regular | FileType::Directory => self.check_read_open(ino, &inode)?,
            FileType::Symlink => {}
            _ => return Err(Errno::EINVAL),
        }
        Ok(Response::Attributes(self.attributes(ino, &inode)))
    }

    pub(crate) fn getattr(&self, ino: Ino) -> Outcome {
        Ok(Response::Attributes(self.attributes(ino, &self.inode(ino)?)))
    }

    pub(crate) fn access(&self, ino: Ino, mask: u8) -> Outcome {
        if mask > access::READ | access::WRITE | access::EXECUTE {
            return Err(Errno::EINVAL);
        }
        self.check(ino, &self.inode(ino)?, mask)?;
        Ok(Response::Done)
    }

    /// open(2) of an existing file.
    pub(crate) fn open(&self, ino: Ino, mask: u8, truncate: bool) -> Outcome {
        self.rights(ino)?;
        let inode = self.inode(ino)?;
        let mask = if truncate { mask | access::WRITE } else { mask };
        if inode.is_directory() && mask & access::WRITE != 0 {
            return Err(Errno::EISDIR);
        }
        if truncate {
            check_regular(&inode)?;
        }
        self.access(ino, mask)?;
        self.check_open(ino, &inode, mask)?;
        self.check_not_erased(ino, &inode)?;
        Ok(Response::Attributes(self.attributes(ino, &inode)))
    }

    pub(crate) fn readlink(&self, ino: Ino) -> Outcome {
        let inode = self.inode(ino)?;
        if inode.kind == FileType::Symlink {
            self.check_not_erased(ino, &inode)?;
        }
        let target = self.value(&layout::target_key(ino))?.ok_or(Errno::EINVAL)?;
        Ok(Response::Target(Bytes::copy_from_slice(&target)))
    }

    pub(crate) fn statfs(&self) -> Outcome {
        let Superblock { capacity_bytes, capacity_inodes, used_bytes, used_inodes, .. } =
            self.superblock();
        let used_bytes = used_bytes.saturating_add(self.kept_bytes()).min(capacity_bytes);
        Ok(Response::Statistics(Statistics {
            capacity_bytes,
            used_bytes,
            capacity_inodes,
            used_inodes,
            block_bytes: u32::try_from(BLOCK_BYTES).expect("a block is small"),
            name_bytes_max: u32::try_from(NAME_BYTES_MAX).expect("a name is short"),
        }))
    }
}

impl Writer<'_> {
    /// Updates the time of last access.
    pub(crate) fn touch(&mut self, ino: Ino) {
        let mut inode = self.reader().inode(ino).expect("the inode was seen by this operation");
        inode.atime = self.now;
        self.tree.note_changed(objects::atime(ino).0);
        layout::store(self.tree, &layout::inode_key(ino), &inode);
    }

    /// open(2) of an existing file.
    pub(crate) fn open(&mut self, ino: Ino, mask: u8, truncate: bool) -> Outcome {
        let reply = self.reader().open(ino, mask, truncate)?;
        if !truncate {
            return Ok(reply);
        }
        self.setattr(ino, &SetAttributes { size: Some(0), ..SetAttributes::default() }, false)
    }

    pub(crate) fn setattr(&mut self, ino: Ino, set: &SetAttributes, open: bool) -> Outcome {
        let mut inode = self.reader().inode(ino)?;
        check_time(set.atime)?;
        check_time(set.mtime)?;
        if let Some(size) = set.size {
            check_regular(&inode)?;
            if size > FILE_BYTES_MAX {
                return Err(Errno::EFBIG);
            }
        }
        self.reader().check_set(ino, &inode, set, open)?;
        if *set != SetAttributes::default() || self.reader().may_change(ino, &inode) {
            if let Some(size) = set.size.filter(|&size| size != inode.size) {
                self.reader().check_append(ino, &inode, size)?;
                self.reader().check_lost_edges(inode.fork, size, inode.size)?;
                self.reader().check_sparseness(ino, &inode, size, 0)?;
            }
            if set.size != Some(0) || inode.size == 0 {
                self.check_room_to_keep(ino, 0)?;
            }
            self.apply(ino, &mut inode, set);
            self.save(ino, &inode);
        }
        Ok(Response::Attributes(inode.attributes(ino)))
    }

    /// Removes set-ID bits and capabilities, as a change of contents does.
    pub(crate) fn lose_privileges(&mut self, ino: Ino, inode: &mut Inode) {
        inode.mode = permissions::mode_after_write(self.who, inode);
        self.lose_capability(ino, inode);
    }

    fn apply(&mut self, ino: Ino, inode: &mut Inode, set: &SetAttributes) {
        if let Some(size) = set.size {
            self.cut(ino, inode, size);
            self.lose_privileges(ino, inode);
            inode.mtime = self.now;
        }
        if set.is_chown() {
            inode.mode = permissions::mode_after_chown(self.who, inode);
            self.lose_capability(ino, inode);
            inode.uid = set.uid.unwrap_or(inode.uid);
            inode.gid = set.gid.unwrap_or(inode.gid);
        }
        if let Some(mode) = set.mode {
            let mode = mode_bits(mode) | inode.mode & mark::ALL;
            inode.mode = permissions::mode_after_chmod(self.who, inode.gid, mode);
            self.fit_acl(ino, inode);
            self.retain_mode(ino, inode);
        }
        inode.atime = set.atime.map_or(inode.atime, |time| resolve(time, self.now));
        inode.mtime = set.mtime.map_or(inode.mtime, |time| resolve(time, self.now));
        inode.ctime = self.now;
    }

    /// Removes a name, which was in `directory`, from an inode. An inode without names is freed,
    /// unless this session keeps it or other mounts may have it open. Returns its number if this
    /// session keeps it.
    pub(crate) fn lose_name(&mut self, ino: Ino, directory: Ino, keep: bool) -> Option<Ino> {
        let mut inode = self.reader().inode(ino).expect("a name stands for an inode");
        inode.nlink = if inode.is_directory() { 0 } else { inode.nlink - 1 };
        inode.ctime = self.now;
        let is_last = inode.nlink == 0;
        if is_last {
            self.end_retention(ino);
        }
        let concerns_others = is_last && self.reader().concerns_others(&inode);
        if is_last && !keep && !concerns_others {
            self.free(ino, &inode);
            return None;
        }
        if inode.is_directory() {
            inode.parent = ino;
        }
        self.save(ino, &inode);
        let kept = (is_last && keep).then_some(ino);
        if kept.is_some() {
            self.tree.insert(&layout::orphan_key(self.session, ino), Vec::new());
        }
        if concerns_others {
            self.enter_limbo(ino, directory, keep);
        }
        kept
    }

    /// Recalls what caches know of a file that is stale from now on.
    pub(crate) fn note_gone(&mut self, ino: Ino) {
        self.tree.note_changed(objects::rights(ino).0);
        self.tree.note_changed(objects::file(ino).0);
    }

    /// Frees an inode without names, with all its records.
    pub(crate) fn free(&mut self, ino: Ino, inode: &Inode) {
        self.note_gone(ino);
        self.unset_inode(ino, |fs| fs.free_records(ino, inode));
        self.drop_if_erased(ino);
    }

    fn free_records(&mut self, ino: Ino, inode: &Inode) {
        if inode.is_directory() {
            self.leave_home(ino);
        }
        self.discard(Garbage::Xattrs(ino));
        self.drop_locks(ino);
        self.forget_retained(ino);
        match inode.kind {
            FileType::Symlink => self.unset(&layout::target_key(ino)),
            FileType::Regular if inode.held > 0 => self.discard(Garbage::Fork(inode.fork)),
            _ => {}
        }
        self.edit_superblock(|superblock| {
            superblock.used_inodes -= 1;
            superblock.used_bytes -= inode.held;
        });
    }
}
