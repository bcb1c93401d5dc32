//! Keys, cluster files and administrators: of one owner, or of four organisations.
//!
//! `keys/cluster.toml` is the file of the administrators, whose machines never fail.

use std::fs;
use std::process::Command;

use anyhow::{Result, ensure};
use bftfs_certs::joint;
use bftfs_config::ClusterFile;
use bftfs_dev::testbed::WAITS;

use super::{Cluster, PATIENCE, REPLICAS, credentials};
use crate::history::MOUNTS;

/// The administrators of a joint cluster, in the order of their replicas. The first has the name
/// of an owner's only one.
pub(super) const FOUNDERS: [&str; 4] = ["admin", "north", "south", "west"];
const FILE: &str = "keys/cluster.toml";

impl Cluster {
    pub(super) fn make_keys(&self) -> Result<()> {
        let users = [&["--client"][..], &MOUNTS].concat();
        self.found(if self.is_joint { &["--name", "torture"] } else { &users })
    }

    /// `options` are for `init` or `found`.
    fn found(&self, options: &[&str]) -> Result<()> {
        let hosts = self.members();
        let addresses = hosts.iter().map(|host| Ok(self.testbed().host(host)?.address.to_string()));
        let addresses = addresses.collect::<Result<Vec<_>>>()?;
        let addresses = Vec::from_iter(addresses.iter().map(String::as_str));
        if !self.is_joint {
            self.certs("keys", &[&["init", "--host"][..], &addresses, options].concat())?;
            let mut hosts = hosts.iter().enumerate();
            return hosts.try_for_each(|(id, host)| self.install(&format!("replica-{id}"), host));
        }
        let mut members = Vec::new();
        for ((name, host), address) in
            FOUNDERS.into_iter().chain(["yonder", "zenith"]).zip(&hosts).zip(addresses)
        {
            self.certs(&format!("keys/client-{name}"), &["request", name])?;
            let administrator = format!("--administrator=keys/client-{name}/client.crt");
            let member = ["member", name, "--address", address, &administrator];
            self.certs(&format!("etc/{host}"), &member)?;
            members.push(format!("etc/{host}/{name}.member"));
        }
        let found = ["found"].iter().chain(options).copied();
        let found: Vec<_> = found.chain(members.iter().map(String::as_str)).collect();
        self.certs("keys", &found)?;
        hosts.iter().try_for_each(|host| self.certs(&format!("etc/{host}"), &found))
    }

    /// An owner's users are in the cluster file.
    pub(super) fn admit_users(&self) -> Result<()> {
        for user in MOUNTS.into_iter().filter(|_| self.is_joint) {
            let folder = format!("keys/client-{user}");
            self.certs(&folder, &["request", user])?;
            let certificate = format!("--certificate={folder}/client.crt");
            let add = ["add", user, &certificate, "--subtree=/", "--uids=any", "--gids=any"];
            self.administer(&add, &[&format!("--out={folder}/cluster.toml")])?;
        }
        Ok(())
    }

    /// Gives a host the next key of a replica, and returns the path of its certificate.
    pub(super) fn make_key(&self, host: &str, id: &str, options: &[&str]) -> Result<String> {
        let (etc, replica) = (format!("etc/{host}"), [&["replica", id], options].concat());
        if self.is_joint {
            fs::create_dir_all(self.dir.join(&etc))?;
            let own = self.dir.join(&etc).join("cluster.toml");
            if !own.exists() {
                fs::copy(self.dir.join(FILE), own)?;
            }
            self.certs(&etc, &replica)?;
        } else {
            self.certs("keys", &replica)?;
            self.install(&format!("replica-{id}"), host)?;
        }
        Ok(format!("{etc}/replica.crt"))
    }

    /// Founds the cluster again on the hosts of its present replicas. The mounts follow.
    pub(super) fn found_again(&self) -> Result<()> {
        for folder in ["keys", "etc"] {
            fs::rename(self.dir.join(folder), self.dir.join(format!("{folder}.old")))?;
        }
        self.found(&["--like", "keys.old/cluster.toml"])?;
        let users = MOUNTS.into_iter().filter(|_| self.is_joint);
        for folder in users.map(|user| format!("keys/client-{user}")) {
            fs::rename(self.dir.join(folder.replace("keys", "keys.old")), self.dir.join(&folder))?;
            let print = joint::fingerprint(&ClusterFile::load(&self.dir.join(FILE))?);
            self.certs(&folder, &["follow", FILE, "--fingerprint", &print])?;
        }
        Ok(())
    }

    /// Where the replicas and mounts have their cluster files.
    pub(super) fn folders(&self) -> impl Iterator<Item = String> {
        let replicas = self.members().into_iter().map(|host| format!("etc/{host}"));
        replicas.chain(MOUNTS.map(|host| format!("keys/client-{host}")))
    }

    /// Has a change made. Only the last administrator gives the further options.
    pub(super) fn administer(&self, change: &[&str], further: &[&str]) -> Result<()> {
        let mut last = self.ask_for("alice", change)?;
        last.args(further);
        self.run("alice", last)
    }

    /// Has all but one administrator ask for a change. Returns the command that makes it.
    pub(super) fn ask_for(&self, office: &str, change: &[&str]) -> Result<Command> {
        if self.is_joint {
            self.request(office, (FOUNDERS[1], FILE), change)?;
        }
        Ok(self.admin(change))
    }

    /// Has the first administrator ask for a change that needs two.
    pub(super) fn request(&self, office: &str, who: (&str, &str), change: &[&str]) -> Result<()> {
        let status = self.launch(office, self.admin_as(who, change))?.wait()?;
        let waits = status.code() == Some(WAITS.into());
        ensure!(waits, "{change:?} waits for no approval ({status}): see logs/{office}.log");
        Ok(())
    }

    pub(super) fn admin(&self, arguments: &[&str]) -> Command {
        self.admin_as((FOUNDERS[0], FILE), arguments)
    }

    /// A command of the administrator with this name and cluster file.
    pub(super) fn admin_as(&self, (name, file): (&str, &str), arguments: &[&str]) -> Command {
        let old = arguments.first().and_then(|verb| self.old_for(verb));
        let mut admin = Command::new(old.unwrap_or(&self.programs).join("bftfs-node"));
        admin.args(["admin", "--cluster", file]);
        admin.args(&credentials(&format!("keys/client-{name}"), "client")[1..]);
        admin.args(["--timeout", &PATIENCE.as_secs().to_string()]).args(arguments);
        admin
    }

    fn certs(&self, folder: &str, arguments: &[&str]) -> Result<()> {
        let mut certs = self.program_of(REPLICAS[0], "bftfs-certs", arguments);
        certs.args(["--dir", folder]);
        self.run("alice", certs)
    }
}
