//! Arguments of operations.

use bftfs_proto::types::{SessionId, Wall};
use serde::{Deserialize, Serialize};

use crate::attributes::{Ino, SetTime};

/// The position in `mode` of the bits that the umask removed.
const MASKED_SHIFT: u32 = 16;

/// Returns the `mode` of an operation that creates a file: without the bits that the umask removes.
/// Those are stored in separate bits that older replicas ignore; a default ACL restores them.
#[must_use]
pub const fn masked(mode: u32, umask: u32) -> u32 {
    let taken = mode & umask & 0o777;
    (mode & 0o177_777 & !taken) | taken << MASKED_SHIFT
}

/// Restores the bits that the umask removed.
pub(crate) const fn unmasked(mode: u32) -> u32 {
    mode | mode >> MASKED_SHIFT & 0o777
}

/// What setxattr(2) does if the attribute exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum XattrMode {
    /// Replace it.
    Set,
    /// Fail.
    Create,
    /// Replace it. Fail if there is none.
    Replace,
}

/// Whether reading a file updates its time of last access.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Touch {
    /// Never (`noatime`).
    Never,
    /// Always (`strictatime`).
    Always,
    /// If the file was not read since it changed, or not for 24 hours of agreed time (`relatime`).
    Relative,
}

/// What renameat2(2) does if the new name exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RenameMode {
    /// Replace it.
    Replace,
    /// Fail.
    NoReplace,
    /// Exchange the two files. Both must exist.
    Exchange,
    /// Replace it, and leave a whiteout at the old name: a character device with number 0, which
    /// overlayfs treats as a removed file.
    Whiteout,
}

/// Attributes to change; `None` leaves an attribute unchanged. If all are `None`, it is a chown(2)
/// that names neither owner nor group. Like any chown it removes set-ID bits and capabilities from
/// a program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAttributes {
    /// Permission bits.
    pub mode: Option<u32>,
    /// Owner.
    pub uid: Option<u32>,
    /// Group.
    pub gid: Option<u32>,
    /// Size of a regular file, in bytes.
    pub size: Option<u64>,
    /// Time of last access.
    pub atime: Option<SetTime>,
    /// Time of last modification.
    pub mtime: Option<SetTime>,
}

impl SetAttributes {
    /// Whether it includes a chown(2), even one that names neither owner nor group.
    pub(crate) fn is_chown(&self) -> bool {
        self.uid.is_some() || self.gid.is_some() || *self == Self::default()
    }
}

/// What fallocate(2) does with a range of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Allocation {
    /// Stores zeros in the holes of the range. Below level 6 and in a log, it only checks for room.
    Reserve {
        /// Whether to keep the size (`FALLOC_FL_KEEP_SIZE`). No zeros can be stored beyond it.
        keep_size: bool,
    },
    /// Punches a hole (`FALLOC_FL_PUNCH_HOLE`). The size stays unchanged.
    Punch,
    /// Zeroes the range (`FALLOC_FL_ZERO_RANGE`). Fails like [`Self::Reserve`].
    Zero {
        /// As in [`Self::Reserve`].
        keep_size: bool,
    },
}

impl Allocation {
    /// Whether the file grows if the range ends beyond its size.
    pub(crate) const fn extends(self) -> bool {
        matches!(self, Self::Reserve { keep_size: false } | Self::Zero { keep_size: false })
    }
}

/// What to search a file for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Sought {
    /// Data (`SEEK_DATA`).
    Data,
    /// A hole, or the end of the file (`SEEK_HOLE`).
    Hole,
}

/// The kind of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockKind {
    /// A read lock, which others can share.
    Read,
    /// A write lock, which excludes all others.
    Write,
    /// No lock: removes the locks in the range.
    Unlock,
}

/// The system call that a lock belongs to. Locks of different classes do not affect each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LockClass {
    /// Both of the others: the lock of an operation that names no class.
    Any,
    /// fcntl(2).
    Fcntl,
    /// flock(2), always from 0 to `i64::MAX`. An exclusive one needs no right to write, a wait is
    /// never a deadlock, and an owner that cannot convert its lock at once loses it.
    Flock,
}

/// A lock on a range of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    /// The first byte.
    pub start: u64,
    /// The last byte.
    pub end: u64,
    /// The kind of the lock.
    pub kind: LockKind,
    /// The owner: any number that the mount assigns.
    pub owner: u64,
    /// The process that F_GETLK reports. Meaningful only on its own mount.
    pub pid: u32,
}

/// How much room the disk of a replica has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskSpace {
    /// Nothing is limited.
    #[default]
    Enough,
    /// Mounts cannot change files before the replicas do: what they have not sent may not fit.
    Low,
    /// Contents are refused.
    Scarce,
}

/// An operation in a log, which its session has executed itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Logged {
    /// When. The replicas correct it if it is later than now.
    pub time: Wall,
    /// The length of the encoded call in bytes.
    pub bytes: u32,
}

/// A session asks whether an owner of another one, or of its own, still has its file open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockQuestion {
    /// The file.
    pub ino: Ino,
    /// The owner whose lock is in the way.
    pub owner: u64,
    /// The session that asks.
    pub(crate) asker: SessionId,
    /// When it asked. No other operation has this time.
    pub(crate) time: u64,
}

/// One of the two sequences of a session's logs. A correct holder has the unconfirmed changes of a
/// file in only one of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Lane {
    /// Where changes go by default.
    #[default]
    Main,
    /// For small changes, while the main lane is busy with the writes of other files.
    Express,
}
