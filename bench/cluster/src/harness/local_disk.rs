//! Directories on the machine's own disks.

use std::fs::File;
use std::path::Path;

use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};

/// Sets the flag `T` of chattr(1) on `dir`: ext4 then places each new subdirectory in its own block
/// group.
///
/// Otherwise all runs share a block group, in which ext4 avoids the inodes that were deleted in the
/// last minutes. After a few runs, the search for a free inode makes a create 100 times slower.
pub fn spread_subdirectories(dir: &Path) {
    let spread = || {
        let dir = File::open(dir)?;
        let flags = ioctl_getflags(&dir)?;
        ioctl_setflags(&dir, flags | IFlags::TOPDIR)?;
        std::io::Result::Ok(())
    };
    if let Err(error) = spread() {
        // Other file systems have neither this flag nor this behaviour.
        eprintln!("note: cannot set the flag T on {}: {error}", dir.display());
    }
}

/// Returns whether `dir` is in a file system that is known to be on a disk of this machine.
pub fn is_local(dir: &Path) -> bool {
    ["ext4", "xfs", "btrfs"].contains(&file_system(dir).as_str())
}

/// Returns the type of the file system that contains `dir`, for the report.
pub fn file_system(dir: &Path) -> String {
    match rustix::fs::statfs(dir) {
        Ok(statfs) => match u64::from_ne_bytes(statfs.f_type.to_ne_bytes()) {
            0xef53 => "ext4".to_owned(),
            0x0102_1994 => "tmpfs".to_owned(),
            0x5846_5342 => "xfs".to_owned(),
            0x9123_683e => "btrfs".to_owned(),
            0x6573_5546 => "FUSE".to_owned(),
            0x794c_7630 => "overlayfs".to_owned(),
            other => format!("file system of type {other:#x}"),
        },
        Err(error) => format!("unknown: {error}"),
    }
}
