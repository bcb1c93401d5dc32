//! The cost of a checkpoint: latency of concurrent operations, and bytes written to disk.
//!
//! A single replica orders a batch for each operation, so more than 127 changed files need
//! `--replicas 4`.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use bftfs_fs::Ino;
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;
use hdrhistogram::Histogram;
use serde::Serialize;

use super::client::Client;
use super::files::{FILE_BYTES, Population};
use super::testbed::{Testbed, Written, WrittenBytes, next_checkpoint};
use crate::fill;
use crate::interrupt;
use crate::progress::Progress;

/// Operations that are classified together. A group is discarded if other clients were served in
/// the meantime. A multiple of four that covers a few checkpoints.
const GROUP: usize = 512;
/// Discarded groups that are tolerated for each counted one.
const DISTURBED_MAX: usize = 1;
/// Operations after a checkpoint that may be slowed down because it is being written.
const AFTER: u64 = 16;
/// Number of directories that the operations use.
const DIRECTORIES: usize = 1000;
/// The longest latency recorded, in nanoseconds; longer ones count as this.
const LATENCY_NS_MAX: u64 = 600_000_000_000;
/// Upper bound of the first bar of a histogram, in nanoseconds; it doubles with each bar.
const BAR_NS: u64 = 62_500;
/// Files that are changed concurrently.
const THREADS: usize = 64;
/// Number of progress messages.
const PROGRESS_MESSAGES: usize = 10;
/// Attempts to fit the changes between two checkpoints.
const ATTEMPTS: u64 = 10;

/// The results.
#[derive(Debug, Serialize)]
pub(super) struct Checkpoints {
    pub(super) files: usize,
    /// Operations executed under the sequence number of a checkpoint.
    pub(super) with: Latencies,
    /// The 16 operations after each of those; `without` includes them too.
    pub(super) after: Latencies,
    /// All others.
    pub(super) without: Latencies,
    /// Groups of operations that were discarded because other clients were served in the meantime.
    pub(super) disturbed: usize,
    pub(super) bytes: Vec<Cost>,
}

/// Latencies in milliseconds.
#[derive(Debug, Serialize)]
pub(super) struct Latencies {
    pub(super) count: u64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) p999_ms: f64,
    pub(super) max_ms: f64,
    /// The number of latencies per bar.
    pub(super) histogram: Vec<Bar>,
}

#[derive(Debug, Serialize)]
pub(super) struct Bar {
    up_to_ms: f64,
    count: u64,
}

/// Bytes written for one checkpoint.
#[derive(Debug, Serialize)]
pub(super) struct Cost {
    /// Files that changed since the previous checkpoint.
    pub(super) changed: usize,
    /// `None` if that many files cannot change between two checkpoints: a single replica orders a
    /// batch for every operation.
    pub(super) written: Option<WrittenBytes>,
}

/// The amount of work.
#[derive(Debug)]
pub(super) struct Amounts<'a> {
    pub(super) operations: usize,
    pub(super) changed: &'a [usize],
    pub(super) rounds: usize,
}

/// Measures latencies and bytes. The cluster must not be mounted: every sequence number must belong
/// to a known operation.
pub(super) fn measure(
    testbed: &Testbed,
    client: &Client,
    population: &Population,
    amounts: &Amounts<'_>,
) -> Result<Checkpoints> {
    let directories = population.directories(client, DIRECTORIES)?;
    let (classes, disturbed) = latencies(testbed, client, &directories, amounts.operations)?;
    let most = amounts.changed.iter().copied().max().unwrap_or(0);
    let files = population.some_files(client, most)?;
    let mut bytes = Vec::new();
    for &changed in amounts.changed {
        ensure!(changed <= files.len(), "--changed {changed}: there are only {}", files.len());
        let once = |round| written(testbed, client, &files[..changed], round);
        let samples = (0..amounts.rounds).map(once).collect::<Result<Option<Vec<_>>>>();
        let samples = samples.with_context(|| format!("with {changed} changed files"))?;
        let Some(samples) = samples else {
            eprintln!(
                "checkpoint: {changed} changes need more than the {CHECKPOINT_INTERVAL_SEQS} \
                batches between two checkpoints; with --replicas 4, a batch can have several"
            );
            bytes.push(Cost { changed, written: None });
            continue;
        };
        for (round, sample) in samples.iter().enumerate() {
            eprintln!("checkpoint, {changed} files changed, round {}: {sample}", round + 1);
        }
        bytes.push(Cost { changed, written: Some(Written::summary(&samples)?) });
    }
    let files = population.files();
    let Classes { with, after, without } = classes;
    let (with, after, without) = (summarize(&with), summarize(&after), summarize(&without));
    Ok(Checkpoints { files, with, after, without, disturbed, bytes })
}

struct Classes {
    with: Histogram<u64>,
    after: Histogram<u64>,
    without: Histogram<u64>,
}

impl Classes {
    fn new() -> Result<Self> {
        let new = || Histogram::new_with_max(LATENCY_NS_MAX, 3).context("the bounds are valid");
        Ok(Self { with: new()?, after: new()?, without: new()? })
    }

    /// Records an operation that was executed under the sequence number `seq`.
    fn record(&mut self, seq: u64, nanoseconds: u64) {
        match seq % CHECKPOINT_INTERVAL_SEQS {
            0 => self.with.saturating_record(nanoseconds),
            since => {
                if since <= AFTER {
                    self.after.saturating_record(nanoseconds);
                }
                self.without.saturating_record(nanoseconds);
            }
        }
    }
}

/// Executes one operation at a time, so that each is a batch with the next sequence number.
fn latencies(
    testbed: &Testbed,
    client: &Client,
    directories: &[Ino],
    operations: usize,
) -> Result<(Classes, usize)> {
    let groups = operations.div_ceil(GROUP);
    let (mut classes, mut counted, mut disturbed) = (Classes::new()?, 0, 0);
    let progress = Progress::new(PROGRESS_MESSAGES.min(groups));
    progress.begin("latencies");
    for number in 0.. {
        if counted == groups {
            break;
        }
        let before = testbed.counters()?.last_executed;
        let group = one_group(client, directories, number)?;
        if testbed.counters()?.last_executed != before + group.len() as u64 {
            disturbed += 1;
            ensure!(
                disturbed <= (counted + 1) * DISTURBED_MAX + 3,
                "other clients take sequence numbers, so the operations that coincide with a \
                checkpoint are unknown"
            );
            continue;
        }
        (before + 1..).zip(&group).for_each(|(seq, nanos)| classes.record(seq, *nanos));
        counted += 1;
        if counted * PROGRESS_MESSAGES / groups != (counted - 1) * PROGRESS_MESSAGES / groups {
            progress.end(&format!("latencies: {} operations of {operations}", counted * GROUP));
        }
    }
    Ok((classes, disturbed))
}

/// Executes a group of operations. Returns the latency of each in nanoseconds.
fn one_group(client: &Client, directories: &[Ino], number: usize) -> Result<Vec<u64>> {
    let mut group = Vec::with_capacity(GROUP);
    let mut timed = |operation: &mut dyn FnMut() -> Result<()>| {
        interrupt::check()?;
        let begin = Instant::now();
        operation()?;
        group.push(u64::try_from(begin.elapsed().as_nanos()).unwrap_or(u64::MAX));
        anyhow::Ok(())
    };
    for step in number * GROUP / 4..(number + 1) * GROUP / 4 {
        let parent = directories[step % directories.len()];
        let name = format!("small-{step}");
        let mut file = parent;
        timed(&mut || {
            file = client.create(parent, &name)?;
            Ok(())
        })?;
        timed(&mut || client.write(file, &[7; FILE_BYTES]))?;
        timed(&mut || client.stat(file))?;
        timed(&mut || client.unlink(parent, &name))?;
    }
    Ok(group)
}

fn summarize(histogram: &Histogram<u64>) -> Latencies {
    let ms = |nanoseconds: u64| nanoseconds as f64 / 1e6;
    let at = |quantile| ms(histogram.value_at_quantile(quantile));
    let bars = histogram.iter_log(BAR_NS, 2.0).map(|bar| Bar {
        up_to_ms: ms(bar.value_iterated_to()),
        count: bar.count_since_last_iteration(),
    });
    Latencies {
        count: histogram.len(),
        p50_ms: at(0.5),
        p99_ms: at(0.99),
        p999_ms: at(0.999),
        max_ms: ms(histogram.max()),
        histogram: bars.collect(),
    }
}

/// Returns the bytes written for a checkpoint after `files` were changed since the previous one:
/// everything written from just before its sequence number is executed until the replica stops
/// writing. That is the store, plus the journal record of one operation. Returns `None` if the
/// changes do not fit between two checkpoints.
fn written(
    testbed: &Testbed,
    client: &Client,
    files: &[Ino],
    round: usize,
) -> Result<Option<Written>> {
    for attempt in 0..ATTEMPTS {
        testbed.settle(client)?;
        let checkpoint = next_checkpoint(testbed.counters()?.last_executed);
        let contents = fill::mix(round as u64 * ATTEMPTS + attempt).to_le_bytes();
        let contents = contents.repeat(FILE_BYTES / contents.len());
        fill::run_parallel(files.len(), THREADS, |file| client.write(files[file], &contents))?;
        testbed.advance(client, checkpoint - 1)?;
        if testbed.counters()?.last_executed >= checkpoint {
            // The changes needed more batches than there are between two checkpoints.
            continue;
        }
        let before = testbed.written()?;
        client.null()?;
        testbed.wait_until_quiet()?;
        let written = testbed.written()?.since(before);
        let executed = testbed.counters()?.last_executed;
        ensure!(executed == checkpoint, "expected a checkpoint at {checkpoint}, not {executed}");
        return Ok(Some(written));
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_are_classified_by_sequence_number() {
        let mut classes = Classes::new().expect("histograms");
        for seq in 1..=2 * CHECKPOINT_INTERVAL_SEQS {
            classes.record(seq, if seq % CHECKPOINT_INTERVAL_SEQS == 0 { 9_000_000 } else { 1000 });
        }
        let (with, without) = (summarize(&classes.with), summarize(&classes.without));
        assert_eq!((with.count, without.count), (2, 2 * (CHECKPOINT_INTERVAL_SEQS - 1)));
        assert_eq!(classes.after.len(), 2 * AFTER);
        assert!(with.p50_ms > 8.9 && without.max_ms < 0.1);
        let bars: u64 = with.histogram.iter().map(|bar| bar.count).sum();
        assert_eq!(bars, 2);
    }
}
