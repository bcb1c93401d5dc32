//! GlusterFS: a volume with replicated bricks.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use bftfs_dev::testbed::HostReport;

use super::daemon::{Daemon, on, run, subdirectory, words};
use super::mount::{How, PeerMount};
use super::sandbox::address_of;
use crate::local_disk::spread_subdirectories;
use crate::target::Backing as _;

/// The copies of each file.
pub(crate) const BRICKS: usize = 3;
const VOLUME: &str = "gluster3";

/// How the client talks to the bricks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transport {
    Plain,
    Tls,
}

/// A mounted volume.
#[derive(Debug)]
pub(crate) struct Volume {
    pub mount: PeerMount,
    /// Each of these local directories has every file under its name.
    pub bricks: Vec<PathBuf>,
}

impl Volume {
    /// Starts the server, and creates and mounts a volume below `parent`. `hosts` are those of all
    /// bricks and of the client, if they run on a testbed. The client writes to each brick itself,
    /// so it makes no difference that they share a host.
    pub(super) fn start(
        parent: &Path,
        hosts: Option<[&HostReport; 2]>,
        transport: Transport,
    ) -> Result<Self> {
        let (far, near) = hosts.map(<(_, _)>::from).unzip();
        let address = address_of(far);
        let bricks = (0..BRICKS).map(|brick| subdirectory(parent, &format!("brick-{brick}")));
        let bricks = bricks.collect::<Result<Vec<_>>>()?;
        // A later server in the same namespaces must not find this volume.
        let state = subdirectory(parent, "state")?;
        let state = format!("--xlator-option=management.working-directory={}", state.display());
        let command = words([&"glusterd", &"-N", &"-l", &"/dev/stderr", &state]);
        let mut daemon = Daemon::server(parent.join("glusterd.log"), &on(far, command))?;
        daemon.wait("glusterd", || gluster(&["volume", "list"]).is_ok())?;
        create(&address, &bricks)?;
        if transport == Transport::Tls {
            require_tls(parent)?;
        }
        gluster(&["volume", "start", VOLUME])?;
        let point = subdirectory(parent, "mnt")?;
        let log = parent.join("client.log");
        let id = format!("--volfile-id={VOLUME}");
        let command = words([&"glusterfs", &"-N", &"-l", &log, &"-s", &address, &id, &point]);
        let mount = PeerMount::new(point, How::Process(on(near, command)), vec![daemon])?;
        let mut volume = Self { mount, bricks };
        volume.wait_for_bricks().map(|()| volume)
    }

    /// Mounts it afresh.
    pub(crate) fn remount(&mut self) -> Result<()> {
        self.mount.remount()?;
        self.wait_for_bricks()
    }

    /// A mount succeeds before the client has connected to every brick.
    fn wait_for_bricks(&mut self) -> Result<()> {
        let probe = self.mount.point().join("probe");
        self.mount.process()?.wait("every brick", || {
            let _ = fs::remove_file(&probe);
            fs::write(&probe, "probe").is_ok()
                && self.bricks.iter().all(|brick| brick.join("probe").exists())
        })?;
        Ok(fs::remove_file(&probe)?)
    }
}

fn create(address: &str, bricks: &[PathBuf]) -> Result<()> {
    let count = bricks.len().to_string();
    let addresses: Vec<_> =
        bricks.iter().map(|brick| format!("{address}:{}", brick.display())).collect();
    let mut create = vec!["volume", "create", VOLUME, "replica", &count];
    create.extend(addresses.iter().map(String::as_str));
    // All bricks are on one disk of this machine, which gluster refuses without `force`.
    create.push("force");
    gluster(&create)?;
    bricks.iter().for_each(|brick| spread_subdirectories(brick));
    Ok(())
}

/// Makes the client and the bricks use TLS, with one self-signed certificate in `dir`.
fn require_tls(dir: &Path) -> Result<()> {
    let [key, certificate] = ["tls.key", "tls.pem"].map(|it| dir.join(it).display().to_string());
    let request = ["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=bench"];
    run("openssl", &[&request[..], &["-keyout", &key, "-out", &certificate]].concat())?;
    let options = [
        ("ssl.private-key", key.as_str()),
        ("ssl.own-cert", &certificate),
        ("ssl.ca-list", &certificate),
        ("client.ssl", "on"),
        ("server.ssl", "on"),
    ];
    let set = |(name, value)| gluster(&["volume", "set", VOLUME, name, value]).map(drop);
    options.into_iter().try_for_each(set)
}

fn gluster(arguments: &[&str]) -> Result<String> {
    run("gluster", &[&["--mode=script"], arguments].concat())
}
