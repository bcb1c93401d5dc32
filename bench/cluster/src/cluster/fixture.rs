//! What tests and benchmarks need of a cluster: directories, clients and counters.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::DevCluster;
use crate::binaries::command;
use crate::mount::{self, MountMode, MountRequest};
use crate::status::Counters;

impl DevCluster {
    /// A path beside the cluster's directory.
    #[must_use]
    pub fn beside(&self, name: &str) -> PathBuf {
        self.dir.with_file_name(name)
    }

    /// Makes an empty directory beside the cluster's.
    ///
    /// # Errors
    /// If it exists, or cannot be made.
    pub fn directory(&self, name: &str) -> Result<PathBuf> {
        let path = self.beside(name);
        fs::create_dir(&path).with_context(|| format!("cannot make {}", path.display()))?;
        Ok(path)
    }

    /// A request to mount on a directory beside the cluster's, which is made if it is missing.
    ///
    /// # Errors
    /// If it cannot be made.
    pub fn mount_request(&self, name: &str, mode: MountMode) -> Result<MountRequest> {
        let point = self.beside(name);
        if !point.exists() {
            self.directory(name)?;
        }
        Ok(MountRequest::new(&point, mode))
    }

    /// The client that mounts unless another is named.
    #[must_use]
    pub fn first_client(&self) -> &str {
        &self.settings.client
    }

    /// What a client connects with: the cluster file, its certificate and its key.
    #[must_use]
    pub fn client_files(&self, client: &str) -> [PathBuf; 3] {
        let [certificate, key] = mount::client_keys(&self.dir, client);
        [self.cluster_file(), certificate, key]
    }

    /// `bftfs-node admin` with the key of a client. The administrator's name is `admin`.
    ///
    /// # Errors
    /// If the program is not there.
    pub fn admin_as(&self, client: &str) -> Result<Command> {
        let [cluster, certificate, key] = self.client_files(client);
        let mut admin = command("bftfs-node", None)?;
        admin.args(["admin", "--cluster"]).arg(cluster);
        admin.arg("--cert").arg(certificate).arg("--key").arg(key);
        Ok(admin)
    }

    /// The data directory of replica `id`.
    #[must_use]
    pub fn data_dir(&self, id: u32) -> PathBuf {
        self.replica_dir(id).join("data")
    }

    /// Gives `bftfs-node run` of replica `id` these further options, from its next start on.
    pub fn set_options(&self, id: u32, options: &[&str]) -> Result<()> {
        Ok(fs::write(self.replica_dir(id).join("options"), options.join("\n"))?)
    }

    /// Those options, one on each line.
    pub(super) fn options(&self, id: u32) -> String {
        fs::read_to_string(self.replica_dir(id).join("options")).unwrap_or_default()
    }

    /// The command that adds a backup to the directory `to`, beside replica `id`.
    pub fn backup_command(&self, id: u32, to: &Path) -> Result<Command> {
        let mut backup = self.program(id, "bftfs-node", None)?;
        backup.args(["backup", "--cluster"]).arg(self.cluster_file());
        backup.arg("--data").arg(self.data_dir(id)).arg("--to").arg(to);
        Ok(backup)
    }

    /// The counters of replica `id`.
    ///
    /// # Errors
    /// If it does not answer.
    pub fn counters(&self, id: u32) -> Result<Counters> {
        self.status_of(id).counters.with_context(|| format!("replica {id} does not answer"))
    }

    /// The counters of the replicas that answer.
    pub fn all_counters(&self) -> impl Iterator<Item = Counters> {
        self.status().into_iter().filter_map(|replica| replica.counters)
    }

    /// The counters of the replica in the highest view.
    ///
    /// # Errors
    /// If none answers.
    pub fn latest(&self) -> Result<Counters> {
        self.all_counters().max_by_key(|counters| counters.view).context("no replica answers")
    }

    /// The protocol messages that the replicas which answer have sent.
    #[must_use]
    pub fn messages_sent(&self) -> u64 {
        self.all_counters().map(|counters| counters.messages_sent).sum()
    }
}
