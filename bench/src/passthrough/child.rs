//! The passthrough file system in a separate process, as a target of the benchmarks.

use std::env;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use bftfs_dev::wait_until;
use rustix::mount::UnmountFlags;
use rustix::process::{Pid, Signal};

use crate::target::Backing;

/// Time limit for mounting and for unmounting.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A running passthrough process; dropping it unmounts.
#[derive(Debug)]
pub(crate) struct PassthroughChild {
    data: PathBuf,
    mount_point: PathBuf,
    child: Child,
}

impl PassthroughChild {
    /// Creates `dir/data` and `dir/mnt`, and mounts a passthrough from the first on the second.
    ///
    /// # Errors
    /// If it is not mounted within 10 s.
    pub(crate) fn mount(dir: &Path) -> Result<Self> {
        let (data, mount_point) = (dir.join("data"), dir.join("mnt"));
        for path in [&data, &mount_point] {
            fs::create_dir(path).with_context(|| format!("cannot make {}", path.display()))?;
        }
        let child = start(&data, &mount_point)?;
        Ok(Self { data, mount_point, child })
    }

    /// Returns the underlying directory.
    pub(crate) fn data(&self) -> &Path {
        &self.data
    }

    /// Returns the mount point.
    pub(crate) fn mount_point(&self) -> &Path {
        &self.mount_point
    }

    fn stop(&mut self) -> Result<()> {
        let pid = Pid::from_child(&self.child);
        rustix::process::kill_process(pid, Signal::TERM)?;
        if !wait_until(TIMEOUT, || !matches!(self.child.try_wait(), Ok(None))) {
            // Detach first: killing the server would leave a stale mount.
            rustix::mount::unmount(&self.mount_point, UnmountFlags::DETACH)?;
            self.child.kill()?;
            self.child.wait()?;
            bail!("it did not end within {TIMEOUT:?} and was killed");
        }
        Ok(())
    }
}

/// Starts the process and waits until it is mounted.
fn start(data: &Path, mount_point: &Path) -> Result<Child> {
    let program = env::current_exe().context("cannot find this program")?;
    let mut child = Command::new(program)
        .args(["passthrough", "--die-with-parent"])
        .args([data, mount_point])
        .stdin(Stdio::null())
        // Not in the terminal's process group: Ctrl-C must not unmount before the clean-up.
        .process_group(0)
        .spawn()
        .context("cannot start the passthrough process")?;
    let unmounted = fs::metadata(data)?.dev();
    let is_mounted = || fs::metadata(mount_point).is_ok_and(|it| it.dev() != unmounted);
    wait_until(TIMEOUT, || is_mounted() || !matches!(child.try_wait(), Ok(None)));
    if !is_mounted() {
        child.kill()?;
        bail!("{} is not mounted: {}", mount_point.display(), child.wait()?);
    }
    Ok(child)
}

impl Backing for PassthroughChild {
    fn pids(&self) -> Vec<u32> {
        vec![self.child.id()]
    }

    fn remount(&mut self) -> Result<()> {
        self.stop()?;
        self.child = start(&self.data, &self.mount_point)?;
        Ok(())
    }
}

impl Drop for PassthroughChild {
    fn drop(&mut self) {
        if let Err(error) = self.stop() {
            eprintln!("cannot unmount {} cleanly: {error:#}", self.mount_point.display());
        }
    }
}
