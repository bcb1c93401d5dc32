//! The testbed with a cluster and a server of sshfs.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bftfs_dev::testbed::{HostReport, MOUNTS_HOST, REPLICA_HOSTS, Testbed};

use super::Options;
use crate::deployment::{Deployment, Mount};
use crate::peers::{Peer, PeerMount, Peers};
use crate::target::Backing as _;

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Column {
    /// The default mount.
    Bftfs,
    /// One with `-o write_behind`.
    Behind,
    Sshfs,
    /// No file system: the same bytes over TCP.
    Tcp,
}

impl Column {
    /// The mounts of bftfs.
    pub(super) const OWN: [Self; 2] = [Self::Bftfs, Self::Behind];

    /// Returns the name in tables and JSON; for bftfs also that of the client.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Bftfs => "bftfs",
            Self::Behind => "write-behind",
            Self::Sshfs => "sshfs",
            Self::Tcp => "tcp",
        }
    }
}

/// All that runs. Dropping it stops that, in the order of the fields.
#[derive(Debug)]
pub(super) struct Site {
    sshfs: PeerMount,
    /// Mounted only while its column is measured.
    deployment: Deployment,
    testbed: Testbed,
    delay: Duration,
    /// The directory that sshfs shows.
    exported: PathBuf,
    /// The hosts of the replicas.
    pub servers: Vec<HostReport>,
    /// The host of the mounts.
    pub client: HostReport,
    /// The description of sshfs.
    pub peer: String,
}

impl Site {
    /// Starts everything in `dir`. This process enters the namespaces of [`Peers`].
    ///
    /// # Errors
    /// If the user is not root, or something cannot be installed or started.
    pub(super) fn start(options: &Options, dir: &Path) -> Result<Self> {
        let peers = Peers::prepare(&[Peer::Sshfs], dir);
        eprintln!("setting up the testbed");
        let testbed = options.testbed(dir)?;
        let servers = (0..REPLICA_HOSTS).map(|id| testbed.host(&format!("replica-{id}")));
        let servers = servers.collect::<Result<Vec<_>>>()?;
        let client = testbed.host(MOUNTS_HOST)?;
        let deployment = options.deploy(Some(&testbed), Column::OWN.map(Column::name), None)?;
        let parent = dir.join("sshfs");
        let exported = parent.join("data");
        fs::create_dir_all(&exported)?;
        let (sshfs, peer) =
            peers.mount_sshfs_on([&servers[0], &client], &parent, &exported).context("sshfs")?;
        let delay = options.delay;
        Ok(Self { sshfs, deployment, testbed, delay, exported, servers, client, peer })
    }

    /// Mounts `column` afresh, and returns the mount point.
    pub(super) fn remount(&mut self, column: Column) -> Result<PathBuf> {
        self.unmount()?;
        match column {
            Column::Bftfs => self.deployment.mount(Mount::by(column.name())),
            Column::Behind => {
                let arguments = &["-owrite_behind"];
                self.deployment.mount(Mount { arguments, ..Mount::by(column.name()) })
            }
            Column::Sshfs => self.sshfs.remount().map(|()| self.sshfs.point().to_owned()),
            Column::Tcp => bail!("tcp cannot be mounted"),
        }
    }

    /// Unmounts bftfs, if it is mounted.
    pub(super) fn unmount(&mut self) -> Result<()> {
        self.deployment.unmount()
    }

    /// Returns a directory that shows what the servers of `column` have, without a client's cache.
    pub(super) fn stored(&mut self, column: Column) -> Result<PathBuf> {
        let point = self.remount(column)?;
        Ok(if column == Column::Sshfs { self.exported.clone() } else { point })
    }

    /// Returns the operations of the mount of bftfs so far, if there is one.
    pub(super) fn operations(&self) -> Result<Option<u64>> {
        let is_mounted = !self.deployment.mounts().is_empty();
        is_mounted.then(|| self.deployment.operations()).transpose()
    }

    /// Does `work` while the links have no delay.
    pub(super) fn without_delay(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<()> {
        self.set_delay(Duration::ZERO)?;
        work(self)?;
        self.unmount()?;
        self.set_delay(self.delay)
    }

    fn set_delay(&self, delay: Duration) -> Result<()> {
        let mut hosts = self.servers.iter().chain([&self.client]);
        hosts.try_for_each(|host| self.testbed.change_link(&host.name, |link| link.delay = delay))
    }

    /// Makes the link of the mounts' host lose `permille` of a thousand packets.
    pub(super) fn set_loss(&self, permille: u16) -> Result<()> {
        self.testbed.set_loss(MOUNTS_HOST, permille)
    }
}
