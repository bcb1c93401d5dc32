//! The file operations that are measured one by one.
//!
//! Names are relative to an open directory, so that an operation costs the same at any depth: a
//! longer path adds one lookup per component. Each operation checks its result, so that a broken
//! file system cannot look fast.

use std::fs::{self, File, OpenOptions};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use rustix::fs::{AtFlags, Dir, Mode, OFlags};

use crate::fill::CHUNK_BYTES;
use crate::sequential::Sequential;

/// Size of a small read or write.
const BLOCK_BYTES: usize = 4 << 10;
/// Number of blocks in the file for small reads and writes.
const FILE_BLOCKS: u64 = 256;
/// Distance between consecutive blocks: odd, so that all are visited, and far from sequential.
const BLOCK_STRIDE: u64 = 97;

/// A file operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileOp {
    Mkdir,
    Create,
    Stat,
    Read,
    Write,
    WriteFsync,
    Rename,
    Unlink,
    Readdir,
    SequentialWrite,
    SequentialRead,
}

/// The amount of data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    /// Entries of the directory that is listed.
    pub entries: usize,
    /// MiB of the file that is written and read sequentially.
    pub mebibytes: usize,
}

/// Executes the step with the given index.
pub(crate) type Step = Box<dyn FnMut(usize) -> Result<()> + Send>;

impl FileOp {
    /// All operations, in the table's order.
    pub(crate) const ALL: [Self; 11] = [
        Self::Mkdir,
        Self::Create,
        Self::Stat,
        Self::Read,
        Self::Write,
        Self::WriteFsync,
        Self::Rename,
        Self::Unlink,
        Self::Readdir,
        Self::SequentialWrite,
        Self::SequentialRead,
    ];

    /// Returns the operation's name in tables and JSON.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Mkdir => "mkdir",
            Self::Create => "create_close",
            Self::Stat => "stat",
            Self::Read => "read_4k",
            Self::Write => "write_4k",
            Self::WriteFsync => "write_4k_fsync",
            Self::Rename => "rename",
            Self::Unlink => "unlink",
            Self::Readdir => "readdir",
            Self::SequentialWrite => "sequential_write",
            Self::SequentialRead => "sequential_read",
        }
    }

    /// Returns the bytes moved by one step; 0 if throughput in bytes is meaningless.
    pub(crate) fn bytes(self) -> usize {
        match self {
            Self::Read | Self::Write | Self::WriteFsync => BLOCK_BYTES,
            Self::SequentialWrite | Self::SequentialRead => CHUNK_BYTES,
            _ => 0,
        }
    }

    /// Returns the number of steps of all threads together if `count` are requested.
    pub(crate) fn steps(self, count: usize, sizes: Sizes) -> usize {
        match self {
            Self::SequentialWrite | Self::SequentialRead => sizes.mebibytes,
            // One listing costs as much as many other operations.
            Self::Readdir => count.div_ceil(20),
            _ => count,
        }
    }

    /// Returns whether all threads share one directory: filling one for each would take too long.
    pub(crate) fn shares_dir(self) -> bool {
        self == Self::Readdir
    }

    /// Prepares `steps` steps of one thread in the directory `dir`, which is empty unless shared.
    ///
    /// # Errors
    /// If the required files cannot be created.
    pub(crate) fn prepare(self, dir: &Path, steps: usize, sizes: Sizes) -> Result<Step> {
        let at = open_dir(dir)?;
        Ok(match self {
            Self::Mkdir => Box::new(move |index| {
                Ok(rustix::fs::mkdirat(&at, entry(index), Mode::from_raw_mode(0o755))?)
            }),
            Self::Create => Box::new(move |index| create(&at, &entry(index)).map(drop)),
            Self::Unlink => {
                make_entries(&at, steps)?;
                Box::new(move |index| {
                    Ok(rustix::fs::unlinkat(&at, entry(index), AtFlags::empty())?)
                })
            }
            Self::Stat => stat(at)?,
            Self::Read => read(dir)?,
            Self::Write => write(dir, false)?,
            Self::WriteFsync => write(dir, true)?,
            Self::Rename => rename(at)?,
            Self::Readdir => readdir(at, sizes.entries)?,
            Self::SequentialWrite => Box::new(Sequential::new(dir, steps).writer()?),
            Self::SequentialRead => {
                let file = Sequential::new(dir, steps);
                file.write()?;
                Box::new(file.reader()?)
            }
        })
    }

    /// Checks that `dir` contains the expected entries after `steps` steps.
    pub(crate) fn check(self, dir: &Path, steps: usize) -> Result<()> {
        let wanted = match self {
            Self::Mkdir | Self::Create => steps,
            Self::Unlink => 0,
            Self::Stat | Self::Read | Self::Rename => 1,
            Self::SequentialWrite | Self::SequentialRead => 1,
            Self::Write | Self::WriteFsync => return check_blocks(dir, steps),
            // Every listing has already been checked.
            Self::Readdir => return Ok(()),
        };
        let found = fs::read_dir(dir)?.count();
        ensure!(found == wanted, "{} holds {found} entries, not {wanted}", dir.display());
        Ok(())
    }
}

fn open_dir(dir: &Path) -> Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(rustix::fs::open(dir, flags, Mode::empty())?)
}

fn entry(index: usize) -> String {
    format!("entry-{index}")
}

fn create(at: &OwnedFd, name: &str) -> Result<OwnedFd> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(at, name, flags, Mode::from_raw_mode(0o644))?)
}

fn make_entries(at: &OwnedFd, count: usize) -> Result<()> {
    for index in 0..count {
        create(at, &entry(index)).context("cannot create the files for the measurement")?;
    }
    Ok(())
}

fn stat(at: OwnedFd) -> Result<Step> {
    File::from(create(&at, "file")?).write_all_at(&block(0), 0)?;
    Ok(Box::new(move |_| {
        let size = rustix::fs::statat(&at, "file", AtFlags::SYMLINK_NOFOLLOW)?.st_size;
        ensure!(size == BLOCK_BYTES as i64, "stat returned {size} bytes, not {BLOCK_BYTES}");
        Ok(())
    }))
}

/// Returns the initial contents of a block: its number, repeated.
fn block(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(BLOCK_BYTES / size_of::<u64>())
}

/// Returns the number of the block that step `index` reads or writes.
fn block_number(index: usize) -> u64 {
    (index as u64).wrapping_mul(BLOCK_STRIDE) % FILE_BLOCKS
}

fn block_file(dir: &Path) -> Result<File> {
    let options = OpenOptions::new().read(true).write(true).create_new(true).to_owned();
    let file = options.open(dir.join("file"))?;
    let contents: Vec<Vec<u8>> = (0..FILE_BLOCKS).map(block).collect();
    file.write_all_at(&contents.concat(), 0)?;
    Ok(file)
}

fn read(dir: &Path) -> Result<Step> {
    let file = block_file(dir)?;
    let mut buffer = vec![0; BLOCK_BYTES];
    Ok(Box::new(move |index| {
        let number = block_number(index);
        file.read_exact_at(&mut buffer, number * BLOCK_BYTES as u64)?;
        ensure!(buffer.starts_with(&number.to_le_bytes()), "block {number} has wrong contents");
        Ok(())
    }))
}

/// Returns what step `index` writes, which differs from all earlier contents.
fn written(index: usize) -> Vec<u8> {
    block(FILE_BLOCKS + index as u64)
}

fn write(dir: &Path, sync: bool) -> Result<Step> {
    let file = block_file(dir)?;
    Ok(Box::new(move |index| {
        file.write_all_at(&written(index), block_number(index) * BLOCK_BYTES as u64)?;
        if sync {
            file.sync_all()?;
        }
        Ok(())
    }))
}

/// Checks that every block holds the last data written to it, or else its initial contents.
fn check_blocks(dir: &Path, steps: usize) -> Result<()> {
    let contents = fs::read(dir.join("file"))?;
    let mut wanted: Vec<Vec<u8>> = (0..FILE_BLOCKS).map(block).collect();
    for index in 0..steps {
        let number = usize::try_from(block_number(index)).context("a block number is small")?;
        wanted[number] = written(index);
    }
    ensure!(contents == wanted.concat(), "{} does not hold what was written", dir.display());
    Ok(())
}

fn rename(at: OwnedFd) -> Result<Step> {
    let names = ["this", "that"];
    create(&at, names[0])?;
    Ok(Box::new(move |index| {
        let (from, to) = (names[index % 2], names[(index + 1) % 2]);
        Ok(rustix::fs::renameat(&at, from, &at, to)?)
    }))
}

/// Counts the entries of a directory with opendir(3) and readdir(3).
fn list(at: &OwnedFd) -> Result<usize> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let mut found = 0;
    for entry in Dir::new(rustix::fs::openat(at, ".", flags, Mode::empty())?)? {
        let name = entry?;
        found += usize::from(!matches!(name.file_name().to_bytes(), b"." | b".."));
    }
    Ok(found)
}

fn readdir(at: OwnedFd, entries: usize) -> Result<Step> {
    if list(&at)? == 0 {
        make_entries(&at, entries)?;
    }
    Ok(Box::new(move |_| {
        let found = list(&at)?;
        ensure!(found == entries, "the listing had {found} entries, not {entries}");
        Ok(())
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZES: Sizes = Sizes { entries: 10, mebibytes: 2 };

    fn run(op: FileOp, steps: usize) -> (tempfile::TempDir, usize) {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let steps = op.steps(steps, SIZES);
        let mut step = op.prepare(dir.path(), steps, SIZES).expect("prepared");
        for index in 0..steps {
            step(index).expect("a step");
        }
        (dir, steps)
    }

    #[test]
    fn every_operation_works_on_a_plain_directory() {
        for op in FileOp::ALL {
            let (dir, steps) = run(op, 7);
            op.check(dir.path(), steps).unwrap_or_else(|e| panic!("{}: {e:#}", op.name()));
        }
    }

    #[test]
    fn missing_entries_and_lost_writes_are_detected() {
        let (dir, steps) = run(FileOp::Mkdir, 3);
        fs::remove_dir(dir.path().join(entry(1))).expect("rmdir");
        assert!(FileOp::Mkdir.check(dir.path(), steps).is_err());

        let (dir, steps) = run(FileOp::Write, 3);
        let file = OpenOptions::new().write(true).open(dir.path().join("file")).expect("open");
        file.write_all_at(&block(0), 0).expect("write");
        assert!(FileOp::Write.check(dir.path(), steps).is_err(), "the first write was undone");
    }

    #[test]
    fn read_detects_a_wrong_block() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut step = FileOp::Read.prepare(dir.path(), 2, SIZES).expect("prepared");
        let file = OpenOptions::new().write(true).open(dir.path().join("file")).expect("open");
        file.write_all_at(&block(5), BLOCK_STRIDE * BLOCK_BYTES as u64).expect("write");
        step(0).expect("the first block is whole");
        assert!(step(1).is_err());
    }
}
