//! A cluster of one or more replicas, one of which is measured, and a mount.

use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bftfs_dev::{
    Counters, Daemon, DevCluster, Durability, MountGuard, MountMode, MountRequest, UpOptions,
};
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;

use super::client::Client;
use crate::free_space::FreeSpace;
use crate::interrupt;
use crate::procstat;

/// The measured replica: the primary of the first view.
const ID: u32 = 0;
/// The name of the cluster's client.
const CLIENT: &str = "bench";
/// Time after which a wait fails.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Time without a write after which the store is assumed to be idle.
const QUIET: Duration = Duration::from_millis(500);
/// Interval between two checks for writes.
const POLL: Duration = Duration::from_millis(2);
/// Interval between two status requests.
const STATUS_POLL: Duration = Duration::from_millis(50);

/// The parameters of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// Parent of the data directory.
    pub(crate) parent: PathBuf,
    pub(crate) replicas: u32,
    pub(crate) durability: Durability,
    pub(crate) mode: MountMode,
}

/// Replicas and a mount. Dropping it unmounts, stops and removes everything.
#[derive(Debug)]
pub(crate) struct Testbed {
    // In the order in which they must be dropped.
    mount: Option<MountGuard>,
    cluster: DevCluster,
    options: MountRequest,
    space: FreeSpace,
}

impl Testbed {
    /// Sets up a cluster and mounts it.
    pub(crate) fn new(plan: &Plan) -> Result<Self> {
        let mut testbed = Self::unmounted(plan, None)?;
        testbed.remount()?;
        Ok(testbed)
    }

    /// The same without a mount, until [`Self::remount`]. It uses the `bftfs-node` of `folder`, and
    /// its `bftfs-mount` if it has one.
    pub(crate) fn unmounted(plan: &Plan, folder: Option<&Path>) -> Result<Self> {
        let cluster = DevCluster::temporary(&plan.parent, |options| UpOptions {
            replicas: plan.replicas,
            durability: plan.durability,
            clients: vec![CLIENT.to_owned()],
            programs: folder.map(Path::to_owned),
            ..options
        })?;
        let programs = folder.filter(|it| it.join("bftfs-mount").is_file()).map(Path::to_owned);
        let options = MountRequest { programs, ..cluster.mount_request("mnt", plan.mode)? };
        Ok(Self { mount: None, space: FreeSpace::of(cluster.dir()), cluster, options })
    }

    /// Takes effect with the next mount.
    pub(crate) fn add_mount_option(&mut self, option: &str) {
        self.options.extra.extend(["-o", option].map(str::to_owned));
    }

    pub(crate) fn cluster(&self) -> &DevCluster {
        &self.cluster
    }

    /// Returns the mount point.
    pub(crate) fn point(&self) -> &Path {
        &self.options.point
    }

    pub(super) fn space(&self) -> &FreeSpace {
        &self.space
    }

    /// Returns a client in addition to the mount.
    pub(super) fn client(&self) -> Result<Client> {
        Client::connect(&self.cluster, CLIENT)
    }

    /// Returns a client that is the administrator.
    pub(crate) fn admin(&self) -> Result<Client> {
        Client::connect(&self.cluster, "admin")
    }

    /// Unmounts, so that only additional clients send operations.
    pub(crate) fn unmount(&mut self) -> Result<()> {
        self.mount.take().map_or(Ok(()), MountGuard::unmount)
    }

    /// Remounts, which empties the kernel's caches of the mount.
    pub(crate) fn remount(&mut self) -> Result<()> {
        self.unmount()?;
        self.mount = Some(self.cluster.mount(&self.options)?);
        Ok(())
    }

    /// Returns a second mount with the same program and options.
    pub(crate) fn other_mount(&self) -> Result<MountGuard> {
        let request = self.cluster.mount_request("other", self.options.mode)?;
        let (programs, extra) = (self.options.programs.clone(), self.options.extra.clone());
        self.cluster.mount(&MountRequest { programs, extra, ..request })
    }

    pub(super) fn process(&self) -> Result<Daemon> {
        self.cluster.replica(ID)
    }

    /// Restarts the replica after it has ended.
    pub(crate) fn start(&self) -> Result<()> {
        self.cluster.restart(ID)
    }

    /// Returns the replica's counters. Waits while it is too busy to answer.
    pub(crate) fn counters(&self) -> Result<Counters> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let status = self.cluster.status_of(ID);
            if let Some(counters) = status.counters {
                return Ok(counters);
            }
            if status.pid.is_none() {
                bail!("the replica ended:\n{}", self.process()?.log_tail());
            }
            interrupt::check()?;
            ensure!(Instant::now() < deadline, "the replica does not answer");
            thread::sleep(STATUS_POLL);
        }
    }

    /// Returns the processes of all replicas and of the mount.
    pub(crate) fn pids(&self) -> Vec<u32> {
        let mount = self.mount.as_ref().and_then(|mount| mount.process().pid());
        self.cluster.pids().into_iter().chain(mount).collect()
    }

    pub(crate) fn pid(&self) -> Result<u32> {
        self.process()?.pid().context("the replica has ended")
    }

    /// Makes the replica take a checkpoint and waits until it is idle. The last sequence number is
    /// then that of a checkpoint.
    pub(crate) fn settle(&self, client: &Client) -> Result<()> {
        let next = next_checkpoint(self.counters()?.last_executed);
        self.advance(client, next)?;
        let deadline = Instant::now() + TIMEOUT;
        while self.counters()?.last_stable < next {
            interrupt::check()?;
            ensure!(Instant::now() < deadline, "the checkpoint at {next} does not become stable");
            // Polled rarely, because the answers count as written bytes too.
            thread::sleep(STATUS_POLL);
        }
        self.wait_until_quiet()
    }

    /// Orders null operations until `seq` is executed.
    pub(super) fn advance(&self, client: &Client, seq: u64) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            interrupt::check()?;
            let executed = self.counters()?.last_executed;
            if executed >= seq {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "the replica stays at {executed}");
            // A single replica orders each of these sequential operations in its own batch.
            (executed..seq).try_for_each(|_| client.null())?;
        }
    }

    /// Waits until the replica stops writing. It does not report that, so its I/O counters are
    /// polled.
    pub(super) fn wait_until_quiet(&self) -> Result<()> {
        let deadline = Instant::now() + TIMEOUT;
        let dirtied = || procstat::dirtied(self.pid()?);
        let (mut before, mut since) = (dirtied()?, Instant::now());
        while since.elapsed() < QUIET {
            interrupt::check()?;
            ensure!(Instant::now() < deadline, "the replica does not stop writing");
            thread::sleep(POLL);
            let now = dirtied()?;
            if now != before {
                (before, since) = (now, Instant::now());
            }
        }
        Ok(())
    }
}

/// Returns the sequence number of the first checkpoint after `seq`.
pub(super) fn next_checkpoint(seq: u64) -> u64 {
    (seq / CHECKPOINT_INTERVAL_SEQS + 1) * CHECKPOINT_INTERVAL_SEQS
}
