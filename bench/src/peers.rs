//! Other file systems for comparison, set up on the loopback interface.
//!
//! Their servers run in network and mount namespaces, which this process enters. So they cannot be
//! reached from outside, and nothing of them remains when it ends.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use bftfs_dev::testbed::HostReport;

use crate::guarantees::Guarantees;

mod daemon;
mod gluster;
mod mount;
mod nfs;
mod packages;
mod sandbox;
mod sshfs;

use daemon::subdirectory;
use gluster::Transport;
pub(crate) use gluster::{BRICKS, Volume};
pub(crate) use mount::PeerMount;

/// Another file system that needs servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Peer {
    Nfs,
    Gluster,
    Sshfs,
}

/// The column that corresponds to the lecture's NFS-std.
pub(crate) const NFS_STD: &str = Peer::Nfs.name();

impl Peer {
    /// All of them.
    pub(crate) const ALL: [Self; 3] = [Self::Nfs, Self::Gluster, Self::Sshfs];

    /// Returns the column's name.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Nfs => "nfs-sync",
            Self::Gluster => "gluster3",
            Self::Sshfs => "sshfs",
        }
    }

    /// Returns the Debian packages, first the one whose version is reported.
    fn packages(self) -> &'static [&'static str] {
        match self {
            Self::Nfs => &["nfs-ganesha", "nfs-ganesha-vfs", "rpcbind", "iproute2"],
            Self::Gluster => &["glusterfs-server", "glusterfs-client", "iproute2", "openssl"],
            Self::Sshfs => &["sshfs", "openssh-server", "openssh-client", "iproute2"],
        }
    }

    /// Returns what may be lost and what may be stale, with the settings used here.
    pub(crate) fn guarantees(self) -> Guarantees {
        match self {
            Self::Nfs => Guarantees::new(
                "contents on the server's disk (FILE_SYNC), names in its memory",
                "the same",
                nfs::stale(),
            ),
            Self::Gluster => Guarantees::new(
                &format!("in the memory of {BRICKS} bricks, up to 1 MiB in the mount's"),
                &format!("on the disks of {BRICKS} bricks"),
                "names, attributes and contents, 1 s",
            ),
            Self::Sshfs => Guarantees::new(
                "in the server's memory, writes after close(2)",
                "on the server's disk",
                "names and attributes, 20 s; contents until opened again",
            ),
        }
    }

    /// Describes the peer for the report.
    fn describe(self, version: &str) -> String {
        match self {
            Self::Nfs => {
                let client = nfs::client();
                format!("nfs-ganesha {version} over ext4, NFSv3 with FILE_SYNC writes, {client}")
            }
            Self::Gluster => format!("GlusterFS {version}, replica {BRICKS}, bricks on ext4"),
            Self::Sshfs => format!("sshfs {version}, OpenSSH's SFTP server over ext4"),
        }
    }
}

/// The peers that were installed.
#[derive(Debug)]
pub(crate) struct Peers {
    dir: PathBuf,
    /// The description of each peer, or why it is not available.
    installed: Vec<(Peer, Result<String, String>)>,
}

impl Peers {
    /// Installs the packages of the `wanted` peers and enters the namespaces, with state in `dir`.
    /// A peer that is not available causes an error only when it is mounted.
    pub(crate) fn prepare(wanted: &[Peer], dir: &Path) -> Self {
        // Installed before entering the namespaces, which have no external network.
        let mut installed: Vec<_> = wanted
            .iter()
            .map(|peer| (*peer, error_to_string(packages::ensure_installed(peer.packages()))))
            .collect();
        if installed.iter().any(|(_, version)| version.is_ok())
            && let Err(error) = subdirectory(dir, "state").and_then(|dir| sandbox::enter(&dir))
        {
            for (_, version) in &mut installed {
                *version = version.clone().and_then(|_| Err(format!("{error:#}")));
            }
        }
        Self { dir: dir.to_owned(), installed }
    }

    /// Sets the MTU of the loopback interface in the namespaces, never that of the machine.
    pub(crate) fn set_mtu(&self, bytes: u16) -> Result<()> {
        match self.installed.first() {
            // It has a version only if the namespaces were entered.
            Some((peer, _)) => drop(self.version(*peer)?),
            None => sandbox::enter(&subdirectory(&self.dir, "state")?)?,
        }
        daemon::run("ip", &["link", "set", "lo", "mtu", &bytes.to_string()]).map(drop)
    }

    /// Mounts a peer that was prepared. Returns the mount and a description.
    ///
    /// # Errors
    /// If it is not available or does not start.
    pub(crate) fn mount(&self, peer: Peer, parent: &Path) -> Result<(PeerMount, String)> {
        let version = self.version(peer)?;
        let mount = match peer {
            Peer::Nfs => nfs::mount(parent),
            Peer::Gluster => Volume::start(parent, None, Transport::Plain).map(|it| it.mount),
            Peer::Sshfs => sshfs::mount(parent, &subdirectory(parent, "data")?, None),
        }?;
        Ok((mount, peer.describe(&version)))
    }

    /// Mounts the directory `data` with sshfs, which was prepared. `hosts` are those of the server
    /// and of the client on a testbed. Returns the mount and a description.
    ///
    /// # Errors
    /// If it is not available or does not start.
    pub(crate) fn mount_sshfs_on(
        &self,
        hosts: [&HostReport; 2],
        parent: &Path,
        data: &Path,
    ) -> Result<(PeerMount, String)> {
        let version = self.version(Peer::Sshfs)?;
        Ok((sshfs::mount(parent, data, Some(hosts))?, Peer::Sshfs.describe(&version)))
    }

    /// Mounts GlusterFS, which was prepared, with TLS. `hosts` are those of the bricks and of the
    /// client, if they run on a testbed. Returns the volume and a description.
    ///
    /// # Errors
    /// If it is not available or does not start.
    pub(crate) fn mount_gluster_with_tls(
        &self,
        hosts: Option<[&HostReport; 2]>,
        parent: &Path,
    ) -> Result<(Volume, String)> {
        let description = Peer::Gluster.describe(&self.version(Peer::Gluster)?) + ", with TLS";
        Ok((Volume::start(parent, hosts, Transport::Tls)?, description))
    }

    fn version(&self, peer: Peer) -> Result<String> {
        let known = self.installed.iter().find(|(other, _)| *other == peer);
        let (_, version) = known.context("it was not prepared")?;
        version.clone().map_err(anyhow::Error::msg)
    }
}

fn error_to_string(result: Result<String>) -> Result<String, String> {
    result.map_err(|error| format!("{error:#}"))
}
