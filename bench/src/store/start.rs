//! Start times of a replica, after a clean stop and after a kill.
//!
//! A start lasts until the first reply of the new process.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_fs::{Ino, ROOT};
use rustix::process::Signal;
use serde::Serialize;

use super::client::Client;
use super::testbed::Testbed;
use crate::interrupt;
use crate::stats::Summary;

/// Time limit for a replica to end, including its last writes.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Operations since the last checkpoint before a kill, which the start must replay from the
/// journal. Fewer than a checkpoint interval.
const TAIL: usize = 100;
/// Bytes written by each of them.
const TAIL_BYTES: usize = 4096;

/// The results.
#[derive(Debug, Serialize)]
pub(super) struct Starts {
    pub(super) files: usize,
    /// From SIGTERM to the end of the process.
    pub(super) stop_seconds: Summary,
    /// From the start of the process to the first answered operation, after SIGTERM.
    pub(super) clean_seconds: Summary,
    /// The same after SIGKILL.
    pub(super) killed_seconds: Summary,
}

/// Stops and restarts, kills and restarts, `times` times. The cluster must not be mounted.
pub(super) fn measure(testbed: &Testbed, files: usize, times: u16) -> Result<Starts> {
    let (mut stop, mut clean, mut killed) = (Vec::new(), Vec::new(), Vec::new());
    let file = testbed.client()?.create(ROOT, "tail")?;
    for time in 1..=times {
        stop.push(end(testbed, Signal::TERM)?);
        clean.push(start(testbed)?);
        let contents = [u8::try_from(time % 251)?; TAIL_BYTES];
        write_tail(testbed, file, &contents)?;
        end(testbed, Signal::KILL)?;
        killed.push(start(testbed)?);
        let found = testbed.client()?.read(file, TAIL_BYTES)?;
        ensure!(found == contents, "what was acknowledged before the kill is lost");
        eprintln!(
            "start {time}: {:.2} s after a clean stop of {:.2} s, {:.2} s after a kill",
            clean[clean.len() - 1],
            stop[stop.len() - 1],
            killed[killed.len() - 1]
        );
    }
    let summary = |samples: &[f64]| Summary::of(samples).context("there were no starts");
    Ok(Starts {
        files,
        stop_seconds: summary(&stop)?,
        clean_seconds: summary(&clean)?,
        killed_seconds: summary(&killed)?,
    })
}

fn write_tail(testbed: &Testbed, file: Ino, contents: &[u8]) -> Result<()> {
    let client = testbed.client()?;
    testbed.settle(&client)?;
    (0..TAIL).try_for_each(|_| client.write(file, contents))
}

/// Ends the replica. Returns the seconds that this took.
pub(super) fn end(testbed: &Testbed, signal: Signal) -> Result<f64> {
    let (process, start) = (testbed.process()?, Instant::now());
    process.signal(signal)?;
    while !process.ended_within(Duration::from_millis(100)) {
        interrupt::check()?;
        ensure!(start.elapsed() < TIMEOUT, "the replica does not end within {TIMEOUT:?}");
    }
    Ok(start.elapsed().as_secs_f64())
}

/// Starts the replica. Returns the seconds until a client had an answer.
pub(super) fn start(testbed: &Testbed) -> Result<f64> {
    let start = Instant::now();
    testbed.start()?;
    let client: Client = testbed.client()?;
    client.null()?;
    Ok(start.elapsed().as_secs_f64())
}
