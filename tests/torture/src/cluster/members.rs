//! Changes the members with the commands of `docs/administration.md`, and checks that all follow.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};

use anyhow::{Context as _, Result, ensure};
use bftfs_config::ClusterFile;
use bftfs_config::cluster_file::ReplicaMember;
use bftfs_config::identity::Certificate;
use bftfs_dev::{query, wait_until};
use serde_json::Value;

use super::{Cluster, PATIENCE};
use crate::plan::{Change, Trouble};

impl Cluster {
    /// Makes a change, and waits until the changed replica votes. A former member is left running.
    pub(crate) fn change(&self, change: Change, trouble: Option<Trouble>) -> Result<()> {
        let (before, subject) = (self.members(), change.subject());
        let id = before.iter().position(|host| *host == subject).unwrap_or(before.len());
        let mut command = self.prepare(change, id)?;
        // A liar need not answer. Beside an absent replica, one that restarts leaves no quorum.
        let restarts = matches!(change, Change::NewKey(_) | Change::Move { .. });
        if trouble.is_some_and(|trouble| restarts || matches!(trouble, Trouble::Lie(..))) {
            command.push("--unchecked".into());
        }
        // The administrator needs a link that nobody cuts.
        let troubled = trouble.map(|(Trouble::Lie(host, _) | Trouble::Away(host, _))| host);
        let office = before.iter().find(|host| **host != subject && Some(**host) != troubled);
        let office = office.context("there are four replicas")?;
        let command: Vec<&str> = command.iter().map(String::as_str).collect();
        let mut admin = self.launch(office, self.ask_for(office, &command)?)?;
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

    /// Does what comes before the command of the administrators, and returns that.
    fn prepare(&self, change: Change, place: usize) -> Result<Vec<String>> {
        let id = &place.to_string();
        let address = |host| self.address(host).map(|address| format!("--address={address}"));
        let make_key = |host, options: &[&str]| {
            self.make_key(host, id, options).map(|path| format!("--certificate={path}"))
        };
        let set_up = |host| -> Result<String> {
            self.wipe(host)?;
            let certificate = make_key(host, &[&address(host)?])?;
            self.offer_bucket(host, place)?;
            self.run(host, self.node(&["format"], host))?;
            self.start_replica(host).map(|()| certificate)
        };
        let words: &[&str] = match change {
            Change::Add(new) => &["add", &set_up(new)?, &address(new)?],
            Change::Remove(_) => &["remove", id],
            Change::Replace { new, .. } => &["set", id, &set_up(new)?, &address(new)?],
            Change::Move { new, .. } => &["set", id, &address(new)?],
            Change::NewKey(host) => &["set", id, &make_key(host, &[])?],
        };
        Ok(["replica"].iter().chain(words).map(|word| (*word).to_owned()).collect())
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
        for folder in self.folders() {
            let path = self.dir.join(folder).join("cluster.toml");
            let follows = || ClusterFile::load(&path).is_ok_and(|file| file.replicas == expected);
            ensure!(wait_until(PATIENCE, follows), "{} has other replicas", path.display());
        }
        Ok(())
    }

    /// Fails unless the cluster has the expected members, and all of them vote.
    fn ensure_agreed(&self, office: &str) -> Result<()> {
        let mut list = self.on_host(office, self.admin(&["replica", "list", "--json"]))?;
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
