//! Garage, a real S3 server, on loopback, and a proxy that makes it misbehave.

mod proxy;

use std::fs::{self, Permissions};
use std::io::{self, BufRead as _, BufReader};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};

pub use self::proxy::{BucketFault, Proxy};
use crate::ports::free_ports;

const SCRIPT: &str = include_str!("../../../scripts/garage");

/// Writes a file of settings that only its owner can read, as replicas and backups demand.
pub fn write_private(path: &Path, text: &str) -> io::Result<()> {
    fs::write(path, text)?;
    fs::set_permissions(path, Permissions::from_mode(0o600))
}

/// A server with one bucket. It ends when this is dropped, or with this process.
#[derive(Debug)]
pub struct Garage {
    dir: PathBuf,
    address: SocketAddr,
    script: Child,
}

impl Garage {
    /// Fails, and says what to install, unless `garage` is in `PATH`.
    pub fn require() -> Result<()> {
        Command::new("garage").arg("--version").output().map(drop).context(
            "garage is not in PATH: install it, or install micromamba, run `scripts/tools \
             target/tools garage`, and add target/tools/bin to PATH",
        )
    }

    /// Starts a server in the new directory `dir`, and waits until its bucket is ready.
    pub fn start(dir: &Path) -> Result<Self> {
        Self::require()?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports(2)?));
        let mut script = Command::new("bash");
        script.args(["-c", SCRIPT, "garage"]).arg(dir).arg(address.port().to_string());
        script.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut garage = Self { dir: dir.to_owned(), address, script: script.spawn()? };
        let said = BufReader::new(garage.script.stdout.take().context("it was piped")?);
        said.lines().next().context("garage did not start")??;
        Ok(garage)
    }

    /// A new proxy in front of it, on any free port.
    pub fn proxy(&self) -> Result<Proxy> {
        self.proxy_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?)
    }

    /// The same on `listener`, which may be in the network of a testbed's host.
    pub fn proxy_on(&self, listener: TcpListener) -> Result<Proxy> {
        Ok(Proxy::start(listener, self.address)?)
    }

    /// The text of a file for `--cold` that leads through `proxy`. More lines may follow.
    pub fn settings(&self, proxy: &Proxy) -> Result<String> {
        let direct = fs::read_to_string(self.dir.join("cold.toml"))?;
        Ok(direct.replace(&self.address.to_string(), &proxy.address().to_string()))
    }

    /// Accepts or refuses the key from now on.
    pub fn accept_key(&self, accepts: bool) -> Result<()> {
        let verb = if accepts { "allow" } else { "deny" };
        self.bucket(&[verb, "--read", "--write", "--key", "bftfs", "cold"])
    }

    /// Gives the bucket a quota of one byte, or none.
    pub fn set_full(&self, is_full: bool) -> Result<()> {
        self.bucket(&["set-quotas", "--max-size", if is_full { "1" } else { "none" }, "cold"])
    }

    /// Replaces the bucket by an empty one.
    pub fn lose_objects(&self) -> Result<()> {
        self.bucket(&["alias", "cold", &format!("lost-{}", fastrand::u32(..))])?;
        self.bucket(&["unalias", "cold"])?;
        self.bucket(&["create", "cold"])?;
        self.accept_key(true)
    }

    fn bucket(&self, words: &[&str]) -> Result<()> {
        let mut garage = Command::new("garage");
        garage.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        garage.current_dir(&self.dir).args(["--config", "garage.toml", "bucket"]).args(words);
        let output = garage.output()?;
        ensure!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }
}

impl Drop for Garage {
    fn drop(&mut self) {
        // Waiting closes the input of the script, which then ends the server.
        let _ = self.script.wait();
    }
}
