//! Files that are used through descriptors, so that nobody can put another in the place of one.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::DirEntryExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

use bftfs_fs::Time;
use rustix::fs::{
    AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, StatxFlags, linkat, makedev, open, openat2,
    statx,
};
use rustix::io::Errno;

use super::work::Problem;

/// Opens any kind of file, and reads nothing.
const ITSELF: OFlags = OFlags::PATH.union(OFlags::CLOEXEC).union(OFlags::NOFOLLOW);

/// One version of one file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Stamp {
    /// The device and the inode.
    pub(super) id: (u64, u64),
    pub(super) kind: FileType,
    pub(super) size: u64,
    pub(super) ctime: Time,
}

pub(super) struct Opened {
    descriptor: OwnedFd,
    pub(super) stamp: Stamp,
}

impl Opened {
    /// Follows no link in the path, since other clients can make links.
    pub(super) fn stored(path: &Path) -> Result<Self, Problem> {
        let opened = openat2(CWD, path, ITSELF, Mode::empty(), ResolveFlags::NO_SYMLINKS);
        opened.and_then(Self::of).map_err(Problem::at(path))
    }

    /// `follows` is about the last name only.
    pub(super) fn any(path: &Path, follows: bool) -> rustix::io::Result<Self> {
        let link = if follows { OFlags::empty() } else { OFlags::NOFOLLOW };
        Self::of(open(path, OFlags::PATH | OFlags::CLOEXEC | link, Mode::empty())?)
    }

    fn of(descriptor: OwnedFd) -> rustix::io::Result<Self> {
        // With `actimeo`, the kernel would answer from its cache.
        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
        let found = statx(&descriptor, "", flags, StatxFlags::BASIC_STATS)?;
        let stamp = Stamp {
            id: (makedev(found.stx_dev_major, found.stx_dev_minor), found.stx_ino),
            kind: FileType::from_raw_mode(found.stx_mode.into()),
            size: found.stx_size,
            ctime: Time { sec: found.stx_ctime.tv_sec, nsec: found.stx_ctime.tv_nsec },
        };
        Ok(Self { descriptor, stamp })
    }

    /// A path that leads to this very file, also if it is a link.
    pub(super) fn handle(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.descriptor.as_raw_fd()).into()
    }

    /// The file that has a name in this directory now, whatever the kernel has cached. EXDEV if a
    /// mount hides it.
    pub(super) fn look_up(&self, name: &OsStr) -> rustix::io::Result<Self> {
        // Since Linux 5.11, a call that would make a name asks the mount for it, also with
        // `actimeo`. This one makes none, as a directory cannot be linked.
        match linkat(&self.descriptor, ".", &self.descriptor, name, AtFlags::empty()) {
            Err(Errno::EXIST) => {}
            Ok(()) | Err(Errno::PERM) => return Err(Errno::NOENT),
            Err(other) => return Err(other),
        }
        Self::of(openat2(&self.descriptor, name, ITSELF, Mode::empty(), ResolveFlags::NO_XDEV)?)
    }

    /// The names in this directory, and their inodes.
    pub(super) fn names(&self) -> io::Result<BTreeMap<OsString, u64>> {
        fs::read_dir(self.handle())?.map(|it| it.map(|it| (it.file_name(), it.ino()))).collect()
    }

    pub(super) fn target(&self) -> io::Result<Vec<u8>> {
        Ok(rustix::fs::readlinkat(&self.descriptor, "", Vec::new())?.into_bytes())
    }

    pub(super) fn contents(&self, flags: OFlags) -> io::Result<fs::File> {
        Ok(open(self.handle(), OFlags::RDONLY | OFlags::CLOEXEC | flags, Mode::empty())?.into())
    }
}
