//! Four or five replicas and three mounts on a testbed, run with the commands that users have.
//!
//! ```text
//! DIR/keys/  testbed/  etc/HOST/  data/HOST/  mnt/NAME/  logs/HOST.log  [garage/]
//! ```

mod buckets;
mod keys;
mod members;
mod past;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::num::NonZeroU64;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use bftfs_dev::testbed::{Isolation, Link, Testbed, in_network};
use bftfs_dev::{LogPipe, is_mounted, wait_until};
use parking_lot::{Mutex, MutexGuard, RwLock};
use rustix::mount::UnmountFlags;
use rustix::process::{Pid, Signal, kill_process};

use self::buckets::Buckets;
pub(crate) use self::buckets::{BucketUse, COLD};
use crate::history::{Clock, Effect, MOUNTS, Micros, Promise, Promises};

/// The hosts on which the replicas begin.
pub(crate) const REPLICAS: [&str; 4] = ["replica-0", "replica-1", "replica-2", "replica-3"];
/// Further hosts for replicas.
pub(crate) const SPARES: [&str; 2] = ["spare-0", "spare-1"];
/// A link without faults. It is not faster, so that no fault slows it fiftyfold.
pub(crate) const GOOD_LINK: Link =
    Link { delay: Duration::from_millis(1), rate: NonZeroU64::new(100_000_000), cut: false };
/// The mount whose client is confined to [`SUBTREE`], in which all work is done.
pub(crate) const CONFINED: usize = 2;
/// The options of each mount from level 4. With little memory, it drops most of a large file.
const OPTIONS: [&[&str]; MOUNTS.len()] =
    [&["-o", "async_append,async_write,compress"], &[], &["--own-bytes", "16M"]];
/// The mount that may write behind: as one of the last release, or with these options.
const BEHIND: (usize, &[&str]) = (1, &["-o", "write_behind,soft"]);
/// It has them in one of so many seeds.
const BEHIND_SEEDS: u64 = 3;
const SUBTREE: &str = "work";
/// The hosts that run the last release in a mixed cluster.
const OLD_HOSTS: [&str; 3] = [REPLICAS[0], REPLICAS[2], MOUNTS[BEHIND.0]];
/// The program of replicas that lie.
pub(crate) const LIAR: &str = "bftfs-node-byzantine";
/// Time that a process has to mount, or to send what it has and end.
const PATIENCE: Duration = Duration::from_secs(180);

pub(crate) struct Cluster {
    pub(crate) dir: PathBuf,
    pub(crate) clock: Clock,
    /// Whether a call has not returned.
    pub(crate) hangs: AtomicBool,
    programs: PathBuf,
    /// The programs of the earlier release, if the cluster is mixed.
    pub(crate) old: Option<PathBuf>,
    /// The cluster was founded again, with today's programs on all hosts.
    is_restored: AtomicBool,
    pub(crate) promises: Promises,
    /// Whether several organisations own it.
    is_joint: bool,
    buckets: Option<Buckets>,
    testbed: Mutex<Testbed>,
    /// The host of each replica, in the order of their ids.
    members: Mutex<Vec<&'static str>>,
    /// The process on each host, and when it was started.
    processes: Mutex<BTreeMap<&'static str, (Child, Micros)>>,
    /// The way of these processes to their logs.
    pipes: BTreeMap<&'static str, LogPipe>,
    /// Keeps programs from the directory below a mount while that is not mounted.
    gates: [RwLock<()>; MOUNTS.len()],
    /// Held during a command for snapshots.
    snapshot_command: Mutex<()>,
}

impl Cluster {
    pub(crate) fn start(
        dir: &Path,
        programs: &Path,
        old: Option<PathBuf>,
        seed: u64,
        clock: Clock,
        is_joint: bool,
        is_cold: bool,
    ) -> Result<Self> {
        let testbed = Testbed::start_with(&dir.join("testbed"), GOOD_LINK, Isolation::Network)?;
        fs::create_dir(dir.join("logs"))?;
        let hosts = REPLICAS.into_iter().chain(SPARES).chain(MOUNTS);
        let pipes = hosts.map(|host| Ok((host, LogPipe::to(&log(dir, host))?)));
        let cluster = Self {
            dir: dir.to_owned(),
            clock,
            hangs: AtomicBool::new(false),
            programs: programs.to_owned(),
            promises: promises(seed, old.is_some()),
            old,
            is_restored: AtomicBool::new(false),
            is_joint,
            buckets: is_cold.then(|| Buckets::start(dir, &testbed)).transpose()?,
            testbed: Mutex::new(testbed),
            members: Mutex::new(REPLICAS.to_vec()),
            processes: Mutex::default(),
            pipes: pipes.collect::<Result<_>>()?,
            gates: Default::default(),
            snapshot_command: Mutex::default(),
        };
        cluster.make_keys()?;
        cluster.format(&["format"])?;
        cluster.admit_users()?;
        cluster.confine()?;
        (0..MOUNTS.len()).try_for_each(|mount| cluster.mount(mount))?;
        Ok(cluster)
    }

    /// Where a mount has the directory that all mounts see.
    pub(crate) fn root(&self, mount: usize) -> PathBuf {
        if mount == CONFINED { self.point(mount) } else { self.point(mount).join(SUBTREE) }
    }

    /// While this is held, the mount stays in place, alive or not.
    pub(crate) fn use_mount(&self, mount: usize) -> impl Sized {
        self.gates[mount].read()
    }

    /// Waits for the calls on a mount. While this is held, no other begins.
    pub(crate) fn reserve_mount(&self, mount: usize) -> impl Sized {
        self.gates[mount].write()
    }

    /// The host of each replica, in the order of their ids.
    pub(crate) fn members(&self) -> Vec<&'static str> {
        self.members.lock().clone()
    }

    pub(crate) fn socket(&self, host: &str) -> PathBuf {
        self.dir.join(format!("data/{host}/status.sock"))
    }

    pub(crate) fn log(&self, host: &str) -> PathBuf {
        log(&self.dir, host)
    }

    /// Blocks all that replicas and mounts log, until `wait` returns.
    pub(crate) fn with_stalled_logs(&self, wait: impl FnOnce()) -> Result<()> {
        let stalled = self.pipes.values().try_for_each(LogPipe::stall).map(|()| wait());
        self.pipes.values().for_each(LogPipe::resume);
        Ok(stalled?)
    }

    pub(crate) fn testbed(&self) -> MutexGuard<'_, Testbed> {
        self.testbed.lock()
    }

    pub(crate) fn signal(&self, host: &str, signal: Signal) -> Result<()> {
        let mut processes = self.processes.lock();
        let (process, _) = processes.get_mut(host).context("nothing runs there")?;
        if let Some(status) = process.try_wait()? {
            bail!("the process on {host} ended by itself ({status})");
        }
        Ok(kill_process(Pid::from_child(process), signal)?)
    }

    /// Fails if a process has ended that nobody ended.
    pub(crate) fn ensure_alive(&self) -> Result<()> {
        self.members().iter().chain(&MOUNTS).try_for_each(|host| self.signal(host, Signal::CONT))
    }

    pub(crate) fn kill(&self, host: &str) -> Result<()> {
        self.signal(host, Signal::KILL)?;
        self.wait(host).map(drop)
    }

    /// Kills the process on a host, unless it has ended.
    pub(crate) fn switch_off(&self, host: &str) -> Result<()> {
        self.processes.lock().get_mut(host).context("nothing ran there")?.0.kill()?;
        self.wait(host).map(drop)
    }

    pub(crate) fn start_replica(&self, host: &'static str) -> Result<()> {
        let mut command = self.node(&["run"], host);
        command.args(self.store_options(host));
        self.spawn(host, command)
    }

    pub(crate) fn start_liar(&self, host: &'static str, role: &str) -> Result<()> {
        let mut command = self.program(LIAR, &["run", "--byzantine", role]);
        command.args(self.node(&[], host).get_args()).args(self.store_options(host));
        self.spawn(host, command)
    }

    /// Mounts the live files, in place of a dead mount if there is one.
    pub(crate) fn mount(&self, mount: usize) -> Result<()> {
        let is_told = self.promises[mount] == Promise::Synced && self.old.is_none();
        self.mount_with(mount, if is_told { BEHIND.1 } else { OPTIONS[mount] })
    }

    pub(crate) fn mount_with(&self, mount: usize, options: &[&str]) -> Result<()> {
        let (host, point) = (MOUNTS[mount], self.point(mount));
        if is_mounted(&point) {
            rustix::mount::unmount(&point, UnmountFlags::DETACH)?;
        }
        fs::create_dir_all(&point)?;
        // Without a quorum the program gives up after some seconds.
        let began = self.clock.now();
        while Duration::from_micros(self.clock.now() - began) < PATIENCE {
            let mut command = self.program_of(host, "bftfs-mount", options);
            command.args(credentials(&format!("keys/client-{host}"), "client")).arg(&point);
            self.spawn(host, command)?;
            wait_until(PATIENCE, || is_mounted(&point) || self.status(host).is_some());
            if is_mounted(&point) {
                return Ok(());
            }
            self.wait(host)?;
            thread::sleep(Duration::from_secs(1));
        }
        bail!("{host} cannot mount: see logs/{host}.log")
    }

    /// Unmounts as umount(2) does, and waits until the process has ended.
    pub(crate) fn unmount(&self, mount: usize) -> Result<Effect> {
        let point = self.point(mount);
        let unmounted = || rustix::mount::unmount(&point, UnmountFlags::empty()).is_ok();
        ensure!(wait_until(PATIENCE, unmounted), "{} cannot be unmounted", point.display());
        let (status, since) = self.wait(MOUNTS[mount])?;
        Ok(Effect::Unmounted { mount, since, clean: status.success() })
    }

    /// Makes a backup of the unmounted cluster, and replaces it by one that starts from that.
    pub(crate) fn back_up_and_restore(&self) -> Result<()> {
        self.back_up()?;
        fs::rename(self.dir.join("data"), self.dir.join("data-before-restore"))?;
        self.is_restored.store(true, Ordering::Relaxed);
        self.found_again()?;
        self.format(&["restore", "--from", "backups"])?;
        self.administer(
            &[&["readmit"][..], if self.is_joint { &["--all"] } else { &MOUNTS }].concat(),
            &[],
        )
    }

    /// Makes a backup beside a running replica, and stops all.
    fn back_up(&self) -> Result<()> {
        let host = self.members()[0];
        let mut backup =
            self.program_of(host, "bftfs-node", &["backup", "--cluster", "keys/cluster.toml"]);
        backup.args(["--to", "backups", "--data"]).arg(Path::new("data").join(host));
        self.run(host, backup)?;
        self.stop_replicas()
    }

    fn stop_replicas(&self) -> Result<()> {
        self.members().iter().try_for_each(|host| {
            self.signal(host, Signal::TERM)?;
            self.wait(host).map(drop)
        })
    }

    /// Ends all processes, and leaves nothing mounted.
    pub(crate) fn stop(&self) -> Result<()> {
        for (process, _) in self.processes.lock().values_mut() {
            process.kill()?;
            process.wait()?;
        }
        for point in (0..MOUNTS.len()).map(|mount| self.point(mount)).filter(|p| is_mounted(p)) {
            rustix::mount::unmount(&point, UnmountFlags::DETACH)?;
        }
        Ok(())
    }

    fn point(&self, mount: usize) -> PathBuf {
        self.dir.join("mnt").join(MOUNTS[mount])
    }

    /// Makes the data directories with this command of the first replica's release, and
    /// starts the replicas.
    fn format(&self, command: &[&str]) -> Result<()> {
        fs::create_dir(self.dir.join("data"))?;
        let hosts = self.members();
        for (id, host) in hosts.iter().enumerate() {
            self.offer_bucket(host, id)?;
            let mut format = self.program_of(REPLICAS[0], "bftfs-node", command);
            format.args(self.node(&[], host).get_args());
            self.run(host, format)?;
        }
        hosts.into_iter().try_for_each(|host| self.start_replica(host))
    }

    /// Makes the subtree, and confines a client to it. That client makes it, under a rule that gets
    /// no delegations: a directory that was once delegated is only ever delegated as a whole.
    fn confine(&self) -> Result<()> {
        self.set_rule(&["--uids", "0", "--gids", "0"])?;
        self.mount(CONFINED)?;
        fs::create_dir(self.point(CONFINED).join(SUBTREE))?;
        self.unmount(CONFINED)?;
        self.set_rule(&["--subtree", &format!("/{SUBTREE}")])
    }

    fn set_rule(&self, rule: &[&str]) -> Result<()> {
        self.administer(&[&["set", MOUNTS[CONFINED]], rule].concat(), &[])
    }

    fn node(&self, arguments: &[&str], host: &str) -> Command {
        let mut command = self.program_of(host, "bftfs-node", arguments);
        command.args(["--data", &format!("data/{host}")]);
        command.args(credentials(&format!("etc/{host}"), "replica"));
        command
    }

    fn program(&self, name: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.programs.join(name));
        command.args(arguments);
        command
    }

    /// As [`program`](Self::program), in the release of a host.
    fn program_of(&self, host: &str, name: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(self.old_on(host).unwrap_or(&self.programs).join(name));
        command.args(arguments);
        command
    }

    fn old_on(&self, host: &str) -> Option<&PathBuf> {
        self.old
            .as_ref()
            .filter(|_| OLD_HOSTS.contains(&host) && !self.is_restored.load(Ordering::Relaxed))
    }

    /// Has a command run in the network of a host, with that host's log.
    fn on_host(&self, host: &str, command: Command) -> Result<Command> {
        let log = File::options().create(true).append(true).open(self.log(host))?;
        let mut command = in_network(Some(self.testbed().host(host)?.pid), command);
        command.current_dir(&self.dir).env("HOME", &self.dir).env("XDG_STATE_HOME", &self.dir);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        // Linux hangs up a whole group if it has a stopped process when its shell ends.
        command.process_group(0);
        Ok(command)
    }

    fn launch(&self, host: &str, command: Command) -> Result<Child> {
        self.on_host(host, command)?.spawn().context("cannot run nsenter(1)")
    }

    fn run(&self, host: &str, command: Command) -> Result<()> {
        let text = format!("{command:?}");
        let status = self.launch(host, command)?.wait()?;
        ensure!(status.success(), "{text} failed ({status}): see logs/{host}.log");
        Ok(())
    }

    fn spawn(&self, host: &'static str, command: Command) -> Result<()> {
        let pipe = File::options().write(true).open(self.pipes[host].path())?;
        let child = self.on_host(host, command)?.stderr(pipe).spawn();
        let started = (child.context("cannot run nsenter(1)")?, self.clock.now());
        self.processes.lock().insert(host, started);
        Ok(())
    }

    /// If the process on a host has ended: how, and when it was started.
    fn status(&self, host: &str) -> Option<(ExitStatus, Micros)> {
        let mut processes = self.processes.lock();
        let (process, since) = processes.get_mut(host)?;
        Some((process.try_wait().ok()??, *since))
    }

    /// Waits until the process on a host has ended.
    pub(crate) fn wait(&self, host: &str) -> Result<(ExitStatus, Micros)> {
        wait_until(PATIENCE, || self.status(host).is_some());
        self.status(host).with_context(|| format!("the process on {host} does not end"))
    }
}

fn promises(seed: u64, is_mixed: bool) -> Promises {
    let mut promises = [if is_mixed { Promise::SafeAtLevel5 } else { Promise::Safe }; MOUNTS.len()];
    if is_mixed || seed.is_multiple_of(BEHIND_SEEDS) {
        promises[BEHIND.0] = Promise::Synced;
    }
    promises
}

fn log(dir: &Path, host: &str) -> PathBuf {
    dir.join(format!("logs/{host}.log"))
}

/// Each host has a cluster file of its own, which its program keeps up to date.
fn credentials(folder: &str, name: &str) -> [String; 3] {
    [
        format!("--cluster={folder}/cluster.toml"),
        format!("--cert={folder}/{name}.crt"),
        format!("--key={folder}/{name}.key"),
    ]
}
