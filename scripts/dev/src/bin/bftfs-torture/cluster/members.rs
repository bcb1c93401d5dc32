//! Changes the members with the commands of `docs/operations.md`, and checks that all follow.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{query, wait_until};
use bftfs_net::ClusterFile;
use bftfs_net::cluster_file::ReplicaMember;
use bftfs_net::identity::Certificate;
use serde_json::Value;

use super::{Cluster, PATIENCE};
use crate::history::MOUNTS;
use crate::plan::{Change, Trouble};

impl Cluster {
    /// Makes a change, and waits until the changed replica votes. A former member is left running.
    pub(crate) fn change(&self, change: Change, trouble: Option<Trouble>) -> Result<()> {
        let (before, subject) = (self.members(), change.subject());
        let id = before.iter().position(|host| *host == subject).unwrap_or(before.len());
        let mut admin = self.patient_admin(&["replica"]);
        self.prepare(change, &id.to_string(), &mut admin)?;
        // A liar need not answer.
        if let Some(Trouble::Lie(..)) = trouble {
            admin.arg("--unchecked");
        }
        // The administrator needs a link that nobody cuts.
        let troubled = trouble.map(|(Trouble::Lie(host, _) | Trouble::Away(host, _))| host);
        let office = before.iter().find(|host| **host != subject && Some(**host) != troubled);
        let office = office.context("there are four replicas")?;
        let mut admin = self.launch(office, admin)?;
        if let Change::NewKey(old @ new) | Change::Move { old, new } = change {
            let has_failed = |status: ExitStatus| !status.success();
            let mut is_refused = || admin.try_wait().ok().flatten().is_some_and(has_failed);
            wait_until(PATIENCE, || self.status(old).is_some() || is_refused());
            if !is_refused() {
                self.status(old).with_context(|| format!("{change:?}: {old} does not stop"))?;
                self.carry(old, new)?;
                self.start_replica(new)?;
            }
        }
        let status = admin.wait()?;
        ensure!(status.success(), "{change:?} failed ({status}): see logs/{office}.log");
        change.apply(&mut self.members.lock());
        self.ensure_agreed(office).with_context(|| format!("{change:?}"))
    }

    /// Does what comes before the command `admin replica`, and completes that.
    fn prepare(&self, change: Change, id: &str, admin: &mut Command) -> Result<()> {
        let certificate = format!("--certificate=keys/replica-{id}/replica.crt");
        let address = |host| self.address(host).map(|address| format!("--address={address}"));
        let make_key = |options: &[&str]| {
            let mut certs = self.program("bftfs-certs", &["replica", "--dir", "keys", id]);
            certs.args(options);
            self.run(change.subject(), certs)
        };
        let set_up = |host| {
            make_key(&[&address(host)?])?;
            self.wipe(host)?;
            self.install(&format!("replica-{id}"), host)?;
            self.run(host, self.node(&["format"], host))?;
            self.start_replica(host)
        };
        match change {
            Change::Add(new) => {
                set_up(new)?;
                admin.args(["add", &certificate, &address(new)?])
            }
            Change::Remove(_) => admin.args(["remove", id]),
            Change::Replace { new, .. } => {
                set_up(new)?;
                admin.args(["set", id, &certificate, &address(new)?])
            }
            Change::Move { new, .. } => admin.args(["set", id, &address(new)?]),
            Change::NewKey(host) => {
                make_key(&[])?;
                self.install(&format!("replica-{id}"), host)?;
                admin.args(["set", id, &certificate])
            }
        };
        Ok(())
    }

    /// Waits until every replica takes part in the agreement, as an operator does before a change.
    pub(crate) fn wait_until_ready(&self) -> Result<()> {
        for host in self.members() {
            let unready = || query(&self.socket(host)).map(|it| it.other["unready"].clone());
            let is_ready = wait_until(PATIENCE, || unready().is_ok_and(|why| why.is_null()));
            ensure!(is_ready, "{host} does not take part in the agreement: {:?}", unready());
        }
        Ok(())
    }

    /// Fails unless every replica and mount has written the present members to its cluster file.
    pub(crate) fn ensure_followed(&self) -> Result<()> {
        let expected = self.expected()?;
        let replicas = self.members().into_iter().map(|host| format!("etc/{host}"));
        for folder in replicas.chain(MOUNTS.map(|host| format!("keys/client-{host}"))) {
            let path = self.dir.join(folder).join("cluster.toml");
            let follows = || ClusterFile::load(&path).is_ok_and(|file| file.replicas == expected);
            ensure!(wait_until(PATIENCE, follows), "{} has other replicas", path.display());
        }
        Ok(())
    }

    /// Fails unless the cluster has the expected members, and all of them vote.
    fn ensure_agreed(&self, office: &str) -> Result<()> {
        let mut list = self.on_host(office, self.patient_admin(&["replica", "list", "--json"]))?;
        let output = list.stdout(Stdio::piped()).output()?;
        let listed: Vec<Value> = serde_json::from_slice(&output.stdout)
            .with_context(|| format!("no list of the replicas: see logs/{office}.log"))?;
        let all_vote = listed.iter().all(|replica| replica["awaited"] == false);
        ensure!(all_vote, "a replica does not vote: {listed:?}");
        let known = ClusterFile::load(&self.dir.join("keys/cluster.toml"))?.replicas;
        ensure!(known == self.expected()?, "it is not in effect: see keys/cluster.toml");
        Ok(())
    }

    /// The keys and addresses of the machines that ought to be the members.
    fn expected(&self) -> Result<Vec<ReplicaMember>> {
        let member = |host| {
            let key = Certificate::load(&self.dir.join(format!("etc/{host}/replica.crt")))?.key;
            Ok(ReplicaMember { key, address: self.address(host)? })
        };
        self.members().into_iter().map(member).collect()
    }

    fn address(&self, host: &str) -> Result<SocketAddr> {
        let port =
            ClusterFile::load(&self.dir.join("keys/cluster.toml"))?.replicas[0].address.port();
        Ok((self.testbed().host(host)?.address, port).into())
    }

    fn patient_admin(&self, arguments: &[&str]) -> Command {
        let mut admin = self.admin(&["--timeout", &PATIENCE.as_secs().to_string()]);
        admin.args(arguments);
        admin
    }

    /// Copies a directory of `bftfs-certs` to a host, where a replica may be reading its files.
    pub(super) fn install(&self, folder: &str, host: &str) -> Result<()> {
        let [etc, ..] = self.files(host);
        fs::create_dir_all(&etc)?;
        for file in fs::read_dir(self.dir.join("keys").join(folder))? {
            let file = file?;
            fs::copy(file.path(), etc.join("new"))?;
            fs::rename(etc.join("new"), etc.join(file.file_name()))?;
        }
        Ok(())
    }

    /// Moves the key and the disk of a replica to a host, unless they are there.
    fn carry(&self, old: &str, new: &str) -> Result<()> {
        if old != new {
            self.wipe(new)?;
            for (from, to) in self.files(old).into_iter().zip(self.files(new)) {
                fs::rename(from, to)?;
            }
        }
        Ok(())
    }

    /// Removes what a former member has left on a host.
    fn wipe(&self, host: &str) -> Result<()> {
        for path in self.files(host).into_iter().filter(|path| path.exists()) {
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
        }
        Ok(())
    }

    /// All that a replica has on its host.
    fn files(&self, host: &str) -> [PathBuf; 3] {
        [format!("etc/{host}"), format!("data/{host}"), format!("data/{host}.ids")]
            .map(|path| self.dir.join(path))
    }
}
