//! Sequential write and read of a large file, compared with the local file system.
//!
//! Before each read, the benchmark remounts and, as root, drops the kernel's caches.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;

use super::testbed::{Memory, Testbed};
use crate::bytes::Bytes;
use crate::caches;
use crate::fill::{CHUNK_BYTES, Noise};
use crate::interrupt;
use crate::progress::Progress;
use crate::stats::Summary;

/// Chunks between two checks of the free space.
const SPACE_CHECK_CHUNKS: u64 = 64;

/// The results.
#[derive(Debug, Serialize)]
pub(super) struct Large {
    pub(super) bytes: Bytes,
    /// The state of the caches before each read.
    pub(super) caches: &'static str,
    /// Bytes per second.
    pub(super) rates: BTreeMap<Op, BTreeMap<Location, Summary>>,
    /// While the first file existed.
    pub(super) memory: Memory,
    /// After the last file was removed.
    pub(super) memory_removed: Memory,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Op {
    /// Write, including fsync(2).
    Write,
    Read,
}

/// The location of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Location {
    /// A directory beside the replica's data.
    Local,
    Mount,
}

/// Writes and reads a file in both locations, `rounds` times.
pub(super) fn measure(
    testbed: &mut Testbed,
    local: &Path,
    bytes: Bytes,
    rounds: usize,
) -> Result<Large> {
    let chunks = bytes.0.div_ceil(CHUNK_BYTES as u64);
    let progress = Progress::new(rounds * 4);
    let mut rates: BTreeMap<Op, BTreeMap<Location, Vec<f64>>> = BTreeMap::new();
    let (mut memory, mut cold) = (None, true);
    for round in 0..rounds {
        let mut locations = [Location::Local, Location::Mount];
        locations.rotate_left(round % 2);
        for op in [Op::Write, Op::Read] {
            for location in locations {
                let label = format!("round {}: {op:?} of {bytes}, {location:?}", round + 1);
                progress.begin(&label);
                // The replica's remaining writes must not slow down the next measurement.
                testbed.wait_until_quiet()?;
                rustix::fs::sync();
                if op == Op::Read {
                    testbed.remount()?;
                    cold &= caches::drop_kernel_caches();
                }
                let file = path(testbed, local, location);
                let took = match op {
                    Op::Write => write(testbed, &file, chunks)?,
                    Op::Read => read(&file, chunks)?,
                };
                let rate = (chunks * CHUNK_BYTES as u64) as f64 / took.as_secs_f64();
                progress.end(&format!("{label}: {:.1} MB/s", rate / 1e6));
                rates.entry(op).or_default().entry(location).or_default().push(rate);
            }
        }
        memory.get_or_insert(testbed.memory()?);
        for location in locations {
            fs::remove_file(path(testbed, local, location))?;
        }
        testbed.settle(&testbed.client()?)?;
    }
    let summary = |(location, rates): (Location, Vec<f64>)| Some((location, Summary::of(&rates)?));
    let rates = rates
        .into_iter()
        .map(|(op, locations)| (op, locations.into_iter().filter_map(summary).collect()));
    Ok(Large {
        bytes,
        caches: if cold {
            "cold: remounted, and the kernel's caches dropped"
        } else {
            "remounted, but the kernel's caches kept: dropping needs root"
        },
        rates: rates.collect(),
        memory: memory.context("rounds are at least one")?,
        memory_removed: testbed.memory()?,
    })
}

fn path(testbed: &Testbed, local: &Path, location: Location) -> PathBuf {
    match location {
        Location::Local => local.join("large"),
        Location::Mount => testbed.point().join("large"),
    }
}

/// Writes a file. Returns the time spent in system calls, without generating the data.
pub(crate) fn write(testbed: &Testbed, path: &Path, chunks: u64) -> Result<Duration> {
    let (noise, mut chunk) = (Noise::new(2), vec![0; CHUNK_BYTES]);
    let cannot = || format!("cannot write {}", path.display());
    let mut took = Duration::ZERO;
    let mut file = File::create_new(path).with_context(cannot)?;
    for number in 0..chunks {
        interrupt::check()?;
        if number % SPACE_CHECK_CHUNKS == 0 {
            testbed.space().check()?;
        }
        noise.fill(number, &mut chunk);
        let begin = Instant::now();
        file.write_all(&chunk).with_context(cannot)?;
        took += begin.elapsed();
    }
    let begin = Instant::now();
    file.sync_all().with_context(cannot)?;
    Ok(took + begin.elapsed())
}

fn read(path: &Path, chunks: u64) -> Result<Duration> {
    let (noise, mut chunk) = (Noise::new(2), vec![0; CHUNK_BYTES]);
    let cannot = || format!("cannot read {}", path.display());
    let mut took = Duration::ZERO;
    let mut file = File::open(path).with_context(cannot)?;
    for number in 0..chunks {
        interrupt::check()?;
        let begin = Instant::now();
        file.read_exact(&mut chunk).with_context(cannot)?;
        took += begin.elapsed();
        // Comparing whole chunks would take longer than reading them.
        let wanted = noise.chunk(number, 64);
        ensure!(chunk.starts_with(&wanted), "{}: chunk {number} is wrong", path.display());
    }
    Ok(took)
}
