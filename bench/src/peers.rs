//! Other file systems for comparison, set up on the loopback interface.
//!
//! Their servers run in network and mount namespaces, which this process enters. So they cannot be
//! reached from outside, and nothing of them remains when it ends.

use std::path::{Path, PathBuf};
use std::rc::Rc;

use anyhow::{Context as _, Result};
use bftfs_dev::testbed::HostReport;

use crate::guarantees::Guarantees;
use crate::nfs::Writes;

mod daemon;
mod gluster;
mod mount;
mod nfs;
mod packages;
mod sandbox;
mod sshfs;

use daemon::{Daemon, subdirectory};
pub(crate) use mount::PeerMount;

/// Another file system that needs servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Peer {
    Nfs(Writes),
    /// With this number of bricks.
    Gluster(usize),
    Sshfs,
}

/// The column that corresponds to the lecture's NFS-std.
pub(crate) const NFS_STD: &str = "nfs-sync";

impl Peer {
    /// All of them.
    pub(crate) const ALL: [Self; 5] = [
        Self::Nfs(Writes::Sync),
        Self::Nfs(Writes::Async),
        Self::Gluster(3),
        Self::Gluster(1),
        Self::Sshfs,
    ];

    /// Returns the column's name.
    pub(crate) fn name(self) -> String {
        match self {
            Self::Nfs(Writes::Sync) => NFS_STD.to_owned(),
            Self::Nfs(Writes::Async) => "nfs-async".to_owned(),
            Self::Gluster(replicas) => format!("gluster{replicas}"),
            Self::Sshfs => "sshfs".to_owned(),
        }
    }

    /// Returns the Debian packages, first the one whose version is reported.
    fn packages(self) -> &'static [&'static str] {
        match self {
            Self::Nfs(_) => &["nfs-ganesha", "nfs-ganesha-vfs", "rpcbind", "iproute2"],
            Self::Gluster(_) => &["glusterfs-server", "glusterfs-client", "iproute2"],
            Self::Sshfs => &["sshfs", "openssh-server", "openssh-client", "iproute2"],
        }
    }

    /// Returns what may be lost and what may be stale, with the settings used here.
    pub(crate) fn guarantees(self) -> Guarantees {
        match self {
            Self::Nfs(Writes::Sync) => Guarantees::new(
                "contents on the server's disk (FILE_SYNC), names in its memory",
                "the same",
                nfs::stale(),
            ),
            Self::Nfs(Writes::Async) => Guarantees::new(
                "in the server's memory; after close(2) contents on its disk (COMMIT)",
                "contents on the server's disk (COMMIT)",
                nfs::stale(),
            ),
            Self::Gluster(replicas) => Guarantees::new(
                &match replicas {
                    1 => "in the brick's memory, up to 1 MiB of writes in the mount's".to_owned(),
                    _ => format!("in the memory of {replicas} bricks, up to 1 MiB in the mount's"),
                },
                &match replicas {
                    1 => "on the brick's disk".to_owned(),
                    _ => format!("on the disks of {replicas} bricks"),
                },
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
            Self::Nfs(writes) => {
                let writes = match writes {
                    Writes::Sync => "FILE_SYNC writes",
                    Writes::Async => "UNSTABLE writes and COMMIT at close and fsync",
                };
                format!("nfs-ganesha {version} over ext4, NFSv3 with {writes}, {}", nfs::client())
            }
            Self::Gluster(1) => format!("GlusterFS {version}, one brick on ext4"),
            Self::Gluster(replicas) => {
                format!("GlusterFS {version}, replica {replicas}, bricks on ext4")
            }
            Self::Sshfs => format!("sshfs {version}, OpenSSH's SFTP server over ext4"),
        }
    }
}

/// The running servers.
#[derive(Debug)]
pub(crate) struct Peers {
    dir: PathBuf,
    /// The description of each peer, or why it is not available.
    installed: Vec<(Peer, Result<String, String>)>,
    nfs: Option<Vec<Rc<Daemon>>>,
    gluster: Option<Rc<Daemon>>,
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
        Self { dir: dir.to_owned(), installed, nfs: None, gluster: None }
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
    pub(crate) fn mount(&mut self, peer: Peer, parent: &Path) -> Result<(PeerMount, String)> {
        let version = self.version(peer)?;
        let mount = match peer {
            Peer::Nfs(writes) => nfs::mount(self, parent, writes),
            Peer::Gluster(replicas) => gluster::mount(self, parent, replicas),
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

    fn version(&self, peer: Peer) -> Result<String> {
        let known = self.installed.iter().find(|(other, _)| *other == peer);
        let (_, version) = known.context("it was not prepared")?;
        version.clone().map_err(anyhow::Error::msg)
    }
}

fn error_to_string(result: Result<String>) -> Result<String, String> {
    result.map_err(|error| format!("{error:#}"))
}
