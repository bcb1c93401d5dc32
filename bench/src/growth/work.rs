//! The pieces that dimensions are made of. All contents follow from a number, so they can be
//! compared without being kept.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context as _, Result, ensure};
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::{self, F_WRLCK, c_int};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::fill::Noise;
use crate::{interrupt, program};

/// The directory in the root in which the work is done.
pub(super) const TOP: &str = "work";
/// The name of each directory of a chain.
const LINK: &str = "below";
/// Files in each directory of a tree.
pub(super) const DIRECTORY_FILES: u64 = 50;

/// Calls `step` with each number below `count`.
pub(super) fn each(count: u64, mut step: impl FnMut(u64) -> Result<()>) -> Result<()> {
    (0..count).try_for_each(|number| {
        interrupt::check()?;
        step(number).with_context(|| format!("number {number}"))
    })
}

/// Gives `count` ranges of a file a lock of this kind, and looks at each as another owner: the open
/// file. There is a gap after each range, so that locks do not merge.
pub(super) fn set_ranges(file: &File, kind: c_int, count: u64) -> Result<()> {
    let range = |kind: c_int, number: u64| -> Result<libc::flock> {
        let (l_type, l_start) = (kind.try_into()?, (2 * number).try_into()?);
        Ok(libc::flock { l_type, l_whence: 0, l_start, l_len: 1, l_pid: 0 })
    };
    each(count, |i| Ok(fcntl(file, FcntlArg::F_SETLK(&range(kind, i)?)).map(drop)?))?;
    each(count, |i| {
        let mut found = range(F_WRLCK, i)?;
        fcntl(file, FcntlArg::F_OFD_GETLK(&mut found))?;
        ensure!(c_int::from(found.l_type) == kind, "range {i} has a lock of the wrong kind");
        Ok(())
    })
}

/// Removes `dir` with rm(1).
pub(super) fn remove_tree(dir: &Path) -> Result<()> {
    program::run(Command::new("rm").arg("-r").arg(dir))?;
    ensure!(!dir.try_exists()?, "{} is still there", dir.display());
    Ok(())
}

/// Returns the contents with this number, of 1 MiB at most.
pub(super) fn contents(number: u64, bytes: usize) -> Vec<u8> {
    static NOISE: LazyLock<Noise> = LazyLock::new(|| Noise::new(0));
    NOISE.chunk(number, bytes)
}

/// Fails unless `file` has `wanted` at `offset`.
pub(super) fn compare(file: &File, offset: u64, wanted: &[u8]) -> Result<()> {
    let mut read = vec![0; wanted.len()];
    file.read_exact_at(&mut read, offset)?;
    ensure!(read == wanted, "the bytes at {offset} differ from what was written");
    Ok(())
}

/// Reads a file that has to consist of `count` pieces of `bytes`. `number` names the contents of
/// each.
pub(super) fn read_pieces(
    path: &Path,
    count: u64,
    bytes: usize,
    number: impl Fn(u64) -> u64,
) -> Result<()> {
    let (file, step) = (File::open(path)?, u64::try_from(bytes)?);
    let size = file.metadata()?.len();
    ensure!(size == count * step, "the file has {size} bytes instead of {}", count * step);
    each(count, |at| compare(&file, at * step, &contents(number(at), bytes)))
}

/// Returns the entry of `dir` that is named after a number.
pub(super) fn entry(dir: &Path, number: u64) -> PathBuf {
    dir.join(number.to_string())
}

/// Creates the empty file [`entry`], and keeps it open.
pub(super) fn create(dir: &Path, number: u64) -> Result<File> {
    Ok(File::create_new(entry(dir, number))?)
}

/// Lists `dir` with attributes, as `ls -l` does. It must have exactly the files `numbers`.
pub(super) fn list(dir: &Path, numbers: impl Iterator<Item = u64>) -> Result<()> {
    let mut missing: BTreeSet<_> = numbers.map(|number| entry(dir, number)).collect();
    for found in fs::read_dir(dir)? {
        interrupt::check()?;
        let found = found?;
        let expected = found.metadata()?.is_file() && missing.remove(&found.path());
        ensure!(expected, "{} should not be listed", found.path().display());
    }
    ensure!(missing.is_empty(), "{} lacks {} names", dir.display(), missing.len());
    Ok(())
}

/// Returns the path of a file in a tree.
pub(super) fn leaf(top: &Path, number: u64) -> PathBuf {
    entry(&entry(top, number / DIRECTORY_FILES), number)
}

fn open_directory(parent: impl AsFd, name: &Path) -> rustix::io::Result<OwnedFd> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    rustix::fs::openat(parent, name, flags, Mode::empty())
}

/// Makes a chain of `depth` directories, each in the one before. No path could name the last.
pub(super) fn make_chain(top: &Path, depth: u64) -> Result<()> {
    let mut dir = open_directory(rustix::fs::CWD, top)?;
    each(depth, |_| {
        rustix::fs::mkdirat(&dir, LINK, Mode::RWXU)?;
        dir = open_directory(&dir, LINK.as_ref())?;
        Ok(())
    })
}

/// Looks up each directory of a chain, which has to end at `depth`.
pub(super) fn walk_chain(top: &Path, depth: u64) -> Result<()> {
    let mut dir = open_directory(rustix::fs::CWD, top)?;
    each(depth, |_| {
        dir = open_directory(&dir, LINK.as_ref())?;
        Ok(())
    })?;
    let beyond = open_directory(&dir, LINK.as_ref());
    ensure!(matches!(beyond, Err(Errno::NOENT)), "the chain does not end: {beyond:?}");
    Ok(())
}

/// Allows this process to open `count` more files.
pub(super) fn allow_open_files(count: u64) -> Result<()> {
    /// For the files that are open anyway.
    const SPARE_FILES: u64 = 100;
    let (limit, needed) = (getrlimit(Resource::Nofile), count + SPARE_FILES);
    let current = limit.current.map(|current| current.max(needed));
    setrlimit(Resource::Nofile, Rlimit { current, ..limit })
        .with_context(|| format!("cannot open {needed} files: raise `ulimit -Hn` or lower --scale"))
}
