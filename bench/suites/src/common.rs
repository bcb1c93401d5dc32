//! What the suites have in common: a cluster with mounts, and the error of a missing tool.

use std::fmt;

use anyhow::Result;
use bftfs_dev::harness::output::RunPaths;
use bftfs_dev::{DevCluster, MountGuard, MountMode};

/// A missing requirement that cannot be installed, so that a suite cannot run at all.
#[derive(Debug)]
pub struct Unavailable(pub(crate) String);

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Unavailable {}

/// Four replicas in a temporary directory, which also has the files of a suite.
#[derive(Debug)]
pub(crate) struct Testbed {
    pub(crate) cluster: DevCluster,
}

impl Testbed {
    /// Starts a cluster, after checking that the report can be written.
    pub(crate) fn start(paths: &RunPaths) -> Result<Self> {
        paths.check()?;
        Ok(Self { cluster: DevCluster::temporary(&paths.dir, |defaults| defaults)? })
    }

    /// Mounts the cluster on a new directory with the options of a local disk: for all users, with
    /// devices and set-user-ID programs.
    pub(crate) fn mount(&self, name: &str, mode: MountMode) -> Result<MountGuard> {
        self.mount_as(name, mode, "bftfs")
    }

    /// Mounts with this subtype, by which mount(8) finds the helper program.
    pub(crate) fn mount_as(
        &self,
        name: &str,
        mode: MountMode,
        subtype: &str,
    ) -> Result<MountGuard> {
        self.mount_with(name, mode, &["-o", &format!("subtype={subtype}")])
    }

    /// Mounts with these further arguments.
    pub(crate) fn mount_with(
        &self,
        name: &str,
        mode: MountMode,
        arguments: &[&str],
    ) -> Result<MountGuard> {
        let mut options = self.cluster.mount_request(name, mode)?;
        let all = ["-o", "allow_other,suid,dev"].iter().chain(arguments);
        options.extra = all.map(|&word| word.to_owned()).collect();
        self.cluster.mount(&options)
    }
}
