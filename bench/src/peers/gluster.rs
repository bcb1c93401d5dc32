//! GlusterFS: a volume with replicated bricks.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::daemon::{Daemon, run, subdirectory, words};
use super::mount::{How, PeerMount};
use super::sandbox::ADDRESS;
use crate::local_disk::spread_subdirectories;

/// The copies of each file.
pub(super) const BRICKS: usize = 3;
const VOLUME: &str = "gluster3";

/// Starts the server, and creates and mounts a volume below `parent`.
pub(super) fn mount(parent: &Path) -> Result<PeerMount> {
    let log = parent.join("glusterd.log");
    let mut daemon = Daemon::server(log, &["glusterd", "-N", "-l", "/dev/stderr"])?;
    daemon.wait("glusterd", || gluster(&["volume", "list"]).is_ok())?;
    let bricks = (0..BRICKS).map(|brick| subdirectory(parent, &format!("brick-{brick}")));
    let bricks = bricks.collect::<Result<Vec<_>>>()?;
    create(&bricks)?;
    let point = subdirectory(parent, "mnt")?;
    let log = parent.join("client.log");
    let id = format!("--volfile-id={VOLUME}");
    let command = words([&"glusterfs", &"-N", &"-l", &log, &"-s", &ADDRESS, &id, &point]);
    let mut mount = PeerMount::new(point.clone(), How::Process(command), vec![daemon])?;
    // The mount succeeds before the client has connected to every brick.
    let probe = point.join("probe");
    mount.process()?.wait("every brick", || {
        let _ = fs::remove_file(&probe);
        fs::write(&probe, "probe").is_ok() && bricks.iter().all(|b| b.join("probe").exists())
    })?;
    fs::remove_file(&probe)?;
    Ok(mount)
}

fn create(bricks: &[PathBuf]) -> Result<()> {
    let count = bricks.len().to_string();
    let addresses: Vec<_> =
        bricks.iter().map(|brick| format!("{ADDRESS}:{}", brick.display())).collect();
    let mut create = vec!["volume", "create", VOLUME, "replica", &count];
    create.extend(addresses.iter().map(String::as_str));
    // All bricks are on one disk of this machine, which gluster refuses without `force`.
    create.push("force");
    gluster(&create)?;
    bricks.iter().for_each(|brick| spread_subdirectories(brick));
    gluster(&["volume", "start", VOLUME])?;
    Ok(())
}

fn gluster(arguments: &[&str]) -> Result<String> {
    run("gluster", &[&["--mode=script"], arguments].concat())
}
