//! Makes a rescue directory survive a power cut, on any kind of file system that can.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

use rustix::fs::{Dir, FileType, Mode, OFlags, fstat, fstatfs, fsync, openat, syncfs};
use rustix::io::Errno;
use tracing::warn;

/// ext4, XFS, Btrfs and F2FS, as statfs(2) names them. For FUSE and some others, syncfs(2) succeeds
/// and does nothing.
const WITH_SYNCFS: [u32; 4] = [0xef53, 0x5846_5342, 0x9123_683e, 0xf2f5_2010];
/// tmpfs and ramfs.
const IN_MEMORY: [u32; 2] = [0x0102_1994, 0x8584_58f6];

/// Syncs all that is in `top`, whose path is `path`, and the directories that lead to it.
pub(super) fn sync(top: &File, path: &Path) -> io::Result<()> {
    let kind = u32::try_from(fstatfs(top)?.f_type).unwrap_or_default();
    if IN_MEMORY.contains(&kind) {
        warn!("{path:?} is only in memory: copy it to a disk before the machine stops");
    } else if WITH_SYNCFS.contains(&kind) {
        // One call for thousands of files.
        syncfs(top)?;
    } else {
        sync_tree(top)?;
        for above in path.ancestors().skip(1) {
            // One that cannot be read was not made for this.
            let _synced = File::open(above).and_then(|above| above.sync_all());
        }
    }
    Ok(())
}

/// Goes one name at a time: a whole path may be longer than the system allows.
fn sync_tree(file: &impl AsFd) -> io::Result<()> {
    if FileType::from_raw_mode(fstat(file)?.st_mode) != FileType::Directory {
        return Ok(fsync(file)?);
    }
    for entry in Dir::read_from(file)? {
        let entry = entry?;
        if ![c".", c".."].contains(&entry.file_name()) {
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
            sync_tree(&openat(file, entry.file_name(), flags, Mode::empty())?)?;
        }
    }
    match fsync(file) {
        // Not every file system syncs directories.
        Err(Errno::INVAL) => Ok(()),
        synced => Ok(synced?),
    }
}
