//! Replicas of other versions in a development cluster.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::binaries::command;
use crate::cluster::DevCluster;

/// The link in a replica's directory to the folder with its programs, if it has its own.
const PROGRAMS: &str = "programs";

impl DevCluster {
    /// Has replica `id` run the `bftfs-node` of this folder from its next start on, or that of this
    /// build.
    ///
    /// # Errors
    /// If the folder has none, or the link to it cannot be changed.
    pub fn install(&self, id: u32, folder: Option<&Path>) -> Result<()> {
        let link = self.replica_dir(id).join(PROGRAMS);
        if link.is_symlink() {
            fs::remove_file(&link).with_context(|| format!("cannot remove {}", link.display()))?;
        }
        let Some(folder) = folder else { return Ok(()) };
        let folder = folder.canonicalize().with_context(|| folder.display().to_string())?;
        ensure!(folder.join("bftfs-node").is_file(), "{} has no bftfs-node", folder.display());
        symlink(&folder, &link).with_context(|| format!("cannot create {}", link.display()))
    }

    /// The command that runs a program on replica `id`, before its arguments.
    pub(crate) fn program(&self, id: u32, name: &str, pin: Option<&str>) -> Result<Command> {
        let own: PathBuf = self.replica_dir(id).join(PROGRAMS).join(name);
        if own.is_file() { Ok(Command::new(own)) } else { command(name, pin) }
    }
}
