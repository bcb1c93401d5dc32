//! A testbed: hosts with addresses of their own on this machine, connected by links whose delay,
//! rate and packet loss can be chosen and which can be cut. Four replicas and two clients, deployed
//! by the commands of `docs/deploy.md`, and a host for a third client.
//!
//! One process owns the hosts and forwards their packets. When it ends, the hosts end.
//!
//! ```text
//! DIR/pid  log  switch.sock
//! DIR/hosts/NAME/own/         what the host has written below /etc, /mnt, /var/lib, /var/log
//! DIR/hosts/exchange/         /mnt/exchange of all hosts
//! ```

mod forward;
mod guide;
mod host;
mod nat;
mod switch;

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use serde::{Deserialize, Serialize};

use crate::process::{Daemon, wait_until};
use crate::{find, interrupt};

pub use forward::run as run_switch;
pub use guide::WAITS;
pub use host::{HostReport, Isolation, in_network};
pub use switch::{Link, parse_rate};

/// The hosts: four replicas, and the machines of three users. The addresses are those of
/// examples (RFC 5737); nothing outside of the testbed can reach them.
const HOSTS: [(&str, Ipv4Addr); 9] = [
    ("replica-0", Ipv4Addr::new(192, 0, 2, 10)),
    ("replica-1", Ipv4Addr::new(192, 0, 2, 11)),
    ("replica-2", Ipv4Addr::new(192, 0, 2, 12)),
    ("replica-3", Ipv4Addr::new(192, 0, 2, 13)),
    ("alice", Ipv4Addr::new(192, 0, 2, 20)),
    ("bob", Ipv4Addr::new(192, 0, 2, 21)),
    ("carol", Ipv4Addr::new(192, 0, 2, 22)),
    // For replicas that are added, replaced or moved.
    ("spare-0", Ipv4Addr::new(192, 0, 2, 30)),
    ("spare-1", Ipv4Addr::new(192, 0, 2, 31)),
];
/// The hosts that are meant for replicas: the first ones.
pub const REPLICA_HOSTS: u32 = 4;
/// The host on which a [`DevCluster`](crate::DevCluster) has its mounts.
pub const MOUNTS_HOST: &str = "alice";
/// The socket for requests, in the testbed's directory.
const SOCKET: &str = "switch.sock";
/// Time that each host has to start. They start one after the other.
const START_PATIENCE: Duration = Duration::from_secs(30);

/// A request to the process behind a testbed. It answers with the reports of all hosts.
#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Status,
    /// Changes the link of a host.
    Link(String, Link),
    /// Sets how many of a thousand packets the link of a host loses.
    Loss(String, u16),
    /// Makes the link of a host an uplink with a queue of this length.
    Uplink(String, Duration),
}

/// A testbed in a directory. Dropping one that was [`start`](Self::start)ed stops it.
#[derive(Debug)]
pub struct Testbed {
    dir: PathBuf,
    owned: bool,
}

impl Testbed {
    /// Starts the hosts, with links like `link`. Whatever was left in `dir` is removed.
    ///
    /// # Errors
    /// If one is running there, or a host cannot be started.
    pub fn start(dir: &Path, link: Link) -> Result<Self> {
        Self::start_with(dir, link, Isolation::Machine)
    }

    /// As [`start`](Self::start), with hosts that are isolated in this way. Only whole machines can
    /// [`deploy`](Self::deploy).
    ///
    /// # Errors
    /// As [`start`](Self::start).
    pub fn start_with(dir: &Path, link: Link, isolation: Isolation) -> Result<Self> {
        ensure!(
            rustix::process::geteuid().is_root(),
            "the testbed makes network namespaces, which only root may do: run this as root"
        );
        Command::new("ip")
            .arg("-V")
            .output()
            .context("the testbed needs ip(8): apt-get install iproute2")?;
        fs::create_dir_all(dir).with_context(|| format!("cannot make {}", dir.display()))?;
        let dir = fs::canonicalize(dir)?;
        let process = Daemon::at(&dir);
        ensure!(process.pid().is_none(), "a testbed is running in {}: stop it", dir.display());
        for left in ["hosts", "log"].map(|name| dir.join(name)).iter().filter(|l| l.exists()) {
            let removed =
                if left.is_dir() { fs::remove_dir_all(left) } else { fs::remove_file(left) };
            removed.with_context(|| format!("cannot remove {}", left.display()))?;
        }
        interrupt::own(&dir, stop);
        let testbed = Self { dir, owned: true };
        let mut switch = Command::new(find("bftfs-testbed")?);
        switch.arg("--dir").arg(&testbed.dir).args(["switch", &serde_json::to_string(&link)?]);
        switch.arg(isolation.to_possible_value().context("it has a name")?.get_name());
        process.start(&mut switch)?;
        let patience = START_PATIENCE * u32::try_from(HOSTS.len())?;
        wait_until(patience, || process.pid().is_none() || testbed.hosts().is_ok());
        testbed.hosts().with_context(|| format!("no hosts: {}", process.log_tail()))?;
        Ok(testbed)
    }

    /// The running testbed in `dir`. Dropping it does not stop it.
    ///
    /// # Errors
    /// If there is none.
    pub fn open(dir: &Path) -> Result<Self> {
        let testbed = Self { dir: dir.to_owned(), owned: false };
        testbed.hosts().with_context(|| format!("no testbed is running in {}", dir.display()))?;
        Ok(testbed)
    }

    /// Deploys a cluster as `docs/deploy.md` says, and mounts it on /mnt/bftfs of alice and bob.
    ///
    /// # Errors
    /// The first command that fails, with what it said.
    pub fn deploy(&self) -> Result<()> {
        guide::follow(self)
    }

    /// Has later commands on a host run the programs of this folder, or those of this build. The
    /// host must be a whole machine.
    ///
    /// # Errors
    /// If there is no such host or folder.
    pub fn install(&self, host: &str, folder: Option<&Path>) -> Result<()> {
        self.shell(host, &format!("rm -f {}", host::PROGRAMS))?;
        let Some(folder) = folder else { return Ok(()) };
        let mut link = self.command(host, "ln")?;
        link.arg("-s").arg(folder.canonicalize()?).arg(host::PROGRAMS);
        ensure!(link.status()?.success(), "cannot install {} on {host}", folder.display());
        Ok(())
    }

    /// Keeps the testbed running after this is dropped; [`open`](Self::open) finds it again.
    pub fn leave_running(mut self) {
        interrupt::disown(&self.dir);
        self.owned = false;
    }

    /// Stops the hosts and all that runs on them. What they have written stays for a look.
    ///
    /// # Errors
    /// If the process behind them does not end.
    pub fn stop(&self) -> Result<()> {
        stop(&self.dir)
    }

    /// The hosts as they are now.
    ///
    /// # Errors
    /// If the testbed is not running.
    pub fn hosts(&self) -> Result<Vec<HostReport>> {
        self.ask(&Request::Status)
    }

    /// The host of this name.
    ///
    /// # Errors
    /// If there is none, or the testbed is not running.
    pub fn host(&self, name: &str) -> Result<HostReport> {
        let known = HOSTS.map(|(name, _)| name).join(", ");
        let found = self.hosts()?.into_iter().find(|host| host.name == name);
        found.with_context(|| format!("there is no host {name:?}, only {known}"))
    }

    /// Changes the link of a host. Packets that are under way keep their old delay.
    ///
    /// # Errors
    /// If there is no such host, or the testbed is not running.
    pub fn change_link(&self, host: &str, change: impl FnOnce(&mut Link)) -> Result<()> {
        let HostReport { name, mut link, .. } = self.host(host)?;
        change(&mut link);
        self.ask(&Request::Link(name, link)).map(drop)
    }

    /// Makes the link of a host lose `permille` of a thousand packets, at random, in each
    /// direction. Datagrams that the kernel hands over together are lost together.
    ///
    /// # Errors
    /// If there is no such host, or the testbed is not running.
    pub fn set_loss(&self, host: &str, permille: u16) -> Result<()> {
        self.ask(&Request::Loss(self.host(host)?.name, permille)).map(drop)
    }

    /// Makes the rate of a host's link limit only what the host sends. Packets that would wait for
    /// longer than `queue` are dropped.
    ///
    /// # Errors
    /// If there is no such host, or the testbed is not running.
    pub fn make_uplink(&self, host: &str, queue: Duration) -> Result<()> {
        self.ask(&Request::Uplink(self.host(host)?.name, queue)).map(drop)
    }

    /// A command that runs `program` on a host.
    ///
    /// # Errors
    /// If there is no such host, or the testbed is not running.
    pub fn command(&self, host: &str, program: &str) -> Result<Command> {
        self.host(host)?.command(program)
    }

    /// Runs shell commands on a host until one fails. Returns what they print.
    ///
    /// # Errors
    /// If one fails: with what they said.
    pub fn shell(&self, host: &str, commands: &str) -> Result<String> {
        let mut shell = self.command(host, "sh")?;
        shell.args(["-e", "-c", commands]).stdin(Stdio::null());
        let output = shell.output().context("cannot run nsenter(1)")?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{host}: {}\n{}", commands.trim(), said.trim());
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn ask(&self, request: &Request) -> Result<Vec<HostReport>> {
        let mut stream = UnixStream::connect(self.dir.join(SOCKET))?;
        stream.write_all(&serde_json::to_vec(request)?)?;
        stream.shutdown(Shutdown::Write)?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        serde_json::from_str(&answer).context("the testbed refused the request: see its log")
    }
}

impl Drop for Testbed {
    fn drop(&mut self) {
        if self.owned {
            if let Err(error) = self.stop() {
                eprintln!("cannot stop the testbed in {}: {error:#}", self.dir.display());
            }
            interrupt::disown(&self.dir);
        }
    }
}

fn stop(dir: &Path) -> Result<()> {
    Daemon::at(dir).stop()
}
