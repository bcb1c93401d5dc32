//! A replica loses its disk and is recovered by its operator.
//!
//! A light load goes on meanwhile. Afterwards a write must succeed with another replica stopped.
//!
//! A wiped replica *has the state* when it is within a checkpoint interval of the others. When it
//! *votes again* also depends on the load.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use bftfs_dev::harness::bytes::Bytes;
use bftfs_dev::harness::deployment::Deployment;
use bftfs_dev::harness::fill::{self, CHUNK_BYTES};
use bftfs_dev::harness::free_space::FreeSpace;
use bftfs_dev::harness::interrupt;
use bftfs_dev::harness::stats::Summary;
use bftfs_dev::harness::table::Table;
use bftfs_dev::harness::wait::Wait;
use bftfs_dev::{Counters, ReplicaReport, say};
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;
use serde::Serialize;
use serde_json::Value;

use super::away::check_participation;
use super::load::{Load, rate};
use super::{deploy, in_megabytes, in_seconds};

/// The replica that loses its disk, and one that is then stopped to prove that the first
/// participates.
const WIPED: u32 = 3;
const OTHER: u32 = 2;
/// Pause of each load thread between two files. A recovered replica may vote only after the others
/// have advanced far enough, so a load is needed, but not a full one.
const LOAD_PAUSE: Duration = Duration::from_millis(20);
/// Time limit of each step of a recovery.
const TIMEOUT: Duration = Duration::from_secs(1800);
/// Interval between two checks of the replica.
const POLL: Duration = Duration::from_millis(20);
/// Interval between two progress messages.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// Disk space of four replicas per byte of files: a store and a journal each, and a second store
/// while it is rewritten.
const DISK_FACTOR: u64 = 4 * 2;

/// The results.
#[derive(Debug, Serialize)]
pub(super) struct Wiped {
    /// Bytes used in the file system when the disk was lost.
    pub state_bytes: u64,
    /// From the operator's command until the replica had the state of the others.
    pub state_seconds: Summary,
    /// Bytes of messages received until then.
    pub state_bytes_received: Summary,
    /// These messages for each loss: count and bytes by kind.
    pub state_received: Vec<Value>,
    /// From the operator's command until the replica voted again.
    pub voting_seconds: Summary,
    /// Bytes of messages received until then, including those of the load.
    pub voting_bytes_received: Summary,
    /// Calls per second of the load during the recovery.
    pub load_rate: Summary,
}

/// The measurements of one loss.
struct Loss {
    state: Milestone,
    voting: Milestone,
    load_rate: f64,
}

struct Milestone {
    seconds: f64,
    bytes: u64,
    received: Value,
}

/// Fills a cluster, then lets a replica lose its disk `times` times.
pub(super) fn measure(dir: &Path, times: u16, state: Bytes) -> Result<Wiped> {
    let space = FreeSpace::of(dir);
    space.require(state.0 * DISK_FACTOR, &format!("four replicas with {state} of files"))?;
    let deployment = deploy(dir, |defaults| defaults)?;
    let files = usize::try_from(state.0)?.div_ceil(CHUNK_BYTES);
    fill::chunk_files("files of 1 MiB", deployment.point(), 0..files, &space)?;
    advance_stable_checkpoint(&deployment)?;
    deployment.catch_up()?;
    let statvfs = rustix::fs::statvfs(deployment.point())?;
    let state_bytes = statvfs.f_blocks.saturating_sub(statvfs.f_bfree) * statvfs.f_frsize;
    let mut losses = Vec::new();
    for time in 1..=times {
        eprintln!("loss {time}: {} of state", Bytes(state_bytes));
        let loss = once(&deployment, time)?;
        eprintln!(
            "loss {time}: state complete after {:.2} s and {}, votes after {:.2} s",
            loss.state.seconds,
            Bytes(loss.state.bytes),
            loss.voting.seconds
        );
        losses.push(loss);
    }
    let summary = |value: fn(&Loss) -> f64| {
        Summary::of(&losses.iter().map(value).collect::<Vec<_>>()).context("there was no loss")
    };
    let wiped = Wiped {
        state_bytes,
        state_seconds: summary(|loss| loss.state.seconds)?,
        state_bytes_received: summary(|loss| loss.state.bytes as f64)?,
        state_received: losses.iter().map(|loss| loss.state.received.clone()).collect(),
        voting_seconds: summary(|loss| loss.voting.seconds)?,
        voting_bytes_received: summary(|loss| loss.voting.bytes as f64)?,
        load_rate: summary(|loss| loss.load_rate)?,
    };
    let title = format!("a replica lost its disk, {} of state", Bytes(state_bytes));
    let mut table = Table::new(&[&title], ["median", "worst"]);
    table.row(&["until it has the state"], in_seconds(wiped.state_seconds));
    table.row(&["received until then"], in_megabytes(wiped.state_bytes_received));
    table.row(&["until it votes again"], in_seconds(wiped.voting_seconds));
    table.row(&["received until then"], in_megabytes(wiped.voting_bytes_received));
    let rates = [wiped.load_rate.median, wiped.load_rate.min];
    table.row(&["calls meanwhile"], rates.map(|rate| format!("{rate:.0}/s")));
    say(table);
    Ok(wiped)
}

/// Executes operations until the files are covered by a stable checkpoint of every replica. Then
/// the recovered replica must fetch them as state: the others no longer have the requests.
fn advance_stable_checkpoint(deployment: &Deployment) -> Result<()> {
    let seq = deployment.executed()?;
    let path = deployment.point().join("since");
    let stable = |replica: ReplicaReport| replica.counters.map_or(0, |c| c.last_stable);
    let wait = Wait { timeout: TIMEOUT, interval: Duration::ZERO };
    wait.until(&format!("no checkpoint after {seq} becomes stable"), || {
        fs::write(&path, "since").with_context(|| format!("cannot write {}", path.display()))?;
        Ok(deployment.cluster.status().into_iter().map(stable).min() >= Some(seq))
    })
}

fn once(deployment: &Deployment, time: u16) -> Result<Loss> {
    let work = deployment.point().join(format!("load-{time}"));
    fs::create_dir(&work).with_context(|| format!("cannot make {}", work.display()))?;
    let load = Load::paced(&work, LOAD_PAUSE)?;
    deployment.cluster.kill(WIPED)?;
    let data = deployment.cluster.data_dir(WIPED);
    fs::remove_dir_all(&data).with_context(|| format!("cannot remove {}", data.display()))?;

    let target = deployment.executed()?;
    let (start, stop_watching) = (Instant::now(), AtomicBool::new(false));
    let (state, voting) = thread::scope(|scope| {
        let watcher = scope.spawn(|| wait_for_state(deployment, target, start, &stop_watching));
        let print_step = |step: &str| eprintln!("replica {WIPED}: {step}");
        let recovered =
            deployment.cluster.recover_within(WIPED, TIMEOUT, interrupt::check, print_step);
        let voting = recovered.and_then(|()| milestone(start, &status(deployment)?));
        stop_watching.store(voting.is_err(), Ordering::Relaxed);
        let state = watcher.join().map_err(|_| anyhow!("the watcher panicked"))?;
        // Report the reason for the failure, not the watcher's abort.
        let voting = voting?;
        anyhow::Ok((state?, voting))
    })?;
    let end = Instant::now();
    let load_rate = rate(&load.stop()?, start, end);
    check_participation(deployment, OTHER)?;
    deployment.catch_up()?;
    Ok(Loss { state, voting, load_rate })
}

fn status(deployment: &Deployment) -> Result<Counters> {
    Wait::SHORT
        .find("the replica does not answer", || Ok(deployment.cluster.status_of(WIPED).counters))
}

fn milestone(start: Instant, counters: &Counters) -> Result<Milestone> {
    let received = counters.other.get("counters").and_then(|counters| counters.get("received"));
    let received = received.cloned().unwrap_or_default();
    let (seconds, bytes) = (start.elapsed().as_secs_f64(), counters.bytes_received);
    Ok(Milestone { seconds, bytes, received })
}

/// Waits until the replica has executed what the others had at the start, and lags behind them by
/// at most a checkpoint interval.
fn wait_for_state(
    deployment: &Deployment,
    target: u64,
    start: Instant,
    stop_watching: &AtomicBool,
) -> Result<Milestone> {
    let mut last_message = start;
    let wait = Wait { timeout: TIMEOUT, interval: POLL };
    wait.find(&format!("replica {WIPED} does not get the state"), || {
        ensure!(!stop_watching.load(Ordering::Relaxed), "the recovery failed");
        let counters = deployment.cluster.status_of(WIPED).counters;
        if last_message.elapsed() >= PROGRESS_INTERVAL
            && let Some(counters) = &counters
        {
            last_message = Instant::now();
            eprintln!("replica {WIPED}: {} received", Bytes(counters.bytes_received));
        }
        if let Some(counters) = counters.filter(|counters| has_state(counters, target))
            && counters.last_executed + CHECKPOINT_INTERVAL_SEQS >= deployment.executed()?
        {
            return milestone(start, &counters).map(Some);
        }
        Ok(None)
    })
}

fn has_state(counters: &Counters, target: u64) -> bool {
    let transferring = counters.other.get("transferring").and_then(Value::as_bool);
    transferring == Some(false) && counters.last_executed >= target
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_replica_that_is_fetching_does_not_have_the_state() {
        let at = |last_executed: u64, transferring: bool| {
            let status = json!({"last_executed": last_executed, "transferring": transferring});
            serde_json::from_value::<Counters>(status).expect("a status")
        };
        assert!(has_state(&at(7, false), 7));
        assert!(!has_state(&at(7, true), 7));
        assert!(!has_state(&at(6, false), 7));
        assert!(!has_state(&Counters::default(), 0), "a mount has no state");
    }
}
