//! renameat2(2).

use crate::attributes::{FileType, Ino, ROOT};
use crate::errno::Errno;
use crate::files::directory::entry_bytes;
use crate::files::names::check_subdirectory;
use crate::layout::{Dentry, Inode};
use crate::level::{Feature, has};
use crate::operation::{Outcome, RenameMode, Response, access};
use crate::state::{Delegated, Reach, Reader, Writer};

/// Maximum depth of a directory that another one is moved to. No path can name so many.
const DEPTH_MAX: usize = 1 << 12;

/// A name in a directory, with the file that has it now.
struct Spot<'a> {
    parent: Ino,
    name: &'a [u8],
    directory: Inode,
    there: Option<(Dentry, Inode)>,
}

impl Reader<'_> {
    fn spot<'a>(&self, parent: Ino, name: &'a [u8]) -> Result<Spot<'a>, Errno> {
        let (directory, dentry) = self.find(parent, name)?;
        let there = match dentry {
            Some(dentry) => Some((dentry, self.inode(dentry.ino)?)),
            None => None,
        };
        Ok(Spot { parent, name, directory, there })
    }

    /// Whether `inode` may be moved away from `from` to `to`.
    fn check_move(
        &self,
        (dentry, inode): (Dentry, &Inode),
        from: &Spot<'_>,
        to: &Spot<'_>,
    ) -> Result<(), Errno> {
        self.check_removal((from.parent, &from.directory), inode)?;
        if !inode.is_directory() || from.parent == to.parent {
            return Ok(());
        }
        self.check_not_within(to.parent, dentry.ino)?;
        // Moving a directory changes its `..`.
        self.check(dentry.ino, inode, access::WRITE)
    }

    /// EINVAL if `directory` is `above` or lies within it.
    fn check_not_within(&self, mut directory: Ino, above: Ino) -> Result<(), Errno> {
        for _ in 0..DEPTH_MAX {
            if directory == above {
                return Err(Errno::EINVAL);
            }
            let parent = match self.reach {
                Reach::Shared => self.directory(directory)?.parent,
                Reach::Delegated(within) => match self.parent_within(directory, above, within)? {
                    Some(parent) => parent,
                    None => return Ok(()),
                },
            };
            if directory == ROOT || parent == directory {
                return Ok(());
            }
            directory = parent;
        }
        Err(Errno::ELOOP)
    }

    /// The parent of a directory; `None` where the way leads out of a delegation and cannot come
    /// to `above` any more.
    fn parent_within(
        &self,
        directory: Ino,
        above: Ino,
        within: Delegated,
    ) -> Result<Option<Ino>, Errno> {
        if !has(self.tree, Feature::RenamesAcrossRanges) {
            return self.parent_at_level_1(directory, within);
        }
        if directory == within.top && self.is_below(above, within.top) {
            return Ok(None);
        }
        // A directory of another range may lie in between. Only the replicas have that.
        Ok(Some(self.anywhere().directory(directory).map_err(|_| Errno::EBUSY)?.parent))
    }

    /// Whether only directories of the delegation lead from `top` to this one. Otherwise it was
    /// moved out, and may be above `top` by now.
    fn is_below(&self, directory: Ino, top: Ino) -> bool {
        let parent = |ino: &Ino| Some(self.directory(*ino).ok()?.parent);
        core::iter::successors(Some(directory), parent).take(DEPTH_MAX).any(|ino| ino == top)
    }

    /// Whether a file of this type may replace the one at `to`.
    fn check_replace(&self, kind: FileType, to: &Spot<'_>) -> Result<(), Errno> {
        let Some((_, victim)) = &to.there else {
            return self.check_addition(to.parent, &to.directory);
        };
        self.check_removal((to.parent, &to.directory), victim)?;
        match (kind == FileType::Directory, victim.is_directory()) {
            (true, false) => Err(Errno::ENOTDIR),
            (false, true) => Err(Errno::EISDIR),
            (true, true) if victim.size > 0 => Err(Errno::ENOTEMPTY),
            _ => Ok(()),
        }
    }
}

impl Writer<'_> {
    pub(crate) fn rename(
        &mut self,
        from: (Ino, &[u8]),
        to: (Ino, &[u8]),
        mode: RenameMode,
        keep: bool,
    ) -> Outcome {
        let reader = self.reader();
        let from = reader.spot(from.0, from.1)?;
        let to = reader.spot(to.0, to.1)?;
        let (dentry, inode) = from.there.ok_or(Errno::ENOENT)?;
        match (mode, to.there) {
            (RenameMode::NoReplace, Some(_)) => return Err(Errno::EEXIST),
            (RenameMode::Exchange, None) => return Err(Errno::ENOENT),
            // POSIX: renaming between two names of one file does nothing.
            (_, Some((there, _))) if there.ino == dentry.ino => {
                return Ok(Response::Removed { kept: None });
            }
            _ => {}
        }
        reader.check_move((dentry, &inode), &from, &to)?;
        if let (RenameMode::Exchange, Some((there, other))) = (mode, to.there) {
            reader.check_move((there, &other), &to, &from)?;
            check_subdirectory(&from.directory, other.kind)?;
        } else {
            reader.check_replace(inode.kind, &to)?;
        }
        check_subdirectory(&to.directory, inode.kind)?;
        let replaced = to.there.map(|(there, _)| there.ino);
        reader.check_movable(dentry.ino, to.parent, replaced)?;
        for ino in [dentry.ino, from.parent, to.parent].into_iter().chain(replaced) {
            self.check_room_to_keep(ino, 0)?;
        }
        let (old, new) = (entry_bytes(from.name), entry_bytes(to.name));
        let (more, is_new) = (mode == RenameMode::Whiteout, to.there.is_none());
        let added = if is_new { new.saturating_sub(if more { 0 } else { old }) } else { 0 };
        if more && has(reader.tree, Feature::WhiteoutAcls) {
            reader
                .check_room(added + reader.whiteout_acl_bytes(from.parent, &from.directory), 1)?;
        } else if more || is_new {
            reader.check_room(added, u64::from(more))?;
        }
        [dentry.ino].into_iter().chain(replaced).for_each(|ino| self.carry_grace(ino));
        let kept = self.apply_rename(dentry, &from, &to, mode, keep);
        if more {
            self.leave_whiteout(from.parent, from.name);
        }
        Ok(Response::Removed { kept })
    }

    fn apply_rename(
        &mut self,
        dentry: Dentry,
        from: &Spot<'_>,
        to: &Spot<'_>,
        mode: RenameMode,
        keep: bool,
    ) -> Option<Ino> {
        self.detach(from.parent, from.name, dentry);
        if let Some((there, _)) = to.there {
            self.detach(to.parent, to.name, there);
        }
        self.move_to(dentry, to);
        let Some((there, _)) = to.there else {
            let (old, new) = (entry_bytes(from.name), entry_bytes(to.name));
            self.edit_superblock(|superblock| {
                superblock.used_bytes = superblock.used_bytes + new - old;
            });
            return None;
        };
        if mode == RenameMode::Exchange {
            self.move_to(there, from);
            return None;
        }
        self.edit_superblock(|superblock| superblock.used_bytes -= entry_bytes(from.name));
        self.note_unlink(there);
        self.lose_name(there.ino, to.parent, keep)
    }

    fn move_to(&mut self, dentry: Dentry, spot: &Spot<'_>) {
        let now = self.now;
        self.attach(spot.parent, spot.name, dentry.ino, dentry.kind);
        if dentry.kind == FileType::Directory {
            self.move_from_home(dentry.ino, spot.parent);
        }
        self.edit(dentry.ino, |inode| {
            inode.ctime = now;
            if inode.is_directory() {
                inode.parent = spot.parent;
            }
        });
        self.retain_name(dentry.ino, spot.parent, false);
        self.note_made(dentry.ino);
    }
}
