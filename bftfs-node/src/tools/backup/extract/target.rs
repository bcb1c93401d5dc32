//! The local directory to which files are extracted.
//!
//! Each file and directory is made in a private *stage* in it, under its inode number. When it is
//! complete it moves to its parent, which is in the stage too, or at last to the target. So a name
//! from a backup is only ever the new name in a link or a rename, which follow and replace nothing.
//! No other user can reach what is being written, and no path grows with the depth of a tree.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::{Context as _, ensure};
use bftfs_fs::history::RETENTION_XATTR;
use bftfs_fs::{FileType, Ino};
use rustix::fs::{
    AtFlags, Dir, Mode, OFlags, RenameFlags, fremovexattr, fstat, fsync, getxattr, linkat, mkdirat,
    mknodat, open, openat, renameat, renameat_with, statat, symlinkat, syncfs, unlinkat,
};
use rustix::io::Errno;
use rustix::process::geteuid;

use super::attributes::DEFAULT_ACL;
use super::walk::Entry;
use crate::tools::text::shown;

const PRIVATE: Mode = Mode::RUSR.union(Mode::WUSR);
const NO_LINK: OFlags = OFlags::NOFOLLOW.union(OFlags::CLOEXEC);

pub(super) struct Target {
    path: PathBuf,
    dir: OwnedFd,
    stage_name: String,
    pub(super) stage: OwnedFd,
}

impl Target {
    /// Creates the directory if necessary, and its stage. Refuses if it has one of these names.
    pub(super) fn open(path: &Path, tops: impl Iterator<Item = Entry>) -> anyhow::Result<Self> {
        ensure!(!is_retained(path), "it is retained: extract elsewhere, and copy the files");
        let dir = || open(path, OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
        if matches!(dir(), Err(Errno::NOENT)) {
            fs::create_dir_all(path)?;
        }
        let dir = dir()?;
        for Entry { name, .. } in tops {
            ensure!(
                statat(&dir, &name[..], AtFlags::SYMLINK_NOFOLLOW).is_err(),
                "\"{}\" exists there, and nothing is overwritten: move it away, or name another \
                 directory",
                shown(&name)
            );
        }
        let unique = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos();
        let stage_name = format!("bftfs-unfinished-{unique:x}");
        // Below level 4, only a trial shows retention. It would keep all files under their numbers.
        mkdirat(&dir, &stage_name, Mode::RWXU)?;
        unlinkat(&dir, &stage_name, AtFlags::REMOVEDIR)
            .context("names cannot be removed there: extract elsewhere, and copy the files")?;
        mkdirat(&dir, &stage_name, Mode::RWXU)?;
        let stage = open_stage(&dir, &stage_name).inspect_err(|_| {
            let _removed = unlinkat(&dir, &stage_name, AtFlags::REMOVEDIR);
        })?;
        Ok(Self { path: path.to_owned(), dir, stage_name, stage })
    }

    pub(super) fn make_file(&self, ino: Ino) -> io::Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | NO_LINK;
        Ok(openat(&self.stage, ino.to_string(), flags, PRIVATE)?.into())
    }

    pub(super) fn make_directory(&self, ino: Ino) -> io::Result<()> {
        Ok(mkdirat(&self.stage, ino.to_string(), Mode::RWXU)?)
    }

    pub(super) fn make_symlink(&self, ino: Ino, target: &[u8]) -> io::Result<()> {
        Ok(symlinkat(target, &self.stage, ino.to_string())?)
    }

    pub(super) fn make_fifo(&self, ino: Ino) -> io::Result<File> {
        mknodat(&self.stage, ino.to_string(), rustix::fs::FileType::Fifo, PRIVATE, 0)?;
        self.open_staged(ino)
    }

    pub(super) fn open_staged(&self, ino: Ino) -> io::Result<File> {
        Ok(openat(&self.stage, ino.to_string(), OFlags::NONBLOCK | NO_LINK, Mode::empty())?.into())
    }

    /// Removes a file from the stage, if it is there. [`Self::close`] tells if that has failed.
    pub(super) fn discard(&self, ino: Ino) {
        let _removed = unlinkat(&self.stage, ino.to_string(), AtFlags::empty());
    }

    /// Gives a file a name in a staged directory, or else in the target. It stays in the stage too.
    pub(super) fn link(&self, parent: Option<Ino>, entry: &Entry) -> io::Result<()> {
        let (dir, name) = self.place(parent, entry);
        Ok(linkat(&self.stage, entry.file.ino.to_string(), dir, name, AtFlags::empty())?)
    }

    /// The same, but it leaves the stage.
    pub(super) fn rename(&self, parent: Option<Ino>, entry: &Entry) -> io::Result<()> {
        let (staged, (dir, name)) = (entry.file.ino.to_string(), self.place(parent, entry));
        match renameat_with(&self.stage, &staged, dir, &name[..], RenameFlags::NOREPLACE) {
            // NFS does not know the flag.
            Err(Errno::INVAL) if entry.file.kind == FileType::Directory => {
                mkdirat(dir, &name[..], Mode::RWXU)?;
                Ok(renameat(&self.stage, &staged, dir, name)?)
            }
            Err(Errno::INVAL) => self.link(parent, entry).map(|()| self.discard(entry.file.ino)),
            renamed => Ok(renamed?),
        }
    }

    fn place(&self, parent: Option<Ino>, Entry { name, .. }: &Entry) -> (BorrowedFd<'_>, Vec<u8>) {
        match parent {
            Some(ino) => (self.stage.as_fd(), [format!("{ino}/").as_bytes(), name].concat()),
            None => (self.dir.as_fd(), name.to_vec()),
        }
    }

    /// Makes all in the stage durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        Ok(syncfs(&self.stage)?)
    }

    /// Removes the stage.
    pub(super) fn close(self) -> anyhow::Result<()> {
        let left = self.path.join(&self.stage_name);
        unlinkat(&self.dir, &self.stage_name, AtFlags::REMOVEDIR)
            .with_context(|| format!("remove {}, which has unfinished files", left.display()))?;
        fsync(&self.dir).with_context(|| format!("cannot sync {}", self.path.display()))
    }
}

/// Whether a directory is retained, or would be if it were made. A grace does not count, because it
/// may end before the files have their names.
fn is_retained(path: &Path) -> bool {
    let ask = |dir: &Path| getxattr(dir, RETENTION_XATTR, &mut [0_u8; 0]);
    let path = Path::new(".").join(path);
    matches!(path.ancestors().map(ask).find(|answer| *answer != Err(Errno::NOENT)), Some(Ok(_)))
}

/// Whoever may write to the target can have put another directory in the place of the new one.
fn open_stage(dir: &OwnedFd, name: &str) -> anyhow::Result<OwnedFd> {
    let stage = openat(dir, name, OFlags::DIRECTORY | NO_LINK, Mode::empty())?;
    let (found, is_empty) = (fstat(&stage)?, Dir::read_from(&stage)?.nth(2).is_none());
    ensure!(
        is_empty && found.st_uid == geteuid().as_raw() && found.st_mode & 0o022 == 0,
        "other users could change what is written there: name a directory on a local disk that \
         keeps owners and permissions"
    );
    // Files would inherit rights that they never had.
    match fremovexattr(&stage, DEFAULT_ACL) {
        Ok(()) | Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(stage),
        Err(errno) => Err(errno.into()),
    }
}
