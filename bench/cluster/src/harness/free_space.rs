//! Checks for free disk space and memory, before and during large writes.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};
use procfs::{Current as _, Meminfo};

use super::bytes::Bytes;

/// Disk space that is always left free, for other users of the disk.
const DISK_SPARED: u64 = 2 << 30;
/// Memory that is always left free: below that the kernel might kill processes.
const MEMORY_SPARED: u64 = 1 << 30;

/// The free space on the disk of a directory, and the machine's free memory.
#[derive(Debug)]
pub struct FreeSpace {
    dir: PathBuf,
}

impl FreeSpace {
    /// Watches the disk of `dir`.
    pub fn of(dir: &Path) -> Self {
        Self { dir: dir.to_owned() }
    }

    /// Fails before anything is written if `what`, which needs about `disk` bytes, does not fit.
    pub fn require(&self, disk: u64, what: &str) -> Result<()> {
        let free = disk_free(&self.dir)?;
        ensure!(
            disk.saturating_add(DISK_SPARED) <= free,
            "{what} needs about {} on the disk of {}, which has {} free, of which {} stay \
            reserved: choose a smaller size or another --dir",
            Bytes(disk),
            self.dir.display(),
            Bytes(free),
            Bytes(DISK_SPARED)
        );
        Ok(())
    }

    /// Fails shortly before the disk or the memory is exhausted.
    pub fn check(&self) -> Result<()> {
        let free = disk_free(&self.dir)?;
        if free < DISK_SPARED {
            bail!(
                "stopped before the disk of {} is full: only {} are free",
                self.dir.display(),
                Bytes(free)
            );
        }
        let free = memory_free()?;
        if free < MEMORY_SPARED {
            bail!("stopped before memory is exhausted: only {} are available", Bytes(free));
        }
        Ok(())
    }
}

fn disk_free(dir: &Path) -> Result<u64> {
    let statvfs = rustix::fs::statvfs(dir);
    let statvfs =
        statvfs.with_context(|| format!("cannot get the free space of {}", dir.display()))?;
    Ok(statvfs.f_bavail.saturating_mul(statvfs.f_frsize))
}

/// Returns the memory available to programs without swapping (proc_meminfo(5)).
fn memory_free() -> Result<u64> {
    Meminfo::current()?.mem_available.context("/proc/meminfo has no MemAvailable")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_the_free_space_is_refused_in_advance() {
        let dir = tempfile::tempdir().expect("a folder");
        let space = FreeSpace::of(dir.path());
        let error = space.require(1 << 60, "all this").expect_err("no disk is that large");
        assert!(error.to_string().starts_with("all this needs about"), "{error}");
    }

    #[test]
    fn available_memory_is_known() {
        assert!(memory_free().expect("a number") > 0);
    }
}
