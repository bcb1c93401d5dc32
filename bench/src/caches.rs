//! The state of caches before a measurement.

use std::fs;

use anyhow::{Context as _, Result};

use crate::target::Target;

/// Writing to this file drops the page cache, dentries and inodes (proc_sys_vm(5)).
const DROP_CACHES: &str = "/proc/sys/vm/drop_caches";

/// Writes back the dirty pages of local disks. sync(2) would also wait for every bftfs mount of the
/// machine.
pub(crate) fn sync_disks() {
    let mounts = fs::read("/proc/mounts").unwrap_or_default();
    for line in String::from_utf8_lossy(&mounts).lines() {
        if let [source, point, ..] = line.split(' ').collect::<Vec<_>>()[..]
            && (source.starts_with("/dev/") || point == "/")
            && let Ok(root) = fs::File::open(point.replace("\\040", " "))
        {
            // As with sync(2), a failure concerns those who wrote the pages.
            let _synced = rustix::fs::syncfs(root);
        }
    }
}

/// Writes back the disks' dirty pages and drops all of the kernel's caches. Returns false if this
/// process may not do so: that needs root.
pub(crate) fn drop_kernel_caches() -> bool {
    sync_disks();
    fs::write(DROP_CACHES, "3").is_ok()
}

/// The state of the caches at the start of a phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Caches {
    /// As left by the previous phase.
    Warm,
    /// Own mounts remounted, and all of the kernel's caches dropped.
    Cold,
    /// Own mounts remounted, the kernel's caches kept: this process may not drop them.
    Remounted,
}

impl Caches {
    /// Returns the state that can be established: cold caches need root.
    pub(crate) fn choose(cold: bool) -> Self {
        match cold {
            false => Self::Warm,
            true if fs::write(DROP_CACHES, "3").is_ok() => Self::Cold,
            true => Self::Remounted,
        }
    }

    /// Describes the state for the report.
    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Warm => "warm",
            Self::Cold => "cold: remounted and the kernel's caches dropped before each phase",
            Self::Remounted => {
                "remounted before each phase, but the kernel's caches kept: dropping needs root"
            }
        }
    }

    /// Brings the caches of `target` into this state. Returns whether anything was dropped.
    pub(crate) fn prepare(self, target: &mut Target) -> Result<bool> {
        if self == Self::Warm {
            return Ok(false);
        }
        target
            .backing
            .remount()
            .with_context(|| format!("target {}: cannot remount", target.name))?;
        if self == Self::Cold {
            sync_disks();
            fs::write(DROP_CACHES, "3").with_context(|| format!("cannot write {DROP_CACHES}"))?;
        }
        Ok(true)
    }
}
