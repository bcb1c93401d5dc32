//! The cost of operations and the memory of a replica by number of files.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use bftfs_fs::{FileType, Ino, Operation, ROOT, Response};
use serde::Serialize;

use super::client::{Client, ino};
use super::testbed::{Memory, Testbed};
use crate::fill::{self, Noise};
use crate::interrupt;
use crate::stats::Summary;

/// Files per directory.
pub(super) const DIRECTORY_FILES: usize = 10;
/// Size of a file.
pub(super) const FILE_BYTES: usize = 64;
/// Directories that are filled concurrently.
const THREADS: usize = 32;
/// Directories between two checks of the free space.
const SPACE_CHECK_DIRECTORIES: usize = 256;
/// The directory that contains all others.
const TOP: &str = "files";
/// Distance between two consecutively visited files, in thousandths of all files.
const STRIDE_MILLE: usize = 618;

/// The results for a number of files.
#[derive(Debug, Serialize)]
pub(super) struct Size {
    pub(super) files: usize,
    /// Seconds needed to create the files since the previous size.
    pub(super) fill_seconds: f64,
    /// Operations per second.
    pub(super) rates: BTreeMap<Op, Summary>,
    pub(super) memory: Memory,
}

/// A measured operation, on files spread over the file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Op {
    /// Create, write and close.
    Create,
    Stat,
    /// Open, read and close.
    Read,
    Delete,
}

impl Op {
    /// In the order of measurement: deleted files are created again.
    pub(super) const ALL: [Self; 4] = [Self::Stat, Self::Read, Self::Delete, Self::Create];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Stat => "stat",
            Self::Read => "read",
            Self::Delete => "delete",
        }
    }

    fn run(self, path: &Path, contents: &[u8]) -> Result<()> {
        match self {
            Self::Create => File::create_new(path)?.write_all(contents)?,
            Self::Stat => {
                let length = fs::metadata(path)?.len();
                ensure!(length == contents.len() as u64, "it has {length} bytes");
            }
            Self::Read => ensure!(fs::read(path)? == contents, "it has other contents"),
            Self::Delete => fs::remove_file(path)?,
        }
        Ok(())
    }
}

/// Many small files in a file system.
#[derive(Debug)]
pub(super) struct Population {
    top: Ino,
    files: usize,
    noise: Noise,
}

impl Population {
    /// Creates the top directory, without files.
    pub(super) fn new(client: &Client) -> Result<Self> {
        Ok(Self { top: client.mkdir(ROOT, TOP)?, files: 0, noise: Noise::new(1) })
    }

    /// Creates the top directory and `files` files through `execute`, one after the other.
    pub(super) fn made_by(
        files: usize,
        mut execute: impl FnMut(Operation) -> Result<Response>,
    ) -> Result<Self> {
        let mkdir =
            |parent, name: String| Operation::Mkdir { parent, name: name.into(), mode: 0o755 };
        let top = ino(execute(mkdir(ROOT, TOP.into()))?)?;
        let (population, mut parent) = (Self { top, files, noise: Noise::new(1) }, top);
        for file in 0..files {
            if file.is_multiple_of(DIRECTORY_FILES) {
                parent = ino(execute(mkdir(top, directory_name(file / DIRECTORY_FILES)))?)?;
            }
            let (name, kind) = (file_name(file).into(), FileType::Regular);
            let ino = ino(execute(Operation::Mknod { parent, name, kind, mode: 0o644, rdev: 0 })?)?;
            let data = population.contents(file).into();
            execute(Operation::Write { ino, offset: 0, append: false, data })?;
        }
        Ok(population)
    }

    pub(super) fn files(&self) -> usize {
        self.files
    }

    /// Creates files until there are `files`, which must be a multiple of [`DIRECTORY_FILES`].
    pub(super) fn grow(&mut self, testbed: &Testbed, client: &Client, files: usize) -> Result<()> {
        let (from, to) = (self.files / DIRECTORY_FILES, files / DIRECTORY_FILES);
        let label = format!("directories of {DIRECTORY_FILES} files, up to {files} files");
        fill::run_parallel_with_progress(&label, to.saturating_sub(from), THREADS, |step| {
            if step.is_multiple_of(SPACE_CHECK_DIRECTORIES) {
                testbed.space().check()?;
            }
            let directory = from + step;
            let parent = client.mkdir(self.top, &directory_name(directory))?;
            let first = directory * DIRECTORY_FILES;
            for file in first..first + DIRECTORY_FILES {
                client.write(client.create(parent, &file_name(file))?, &self.contents(file))?;
            }
            Ok(())
        })?;
        self.files = files;
        Ok(())
    }

    /// Returns at most `count` files, spread over the file system. Files that were deleted and
    /// created again come last: in the state they are adjacent, in the order of their creation.
    pub(super) fn some_files(&self, client: &Client, count: usize) -> Result<Vec<Ino>> {
        let count = count.min(self.files);
        spread(self.files).skip(self.files - count).map(|file| self.find(client, file)).collect()
    }

    /// Looks up the files of the first [sample](Self::sample), and their directories.
    pub(super) fn look_up(&self, client: &Client, count: usize) -> Result<()> {
        self.sample(0, count).try_for_each(|file| self.find(client, file).map(drop))
    }

    fn find(&self, client: &Client, file: usize) -> Result<Ino> {
        let parent = client.lookup(self.top, &directory_name(file / DIRECTORY_FILES))?;
        client.lookup(parent, &file_name(file))
    }

    /// Returns at most `count` files. Each round has different ones, as long as there are enough.
    pub(super) fn sample(&self, round: usize, count: usize) -> impl Iterator<Item = usize> {
        spread(self.files).cycle().skip(round * count % self.files).take(count.min(self.files))
    }

    fn contents(&self, file: usize) -> Vec<u8> {
        self.noise.chunk(file as u64, FILE_BYTES)
    }

    fn path(&self, point: &Path, file: usize) -> PathBuf {
        let directory = directory_name(file / DIRECTORY_FILES);
        point.join(TOP).join(directory).join(file_name(file))
    }
}

fn directory_name(directory: usize) -> String {
    format!("d{directory}")
}

fn file_name(file: usize) -> String {
    format!("f{file}")
}

/// Returns every number below `count` once, with large distances between consecutive ones.
fn spread(count: usize) -> impl Iterator<Item = usize> + Clone {
    let wanted = count * STRIDE_MILLE / 1000;
    let stride = (wanted..).find(|stride| gcd(*stride, count) == 1).unwrap_or(1);
    (0..count).map(move |step| step * stride % count)
}

fn gcd(one: usize, other: usize) -> usize {
    if other == 0 { one } else { gcd(other, one % other) }
}

/// Measures every operation on `sample` files, `rounds` times.
pub(super) fn measure(
    testbed: &Testbed,
    population: &Population,
    sample: usize,
    rounds: usize,
    fill_seconds: f64,
) -> Result<Size> {
    let files = population.files();
    let mut rates: BTreeMap<Op, Vec<f64>> = BTreeMap::new();
    for round in 0..rounds {
        for op in Op::ALL {
            let rate = rate(testbed, population, op, population.sample(round, sample));
            let rate = rate.with_context(|| format!("{} with {files} files", op.name()))?;
            eprintln!("{files} files, round {}: {} {rate:.0}/s", round + 1, op.name());
            rates.entry(op).or_default().push(rate);
        }
    }
    let summary = |rates: Vec<f64>| Summary::of(&rates).expect("rounds are at least one");
    let rates = rates.into_iter().map(|(op, rates)| (op, summary(rates))).collect();
    Ok(Size { files, fill_seconds, rates, memory: testbed.memory()? })
}

/// Performs an operation on `files`, and returns how many it did in a second.
pub(super) fn rate(
    testbed: &Testbed,
    population: &Population,
    op: Op,
    files: impl Iterator<Item = usize>,
) -> Result<f64> {
    let of = |file| (population.path(testbed.point(), file), population.contents(file));
    let work: Vec<_> = files.map(of).collect();
    let start = Instant::now();
    for (path, contents) in &work {
        interrupt::check()?;
        op.run(path, contents).with_context(|| path.display().to_string())?;
    }
    Ok(work.len() as f64 / start.elapsed().as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_is_visited_once() {
        for count in [1, 2, 9, 10, 1000] {
            let mut visited: Vec<_> = spread(count).collect();
            visited.sort_unstable();
            assert!(visited.into_iter().eq(0..count), "{count}");
        }
        assert_eq!(spread(0).count(), 0);
    }

    #[test]
    fn operations_check_their_results() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("file");
        assert!(Op::Stat.run(&path, b"data").is_err());
        Op::Create.run(&path, b"data").expect("it is new");
        Op::Stat.run(&path, b"data").expect("it has four bytes");
        assert!(Op::Stat.run(&path, b"more data").is_err());
        Op::Read.run(&path, b"data").expect("it has these");
        assert!(Op::Read.run(&path, b"atad").is_err());
        Op::Delete.run(&path, b"data").expect("it is there");
        assert!(!path.exists());
    }
}
