//! A large file that is written and read from its beginning to its end.

use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use rustix::fs::Advice;

use crate::fill::{CHUNK_BYTES, Noise};
use crate::interrupt;

/// Where programs that read or write a chunk at once let their buffers begin.
const PAGE_BYTES: usize = 4 << 10;

/// Each page begins with a stamp that no other has, in any file: bftfs stores equal blocks once.
/// The rest is random, and repeats only after a chunk, which is too far for LZ4.
#[derive(Clone, Debug)]
pub(crate) struct Sequential {
    path: PathBuf,
    chunks: usize,
    salt: u64,
}

impl Sequential {
    /// A file of so many MiB in `dir`, which is not made yet.
    pub(crate) fn new(dir: &Path, chunks: usize) -> Self {
        Self { path: dir.join("file"), chunks, salt: RandomState::new().hash_one(dir) }
    }

    /// The same file, as another mount shows it in `dir`.
    pub(crate) fn seen_in(&self, dir: &Path) -> Self {
        Self { path: dir.join("file"), ..*self }
    }

    /// Makes the file. Returns a function that writes a chunk, and syncs after the last one.
    pub(crate) fn writer(self) -> Result<impl FnMut(usize) -> Result<()>> {
        let file = File::create_new(&self.path)?;
        let mut buffer = vec![0; CHUNK_BYTES + PAGE_BYTES];
        Noise::new(self.salt).fill(0, chunk_in(&mut buffer));
        Ok(move |index| {
            let chunk = chunk_in(&mut buffer);
            for (page, stamp) in chunk.chunks_mut(PAGE_BYTES).zip(self.stamps(index)) {
                page[..stamp.len()].copy_from_slice(&stamp);
            }
            file.write_all_at(chunk, (index * CHUNK_BYTES) as u64)?;
            if index + 1 == self.chunks {
                file.sync_all()?;
            }
            Ok(())
        })
    }

    /// Returns a function that reads a chunk, and checks its stamps.
    pub(crate) fn reader(self) -> Result<impl FnMut(usize) -> Result<()>> {
        let file = File::open(&self.path)?;
        // This drops only the kernel's pages; the layers below may still have the data in memory.
        rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?;
        let mut buffer = vec![0; CHUNK_BYTES + PAGE_BYTES];
        Ok(move |index| {
            let chunk = chunk_in(&mut buffer);
            file.read_exact_at(chunk, (index * CHUNK_BYTES) as u64)?;
            let mut pages = chunk.chunks(PAGE_BYTES).zip(self.stamps(index));
            ensure!(pages.all(|(page, stamp)| page.starts_with(&stamp)), "chunk {index} is wrong");
            Ok(())
        })
    }

    /// Writes and syncs the file. Returns bytes per second.
    pub(crate) fn write(&self) -> Result<f64> {
        self.rate(self.clone().writer()?, Duration::MAX)
    }

    /// Reads the file, but begins no chunk after `limit`. Returns bytes per second.
    pub(crate) fn read(&self, limit: Duration) -> Result<f64> {
        self.rate(self.clone().reader()?, limit)
    }

    fn rate(&self, mut step: impl FnMut(usize) -> Result<()>, limit: Duration) -> Result<f64> {
        let (start, mut done) = (Instant::now(), 0);
        while done < self.chunks && start.elapsed() < limit {
            interrupt::check()?;
            step(done)?;
            done += 1;
        }
        Ok((done * CHUNK_BYTES) as f64 / start.elapsed().as_secs_f64())
    }

    fn stamps(&self, chunk: usize) -> impl Iterator<Item = [u8; 8]> {
        (chunk * (CHUNK_BYTES / PAGE_BYTES)..).map(|page| (self.salt ^ page as u64).to_le_bytes())
    }
}

/// The chunk within a buffer that is a page longer. It begins at a page: the kernel would send any
/// other one to a FUSE file system in two requests.
fn chunk_in(buffer: &mut [u8]) -> &mut [u8] {
    let start = buffer.as_ptr().align_offset(PAGE_BYTES);
    &mut buffer[start..start + CHUNK_BYTES]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;

    use super::*;

    #[test]
    fn no_two_pages_are_equal_and_a_misplaced_one_is_noticed() -> Result<()> {
        let dirs = [tempfile::tempdir()?, tempfile::tempdir()?];
        let files = dirs.each_ref().map(|dir| Sequential::new(dir.path(), 2));
        let mut bytes = Vec::new();
        for file in &files {
            file.write()?;
            file.read(Duration::MAX)?;
            bytes.extend(fs::read(&file.path)?);
        }
        assert_eq!(BTreeSet::from_iter(bytes.chunks(PAGE_BYTES)).len(), 1024);
        bytes.copy_within(..PAGE_BYTES, PAGE_BYTES);
        fs::write(&files[0].path, bytes)?;
        assert!(files[0].read(Duration::MAX).is_err());
        Ok(())
    }
}
