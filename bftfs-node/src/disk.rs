//! Access to the files of a data directory, and what the journal and the store share: errors,
//! options, the lock and the framing of small files.
//!
//! All changes of files go through this module, so that tests can make each of them fail and
//! simulate a crash at each of them.

mod blob;
mod direct;
mod directory;
mod error;
mod identity;
mod options;
mod permissions;
#[cfg(test)]
pub(crate) mod record;
mod seal;
#[cfg(test)]
mod tests;

use std::fmt;
use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bftfs_net::Durability;
use rustix::buffer::spare_capacity;
use rustix::io::{pread, pwritev, retry_on_intr};

pub(crate) use self::blob::Blob;
pub(crate) use self::direct::{ALIGNMENT, AlignedBuffer, Direct};
pub(crate) use self::directory::{Lock, exists, lock, make_directory, sync_directory};
pub use self::error::DataError;
#[cfg(test)]
pub(crate) use self::identity::open_identity_for_tests;
pub(crate) use self::identity::{BASE_FORMAT, FIRST_FORMAT, IdentityFile, UNFINISHED, format_at};
pub use self::identity::{FORMAT, Owner};
pub use self::options::DataOptions;
pub(crate) use self::options::SEGMENT_BYTES;
pub(crate) use self::permissions::keep_out_others;
pub(crate) use self::seal::Seal;

/// The largest unit that a disk writes atomically, in bytes.
pub(crate) const SECTOR: usize = 512;

/// A directory whose files can be changed.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    dir: Arc<Path>,
    durability: Durability,
}

/// An open file of a [`Disk`].
#[derive(Debug)]
pub(crate) struct DiskFile {
    path: PathBuf,
    file: File,
}

/// A change of a file or directory.
pub(crate) enum Op<'a> {
    Create(&'a Path),
    Write(&'a Path, u64, &'a [&'a [u8]]),
    WriteDirect(&'a Path, u64, &'a [u8]),
    Truncate(&'a Path, u64),
    Sync(&'a Path),
    SyncNames(&'a Path),
    Rename(&'a Path, &'a Path),
    Remove(&'a Path),
}

impl fmt::Display for Op<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Create(path) => write!(f, "create {}", path.display()),
            Self::Write(path, at, parts) => {
                let len: usize = parts.iter().map(|part| part.len()).sum();
                write!(f, "write {len} bytes at {at} of {}", path.display())
            }
            Self::WriteDirect(path, at, pages) => {
                write!(f, "{} with O_DIRECT", Op::Write(path, *at, &[pages]))
            }
            Self::Truncate(path, len) => write!(f, "cut {} to {len} bytes", path.display()),
            Self::Sync(path) | Self::SyncNames(path) => write!(f, "sync {}", path.display()),
            Self::Rename(from, to) => write!(f, "rename {} to {}", from.display(), to.display()),
            Self::Remove(path) => write!(f, "remove {}", path.display()),
        }
    }
}

/// A defect that tests put back, to prove that they notice it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Defect {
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
}

impl DiskFile {
    /// Opens a file for reading.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), file: File::open(path)? })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    /// Drops the file from the page cache, so that the next read comes from the disk.
    pub(crate) fn drop_cache(&self) {
        // If this fails, reads may come from the cache: a scrub then misses damage, but nothing is
        // lost.
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::DontNeed);
    }

    pub(crate) fn read_exact_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        #[cfg(test)]
        record::check_read(&self.path, at, bytes.len())?;
        self.file.read_exact_at(bytes, at)
    }

    /// Reads exactly `len` bytes into new memory, without zeroing it first.
    pub(crate) fn read_vec(&self, len: usize, at: u64) -> io::Result<Vec<u8>> {
        #[cfg(test)]
        record::check_read(&self.path, at, len)?;
        let mut bytes = Vec::with_capacity(len);
        while bytes.len() < len {
            let at = at + bytes.len() as u64;
            if retry_on_intr(|| pread(&self.file, spare_capacity(&mut bytes), at))? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        bytes.truncate(len);
        Ok(bytes)
    }

    /// Fills unreadable sectors with zeros. The caller must verify the data.
    pub(crate) fn read_lossy(&self, bytes: &mut [u8], at: u64) {
        if self.read_exact_at(bytes, at).is_ok() {
            return;
        }
        for (sector, at) in bytes.chunks_mut(SECTOR).zip((at..).step_by(SECTOR)) {
            if self.read_exact_at(sector, at).is_err() {
                sector.fill(0);
            }
        }
    }

    /// Reads the whole file, with zeros for unreadable sectors.
    pub(crate) fn read_all(&self) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; usize::try_from(self.len()?).map_err(io::Error::other)?];
        self.read_lossy(&mut bytes, 0);
        Ok(bytes)
    }
}

impl Disk {
    pub(crate) fn new(dir: &Path, durability: Durability) -> Self {
        Self { dir: dir.into(), durability }
    }

    /// The same directory, always with [`Durability::Sync`].
    pub(crate) fn durable(&self) -> Self {
        Self { dir: self.dir.clone(), durability: Durability::Sync }
    }

    /// Whether a test has put this defect back for this directory.
    #[cfg(test)]
    pub(crate) fn has_defect(&self, defect: Defect) -> bool {
        record::has_defect(&self.dir, defect)
    }

    /// Always false outside of tests.
    #[cfg(not(test))]
    #[expect(clippy::unused_self, reason = "a test looks at the directory")]
    pub(crate) const fn has_defect(&self, _: Defect) -> bool {
        false
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Opens a file for reading.
    pub(crate) fn open(&self, name: &str) -> io::Result<DiskFile> {
        DiskFile::open(&self.path(name))
    }

    /// Opens an existing file for reading and writing.
    pub(crate) fn reopen(&self, name: &str) -> io::Result<DiskFile> {
        let path = self.path(name);
        let file = File::options().read(true).write(true).open(&path)?;
        Ok(DiskFile { path, file })
    }

    /// Creates an empty file, or truncates an existing one.
    pub(crate) fn create(&self, name: &str) -> io::Result<DiskFile> {
        let path = self.path(name);
        let make =
            || File::options().read(true).write(true).create(true).truncate(true).open(&path);
        let file = perform(&Op::Create(&path), make)?;
        Ok(DiskFile { path, file })
    }

    pub(crate) fn write(&self, file: &DiskFile, bytes: &[u8], at: u64) -> io::Result<()> {
        perform(&Op::Write(&file.path, at, &[bytes]), || file.file.write_all_at(bytes, at))
    }

    /// Writes `parts` one behind the other, without joining them in memory.
    pub(crate) fn write_parts(&self, file: &DiskFile, parts: &[&[u8]], at: u64) -> io::Result<()> {
        perform(&Op::Write(&file.path, at, parts), || {
            let filled = parts.iter().filter(|part| !part.is_empty());
            let mut slices: Vec<_> = filled.map(|part| IoSlice::new(part)).collect();
            let (mut rest, mut at) = (&mut slices[..], at);
            while !rest.is_empty() {
                let written = retry_on_intr(|| pwritev(&file.file, rest, at))?;
                if written == 0 {
                    return Err(io::ErrorKind::WriteZero.into());
                }
                IoSlice::advance_slices(&mut rest, written);
                at += written as u64;
            }
            Ok(())
        })
    }

    pub(crate) fn truncate(&self, file: &DiskFile, len: u64) -> io::Result<()> {
        perform(&Op::Truncate(&file.path, len), || file.file.set_len(len))
    }

    /// Makes a file's contents durable; does nothing with [`Durability::Replicated`].
    ///
    /// After a failure the state of the disk is unknown: the kernel may mark pages as clean that
    /// were never written. This process must therefore not write anything that depends on the file.
    pub(crate) fn sync(&self, file: &DiskFile) -> io::Result<()> {
        if self.durability == Durability::Replicated {
            return Ok(());
        }
        perform(&Op::Sync(&file.path), || file.file.sync_data())
    }

    /// Writes a small file again with its present contents. After a failed sync the page cache can
    /// hold data that the disk lacks, marked as clean.
    pub(crate) fn rewrite(&self, name: &str) -> io::Result<()> {
        let file = self.reopen(name)?;
        let mut bytes = vec![0; usize::try_from(file.len()?).map_err(io::Error::other)?];
        file.read_exact_at(&mut bytes, 0)?;
        self.write(&file, &bytes, 0)?;
        self.sync(&file)
    }

    /// Makes the names in the directory durable; does nothing with [`Durability::Replicated`].
    pub(crate) fn sync_names(&self) -> io::Result<()> {
        if self.durability == Durability::Replicated {
            return Ok(());
        }
        perform(&Op::SyncNames(&self.dir), || File::open(&self.dir)?.sync_all())
    }

    pub(crate) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (from, to) = (self.path(from), self.path(to));
        perform(&Op::Rename(&from, &to), || fs::rename(&from, &to))
    }

    pub(crate) fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.path(name);
        perform(&Op::Remove(&path), || fs::remove_file(&path))
    }
}

/// Performs a change and adds its description to an error.
fn perform<T>(op: &Op<'_>, act: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    #[cfg(test)]
    let act = || record::perform(op, act);
    act().map_err(|error| io::Error::new(error.kind(), format!("cannot {op}: {error}")))
}
