//! A dimension at one size: what its phases cost a new cluster with default mounts.
//!
//! A phase ends with an fsync(2). A later checkpoint counts for the next phase or for none.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::UpOptions;
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use serde::Serialize;

use super::work;
use crate::deployment::{Deployment, Mount};
use crate::wait::Wait;
use crate::{interrupt, procstat};

/// One for each mount.
const CLIENTS: [&str; 2] = ["first", "second"];
/// The replica whose data is verified: a backup.
const VERIFIED: u32 = 3;
/// Interval between two looks at the memory of `verify`.
const POLL: Duration = Duration::from_millis(1);
/// Time in which a checkpoint has to become stable.
const FOR_CHECKPOINT: Wait = Wait { timeout: Duration::from_secs(120), interval: Duration::ZERO };

/// What a phase costs at one size.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Cost {
    pub seconds: f64,
    /// Of all mounts.
    pub mount_cpu_seconds: f64,
    /// Of all replicas, or of `verify`.
    pub replica_cpu_seconds: f64,
    /// What the replicas executed for all mounts.
    pub operations: u64,
    /// The most resident memory of one mount during the phase.
    pub mount_peak_bytes: u64,
    /// The same for one replica, or for `verify`.
    pub replica_peak_bytes: u64,
}

/// A measured piece of work.
#[derive(Clone, Copy, Debug)]
pub(super) struct Phase {
    pub name: &'static str,
    /// Whether the work is the same at both sizes.
    pub same_work: bool,
    pub cost: Cost,
}

/// The phases that were measured, and their cluster.
#[derive(Debug)]
pub(super) struct Trial {
    deployment: Deployment,
    scale: f64,
    phases: Vec<Phase>,
}

impl Trial {
    /// Starts a cluster below `parent`.
    pub(super) fn start(parent: &Path, scale: f64) -> Result<Self> {
        let clients = CLIENTS.map(str::to_owned).into();
        let deployment = Deployment::start(parent, |options| UpOptions { clients, ..options })?;
        Ok(Self { deployment, scale, phases: Vec::new() })
    }

    /// Unmounts, and returns what was measured.
    pub(super) fn finish(mut self) -> Result<Vec<Phase>> {
        self.unmount()?;
        Ok(self.phases)
    }

    /// Applies `--scale` to an amount of work that is the same at both sizes.
    pub(super) fn scaled(&self, count: u32) -> u64 {
        super::scaled(count, self.scale)
    }

    /// Fails unless the disk has room for `bytes` in the journal and the store of each replica.
    pub(super) fn require(&self, bytes: u64) -> Result<()> {
        let copies = 2 * u64::from(self.deployment.cluster.replicas());
        self.deployment.space().require(bytes.saturating_mul(copies), "this size")
    }

    /// Adds a mount, and returns its root.
    pub(super) fn mount(&mut self) -> Result<PathBuf> {
        self.deployment.mount(Mount::by(CLIENTS[self.deployment.mounts().len()]))
    }

    /// Adds a mount, which makes the directory [`work::TOP`]. Returns that directory.
    pub(super) fn new_directory(&mut self) -> Result<PathBuf> {
        let dir = self.mount()?.join(work::TOP);
        fs::create_dir(&dir).with_context(|| format!("cannot make {}", dir.display()))?;
        Ok(dir)
    }

    /// Adds a mount, and returns its path of the directory [`work::TOP`].
    pub(super) fn another_view(&mut self) -> Result<PathBuf> {
        Ok(self.mount()?.join(work::TOP))
    }

    /// Ends all mounts.
    pub(super) fn unmount(&mut self) -> Result<()> {
        self.deployment.sync()?;
        self.deployment.unmount()
    }

    /// Ends all mounts, and confines the client of the next one to [`work::TOP`].
    pub(super) fn confine(&mut self) -> Result<()> {
        self.unmount()?;
        self.deployment.admin(&["set", CLIENTS[0], "--subtree", &format!("/{}", work::TOP)])
    }

    /// Measures work that grows with the size.
    pub(super) fn phase(
        &mut self,
        name: &'static str,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        self.measure(name, false, work)
    }

    /// Measures work that is the same at both sizes.
    pub(super) fn same(
        &mut self,
        name: &'static str,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        self.measure(name, true, work)
    }

    fn measure(
        &mut self,
        name: &'static str,
        same_work: bool,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let cost = self.cost(work).context(name)?;
        self.phases.push(Phase { name, same_work, cost });
        Ok(())
    }

    fn cost(&self, work: impl FnOnce() -> Result<()>) -> Result<Cost> {
        self.deployment.space().check()?;
        self.deployment.sync()?;
        let (pids, replicas) =
            (self.deployment.pids(), self.deployment.cluster.replicas() as usize);
        ensure!(pids.len() == replicas + self.deployment.mounts().len(), "a process has ended");
        pids.iter().try_for_each(|&pid| procstat::reset_peak(pid))?;
        let (replicas, mounts) = pids.split_at(replicas);
        let operations = self.deployment.operations()?;
        let before = (procstat::cpu_time(mounts)?, procstat::cpu_time(replicas)?);
        let start = Instant::now();
        work()?;
        self.deployment.sync()?;
        let peak = |pids: &[u32]| {
            pids.iter().try_fold(0, |most, &pid| procstat::memory(pid).map(|it| it.1.max(most)))
        };
        let since = |pids, before| procstat::cpu_time(pids).map(|it| it.saturating_sub(before));
        Ok(Cost {
            seconds: start.elapsed().as_secs_f64(),
            mount_cpu_seconds: since(mounts, before.0)?.as_secs_f64(),
            replica_cpu_seconds: since(replicas, before.1)?.as_secs_f64(),
            operations: self.deployment.operations()?.saturating_sub(operations),
            mount_peak_bytes: peak(mounts)?,
            replica_peak_bytes: peak(replicas)?,
        })
    }

    /// Stops a replica whose store has all that was written, and measures `bftfs-node verify`.
    pub(super) fn verify(&mut self) -> Result<()> {
        self.unmount()?;
        self.pass_checkpoints()?;
        self.unmount()?;
        let cluster = &self.deployment.cluster;
        cluster.replica(VERIFIED)?.stop()?;
        let mut verify = bftfs_dev::command("bftfs-node", None)?;
        verify.args(["verify", "--cluster"]).arg(cluster.cluster_file());
        verify.args(["--id", &VERIFIED.to_string(), "--data"]).arg(cluster.data_dir(VERIFIED));
        let cost = cost_of_program(&mut verify, &cluster.beside("verify.log"))?;
        self.phases.push(Phase { name: "verify", same_work: false, cost });
        Ok(())
    }

    /// Changes a file until two more checkpoints are stable: the store writes the first one in the
    /// background, and `verify` does not execute the journal.
    fn pass_checkpoints(&mut self) -> Result<()> {
        let file = self.mount()?.join("filler");
        let goal = self.deployment.cluster.counters(0)?.last_executed + CHECKPOINT_INTERVAL_SEQS;
        FOR_CHECKPOINT.until("no checkpoint becomes stable", || {
            fs::write(&file, "x")?;
            self.deployment.sync()?;
            Ok(self.deployment.cluster.counters(VERIFIED)?.last_stable >= goal)
        })
    }
}

/// Runs a program with its output in `log`. Its cost stands in the place of a replica's.
fn cost_of_program(command: &mut Command, log: &Path) -> Result<Cost> {
    let (output, start) = (File::create(log)?, Instant::now());
    let mut child = command.stdout(output.try_clone()?).stderr(output).spawn()?;
    let mut cost = Cost::default();
    // A process that has ended keeps its CPU time until it is reaped, but not its peak memory.
    let ended = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    while matches!(waitid(WaitId::Pid(Pid::from_child(&child)), ended), Ok(None)) {
        if interrupt::check().is_err() {
            child.kill()?;
        }
        if let Ok((_, peak)) = procstat::memory(child.id()) {
            cost.replica_peak_bytes = peak;
        }
        thread::sleep(POLL);
    }
    cost.seconds = start.elapsed().as_secs_f64();
    let used = procstat::cpu_time(&[child.id()]);
    ensure!(child.wait()?.success(), "{command:?} failed: {}", fs::read_to_string(log)?.trim());
    Ok(Cost { replica_cpu_seconds: used?.as_secs_f64(), ..cost })
}
