//! Fills file systems with data that can be neither compressed nor deduplicated.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use anyhow::{Context as _, Result, anyhow};

use super::free_space::FreeSpace;
use super::interrupt;
use super::progress::Progress;

/// Size of a chunk, and of the files that only take space.
pub const CHUNK_BYTES: usize = 1 << 20;
/// Threads that write such files.
const THREADS: usize = 4;
/// Number of such files per directory.
const DIRECTORY_FILES: usize = 256;
/// Number of progress messages.
const PROGRESS_MESSAGES: usize = 20;

/// Generates chunks. The same number gives the same chunk; different numbers share no data.
#[derive(Debug)]
pub struct Noise {
    base: Vec<u8>,
}

impl Noise {
    /// A generator whose chunks depend on `seed`.
    pub fn new(seed: u64) -> Self {
        let mut base = vec![0; CHUNK_BYTES];
        blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut base);
        Self { base }
    }

    /// Fills `chunk` with the beginning of chunk `number`. This is much faster than any disk, so
    /// generating data does not affect measurements.
    pub fn fill(&self, number: u64, chunk: &mut [u8]) {
        let key = mix(number);
        for (to, from) in chunk.chunks_mut(8).zip(self.base.as_chunks().0) {
            let word = u64::from_le_bytes(*from) ^ key;
            to.copy_from_slice(&word.to_le_bytes()[..to.len()]);
        }
    }

    /// Returns the first `bytes` bytes of chunk `number`.
    pub fn chunk(&self, number: u64, bytes: usize) -> Vec<u8> {
        let mut chunk = vec![0; bytes];
        self.fill(number, &mut chunk);
        chunk
    }
}

/// Maps each number to a distinct pseudorandom one (the finalizer of SplitMix64).
pub fn mix(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Runs `step` for every number below `count` on `threads` threads, with progress messages.
///
/// # Errors
/// As [`run_parallel`].
pub fn run_parallel_with_progress(
    label: &str,
    count: usize,
    threads: usize,
    step: impl Fn(usize) -> Result<()> + Sync,
) -> Result<()> {
    let (done, start) = (AtomicUsize::new(0), Instant::now());
    let progress = Progress::new(PROGRESS_MESSAGES.min(count));
    progress.begin(label);
    run_parallel(count, threads, |number| {
        step(number)?;
        let done = done.fetch_add(1, Ordering::Relaxed) + 1;
        if done * PROGRESS_MESSAGES / count != (done - 1) * PROGRESS_MESSAGES / count {
            let rate = done as f64 / start.elapsed().as_secs_f64();
            progress.end(&format!("{label}: {done} of {count}, {rate:.0}/s"));
        }
        Ok(())
    })
}

/// Runs `step` for every number below `count` on `threads` threads.
///
/// # Errors
/// The first failure of a step, after which no other starts; or an interrupt by the user.
pub fn run_parallel(
    count: usize,
    threads: usize,
    step: impl Fn(usize) -> Result<()> + Sync,
) -> Result<()> {
    let (next, failed) = (AtomicUsize::new(0), AtomicBool::new(false));
    let work = || -> Result<()> {
        while !failed.load(Ordering::Relaxed) {
            let number = next.fetch_add(1, Ordering::Relaxed);
            if number >= count {
                break;
            }
            let taken = interrupt::check().and_then(|()| step(number));
            taken.inspect_err(|_| failed.store(true, Ordering::Relaxed))?;
        }
        Ok(())
    };
    thread::scope(|scope| {
        let workers: Vec<_> = (0..threads.min(count)).map(|_| scope.spawn(work)).collect();
        let ends = workers.into_iter().map(|worker| match worker.join() {
            Ok(end) => end,
            Err(_) => Err(anyhow!("a worker panicked")),
        });
        // Collected first, so that all workers are joined even if the first one failed.
        ends.collect::<Vec<_>>().into_iter().collect()
    })
}

/// Writes the files with the numbers `files` below `dir`, each of one chunk.
///
/// # Errors
/// If a file cannot be written, or there is not enough space.
pub fn chunk_files(
    label: &str,
    dir: &Path,
    files: std::ops::Range<usize>,
    space: &FreeSpace,
) -> Result<()> {
    let noise = Noise::new(0);
    let folder = |file: usize| dir.join(format!("chunks-{}", file / DIRECTORY_FILES));
    for file in files.clone().filter(|file| *file == files.start || file % DIRECTORY_FILES == 0) {
        let folder = folder(file);
        fs::create_dir_all(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
    }
    let path = |file: usize| -> PathBuf { folder(file).join(format!("file-{file}")) };
    run_parallel_with_progress(label, files.len(), THREADS, |step| {
        space.check()?;
        let file = files.start + step;
        let path = path(file);
        fs::write(&path, noise.chunk(file as u64, CHUNK_BYTES))
            .with_context(|| format!("cannot write {}", path.display()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::ensure;

    #[test]
    fn chunks_are_reproducible_and_differ_in_every_block() {
        let noise = Noise::new(7);
        let (one, two) = (noise.chunk(1, 8192), noise.chunk(2, 8192));
        assert_eq!(Noise::new(7).chunk(1, 8192), one);
        assert!(one.chunks(16).zip(two.chunks(16)).all(|(one, two)| one != two));
        assert_ne!(one[..4096], one[4096..]);
        assert_eq!(noise.chunk(1, 13), one[..13]);
    }

    #[test]
    fn every_step_runs_once() {
        let taken: Vec<_> = (0..100).map(|_| AtomicUsize::new(0)).collect();
        let step = |number: usize| {
            taken[number].fetch_add(1, Ordering::Relaxed);
            Ok(())
        };
        run_parallel_with_progress("steps", taken.len(), 3, step).expect("none fails");
        assert!(taken.iter().all(|times| times.load(Ordering::Relaxed) == 1));
        run_parallel_with_progress("nothing", 0, 3, step).expect("nothing fails");
    }

    #[test]
    fn a_failure_stops_all_threads() {
        let taken = AtomicUsize::new(0);
        let step = |number: usize| {
            taken.fetch_add(1, Ordering::Relaxed);
            ensure!(number != 5, "five");
            Ok(())
        };
        let error =
            run_parallel_with_progress("steps", 1_000_000, 2, step).expect_err("five fails");
        assert_eq!(error.to_string(), "five");
        assert!(taken.load(Ordering::Relaxed) < 1_000_000);
    }

    #[test]
    fn chunk_files_continue_after_the_existing_ones() {
        let dir = tempfile::tempdir().expect("a folder");
        let space = FreeSpace::of(dir.path());
        chunk_files("files", dir.path(), 0..2, &space).expect("there is room");
        chunk_files("files", dir.path(), 2..3, &space).expect("there is room");
        let read =
            |file| fs::read(dir.path().join(format!("chunks-0/file-{file}"))).expect("a file");
        assert_eq!(read(2), Noise::new(0).chunk(2, CHUNK_BYTES));
        assert_ne!(read(1), read(0));
    }
}
