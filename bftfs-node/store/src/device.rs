//! The first way out of this package: a file system.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use crate::error::DataError;

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// For reading.
    Read,
    /// Also for writing.
    Write,
    /// The same, and the file is created or emptied.
    Create,
    /// For aligned writes that bypass the page cache.
    Direct,
}

/// The size of a file system.
#[derive(Clone, Copy, Debug)]
pub struct DeviceSize {
    /// What this user can still write.
    pub free_bytes: u64,
    /// All of it.
    pub total_bytes: u64,
}

/// Holds the lock on a directory until its last clone is dropped.
pub type DirectoryLock = Arc<dyn fmt::Debug + Send + Sync>;

/// Files as in POSIX. No change is durable before it is synced.
pub trait Device: fmt::Debug + Send + Sync {
    /// Opens a file. It stays usable after its removal.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DeviceFile>>;
    /// The names of the files in a directory, without subdirectories.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;
    /// Whether there is such a file or directory.
    fn exists(&self, path: &Path) -> io::Result<bool>;
    /// Renames a file or directory.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Creates a directory, unless it exists.
    fn make_directory(&self, dir: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable.
    fn sync_directory(&self, dir: &Path) -> io::Result<()>;
    /// Removes a directory with all that is in it.
    fn remove_directory(&self, dir: &Path) -> io::Result<()>;
    /// Locks a directory against other processes.
    fn lock(&self, dir: &Path) -> Result<DirectoryLock, DataError>;
    /// Removes the access of other users to a directory and all that is in it.
    fn keep_out_others(&self, dir: &Path) -> Result<(), DataError>;
    /// Measures the file system of a directory.
    fn size(&self, dir: &Path) -> io::Result<DeviceSize>;
    /// Names the present boot of the machine, and so the life of its page cache.
    fn boot_id(&self) -> Result<Vec<u8>, DataError>;
    /// Random bytes for the secret of a new directory.
    fn new_secret(&self) -> Result<[u8; 32], DataError>;
    /// Whether a test has put this defect back for a directory.
    fn has_defect(&self, _dir: &Path, _defect: StoreDefect) -> bool {
        false
    }
}

/// An open file of a [`Device`].
pub trait DeviceFile: fmt::Debug + Send + Sync {
    /// Its size in bytes.
    fn size(&self) -> io::Result<u64>;
    /// Fills `bytes` from the offset `at`.
    fn read_exact_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()>;
    /// Reads exactly `len` bytes into new memory, without zeroing it first.
    fn read_vec(&self, len: usize, at: u64) -> io::Result<Vec<u8>>;
    /// Writes `parts` one behind the other, without joining them in memory.
    fn write_parts(&self, parts: &[&[u8]], at: u64) -> io::Result<()>;
    /// Sets its size.
    fn truncate(&self, len: u64) -> io::Result<()>;
    /// Makes its contents durable.
    fn sync_data(&self) -> io::Result<()>;
    /// Drops it from the page cache, so that the next read comes from the disk.
    fn drop_cache(&self) {}
}

/// A defect that tests put back, to prove that they notice it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreDefect {
    /// Data found at startup counts as durable, although an earlier sync may have failed.
    TrustCache,
    /// A durable group that cannot be read is dropped as if a crash had cut it short.
    DropTail,
    /// The start of a new segment is not recorded in `kept`.
    SilentSegments,
    /// Unreferenced packs are removed before the next superblock is written.
    ClearEarly,
    /// A superblock that cannot be read counts as damaged.
    AnyFallback,
    /// Scanning a pack stops at sectors that cannot be read.
    StopAtGap,
    /// The replay of a single replica does not wait for cold blocks.
    HastyReplay,
    /// The blocks of a checkpoint are queued before the wait for room, which cleans.
    OfferBeforeRoom,
    /// Obsolete packs stay if the index cannot be written.
    IndexBeforeRoom,
    /// While the disk is short, a backup keeps no cold pack either.
    ShortDiskDropsObjects,
    /// A full disk takes no small write, and ENOSPC comes no earlier with cold packs.
    NoRoomForRemovals,
}
