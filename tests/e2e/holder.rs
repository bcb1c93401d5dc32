//! A default mount that holds the delegations of a new and of an existing directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::{MountGuard, MountMode, wait_until};

use crate::lab::Lab;
use crate::timing::bound;

/// Time in which it is delegated.
const PATIENCE: Duration = Duration::from_secs(60);

/// The directories that it holds.
pub(crate) const PLACES: [&str; 2] = [NEW, EXISTING];
const NEW: &str = "new";
const EXISTING: &str = "existing";
/// The files that the existing one has. So many changes at once make a mount ask for it.
const FILES: [&str; 4] = ["file-0", "file-1", "file-2", "file-3"];
/// Time for the answer to one request for it.
const GRANT: Duration = Duration::from_secs(1);

/// See the module.
#[derive(Debug)]
pub(crate) struct Holder {
    mount: MountGuard,
    /// The operations that it had executed itself before the test began.
    local: u64,
}

/// Makes the existing directory below `root`.
fn make_existing(root: &Path) -> Result<()> {
    fs::create_dir(root.join(EXISTING))?;
    for name in FILES {
        fs::write(root.join(EXISTING).join(name), name)?;
    }
    Ok(())
}

/// Makes below `root` what [`Holder::mount`] makes in the cluster.
pub(crate) fn lay_out(root: &Path) -> Result<()> {
    make_existing(root)?;
    change_existing(root)?;
    Ok(fs::create_dir(root.join(NEW))?)
}

/// Changes all files at once: a faulty replica may slow each call.
fn change_existing(root: &Path) -> Result<()> {
    let change = |name| {
        let file = fs::File::open(root.join(EXISTING).join(name))?;
        Ok(move || file.set_permissions(Permissions::from_mode(0o640)))
    };
    let changes = FILES.into_iter().map(change).collect::<Result<Vec<_>>>()?;
    let changes: Vec<_> = changes.into_iter().map(thread::spawn).collect();
    changes.into_iter().try_for_each(|change| Ok(change.join().expect("no panic")?))
}

impl Holder {
    /// Mounts the cluster, and returns when both directories are delegated.
    pub(crate) fn mount(lab: &Lab) -> Result<Self> {
        let earlier = lab.mount("earlier", MountMode::Relatime)?;
        make_existing(earlier.point())?;
        earlier.unmount()?;
        let mut holder = Self { mount: lab.mount("holder", MountMode::Relatime)?, local: 0 };
        fs::create_dir(holder.point().join(NEW))?;
        let deadline = Instant::now() + bound(PATIENCE);
        while holder.count("delegations")? < 2 {
            ensure!(Instant::now() < deadline, "it does not hold both in time");
            change_existing(holder.point())?;
            // A call that the grant overtakes would ask for the directory, and might get it back.
            wait_until(GRANT, || holder.count("delegations").is_ok_and(|count| count == 2));
        }
        holder.local = holder.count("local")?;
        Ok(holder)
    }

    /// Its mount point.
    pub(crate) fn point(&self) -> &Path {
        self.mount.point()
    }

    /// Checks that it has executed changes itself, and still holds both directories.
    pub(crate) fn wrote_behind(&self) -> Result<()> {
        ensure!(self.count("local")? > self.local, "it has executed nothing itself");
        let counters = self.mount.counters()?.other;
        ensure!(self.count("delegations")? == 2, "it has not kept its directories: {counters:?}");
        Ok(())
    }

    /// Checks that it has lost nothing, and unmounts it.
    pub(crate) fn leave(self) -> Result<()> {
        ensure!(self.count("lost")? == 0, "it has lost changes");
        self.mount.unmount()
    }

    fn count(&self, name: &str) -> Result<u64> {
        self.mount.counters()?.other["behind"][name].as_u64().context("a number in its status")
    }
}
