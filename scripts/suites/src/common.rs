//! What the suites have in common: options, a cluster with mounts, and the error of a missing tool.

use std::fmt;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use bftfs_dev::harness::output;
use bftfs_dev::{DevCluster, MountGuard, MountMode, MountRequest, UpOptions};
use clap::Args;
use serde::Serialize;
use tempfile::TempDir;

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
        Testbed::new(&self.dir)
    }

    pub(crate) fn write(&self, report: &impl Serialize) -> Result<()> {
        output::write_json(self.json.as_deref(), report)
    }
}

/// A cluster, and a directory for the files of a suite.
#[derive(Debug)]
pub(crate) struct Testbed {
    // Stopped before its directory is removed.
    pub(crate) cluster: DevCluster,
    pub(crate) dir: TempDir,
}

impl Testbed {
    /// Starts four replicas in a new directory below `parent`, which every user may enter.
    pub(crate) fn new(parent: &Path) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("bftfs-bench-").tempdir_in(parent);
        let dir = dir.with_context(|| format!("--dir {}", parent.display()))?;
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755))?;
        let cluster = DevCluster::up(&UpOptions::new(&dir.path().join("cluster")))?;
        Ok(Self { cluster, dir })
    }

    /// Creates a local directory.
    pub(crate) fn directory(&self, name: &str) -> Result<PathBuf> {
        let path = self.dir.path().join(name);
        fs::create_dir(&path).with_context(|| format!("cannot make {}", path.display()))?;
        Ok(path)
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
        let mut options = MountRequest::new(&self.directory(name)?, mode);
        let words = format!("allow_other,suid,dev,subtype={subtype}");
        options.extra = vec!["-o".to_owned(), words];
        self.cluster.mount(&options)
    }
}
