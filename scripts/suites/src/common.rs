//! What the suites have in common: options, a cluster with mounts, and the error of a missing tool.

use std::fmt;
use std::path::PathBuf;

use anyhow::Result;
use bftfs_dev::harness::output;
use bftfs_dev::{DevCluster, MountGuard, MountMode};
use clap::Args;
use serde::Serialize;

/// A missing requirement that cannot be installed, so that a suite cannot run at all.
#[derive(Debug)]
pub struct Unavailable(pub(crate) String);

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Unavailable {}

/// Options of every suite.
#[derive(Debug, Args)]
pub(crate) struct CommonOptions {
    /// Data directory of the cluster, on a disk
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    pub(crate) dir: PathBuf,
    /// Write the report as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

impl CommonOptions {
    /// Starts a cluster, after checking that the report can be written.
    pub(crate) fn testbed(&self) -> Result<Testbed> {
        self.json.as_deref().map_or(Ok(()), output::check_writable)?;
        Ok(Testbed { cluster: DevCluster::temporary(&self.dir, |defaults| defaults)? })
    }

    pub(crate) fn write(&self, report: &impl Serialize) -> Result<()> {
        output::write_json(self.json.as_deref(), report)
    }
}

/// Four replicas in a temporary directory, which also has the files of a suite.
#[derive(Debug)]
pub(crate) struct Testbed {
    pub(crate) cluster: DevCluster,
}

impl Testbed {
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
        let mut options = self.cluster.mount_request(name, mode)?;
        let words = format!("allow_other,suid,dev,subtype={subtype}");
        options.extra = vec!["-o".to_owned(), words];
        self.cluster.mount(&options)
    }
}
