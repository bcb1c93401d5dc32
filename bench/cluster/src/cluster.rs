//! The replicas of a development cluster.

mod fixture;
mod recovery;

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use bftfs_config::Durability;
use serde::{Deserialize, Serialize};

use crate::binaries::command;
use crate::interrupt;
use crate::mount::{self, MountGuard, MountRequest};
use crate::ports::free_ports;
use crate::process::{Daemon, POLL};
use crate::status::{self, Counters};
use crate::testbed::{HostReport, MOUNTS_HOST, REPLICA_HOSTS, Testbed, in_network};

/// Time that all replicas have to answer after they were started.
const START_PATIENCE: Duration = Duration::from_secs(60);

/// How to start a cluster.
#[derive(Clone, Debug)]
pub struct UpOptions {
    /// The cluster's directory. It is created if it does not exist; an existing cluster is started.
    pub dir: PathBuf,
    /// Replicas.
    pub replicas: u32,
    /// When a record counts as durable.
    pub durability: Durability,
    /// Names of the clients that get certificates.
    pub clients: Vec<String>,
    /// The UDP port of the first replica; the others follow. 0: any that are free.
    pub port: u16,
    /// What the processes log, in the syntax of `RUST_LOG`; their default if `None`.
    pub log: Option<String>,
    /// The CPUs that the replicas run on, as taskset(1) lists them; all if `None`.
    pub pin: Option<String>,
    /// The replicas that are Byzantine on purpose, and how.
    pub byzantine: BTreeMap<u32, Lie>,
    /// The folder with the `bftfs-node` of all replicas, if not that of this build. A new cluster
    /// is then made by the `bftfs-certs` there, if it has one.
    pub programs: Option<PathBuf>,
    /// Whether each replica serves its status page, on a free port of loopback.
    pub pages: bool,
}

/// How a replica is Byzantine on purpose. Needs the program `bftfs-node-byzantine`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lie {
    /// The role it plays.
    pub role: String,
    /// Lies from the first SIGUSR1 to the second, and so on, instead of all the time.
    pub on_signal: bool,
}

impl UpOptions {
    /// Four replicas in `dir`, on any free ports, with one client.
    #[must_use]
    pub fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            replicas: 4,
            durability: Durability::default(),
            clients: vec!["dev".to_owned()],
            port: 0,
            log: None,
            pin: None,
            byzantine: BTreeMap::new(),
            programs: None,
            pages: false,
        }
    }
}

/// How the cluster was started, kept in its directory.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Settings {
    log: Option<String>,
    pin: Option<String>,
    client: String,
    #[serde(default)]
    byzantine: BTreeMap<u32, Lie>,
    /// The hosts of a testbed, if it runs on one: those of the replicas, then that of the mounts.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    hosts: Vec<HostReport>,
    /// The TCP port of each replica's status page. It stays when the replica is restarted.
    #[serde(default)]
    pages: Vec<u16>,
}

/// The part of the cluster file that is used here. The programs that it is for check it.
#[derive(Debug, Deserialize)]
struct ClusterFile {
    durability: Durability,
    replica: Vec<serde::de::IgnoredAny>,
}

/// The state of a replica, seen from outside.
#[derive(Clone, Debug)]
pub struct ReplicaReport {
    /// Its number.
    pub id: u32,
    /// Its process, if that is running.
    pub pid: Option<u32>,
    /// Its status, if it answers.
    pub counters: Option<Counters>,
    /// The role it plays if it lies on purpose.
    pub role: Option<String>,
}

/// A cluster in a directory. Dropping one that was brought [`up`](Self::up) stops it.
#[derive(Debug)]
pub struct DevCluster {
    dir: PathBuf,
    replicas: u32,
    settings: Settings,
    owned: bool,
}

impl DevCluster {
    /// Starts a cluster and waits until every replica answers.
    ///
    /// # Errors
    /// If one is running in that directory, if the directory holds one of another kind, or if a
    /// replica cannot be started; then none is left behind.
    pub fn up(options: &UpOptions) -> Result<Self> {
        Self::up_on_hosts(options, Vec::new())
    }

    /// As [`up`](Self::up), but each replica is in the network of a host of `testbed`, and the
    /// mounts are in that of another. Clusters that share a testbed need different ports.
    ///
    /// # Errors
    /// As [`up`](Self::up), and if the testbed has too few hosts.
    pub fn up_on(options: &UpOptions, testbed: &Testbed) -> Result<Self> {
        let replicas = options.replicas;
        ensure!(
            replicas <= REPLICA_HOSTS,
            "the testbed has hosts for {REPLICA_HOSTS} replicas, not for {replicas}"
        );
        let names = (0..replicas).map(|id| format!("replica-{id}")).chain([MOUNTS_HOST.to_owned()]);
        Self::up_on_hosts(options, names.map(|name| testbed.host(&name)).collect::<Result<_>>()?)
    }

    fn up_on_hosts(options: &UpOptions, hosts: Vec<HostReport>) -> Result<Self> {
        fs::create_dir_all(&options.dir)
            .with_context(|| format!("cannot make the directory {}", options.dir.display()))?;
        let dir = fs::canonicalize(&options.dir)?;
        ensure_stopped(&dir)?;
        let new = !dir.join("cluster.toml").exists();
        if new {
            make_certificates(&dir, options, &hosts)?;
        }
        ensure_matches(&dir, options)?;
        if let Some(id) = options.byzantine.keys().find(|id| **id >= options.replicas) {
            bail!("there is no replica {id} to lie: the cluster has 0 to {}", options.replicas - 1);
        }
        let pages = if options.pages { options.replicas } else { 0 };
        let settings = Settings {
            pages: (0..pages).map(|_| free_ports(1)).collect::<Result<_>>()?,
            log: options.log.clone(),
            pin: options.pin.clone(),
            client: options.clients.first().cloned().context("a cluster needs a client")?,
            byzantine: options.byzantine.clone(),
            hosts,
        };
        fs::write(dir.join("dev.json"), serde_json::to_vec_pretty(&settings)?)?;
        interrupt::own(&dir, stop_all);
        let cluster = Self { dir, replicas: options.replicas, settings, owned: true };
        for id in 0..cluster.replicas {
            cluster.install(id, options.programs.as_deref())?;
            if new {
                cluster.make_data("format", id)?;
            }
            cluster.start(id)?;
        }
        cluster.wait_until_up(0..cluster.replicas)?;
        Ok(cluster)
    }

    /// The cluster in `dir`, running or not. Dropping it does not stop it.
    ///
    /// # Errors
    /// If there is none.
    pub fn open(dir: &Path) -> Result<Self> {
        let settings = fs::read(dir.join("dev.json"))
            .with_context(|| format!("there is no cluster in {}", dir.display()))?;
        let settings = serde_json::from_slice(&settings)
            .with_context(|| format!("cannot understand {}", dir.join("dev.json").display()))?;
        let dir = fs::canonicalize(dir)?;
        let replicas = u32::try_from(read_cluster_file(&dir)?.replica.len())?;
        Ok(Self { dir, replicas, settings, owned: false })
    }

    /// Keeps the processes running after this is dropped; [`open`](Self::open) finds them again.
    pub fn leave_running(mut self) {
        interrupt::disown(&self.dir);
        self.owned = false;
    }

    /// Unmounts and stops everything. The data stays.
    ///
    /// # Errors
    /// If something cannot be unmounted or stopped. The rest is stopped all the same.
    pub fn down(&self) -> Result<()> {
        stop_all(&self.dir)
    }

    /// Its directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// What the processes log, if it was chosen.
    pub(crate) fn log(&self) -> Option<&str> {
        self.settings.log.as_deref()
    }

    /// Replicas.
    #[must_use]
    pub fn replicas(&self) -> u32 {
        self.replicas
    }

    /// The cluster file.
    #[must_use]
    pub fn cluster_file(&self) -> PathBuf {
        self.dir.join("cluster.toml")
    }

    /// The folder of replica `id`.
    #[must_use]
    pub fn replica_dir(&self, id: u32) -> PathBuf {
        self.dir.join(format!("replica-{id}"))
    }

    /// Where replica `id` serves its status page, unless its own options decide that.
    #[must_use]
    pub fn page(&self, id: u32) -> Option<SocketAddr> {
        let port = *self.settings.pages.get(id as usize)?;
        (!self.options(id).contains("--http")).then_some((Ipv4Addr::LOCALHOST, port).into())
    }

    /// The processes of the replicas that are running.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        (0..self.replicas).filter_map(|id| self.process(id).pid()).collect()
    }

    /// Every replica as it is now.
    #[must_use]
    pub fn status(&self) -> Vec<ReplicaReport> {
        (0..self.replicas).map(|id| self.status_of(id)).collect()
    }

    /// Replica `id` as it is now.
    #[must_use]
    pub fn status_of(&self, id: u32) -> ReplicaReport {
        let pid = self.process(id).pid();
        let counters = pid.and_then(|_| status::query(&self.socket(id)).ok());
        let role = self.settings.byzantine.get(&id).map(|lie| lie.role.clone());
        ReplicaReport { id, pid, counters, role }
    }

    /// The process of replica `id`.
    ///
    /// # Errors
    /// If there is no such replica.
    pub fn replica(&self, id: u32) -> Result<Daemon> {
        ensure!(
            id < self.replicas,
            "there is no replica {id}: the cluster has 0 to {}",
            self.replicas - 1
        );
        Ok(self.process(id))
    }

    /// Kills replica `id` with SIGKILL, as a crash would.
    ///
    /// # Errors
    /// If there is no such replica, or it is not running.
    pub fn kill(&self, id: u32) -> Result<()> {
        let process = self.replica(id)?;
        ensure!(process.pid().is_some(), "replica {id} is not running");
        process.kill()
    }

    /// Starts replica `id`, after stopping it if it is running, and waits until it answers.
    ///
    /// # Errors
    /// If there is no such replica, or it does not start.
    pub fn restart(&self, id: u32) -> Result<()> {
        self.replica(id)?.stop()?;
        self.start(id)?;
        self.wait_until_up(id..id + 1)
    }

    /// Mounts the cluster.
    ///
    /// # Errors
    /// If it cannot be mounted there.
    pub fn mount(&self, options: &MountRequest) -> Result<MountGuard> {
        let hosts = &self.settings.hosts;
        let host = options.beside.map_or_else(|| hosts.last(), |id| hosts.get(id as usize));
        let source = mount::Source {
            dir: &self.dir,
            cluster_file: self.cluster_file(),
            client: &self.settings.client,
            log: self.settings.log.as_deref(),
            host: host.map(|host| host.pid),
        };
        MountGuard::mount(&source, options)
    }

    /// The command that runs replica `id`.
    ///
    /// # Errors
    /// If the program is not there.
    pub fn node_command(&self, id: u32) -> Result<Command> {
        let Some(Lie { role, on_signal }) = self.settings.byzantine.get(&id) else {
            return self.node("bftfs-node", "run", id);
        };
        let mut node = self.node("bftfs-node-byzantine", "run", id)?;
        node.args(["--byzantine", role]);
        if *on_signal {
            node.arg("--byzantine-on-signal");
        }
        Ok(node)
    }

    fn node(&self, program: &str, verb: &str, id: u32) -> Result<Command> {
        let folder = self.replica_dir(id);
        let mut node = self.program(id, program, self.settings.pin.as_deref())?;
        // A machine that took the place of another has files of its own.
        let own = folder.is_symlink().then(|| folder.join("cluster.toml"));
        node.arg(verb).arg("--cluster").arg(own.unwrap_or_else(|| self.cluster_file()));
        node.arg("--id").arg(id.to_string());
        node.arg("--cert").arg(folder.join("replica.crt"));
        node.arg("--key").arg(folder.join("replica.key"));
        node.arg("--data").arg(self.data_dir(id));
        if verb == "run" {
            node.args(self.options(id).lines());
            node.args(self.page(id).map(|address| format!("--http={address}")));
        }
        node.envs(self.settings.log.iter().map(|log| ("RUST_LOG", log)));
        Ok(node)
    }

    fn make_data(&self, verb: &str, id: u32) -> Result<()> {
        let output =
            self.node("bftfs-node", verb, id)?.output().context("cannot run bftfs-node")?;
        ensure!(
            output.status.success(),
            "cannot make the data directory of replica {id}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(())
    }

    fn start(&self, id: u32) -> Result<()> {
        let host = self.settings.hosts.get(id as usize).map(|host| host.pid);
        self.process(id)
            .start(&mut in_network(host, self.node_command(id)?))
            .with_context(|| format!("cannot start replica {id}"))?;
        Ok(())
    }

    fn wait_until_up(&self, ids: std::ops::Range<u32>) -> Result<()> {
        let deadline = Instant::now() + START_PATIENCE;
        for id in ids {
            while status::query(&self.socket(id)).is_err() {
                let process = self.process(id);
                let tail =
                    || format!("the end of {}:\n{}", process.log().display(), process.log_tail());
                ensure!(process.pid().is_some(), "replica {id} ended; {}", tail());
                ensure!(Instant::now() < deadline, "replica {id} does not answer; {}", tail());
                thread::sleep(POLL);
            }
        }
        Ok(())
    }

    fn process(&self, id: u32) -> Daemon {
        Daemon::at(&self.replica_dir(id))
    }

    /// The status socket of replica `id`.
    #[must_use]
    pub fn socket(&self, id: u32) -> PathBuf {
        self.data_dir(id).join("status.sock")
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        if self.owned {
            if let Err(error) = self.down() {
                eprintln!("cannot stop the cluster in {}: {error:#}", self.dir.display());
            }
            interrupt::disown(&self.dir);
        }
    }
}

/// Unmounts and stops all that runs in the cluster directory `dir`, mounts first.
pub(crate) fn stop_all(dir: &Path) -> Result<()> {
    let mut failures = mount::unmount_all(dir)?;
    let replicas: Vec<Daemon> = replica_dirs(dir)?.iter().map(|d| Daemon::at(d)).collect();
    // All at once: one after the other takes four times as long.
    for replica in &replicas {
        failures.extend(replica.signal(rustix::process::Signal::TERM).err());
    }
    failures.extend(replicas.iter().filter_map(|replica| replica.stop().err()));
    let first = failures.into_iter().next();
    first.map_or(Ok(()), Err)
}

fn replica_dirs(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("replica-") {
            found.push(entry.path());
        }
    }
    Ok(found)
}

fn ensure_stopped(dir: &Path) -> Result<()> {
    let running: Vec<String> = replica_dirs(dir)?
        .iter()
        .filter_map(|folder| Daemon::at(folder).pid())
        .map(|pid| pid.to_string())
        .collect();
    ensure!(
        running.is_empty(),
        "a cluster is running in {} already (processes {}): stop it with `down`, or use another \
         directory",
        dir.display(),
        running.join(", ")
    );
    Ok(())
}

fn ensure_matches(dir: &Path, options: &UpOptions) -> Result<()> {
    let file = read_cluster_file(dir)?;
    let (replicas, durability) = (file.replica.len(), file.durability);
    ensure!(
        replicas == options.replicas as usize && durability == options.durability,
        "{} holds a cluster of {replicas} replicas with durability {}, not of {} with {}: \
         use another directory",
        dir.display(),
        durability.name(),
        options.replicas,
        options.durability.name()
    );
    Ok(())
}

fn read_cluster_file(dir: &Path) -> Result<ClusterFile> {
    let path = dir.join("cluster.toml");
    let text =
        fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    toml::from_str(&text).with_context(|| format!("{} is malformed", path.display()))
}

fn make_certificates(dir: &Path, options: &UpOptions, hosts: &[HostReport]) -> Result<()> {
    let port = match options.port {
        0 => free_ports(options.replicas)?,
        port => port,
    };
    let theirs = options.programs.as_ref().map(|folder| folder.join("bftfs-certs"));
    let theirs = theirs.filter(|program| program.is_file());
    let mut certs = match &theirs {
        Some(program) => Command::new(program),
        None => command("bftfs-certs", None)?,
    };
    certs.arg("init").arg("--dir").arg(dir);
    certs.args(["--replicas", &options.replicas.to_string()]);
    certs.args(["--durability", options.durability.name()]);
    certs.args(["--port", &port.to_string()]);
    for host in hosts.iter().take(options.replicas as usize) {
        certs.args(["--host", &host.address.to_string()]);
    }
    for client in &options.clients {
        certs.args(["--client", client]);
    }
    let output = certs.output().context("cannot run bftfs-certs")?;
    ensure!(
        output.status.success(),
        "bftfs-certs cannot make the certificates: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn made(replicas: u32, durability: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("a folder");
        let file = format!(
            "durability = \"{durability}\"\n{}",
            (0..replicas).map(|id| format!("[[replica]]\nid = {id}\n")).collect::<String>()
        );
        fs::write(dir.path().join("cluster.toml"), file).expect("a cluster file");
        dir
    }

    #[test]
    fn a_directory_of_another_kind_is_refused() {
        let dir = made(4, "sync");
        let options = UpOptions::new(dir.path());
        ensure_matches(dir.path(), &options).expect("four replicas, sync");
        let one = UpOptions { replicas: 1, ..options.clone() };
        let error = ensure_matches(dir.path(), &one).expect_err("not one").to_string();
        assert!(error.contains("of 4 replicas with durability sync, not of 1"), "{error}");
        let other = UpOptions { durability: Durability::Replicated, ..options };
        assert!(ensure_matches(dir.path(), &other).is_err());
    }

    #[test]
    fn a_running_cluster_is_refused() {
        let dir = made(1, "sync");
        let folder = dir.path().join("replica-0");
        fs::create_dir(&folder).expect("a folder");
        let process = Daemon::at(&folder);
        process.start(Command::new("sleep").arg("600")).expect("sleep(1) exists");
        let error = DevCluster::up(&UpOptions::new(dir.path())).expect_err("it runs").to_string();
        assert!(error.contains("is running in"), "{error}");
        stop_all(dir.path()).expect("it stops");
        assert_eq!(process.pid(), None);
    }

    #[test]
    fn a_directory_without_a_cluster_is_named() {
        let dir = tempfile::tempdir().expect("a folder");
        let error = DevCluster::open(dir.path()).expect_err("none there");
        assert!(error.to_string().contains("there is no cluster in"), "{error}");
    }
}
