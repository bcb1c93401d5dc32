//! Adds, removes and replaces replicas while the cluster runs, as `docs/administration.md` says.
//!
//! The new machine is a folder beside the old one. When the old replica has ended, `replica-N`
//! becomes a link to the new folder.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::binaries::{command, find};
use crate::cluster::DevCluster;
use crate::ports::free_ports;
use crate::process::{Daemon, wait_until};

/// The files that `bftfs-certs` made, as their owner keeps them: a replica's directory contains its
/// data here.
const OFFICE: &str = "office";
/// The directory with the key of the first administrator.
const ADMIN: &str = "client-admin";
/// Time that a replica has to notice that another one has its place.
const STOP_PATIENCE: Duration = Duration::from_secs(10);
/// What a machine gets from there.
const OWN_FILES: [&str; 4] = ["cluster.toml", "ca.crt", "replica.crt", "replica.key"];

impl DevCluster {
    /// Adds replica `id`, the next one, and waits until it votes.
    ///
    /// # Errors
    /// If a step fails.
    pub fn add(&self, id: u32) -> Result<()> {
        let (place, (new, address)) = (self.replica_dir(id), self.start_machine(id)?);
        symlink(&new, &place).with_context(|| format!("cannot link {}", place.display()))?;
        let certificate = new.join("replica.crt");
        let certificate = certificate.to_string_lossy();
        self.admin(&["add", "--certificate", &certificate, "--address", &address])?;
        self.votes(id)
    }

    /// Removes replica `id`, the last one, and waits until its program has ended.
    ///
    /// # Errors
    /// If a step fails.
    pub fn remove(&self, id: u32) -> Result<()> {
        self.admin(&["remove", &id.to_string()])?;
        let place = self.replica_dir(id);
        wait_until_it_ends(id, &Daemon::at(&place))?;
        fs::remove_file(&place).with_context(|| format!("cannot remove {}", place.display()))
    }

    /// Replaces replica `id` by a new machine with another key and address, and waits until that
    /// votes. The old replica stops by itself.
    ///
    /// # Errors
    /// If a step fails.
    pub fn replace(&self, id: u32) -> Result<()> {
        let (new, address) = self.start_machine(id)?;
        let certificate = new.join("replica.crt");
        let certificate = certificate.to_string_lossy();
        self.set_replica(id, &["--certificate", &certificate, "--address", &address])?;
        wait_until_it_ends(id, &self.replica(id)?)?;
        self.move_to(id, &new, &new.with_extension("before"))?;
        self.votes(id)
    }

    /// Starts a replica with a new key on a new machine. Returns the folder of that machine and its
    /// address.
    fn start_machine(&self, id: u32) -> Result<(PathBuf, String)> {
        let port = free_ports(1)?;
        // Another host for each: no address is used again.
        let address = format!("127.0.0.{}:{port}", id + 2);
        let made = self.make_key(id, &["--address", &address])?;
        let new = self.dir().join(format!("replica-{id}-{port}"));
        fs::rename(&made, &new).with_context(|| format!("cannot move {}", made.display()))?;
        run(&mut self.machine(&new, "format", id)?)?;
        Daemon::at(&new).start(&mut self.machine(&new, "run", id)?)?;
        Ok((new, address))
    }

    /// Gives replica `id` another key on the same machine, and waits until it votes.
    ///
    /// # Errors
    /// If a step fails.
    pub fn rotate_key(&self, id: u32) -> Result<()> {
        let (made, own) = (self.make_key(id, &[])?, self.replica_dir(id));
        for name in OWN_FILES {
            // The dead replica must not find half a file.
            let (new, path) = (own.join(format!("{name}.new")), own.join(name));
            fs::copy(made.join(name), &new).with_context(|| format!("cannot copy {name}"))?;
            fs::rename(&new, &path).with_context(|| format!("cannot replace {name}"))?;
        }
        let certificate = own.join("replica.crt");
        // It waits until the replica votes, which needs a restart.
        let certificate = certificate.to_string_lossy();
        let arguments = ["--certificate", &certificate];
        thread::scope(|scope| {
            let set = scope.spawn(|| self.set_replica(id, &arguments));
            wait_until_it_ends(id, &self.replica(id)?)?;
            self.restart(id)?;
            set.join().expect("it does not panic")
        })?;
        self.votes(id)
    }

    /// Runs `bftfs-node refresh`, which gives replicas clean hosts and new keys. For each host it
    /// runs `before`, a line of sh(1), and then [`reinstall`](Self::reinstall). Returns its report.
    ///
    /// # Errors
    /// If the round stops: with what it said.
    pub fn refresh(&self, before: &str, options: &[&str]) -> Result<String> {
        let (office, program) = (self.office()?, self.dir().join("set-up-host"));
        let (dev, dir) = (find("bftfs-dev")?, self.dir().display());
        let set_up = format!("{} --dir {dir} reinstall $1 $3", dev.display());
        fs::write(&program, format!("#!/bin/sh -e\n{before}\n{set_up}\n"))?;
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
        let mut refresh = command("bftfs-node", None)?;
        refresh.arg("refresh").arg("--dir").arg(office).arg("--run").arg(program);
        run(refresh.args(options))
    }

    /// Sets up the host of replica `id` anew: nothing of the old one is left but its log. The
    /// replica starts with the key in `identity`.
    ///
    /// # Errors
    /// If a step fails.
    pub fn reinstall(&self, id: u32, identity: &Path) -> Result<()> {
        self.replica(id)?.stop()?;
        let host = |number: u32| self.dir().join(format!("replica-{id}-host-{number}"));
        let (own, new) = (self.replica_dir(id), (1..).map(host).find(|host| !host.exists()));
        let new = new.context("there are many numbers")?;
        fs::create_dir(&new)?;
        for name in OWN_FILES {
            fs::copy(identity.join(name), new.join(name))
                .with_context(|| format!("cannot copy {name}"))?;
        }
        fs::remove_dir_all(own.join("data"))?;
        self.move_to(id, &new, &new.with_extension("before"))?;
        run(&mut self.machine(&new, "format", id)?)?;
        Daemon::at(&new).start(&mut self.machine(&new, "run", id)?).map(drop)
    }

    /// Makes `replica-N` a link to the folder of another machine. The old one is moved `away`.
    fn move_to(&self, id: u32, new: &Path, away: &Path) -> Result<()> {
        let old = self.replica_dir(id);
        fs::rename(&old, away).with_context(|| format!("cannot move {}", old.display()))?;
        symlink(new, &old).with_context(|| format!("cannot link {}", old.display()))
    }

    /// Makes a new key. Returns the directory for the replica's machine.
    fn make_key(&self, id: u32, options: &[&str]) -> Result<PathBuf> {
        let office = self.office()?;
        let mut certs = command("bftfs-certs", None)?;
        certs.arg("replica").arg("--dir").arg(&office).args(options).arg(id.to_string());
        run(&mut certs)?;
        Ok(office.join(format!("replica-{id}")))
    }

    /// The directory of the administrator, who has the CA's key.
    fn office(&self) -> Result<PathBuf> {
        let office = self.dir().join(OFFICE);
        if !office.exists() {
            fs::create_dir_all(office.join(ADMIN))?;
            let own = ["client.crt", "client.key"].map(|name| format!("{ADMIN}/{name}"));
            let all = ["cluster.toml", "ca.crt", "ca.key"].map(str::to_owned);
            for name in all.iter().chain(&own) {
                fs::copy(self.dir().join(name), office.join(name))?;
            }
        }
        Ok(office)
    }

    fn set_replica(&self, id: u32, options: &[&str]) -> Result<()> {
        self.admin(&[&["set", &id.to_string()], options].concat())
    }

    /// Runs `bftfs-node admin replica`.
    fn admin(&self, arguments: &[&str]) -> Result<()> {
        let (office, keys) = (self.dir().join(OFFICE), self.dir().join(ADMIN));
        let mut admin = command("bftfs-node", None)?;
        admin.args(["admin", "--cluster"]).arg(office.join("cluster.toml"));
        admin.arg("--cert").arg(keys.join("client.crt")).arg("--key").arg(keys.join("client.key"));
        run(admin.arg("replica").args(arguments)).map(drop)
    }

    /// A command on a machine that has all of its files in one directory.
    fn machine(&self, folder: &Path, verb: &str, id: u32) -> Result<Command> {
        let mut node = command("bftfs-node", None)?;
        node.arg(verb).arg("--cluster").arg(folder.join("cluster.toml"));
        node.arg("--id").arg(id.to_string()).arg("--data").arg(folder.join("data"));
        node.arg("--cert").arg(folder.join("replica.crt"));
        node.arg("--key").arg(folder.join("replica.key"));
        node.envs(self.log().map(|log| ("RUST_LOG", log)));
        Ok(node)
    }

    /// Checks that replica `id` votes: `admin replica set` waits for that.
    fn votes(&self, id: u32) -> Result<()> {
        let counters = self.counters(id)?;
        let votes = counters.other.get("listening").is_some_and(serde_json::Value::is_null);
        ensure!(votes, "replica {id} does not vote yet: {counters:?}");
        Ok(())
    }
}

fn wait_until_it_ends(id: u32, process: &Daemon) -> Result<()> {
    let ended = wait_until(STOP_PATIENCE, || process.pid().is_none());
    ensure!(ended, "replica {id} does not stop: {}", process.log_tail());
    Ok(())
}

/// Runs a command to its end. Returns its standard output.
fn run(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed: {}", said.trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
