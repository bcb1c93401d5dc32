//! What an operator does with a replica.

use std::path::Path;
use std::thread;

use anyhow::{Context as _, Result, ensure};
use bftfs_ops::OperatorCommand;
use serde_json::Value;

use super::{Life, eventually};

impl Life<'_> {
    pub(super) fn start(&self, host: &str) -> Result<()> {
        let cold = self.cold_option(host);
        let start = format!("nohup bftfs-node run {cold} >>/var/log/bftfs.log 2>&1 &");
        self.hosts.run(host, &start).map(drop)
    }

    pub(super) fn restart(&self, host: &str) -> Result<()> {
        self.hosts.stop(host)?;
        self.start(host)?;
        self.wait_until_ready(host)
    }

    /// Waits for what `docs/upgrading.md` asks before the next replica's turn.
    pub(super) fn wait_until_ready(&self, host: &str) -> Result<()> {
        let program = self.hosts.run(host, "bftfs-node --version")?;
        let version = program.split_whitespace().nth(1).context("no version")?;
        eventually(|| {
            let said = self.hosts.run(host, "bftfs-node status")?;
            let is_ready = !said.contains("NOT READY") && !said.contains("DOWN");
            ensure!(is_ready && said.contains(version), "{host}: {said}");
            Ok(())
        })
    }

    /// Kills the replica, and leaves it an empty disk.
    pub(super) fn destroy_disk(&self, host: &str) -> Result<()> {
        self.hosts.run(host, &format!("kill -KILL {}", self.status(host)?["pid"]))?;
        self.hosts.ends(host)?;
        self.hosts.run(host, "rm -r /var/lib/bftfs; mkdir -p /var/lib/bftfs/lost+found").map(drop)
    }

    pub(super) fn status(&self, host: &str) -> Result<Value> {
        self.ask(host, OperatorCommand::Status)
    }

    pub(super) fn ask(&self, host: &str, command: OperatorCommand) -> Result<Value> {
        let pid = self.hosts.testbed.host(host)?.pid;
        let socket = format!("/proc/{pid}/root/var/lib/bftfs/status.sock");
        Ok(serde_json::from_str(&bftfs_ops::ask(Path::new(&socket), command)?)?)
    }

    /// Acts on the hosts of all replicas at once.
    pub(super) fn on_each_replica(&self, act: impl Fn(&str) -> Result<()> + Sync) -> Result<()> {
        thread::scope(|scope| {
            let act = &act;
            let all = self.replicas.map(|host| scope.spawn(move || act(host).context(host)));
            all.into_iter().try_for_each(|one| one.join().expect("it does not panic"))
        })
    }
}
