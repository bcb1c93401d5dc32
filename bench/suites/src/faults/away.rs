//! A replica returns after it missed many operations.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bftfs_dev::harness::progress::Progress;
use bftfs_dev::harness::stats::Summary;
use rustix::process::Signal;
use serde::Serialize;

use super::load::Load;
use super::testbed::{Testbed, wait_for};

/// The replica that is absent, and one that is then stopped to prove that the first participates.
const AWAY: u32 = 3;
const OTHER: u32 = 2;

/// The results.
#[derive(Debug, Serialize)]
pub(super) struct Away {
    /// From the start of the process until it had executed everything that the others had.
    pub seconds: Summary,
    /// Bytes of messages received until then.
    pub bytes_received: Summary,
}

/// Kills a replica, lets it miss `operations`, and restarts it; `times` times.
pub(super) fn measure(dir: &Path, times: u16, operations: u64) -> Result<Away> {
    let progress = Progress::new(times.into());
    let (mut seconds, mut bytes) = (Vec::new(), Vec::new());
    for time in 1..=times {
        let label = format!("absence {time}");
        progress.begin(&label);
        let (took, received) = once(dir, operations)?;
        progress.end(&format!("{label}: {took:.2} s, {received} bytes"));
        seconds.push(took);
        bytes.push(received as f64);
    }
    let summary = |samples: &[f64]| Summary::of(samples).context("there was no absence");
    Ok(Away { seconds: summary(&seconds)?, bytes_received: summary(&bytes)? })
}

fn once(dir: &Path, missed: u64) -> Result<(f64, u64)> {
    let testbed = Testbed::new(dir, [].into())?;
    testbed.settle()?;
    testbed.cluster.kill(AWAY)?;
    let asked = || testbed.mount.counters().ok()?.operations();
    let before = asked().context("the mount counts no operations")?;
    let load = Load::start(testbed.mount.point())?;
    // However long it takes.
    while asked().is_some_and(|now| now < before + missed) {
        bftfs_dev::harness::interrupt::check()?;
        thread::sleep(Duration::from_millis(100));
    }
    load.stop()?;
    let target = testbed.executed()?;
    let start = Instant::now();
    testbed.cluster.restart(AWAY)?;
    let counters = testbed.wait_for(AWAY, target)?;
    let took = start.elapsed().as_secs_f64();
    check_participation(&testbed, OTHER)?;
    Ok((took, counters.bytes_received))
}

/// Checks that a replica participates: with `other` stopped, no quorum exists without it.
pub(super) fn check_participation(testbed: &Testbed, other: u32) -> Result<()> {
    testbed.cluster.replica(other)?.signal(Signal::STOP)?;
    let proof = testbed.mount.point().join("proof");
    let written = wait_for("nothing can be written", || fs::write(&proof, "proof").ok());
    testbed.cluster.replica(other)?.signal(Signal::CONT)?;
    written
}
