//! A cluster with a mount.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bftfs_dev::harness::interrupt;
use bftfs_dev::{Counters, DevCluster, Lie, MountGuard, MountMode, MountRequest, UpOptions};

/// Time after which a wait fails.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Interval between two checks of a condition.
const POLL: Duration = Duration::from_millis(5);

/// Four replicas and a mount in strict mode. Dropping it unmounts, stops and removes everything.
#[derive(Debug)]
pub(super) struct Testbed {
    // In the order in which they must be dropped.
    pub(super) mount: MountGuard,
    pub(super) cluster: DevCluster,
}

impl Testbed {
    /// Sets up a cluster and its mount, with these faulty replicas.
    pub(super) fn new(parent: &Path, byzantine: BTreeMap<u32, Lie>) -> Result<Self> {
        Self::of(parent, byzantine, None)
    }

    /// The same with the programs in this folder.
    pub(super) fn of(
        parent: &Path,
        byzantine: BTreeMap<u32, Lie>,
        programs: Option<PathBuf>,
    ) -> Result<Self> {
        let choose = |options| UpOptions { byzantine, programs: programs.clone(), ..options };
        let cluster = DevCluster::temporary(parent, choose)?;
        let request = cluster.mount_request("mnt", MountMode::Strict)?;
        let mount = cluster.mount(&MountRequest { programs, ..request })?;
        Ok(Self { mount, cluster })
    }

    /// Returns the last sequence number that any replica has executed.
    pub(super) fn executed(&self) -> Result<u64> {
        let executed = self.cluster.all_counters().map(|counters| counters.last_executed);
        executed.max().context("no replica answers")
    }

    /// Returns the used bytes according to the file system.
    pub(super) fn used(&self) -> Result<u64> {
        let statvfs = rustix::fs::statvfs(self.mount.point())?;
        Ok(statvfs.f_blocks.saturating_sub(statvfs.f_bfree) * statvfs.f_frsize)
    }

    /// Waits until replica `id` has executed up to `seq` and its view is active.
    pub(super) fn wait_for(&self, id: u32, seq: u64) -> Result<Counters> {
        let up = || {
            let counters = self.cluster.status_of(id).counters?;
            (counters.active && counters.last_executed >= seq).then_some(counters)
        };
        wait_for(&format!("replica {id} does not reach {seq}"), up)
    }

    /// Waits until every replica has executed what any had executed at the time of the call.
    pub(super) fn settle(&self) -> Result<()> {
        let seq = self.executed()?;
        (0..self.cluster.replicas()).try_for_each(|id| self.wait_for(id, seq).map(|_| ()))
    }
}

/// Polls until `look` returns a value. `what` describes the problem if it does not in time.
pub(super) fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> Result<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        interrupt::check()?;
        if let Some(found) = look() {
            return Ok(found);
        }
        if Instant::now() >= deadline {
            bail!("{what}: gave up after {TIMEOUT:?}");
        }
        thread::sleep(POLL);
    }
}

/// Runs a command to its end.
///
/// # Errors
/// If it fails: with what it said.
pub(super) fn run_command(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed ({}): {}", output.status, stderr.trim());
    Ok(())
}
