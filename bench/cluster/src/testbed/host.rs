//! A host: namespaces for its network, processes, mounts and name, and directories of its own.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{ChildStdin, Command, Stdio};
use std::thread;

use anyhow::{Context as _, Result, ensure};
use nix::sched::{CloneFlags, setns};
use serde::{Deserialize, Serialize};

use super::switch::Link;
use super::{HOSTS, nat};

/// The network of all hosts.
const NETWORK: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 0);
/// A link to the folder with a host's programs, if it has its own.
pub(super) const PROGRAMS: &str = "/mnt/bftfs-programs";
/// What the first process of a host does.
const INIT: &str = include_str!("init.sh");
/// The same for a host that has only a network of its own.
const NETWORK_INIT: &str = "ip link set lo up && echo ready && exec cat >/dev/null";

/// What a host does not share with this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Isolation {
    /// Its network, processes, mounts and name, and what it writes to the system's directories
    Machine,
    /// Only its network: this machine sees its processes and mounts
    Network,
}

/// A host as the testbed reports it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HostReport {
    /// Its name.
    pub name: String,
    /// Its address.
    pub address: Ipv4Addr,
    /// Its first process, through which others enter.
    pub pid: u32,
    /// Its link to the others.
    pub link: Link,
}

impl HostReport {
    /// A command that runs `program` on this host, with its own programs in its path, and then
    /// those of this workspace.
    ///
    /// # Errors
    /// If those are not there.
    pub fn command(&self, program: &str) -> Result<Command> {
        let programs = crate::find("bftfs-node")?;
        let programs = programs.parent().context("a program is in a folder")?.display();
        let mut command = enter(self.pid);
        command.arg("env").arg(format!("PATH={PROGRAMS}:{programs}:/usr/sbin:/usr/bin:/sbin:/bin"));
        command.arg(program);
        Ok(command)
    }

    /// Listens on this port of the host's loopback.
    ///
    /// # Errors
    /// If the host has ended, or the port is taken.
    pub fn listen(&self, port: u16) -> Result<TcpListener> {
        let network = File::open(format!("/proc/{}/ns/net", self.pid))?;
        // A socket stays in the network of the thread that made it.
        let listener = thread::spawn(move || {
            setns(network, CloneFlags::CLONE_NEWNET)?;
            TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        });
        Ok(listener.join().expect("it does not panic")?)
    }
}

/// A command that enters the host with this first process.
fn enter(pid: u32) -> Command {
    let mut command = Command::new("nsenter");
    command.args(["--target", &pid.to_string(), "--mount", "--uts", "--ipc", "--net", "--pid"]);
    command.arg("--");
    command
}

/// Makes `command` run in the network of the host with the first process `host`, if one is given.
/// nsenter(1) replaces itself by the program, so the PID is the program's.
#[must_use]
pub fn in_network(host: Option<u32>, command: Command) -> Command {
    let Some(host) = host else { return command };
    let mut entered = Command::new("nsenter");
    entered.args(["--target", &host.to_string(), "--net", "--"]);
    entered.arg(command.get_program()).args(command.get_args());
    entered.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    entered
}

/// A host of this process. It ends, with all that runs on it, when this is dropped.
pub(crate) struct Host {
    pub(crate) name: &'static str,
    pub(crate) address: Ipv4Addr,
    pub(crate) pid: u32,
    _alive: ChildStdin,
}

impl Host {
    pub(crate) fn start(
        dir: &Path,
        name: &'static str,
        address: Ipv4Addr,
        isolation: Isolation,
    ) -> Result<Self> {
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "--fork"]);
        match isolation {
            Isolation::Network => unshare.args(["sh", "-c", NETWORK_INIT]),
            Isolation::Machine => {
                let folder = dir.join("hosts").join(name);
                fs::create_dir_all(&folder)?;
                let names = HOSTS.map(|(name, address)| format!("{address} {name}"));
                unshare.args(["--mount", "--uts", "--ipc", "--pid", "--mount-proc"]);
                unshare.args(["sh", "-c", INIT, "init.sh", name]).arg(&folder);
                unshare.arg(format!("127.0.0.1 localhost\n{}", names.join("\n")))
            }
        };
        let mut parent = unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let alive = parent.stdin.take().context("it was piped")?;
        let mut said = String::new();
        BufReader::new(parent.stdout.take().context("it was piped")?).read_line(&mut said)?;
        ensure!(said == "ready\n", "its first process ended: see the log");
        let parent = parent.id();
        let children = fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"))?;
        let pid = children.trim().parse().context("unshare(1) has one child")?;
        Ok(Self { name, address, pid, _alive: alive })
    }

    /// Gives the host the network device `device` of this machine.
    pub(crate) fn connect(&self, device: &str, isolation: Isolation) -> Result<()> {
        let pid = self.pid.to_string();
        let mut hand_over = Command::new("ip");
        hand_over.args(["link", "set", "dev", device, "name", "eth0", "netns", &pid]);
        let mut address = enter(self.pid);
        let own = nat::inside(self.address, isolation).to_string();
        address.args(["ip", "address", "add", &own, "dev", "eth0"]);
        let mut up = enter(self.pid);
        up.args(["ip", "link", "set", "dev", "eth0", "mtu", "1500", "up"]);
        let mut route = enter(self.pid);
        route.args(["ip", "route", "add", &format!("{NETWORK}/24"), "dev", "eth0"]);
        for mut command in [hand_over, address, up, route] {
            let status = command.status().context("cannot run ip(8) or nsenter(1)")?;
            ensure!(status.success(), "cannot connect {}: see the log", self.name);
        }
        Ok(())
    }
}
