//! A cluster and a volume of GlusterFS in one network.

use std::fs::{self, File};
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bftfs_dev::testbed::{Isolation, Link, MOUNTS_HOST, Testbed};
use bftfs_dev::{MountGuard, UpOptions};

use super::plans::Directory;
use crate::deployment::{Deployment, Mount};
use crate::peers::{Peers, Volume};
use crate::{caches, far};

/// The link of each host for the far parts. Their aims hold for no other.
const FAR: Link =
    Link { delay: Duration::from_millis(10), rate: NonZeroU64::new(1_000_000_000), cut: false };
/// The aims are for an uplink that buffers 8 MB, which is more than is in flight.
const UPLINK_QUEUE: Duration = Duration::from_millis(64);
/// How long the last writes may take to reach the bricks: a close does not wait for them.
const FLUSH_TIME: Duration = Duration::from_secs(2);
/// The client that is measured.
const WRITER: &str = "writer";
/// The client that shares a directory with it, and checks what it wrote.
const OTHER: &str = "other";

/// Where a turn works: in such a directory of bftfs, or on GlusterFS if `None`.
pub(super) type Case = Option<Directory>;

/// All that runs. Dropping it stops that, in the order of the fields.
#[derive(Debug)]
pub(super) struct Site {
    /// The other mount's lock on a file in the shared directory. Unlike repeated looks, it allows
    /// no delegation at any moment, and costs no CPU time.
    _lock: File,
    other: MountGuard,
    deployment: Deployment,
    volume: Volume,
    _testbed: Option<Testbed>,
    /// The description of GlusterFS.
    pub peer: String,
}

impl Site {
    /// Starts everything in `dir`: on a testbed if it `is_far`, or else on loopback. The `peers`
    /// have GlusterFS prepared.
    ///
    /// # Errors
    /// If the user is not root, or something cannot be installed or started.
    pub(super) fn start(peers: &Peers, dir: &Path, is_far: bool) -> Result<Self> {
        let start = || Testbed::start_with(&dir.join("testbed"), FAR, Isolation::Network);
        let testbed = is_far.then(start).transpose()?;
        testbed.iter().try_for_each(|it| it.make_uplink(MOUNTS_HOST, UPLINK_QUEUE))?;
        let hosts = |it: &Testbed| anyhow::Ok([it.host("replica-0")?, it.host(MOUNTS_HOST)?]);
        let hosts = testbed.as_ref().map(hosts).transpose()?;
        let parent = dir.join(if is_far { "gluster-far" } else { "gluster" });
        let (volume, peer) = peers
            .mount_gluster_with_tls(hosts.as_ref().map(<[_; 2]>::each_ref), &parent)
            .context("GlusterFS")?;

        let clients = [WRITER, OTHER].map(str::to_owned).into();
        let mut deployment =
            Deployment::start_on(testbed.as_ref(), dir, |it| UpOptions { clients, ..it })?;
        deployment.admin(&["retain", Directory::Retained.name(), "--for", "1d"])?;
        let shared = Path::new(Directory::Shared.name());
        let point = deployment.mount(Mount::by(WRITER))?;
        fs::create_dir(point.join(shared))?;
        let other = deployment.mount_apart(Mount::by(OTHER))?;
        let lock = File::create(other.point().join(shared).join("lock"))?;
        lock.lock().context("cannot lock a file in the shared directory")?;
        Ok(Self { _lock: lock, other, deployment, volume, _testbed: testbed, peer })
    }

    /// Returns the mount point through which `case` is measured.
    pub(super) fn point(&self, case: Case) -> &Path {
        case.map_or_else(|| self.volume.mount.point(), |_| self.deployment.point())
    }

    /// Makes the directory `name` for a turn. Returns its path from the root.
    pub(super) fn make_directory(&self, case: Case, name: &str) -> Result<PathBuf> {
        let parent = case.filter(|kind| *kind != Directory::Own).map_or("", Directory::name);
        let path = Path::new(parent).join(name);
        fs::create_dir(self.point(case).join(&path))?;
        Ok(path)
    }

    /// Mounts `case` afresh, and empties the kernel's caches.
    pub(super) fn make_cold(&mut self, case: Case) -> Result<()> {
        match case {
            Some(_) => drop(self.deployment.remount(Mount::by(WRITER))?),
            None => self.volume.remount()?,
        }
        ensure!(caches::drop_kernel_caches(), "cannot drop the kernel's caches");
        Ok(())
    }

    /// Returns the ordered operations of the measured mount so far. GlusterFS has none.
    pub(super) fn ordered(&self, case: Case) -> Result<f64> {
        case.map_or(Ok(0.0), |_| far::ordered(&self.deployment))
    }

    /// Calls `check` with each root that shows what the servers of `case` have.
    pub(super) fn check(&self, case: Case, check: impl Fn(&Path) -> Result<()>) -> Result<()> {
        if case.is_some() {
            return check(self.other.point());
        }
        let bricks = || self.volume.bricks.iter().try_for_each(|brick| check(brick));
        bricks().or_else(|_| {
            thread::sleep(FLUSH_TIME);
            bricks()
        })
    }
}
