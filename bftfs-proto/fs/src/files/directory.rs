//! Directories: lookup, listing, and the rules for adding and removing names.

use alloc::vec::Vec;

use crate::attributes::{FileType, Ino};
use crate::errno::Errno;
use crate::files::permissions;
use crate::layout::{
    self, COOKIE_FIRST, COOKIE_PARENT, COOKIE_SELF, Dentry, ENTRY_BYTES, Inode, NAME_BYTES_MAX,
    Slot,
};
use crate::objects;
use crate::operation::{DirectoryEntry, Outcome, READDIR_BYTES_MAX, Response, access};
use crate::state::{Reader, Writer};

/// Size of struct `fuse_dirent` without the name, in bytes.
const DIRENT_BYTES: usize = 24;
/// Size of struct `fuse_direntplus` without the name, in bytes.
const DIRENTPLUS_BYTES: usize = 152;
/// Names of other snapshots that one listing passes over.
const SKIPPED_MAX: usize = 4 << 10;

/// ENAMETOOLONG or EINVAL if the name is not valid for a file.
pub(crate) fn check_name(name: &[u8]) -> Result<(), Errno> {
    if name.len() > NAME_BYTES_MAX {
        return Err(Errno::ENAMETOOLONG);
    }
    let odd =
        matches!(name, b"" | b"." | b"..") || name.iter().any(|&byte| matches!(byte, 0 | b'/'));
    if odd { Err(Errno::EINVAL) } else { Ok(()) }
}

/// Bytes that a name takes of the quota.
pub(crate) fn entry_bytes(name: &[u8]) -> u64 {
    ENTRY_BYTES + name.len() as u64
}

impl Reader<'_> {
    pub(crate) fn directory(&self, ino: Ino) -> Result<Inode, Errno> {
        let inode = self.inode(ino)?;
        if inode.is_directory() { Ok(inode) } else { Err(Errno::ENOTDIR) }
    }

    /// Looks up a name in a directory, which must be searchable. Returns both.
    pub(crate) fn find(&self, parent: Ino, name: &[u8]) -> Result<(Inode, Option<Dentry>), Errno> {
        let directory = self.rights(parent)?;
        if !directory.is_directory() {
            return Err(Errno::ENOTDIR);
        }
        check_name(name)?;
        self.check(parent, &directory, access::EXECUTE)?;
        self.note(objects::name(parent, name));
        Ok((directory, self.entry(&layout::dentry_key(parent, name)).map(layout::decode)))
    }

    pub(crate) fn lookup(&self, parent: Ino, name: &[u8]) -> Outcome {
        let (_, dentry) = self.find(parent, name)?;
        self.getattr(dentry.ok_or(Errno::ENOENT)?.ino)
    }

    /// Returns the directory if the name is free and may be created.
    pub(crate) fn find_free(&self, parent: Ino, name: &[u8]) -> Result<Inode, Errno> {
        let (directory, dentry) = self.find(parent, name)?;
        if dentry.is_some() {
            return Err(Errno::EEXIST);
        }
        self.check_addition(parent, &directory)?;
        Ok(directory)
    }

    /// Looks up a name that may be removed.
    pub(crate) fn find_victim(&self, parent: Ino, name: &[u8]) -> Result<(Dentry, Inode), Errno> {
        let (directory, dentry) = self.find(parent, name)?;
        let dentry = dentry.ok_or(Errno::ENOENT)?;
        let victim = self.inode(dentry.ino)?;
        self.check_removal((parent, &directory), &victim)?;
        Ok((dentry, victim))
    }

    /// Whether names may be added to the directory.
    pub(crate) fn check_addition(&self, ino: Ino, directory: &Inode) -> Result<(), Errno> {
        if directory.nlink == 0 {
            return Err(Errno::ENOENT);
        }
        self.check(ino, directory, access::WRITE)
    }

    /// Whether a name of `victim` may be removed from the directory.
    pub(crate) fn check_removal(
        &self,
        (ino, directory): (Ino, &Inode),
        victim: &Inode,
    ) -> Result<(), Errno> {
        self.check(ino, directory, access::WRITE)?;
        permissions::check_sticky(self.who, directory, victim)
    }

    /// Lists as many entries after `cookie` as fit into `bytes_max`. They have attributes only if
    /// the caller could look them up.
    pub(crate) fn readdir(&self, ino: Ino, cookie: u64, bytes_max: u32, plus: bool) -> Outcome {
        let directory = self.directory(ino)?;
        self.check_read_open(ino, &directory)?;
        // In a snapshot, each name takes more steps.
        let most = if self.at.is_some() { READDIR_BYTES_MAX / 2 } else { READDIR_BYTES_MAX };
        let mut room = usize::try_from(bytes_max.min(most)).unwrap_or(0);
        let header = if plus { DIRENTPLUS_BYTES } else { DIRENT_BYTES };
        let searches = plus && self.check(ino, &self.rights(ino)?, access::EXECUTE).is_ok();
        if self.at.is_some() && directory.next_cookie > SKIPPED_MAX as u64 {
            // It may get further when earlier snapshots are removed.
            self.tree.note_version(u64::MAX);
        }
        let mut entries = Vec::new();
        for (seen, entry) in self.entries_after(ino, &directory, cookie).enumerate() {
            let mut entry = match entry {
                Ok(entry) => entry,
                Err(_) if seen < SKIPPED_MAX => continue,
                Err(cookie) if entries.is_empty() => return Ok(Response::Reached(cookie)),
                Err(_) => return Ok(Response::Entries { entries, end: false }),
            };
            let needed = (header + entry.name.len()).next_multiple_of(8);
            if needed > room {
                // As in getdents(2): an empty listing would mean the end of the directory.
                let some = !entries.is_empty();
                return some
                    .then_some(Response::Entries { entries, end: false })
                    .ok_or(Errno::EINVAL);
            }
            room -= needed;
            if searches {
                self.note(objects::name(ino, &entry.name));
            }
            if searches || entry.cookie == COOKIE_SELF {
                entry.attributes = match self.inode(entry.ino) {
                    // Who lists a directory need not wait for those who use what is in it.
                    Err(Errno::EBUSY) => None,
                    inode => Some(self.attributes(entry.ino, &inode?)),
                };
            }
            entries.push(entry);
        }
        Ok(Response::Entries { entries, end: true })
    }

    /// In a snapshot, also the cookies of names that only earlier snapshots have, as errors.
    fn entries_after(
        &self,
        ino: Ino,
        directory: &Inode,
        cookie: u64,
    ) -> impl Iterator<Item = Result<DirectoryEntry, u64>> {
        let dots = [(COOKIE_SELF, ino, "."), (COOKIE_PARENT, directory.parent, "..")];
        let dots = dots.into_iter().map(|(cookie, ino, name)| DirectoryEntry {
            cookie,
            ino,
            kind: FileType::Directory,
            name: name.into(),
            attributes: None,
        });
        let from = layout::slot_key(ino, cookie.saturating_add(1).max(COOKIE_FIRST));
        let end = if self.at.is_some() { directory.next_cookie } else { u64::MAX };
        let slots = self.scan(&from, &layout::slot_key(ino, end)).map(|(key, record)| {
            let (_, cookie) = layout::split_two(key).expect("a slot's key has two numbers");
            let Slot { ino, kind, name } = layout::decode(record.ok_or(cookie)?);
            Ok(DirectoryEntry { cookie, ino, kind, name, attributes: None })
        });
        dots.filter(move |dot| dot.cookie > cookie).map(Ok).chain(slots)
    }
}

impl Writer<'_> {
    /// Changes a directory in which `name` comes or goes.
    fn edit_names(&mut self, ino: Ino, name: &[u8], change: impl FnOnce(&mut Inode)) {
        let mut inode = self.reader().inode(ino).expect("the inode was seen by this operation");
        change(&mut inode);
        self.tree.note_changed(objects::name(ino, name).0);
        self.save_contents(ino, &inode);
    }

    /// Adds a name to a directory. The caller updates the quota.
    pub(crate) fn attach(&mut self, parent: Ino, name: &[u8], ino: Ino, kind: FileType) {
        let now = self.now;
        let mut cookie = 0;
        self.edit_names(parent, name, |directory| {
            cookie = directory.next_cookie;
            directory.next_cookie += 1;
            directory.size += 1;
            directory.held += entry_bytes(name);
            directory.nlink += u32::from(kind == FileType::Directory);
            (directory.mtime, directory.ctime) = (now, now);
        });
        let dentry = Dentry { ino, kind, cookie };
        self.set_record(&layout::dentry_key(parent, name), &dentry);
        self.index_name(parent, name, dentry);
        let slot = Slot { ino, kind, name: bytes::Bytes::copy_from_slice(name) };
        self.set_record(&layout::slot_key(parent, cookie), &slot);
    }

    /// Removes a name from a directory. The caller updates the quota.
    pub(crate) fn detach(&mut self, parent: Ino, name: &[u8], dentry: Dentry) {
        let now = self.now;
        self.edit_names(parent, name, |directory| {
            directory.size -= 1;
            directory.held -= entry_bytes(name);
            directory.nlink -= u32::from(dentry.kind == FileType::Directory);
            (directory.mtime, directory.ctime) = (now, now);
        });
        self.unindex_name(parent, name, dentry);
        self.unset(&layout::dentry_key(parent, name));
        self.unset(&layout::slot_key(parent, dentry.cookie));
    }
}
