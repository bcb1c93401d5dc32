//! Attributes of files: inode numbers, types, times, and the results of stat(2) and statfs(2).

use core::fmt;

use bftfs_proto::types::Wall;
use serde::{Deserialize, Serialize};

/// An inode number. Numbers count up from [`ROOT`] and are never reused, so they need no
/// generation.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Ino(pub u64);

impl fmt::Display for Ino {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The root directory.
pub const ROOT: Ino = Ino(1);

/// The type of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum FileType {
    /// A regular file.
    Regular,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A named pipe.
    Fifo,
    /// A socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

/// A point in time since the epoch. Before it, `sec` is negative and `nsec` still counts forward.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Time {
    /// Whole seconds.
    pub sec: i64,
    /// Nanoseconds within the second, less than 1 000 000 000.
    pub nsec: u32,
}

impl Time {
    /// Converts to the agreed clock; a time that it cannot represent becomes the nearest one.
    pub fn to_wall(self) -> Wall {
        let seconds = u64::try_from(self.sec).unwrap_or(0).saturating_mul(1_000_000_000);
        Wall(seconds.saturating_add(self.nsec.into()))
    }
}

impl From<Wall> for Time {
    fn from(wall: Wall) -> Self {
        const SECOND: u64 = 1_000_000_000;
        let sec = i64::try_from(wall.0 / SECOND).expect("a quotient by a billion is small");
        let nsec = u32::try_from(wall.0 % SECOND).expect("a remainder by a billion is small");
        Self { sec, nsec }
    }
}

/// A time to set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetTime {
    /// The agreed time of the operation.
    Now,
    /// The given time.
    At(Time),
}

/// The attributes of a file, as stat(2) returns them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// The inode number.
    pub ino: Ino,
    /// The type of the file.
    pub kind: FileType,
    /// Permission bits with set-user-ID, set-group-ID and sticky: at most `0o7777`.
    pub mode: u16,
    /// Number of names. For a directory, 2 and one for each subdirectory. 0 if it is open but
    /// unlinked.
    pub nlink: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Device number of a device, otherwise 0.
    pub rdev: u32,
    /// Bytes of a regular file or a symbolic link's target; entries of a directory.
    pub size: u64,
    /// Units of 512 bytes that the file takes of the quota. Holes take none.
    pub blocks: u64,
    /// Last access.
    pub atime: Time,
    /// Last change of contents.
    pub mtime: Time,
    /// Last change of contents or attributes.
    pub ctime: Time,
    /// Creation.
    pub btime: Time,
    /// Whether the file may have extended attributes. Without them, mounts need not ask for any.
    pub has_xattrs: bool,
}

/// The age at which relatime updates a time of last access all the same, as on Linux.
const ATIME_AGE_SECS: i64 = 24 * 60 * 60;

impl Attributes {
    /// Whether reading the file now updates its time of last access (relatime in mount(8)).
    #[must_use]
    pub fn is_access_due(&self, now: Time) -> bool {
        self.atime <= self.mtime.max(self.ctime)
            || now.sec.saturating_sub(self.atime.sec) >= ATIME_AGE_SECS
    }
}

/// The result of statfs(2): the agreed quota and how much of it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statistics {
    /// Capacity in bytes.
    pub capacity_bytes: u64,
    /// Bytes used by contents, symbolic links and names.
    pub used_bytes: u64,
    /// Capacity in inodes.
    pub capacity_inodes: u64,
    /// Inodes in use.
    pub used_inodes: u64,
    /// Block size in bytes, a good size for reads and writes.
    pub block_bytes: u32,
    /// Maximum length of a name in bytes.
    pub name_bytes_max: u32,
}
