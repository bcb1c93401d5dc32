//! Namespaces with a network and state directories for the servers of peers.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use bftfs_dev::testbed::HostReport;
use nix::sched::{CloneFlags, unshare};
use rustix::mount::{MountPropagationFlags, mount_bind, mount_change};

use super::daemon::{run, subdirectory};

/// The address of all servers. It is on the loopback interface, but not in 127.0.0.0/8, which some
/// servers refuse.
pub(super) const ADDRESS: &str = "192.0.2.1";
/// Directories that servers use regardless of their configuration.
const HIDDEN: [&str; 4] = ["/run", "/var/lib/nfs", "/var/lib/glusterd", "/var/log/glusterfs"];
/// Directories that servers expect in `/run`.
const EXPECTED: [&str; 5] = ["ganesha", "gluster", "rpcbind", "sshd", "lock"];

/// Returns the address of a server: that of its `host`, if it runs on a testbed.
pub(super) fn address_of(host: Option<&HostReport>) -> String {
    host.map_or_else(|| ADDRESS.to_owned(), |host| host.address.to_string())
}

/// Moves this process, and all that it starts afterwards, into new network and mount namespaces.
/// Empty directories in `dir` replace those of the machine's own servers.
///
/// # Errors
/// If this process may not do so: that needs root.
pub(super) fn enter(dir: &Path) -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET)
        .context("cannot create namespaces; that needs root")?;
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)
        .context("cannot make the mount namespace private")?;
    run("ip", &["link", "set", "lo", "up"])?;
    run("ip", &["address", "add", &format!("{ADDRESS}/32"), "dev", "lo"])?;
    for path in HIDDEN.into_iter().filter(|path| Path::new(path).is_dir()) {
        let own = subdirectory(dir, &path[1..].replace('/', "-"))?;
        mount_bind(&own, path).with_context(|| format!("cannot hide {path}"))?;
    }
    for name in EXPECTED {
        fs::create_dir_all(Path::new("/run").join(name))
            .with_context(|| format!("cannot make /run/{name}"))?;
    }
    Ok(())
}
