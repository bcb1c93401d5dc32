//! The inodes that the kernel refers to.

use std::ffi::OsStr;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use fuser::{FileAttr, FileType, INodeNo};
use rustix::fs::{Mode, OFlags, Stat};
use rustix::io::{Errno, Result};

use crate::fuse::References;

/// Flags for a file descriptor without the right to read (open(2), O_PATH). It also keeps the
/// inode's number from being reused.
const REFERENCE: OFlags = OFlags::PATH.union(OFlags::NOFOLLOW).union(OFlags::CLOEXEC);

/// An inode that the kernel refers to.
#[derive(Debug)]
pub(super) struct Node {
    fd: OwnedFd,
}

impl AsFd for Node {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl Node {
    /// Returns a path by which this inode can be opened.
    pub(super) fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.fd.as_raw_fd()))
    }

    /// Returns the inode's attributes.
    pub(super) fn stat(&self) -> Result<Stat> {
        rustix::fs::fstat(&self.fd)
    }
}

/// All inodes that the kernel refers to, with their reference counts (fuse(4), lookups).
#[derive(Debug)]
pub(super) struct Nodes {
    root: Arc<Node>,
    root_stat: Stat,
    known: References<Node>,
}

impl Nodes {
    /// Starts with only the directory `root`.
    pub(super) fn new(root: &Path) -> Result<Self> {
        let fd = rustix::fs::open(
            root,
            OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
            Mode::empty(),
        )?;
        let root = Node { fd };
        let root_stat = root.stat()?;
        Ok(Self { root: Arc::new(root), root_stat, known: References::default() })
    }

    /// Returns the inode with the number `ino`.
    pub(super) fn node(&self, ino: INodeNo) -> Result<Arc<Node>> {
        if ino == INodeNo::ROOT {
            return Ok(Arc::clone(&self.root));
        }
        self.known.get(ino).ok_or(Errno::STALE)
    }

    /// Looks up `name` in `parent` and counts one more reference to its inode.
    pub(super) fn lookup(&self, parent: INodeNo, name: &OsStr) -> Result<FileAttr> {
        let fd = rustix::fs::openat(&*self.node(parent)?, name, REFERENCE, Mode::empty())?;
        let node = Node { fd };
        let stat = node.stat()?;
        // Inode numbers are unique only within one file system.
        if stat.st_dev != self.root_stat.st_dev {
            return Err(Errno::XDEV);
        }
        if stat.st_ino != self.root_stat.st_ino {
            // The open file descriptor keeps the number from being reused, so the inode is the
            // same.
            self.known.add_reference(INodeNo(stat.st_ino), node, |_, _| true);
        }
        self.attributes(&stat)
    }

    /// Drops `count` references to `ino`, and the inode with the last one.
    pub(super) fn forget(&self, ino: INodeNo, count: u64) {
        self.known.forget(ino, count);
    }

    /// Converts an inode number of the underlying file system.
    pub(super) fn number(&self, ino: u64) -> INodeNo {
        if ino == self.root_stat.st_ino { INodeNo::ROOT } else { INodeNo(ino) }
    }

    /// Converts attributes of the underlying file system.
    pub(super) fn attributes(&self, stat: &Stat) -> Result<FileAttr> {
        let kind = rustix::fs::FileType::from_raw_mode(stat.st_mode);
        Ok(FileAttr {
            ino: self.number(stat.st_ino),
            size: u64::try_from(stat.st_size).map_err(|_| Errno::IO)?,
            blocks: u64::try_from(stat.st_blocks).map_err(|_| Errno::IO)?,
            atime: time(stat.st_atime, stat.st_atime_nsec),
            mtime: time(stat.st_mtime, stat.st_mtime_nsec),
            ctime: time(stat.st_ctime, stat.st_ctime_nsec),
            crtime: UNIX_EPOCH,
            kind: file_type(kind).ok_or(Errno::IO)?,
            perm: u16::try_from(stat.st_mode & 0o7777).map_err(|_| Errno::IO)?,
            nlink: u32::try_from(stat.st_nlink).map_err(|_| Errno::IO)?,
            uid: stat.st_uid,
            gid: stat.st_gid,
            rdev: u32::try_from(stat.st_rdev).map_err(|_| Errno::IO)?,
            blksize: u32::try_from(stat.st_blksize).map_err(|_| Errno::IO)?,
            flags: 0,
        })
    }
}

/// Converts the type of a file; returns `None` if it is unknown.
pub(super) fn file_type(kind: rustix::fs::FileType) -> Option<FileType> {
    use rustix::fs::FileType as Kind;
    match kind {
        Kind::RegularFile => Some(FileType::RegularFile),
        Kind::Directory => Some(FileType::Directory),
        Kind::Symlink => Some(FileType::Symlink),
        Kind::Fifo => Some(FileType::NamedPipe),
        Kind::Socket => Some(FileType::Socket),
        Kind::CharacterDevice => Some(FileType::CharDevice),
        Kind::BlockDevice => Some(FileType::BlockDevice),
        Kind::Unknown => None,
    }
}

fn time(seconds: i64, nanoseconds: u64) -> SystemTime {
    let whole = Duration::from_secs(seconds.unsigned_abs());
    let start = if seconds < 0 { UNIX_EPOCH - whole } else { UNIX_EPOCH + whole };
    start + Duration::from_nanos(nanoseconds)
}
