//! Checkpoints on demand, so that a measurement begins and ends with everything in the store.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use bftfs_dev::Counters;
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;

use crate::client::Client;
use crate::deployment::Deployment;
use crate::procstat;
use crate::wait::Wait;

/// The replica that is watched: the primary of the first view.
pub(crate) const WATCHED: u32 = 0;
/// Requests for the status are rare, because the answers count as written bytes too.
const FOR_STATUS: Wait =
    Wait { timeout: Duration::from_secs(600), interval: Duration::from_millis(50) };
const FOR_QUIET: Wait = Wait { interval: Duration::from_millis(2), ..FOR_STATUS };
/// Time without a write after which the store is assumed to be idle.
const QUIET: Duration = Duration::from_millis(500);

/// Returns the counters of [`WATCHED`]. Waits while it is too busy to answer.
pub(crate) fn counters(deployment: &Deployment) -> Result<Counters> {
    FOR_STATUS.find("the replica does not answer", || {
        let (status, process) =
            (deployment.cluster.status_of(WATCHED), deployment.cluster.replica(WATCHED)?);
        ensure!(status.pid.is_some(), "the replica ended:\n{}", process.log_tail());
        Ok(status.counters)
    })
}

/// Orders null operations until `seq` is executed.
pub(crate) fn advance(deployment: &Deployment, client: &Client, seq: u64) -> Result<()> {
    let without_pause = Wait { interval: Duration::ZERO, ..FOR_STATUS };
    without_pause.until(&format!("the replica does not reach {seq}"), || {
        let executed = counters(deployment)?.last_executed;
        // A single replica orders each of these sequential operations in its own batch.
        (executed..seq).try_for_each(|_| client.null())?;
        Ok(executed >= seq)
    })
}

/// Makes the replicas take a checkpoint, and waits until [`WATCHED`] is idle. The last sequence
/// number is then that of a checkpoint.
pub(crate) fn settle(deployment: &Deployment, client: &Client) -> Result<()> {
    let next = (counters(deployment)?.last_executed + 1).next_multiple_of(CHECKPOINT_INTERVAL_SEQS);
    advance(deployment, client, next)?;
    FOR_STATUS.until(&format!("the checkpoint at {next} does not become stable"), || {
        Ok(counters(deployment)?.last_stable >= next)
    })?;
    // A replica does not report that it has stopped writing, so its I/O counters are polled.
    let dirtied = || procstat::dirtied(deployment.pid(WATCHED)?);
    let (mut before, mut since) = (dirtied()?, Instant::now());
    FOR_QUIET.until("the replica does not stop writing", || {
        let now = dirtied()?;
        if now != before {
            (before, since) = (now, Instant::now());
        }
        Ok(since.elapsed() >= QUIET)
    })
}
