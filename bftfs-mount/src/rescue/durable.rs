//! Makes a rescue directory survive a power cut, on any kind of file system that can.

use std::ffi::{CStr, CString};
use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::{Dir, Mode, OFlags, fstatfs, fsync, openat, syncfs};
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

/// Goes one name at a time, and returns through `..`: a tree may be deeper than a path can be long,
/// and than descriptors can be open.
fn sync_tree(top: &File) -> io::Result<()> {
    let open = |at: &File, name: &CStr| {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        openat(at, name, flags, Mode::empty()).map(File::from)
    };
    let (mut here, mut left) = (top.try_clone()?, vec![names_in(top)?]);
    while let Some(names) = left.last_mut() {
        if let Some(name) = names.pop() {
            let file = open(&here, &name)?;
            if file.metadata()?.is_dir() {
                left.push(names_in(&file)?);
                here = file;
            } else {
                file.sync_all()?;
            }
            continue;
        }
        match fsync(&here) {
            // Not every file system syncs directories.
            Ok(()) | Err(Errno::INVAL) => {}
            Err(other) => return Err(other.into()),
        }
        left.pop();
        if !left.is_empty() {
            here = open(&here, c"..")?;
        }
    }
    Ok(())
}

fn names_in(directory: &File) -> io::Result<Vec<CString>> {
    let names = Dir::read_from(directory)?.map(|entry| Ok(entry?.file_name().to_owned()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| ![c".", c".."].contains(&name.as_c_str()));
    Ok(names)
}
