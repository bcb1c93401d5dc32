//! A private ext4 file system, which can be remounted read-only and back.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Result;
use rustix::mount::UnmountFlags;

use crate::limited::run_well;

/// Size of the file system. Its image is sparse.
const BYTES: u64 = 1 << 30;
/// Time limit for creating and for mounting it.
const TIMEOUT: Duration = Duration::from_secs(60);

/// ext4 on a loop device. Dropping it unmounts.
#[derive(Debug)]
pub(crate) struct Ext4 {
    point: PathBuf,
}

impl Ext4 {
    /// Creates a file system and mounts it on `point`, an empty directory. The image lies beside
    /// it.
    ///
    /// # Errors
    /// If mkfs.ext4(8) or loop devices are missing, or this process may not mount.
    pub(crate) fn mount(point: &Path) -> Result<Self> {
        let (image, log) = (point.with_extension("image"), point.with_extension("log"));
        File::create(&image)?.set_len(BYTES)?;
        run_well(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(&image), &log, TIMEOUT)?;
        let mut mount = Command::new("mount");
        mount.args(["-t", "ext4", "-o", "loop"]).arg(&image).arg(point);
        run_well(&mut mount, &log, TIMEOUT)?;
        Ok(Self { point: point.to_owned() })
    }
}

impl Drop for Ext4 {
    fn drop(&mut self) {
        if let Err(error) = rustix::mount::unmount(&self.point, UnmountFlags::DETACH) {
            eprintln!("cannot unmount {}: {error}", self.point.display());
        }
    }
}
