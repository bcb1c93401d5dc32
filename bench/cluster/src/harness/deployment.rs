//! The cluster and the mounts that a benchmark or a suite sets up for itself.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;

use super::free_space::FreeSpace;
use super::wait::Wait;
use super::{interrupt, program};
use crate::testbed::{MOUNTS_HOST, Testbed, in_network};
use crate::{Counters, DevCluster, MountGuard, MountMode, MountRequest, UpOptions};

/// The UDP port of the next cluster on a testbed, where all ports are free.
static TESTBED_PORT: AtomicU16 = AtomicU16::new(4800);

/// How to mount a [`Deployment`].
#[derive(Clone, Copy, Debug)]
pub struct Mount<'a> {
    /// The name of the mount point, which lies beside the cluster's directory.
    pub name: &'a str,
    /// The client to be; the cluster's first if `None`.
    pub client: Option<&'a str>,
    /// How reads are carried out.
    pub mode: MountMode,
    /// Further arguments of `bftfs-mount`.
    pub arguments: &'a [&'a str],
    /// On a testbed, the replica whose host the mount shares; that of all mounts if `None`.
    pub beside: Option<u32>,
}

impl<'a> Mount<'a> {
    /// A default mount of the cluster's first client.
    #[must_use]
    pub const fn on(name: &'a str) -> Self {
        Self { name, client: None, mode: MountMode::Relatime, arguments: &[], beside: None }
    }

    /// A default mount of this client, and named after it. Mounts that share a client also receive
    /// some of each other's replies.
    #[must_use]
    pub const fn by(client: &'a str) -> Self {
        Self { client: Some(client), ..Self::on(client) }
    }
}

/// A cluster in a temporary directory, which every user may enter, and its mounts. Dropping it
/// unmounts, stops and removes everything.
#[derive(Debug)]
pub struct Deployment {
    // In the order in which they must be dropped.
    mounts: Vec<MountGuard>,
    /// The replicas.
    pub cluster: Arc<DevCluster>,
    top: Arc<TempDir>,
    /// The folder with the programs of another release.
    programs: Option<PathBuf>,
    /// On a testbed, the first process of the mounts' host.
    host: Option<u32>,
}

impl Deployment {
    /// Starts a cluster below `parent`, without a mount. `choose` is given the default options.
    /// Their `programs` are also those of the mounts.
    ///
    /// # Errors
    /// If the directory cannot be made, a program is missing, or a replica does not start.
    pub fn start(parent: &Path, choose: impl FnOnce(UpOptions) -> UpOptions) -> Result<Self> {
        Self::start_on(None, parent, choose)
    }

    /// As [`start`](Self::start), on the hosts of `testbed` if there is one.
    pub fn start_on(
        testbed: Option<&Testbed>,
        parent: &Path,
        choose: impl FnOnce(UpOptions) -> UpOptions,
    ) -> Result<Self> {
        let top = tempfile::Builder::new().prefix("bftfs-bench-").tempdir_in(parent);
        let top =
            top.with_context(|| format!("cannot make a directory in {}", parent.display()))?;
        fs::set_permissions(top.path(), fs::Permissions::from_mode(0o755))?;
        let mut options = choose(UpOptions::new(&top.path().join("cluster")));
        if let Some(folder) = &options.programs {
            for name in ["bftfs-node", "bftfs-mount", "bftfs-certs"] {
                ensure!(folder.join(name).is_file(), "{} has no {name}", folder.display());
            }
        }
        let (cluster, host) = match testbed {
            Some(testbed) => {
                options.port = TESTBED_PORT.fetch_add(1, Ordering::Relaxed);
                (DevCluster::up_on(&options, testbed)?, Some(testbed.host(MOUNTS_HOST)?.pid))
            }
            None => (DevCluster::up(&options)?, None),
        };
        let (cluster, top) = (Arc::new(cluster), Arc::new(top));
        Ok(Self { mounts: Vec::new(), cluster, top, programs: options.programs, host })
    }

    /// The same cluster, for other mounts. It ends when the last that shares it is dropped.
    #[must_use]
    pub fn share(&self) -> Self {
        let (cluster, top) = (Arc::clone(&self.cluster), Arc::clone(&self.top));
        Self { mounts: Vec::new(), cluster, top, programs: self.programs.clone(), host: self.host }
    }

    /// Adds a mount, and returns its mount point.
    pub fn mount(&mut self, mount: Mount<'_>) -> Result<PathBuf> {
        let guard = self.mount_apart(mount)?;
        Ok(self.mounts.push_mut(guard).point().to_owned())
    }

    /// Makes a mount that belongs to the caller. The other methods leave it out.
    pub fn mount_apart(&self, mount: Mount<'_>) -> Result<MountGuard> {
        interrupt::check()?;
        self.cluster.mount(&MountRequest {
            client: mount.client.map(str::to_owned),
            programs: self.programs.clone(),
            beside: mount.beside,
            extra: mount.arguments.iter().map(|&word| word.to_owned()).collect(),
            ..self.cluster.mount_request(mount.name, mount.mode)?
        })
    }

    /// Ends all mounts.
    pub fn unmount(&mut self) -> Result<()> {
        self.mounts.drain(..).try_for_each(MountGuard::unmount)
    }

    /// Replaces all mounts by a new one, whose caches are empty. Returns its mount point.
    pub fn remount(&mut self, mount: Mount<'_>) -> Result<PathBuf> {
        self.unmount()?;
        self.mount(mount)
    }

    /// The mounts, in the order in which they were made.
    #[must_use]
    pub fn mounts(&self) -> &[MountGuard] {
        &self.mounts
    }

    /// The mount point of the first mount, which must exist.
    #[must_use]
    pub fn point(&self) -> &Path {
        self.mounts[0].point()
    }

    /// Waits until the replicas have all that the mounts have acknowledged, in any file.
    pub fn sync(&self) -> Result<()> {
        self.mounts.iter().map(MountGuard::point).try_for_each(|point| {
            let synced = File::open(point).and_then(|root| root.sync_all());
            synced.with_context(|| format!("cannot sync {}", point.display()))
        })
    }

    /// The processes that are running: first the replicas, then the mounts.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        let mounts = self.mounts.iter().filter_map(|mount| mount.process().pid());
        self.cluster.pids().into_iter().chain(mounts).collect()
    }

    /// The process of replica `id`, which has to be running.
    pub fn pid(&self, id: u32) -> Result<u32> {
        self.cluster.replica(id)?.pid().with_context(|| format!("replica {id} has ended"))
    }

    /// The operations that the replicas have executed for all mounts.
    pub fn operations(&self) -> Result<u64> {
        let of = |it: &MountGuard| it.counters()?.operations().context("a mount counts nothing");
        self.mounts.iter().map(of).sum()
    }

    /// The free space on its disk.
    #[must_use]
    pub fn space(&self) -> FreeSpace {
        FreeSpace::of(self.top.path())
    }

    /// Runs `bftfs-node admin` as the administrator, on the mounts' host.
    pub fn admin(&self, arguments: &[&str]) -> Result<()> {
        let mut admin = self.cluster.admin_as("admin")?;
        admin.args(arguments);
        program::run(&mut in_network(self.host, admin)).map(drop)
    }

    /// Restarts each replica with these further options of `bftfs-node run`.
    pub fn restart_with(&self, options: &[&str]) -> Result<()> {
        (0..self.cluster.replicas()).try_for_each(|id| {
            self.cluster.set_options(id, options)?;
            self.cluster.restart(id)
        })
    }

    /// The last sequence number that any replica has executed.
    pub fn executed(&self) -> Result<u64> {
        let executed = self.cluster.all_counters().map(|counters| counters.last_executed);
        executed.max().context("no replica answers")
    }

    /// Waits until replica `id` has executed up to `seq` and its view is active.
    pub fn wait_for(&self, id: u32, seq: u64) -> Result<Counters> {
        Wait::SHORT.find(&format!("replica {id} does not reach {seq}"), || {
            let counters = self.cluster.status_of(id).counters;
            Ok(counters.filter(|it| it.active && it.last_executed >= seq))
        })
    }

    /// Waits until every replica has executed what any had executed at the time of the call.
    pub fn catch_up(&self) -> Result<()> {
        let seq = self.executed()?;
        (0..self.cluster.replicas()).try_for_each(|id| self.wait_for(id, seq).map(drop))
    }
}
