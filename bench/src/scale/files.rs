//! Many small files, and calls on samples of them.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use bftfs_fs::{FileType, Ino, Operation, ROOT, Response};

use crate::client::{Client, ino};
use crate::fill::Noise;
use crate::interrupt;

/// Files per directory.
pub(super) const DIRECTORY_FILES: usize = 10;
/// Size of a file.
const FILE_BYTES: usize = 64;
/// The directory that contains all others.
const TOP: &str = "files";
/// Distance between two consecutively visited files, in thousandths of all files.
const STRIDE_MILLE: usize = 618;

/// A measured operation, on files spread over the file system.
#[derive(Clone, Copy, Debug)]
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

    /// Performs an operation on a [sample](Self::sample), through the mount at `point`.
    pub(super) fn call(&self, op: Op, point: &Path, round: usize, count: usize) -> Result<()> {
        let of = |file| (self.path(point, file), self.contents(file));
        for (path, contents) in Vec::from_iter(self.sample(round, count).map(of)) {
            interrupt::check()?;
            op.run(&path, &contents).with_context(|| path.display().to_string())?;
        }
        Ok(())
    }

    /// Returns at most `count` files. Each round has different ones, as long as there are enough.
    fn sample(&self, round: usize, count: usize) -> impl Iterator<Item = usize> {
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
