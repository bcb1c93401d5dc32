//! A replica returns after it missed many operations.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bftfs_dev::harness::deployment::Deployment;
use bftfs_dev::harness::progress::Progress;
use bftfs_dev::harness::stats::Summary;
use bftfs_dev::harness::table::Table;
use bftfs_dev::harness::wait::Wait;
use bftfs_dev::say;
use rustix::process::Signal;
use serde::Serialize;

use super::load::Load;
use super::{deploy, in_megabytes, in_seconds};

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
    let (seconds, bytes_received) = (summary(&seconds)?, summary(&bytes)?);
    drop(progress);
    let mut table = Table::new(&["a replica returns"], ["median", "worst"]);
    table.row(&["until it has caught up"], in_seconds(seconds));
    table.row(&["received until then"], in_megabytes(bytes_received));
    say(table);
    Ok(Away { seconds, bytes_received })
}

fn once(dir: &Path, missed: u64) -> Result<(f64, u64)> {
    let deployment = deploy(dir, |defaults| defaults)?;
    deployment.catch_up()?;
    deployment.cluster.kill(AWAY)?;
    let (before, load) = (deployment.operations()?, Load::start(deployment.point())?);
    let wait = Wait { timeout: Duration::MAX, interval: Duration::from_millis(100) };
    wait.until("the load does not end", || Ok(deployment.operations()? >= before + missed))?;
    load.stop()?;
    let target = deployment.executed()?;
    let start = Instant::now();
    deployment.cluster.restart(AWAY)?;
    let counters = deployment.wait_for(AWAY, target)?;
    let took = start.elapsed().as_secs_f64();
    check_participation(&deployment, OTHER)?;
    Ok((took, counters.bytes_received))
}

/// Checks that a replica participates: with `other` stopped, no quorum exists without it.
pub(super) fn check_participation(deployment: &Deployment, other: u32) -> Result<()> {
    deployment.cluster.replica(other)?.signal(Signal::STOP)?;
    let proof = deployment.point().join("proof");
    let written =
        Wait::SHORT.until("nothing can be written", || Ok(fs::write(&proof, "proof").is_ok()));
    deployment.cluster.replica(other)?.signal(Signal::CONT)?;
    written
}
