//! What `/proc` tells of the processes that have files of the mount open.
//!
//! All of it may wait for a page of the mount, as for the buffer of an `epoll_wait`. So it is only
//! for threads that serve nothing.

use std::cell::LazyCell;
use std::collections::HashSet;
use std::path::PathBuf;
use std::{fs, io};

use bftfs_fs::Ino;
use rustix::fs::OFlags;

use crate::fuse::Kernel;
use crate::mount_table;

/// The descriptors of a process with more are unknown.
const DESCRIPTORS_MAX: usize = 256;

/// A file that a process has open.
pub(super) struct Descriptor {
    pub(super) ino: Ino,
    /// Its link in `/proc`.
    pub(super) path: PathBuf,
    has_lease: bool,
}

/// The descriptors that a process may have of these files (`proc_pid_fdinfo(5)`). `None` if they
/// are unknown.
pub(super) fn of(kernel: &Kernel, files: &HashSet<Ino>, pid: u32) -> Option<Vec<Descriptor>> {
    let (mut open, folder) = (Vec::new(), PathBuf::from(format!("/proc/{pid}")));
    let mounts = LazyCell::new(|| mount_table::entries().unwrap_or_default());
    // A mount of another namespace may be this one.
    let is_foreign = |id: u64| mounts.iter().any(|it| it.id == id && kernel.is_foreign(it));
    for (count, entry) in fs::read_dir(folder.join("fdinfo")).ok()?.enumerate() {
        let entry = entry.ok().filter(|_| count < DESCRIPTORS_MAX)?;
        let text = match fs::read(entry.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            text => text.ok()?,
        };
        let text = String::from_utf8_lossy(&text);
        let field = |key| text.lines().find_map(|it| it.strip_prefix(key)).map(str::trim);
        let ino = Ino(field("ino:")?.parse().ok()?);
        let flags = OFlags::from_bits_retain(u32::from_str_radix(field("flags:")?, 8).ok()?);
        if files.contains(&ino)
            && !flags.contains(OFlags::PATH)
            && !is_foreign(field("mnt_id:")?.parse().ok()?)
        {
            let path = folder.join("fd").join(entry.file_name());
            open.push(Descriptor { ino, path, has_lease: text.lines().any(is_lease) });
        }
    }
    Some(open)
}

/// The processes that have a file open.
pub(super) fn processes(kernel: &Kernel, ino: Ino) -> Vec<u32> {
    let (all, file) = (fs::read_dir("/proc").into_iter().flatten().flatten(), HashSet::from([ino]));
    let all = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    all.filter(|pid| of(kernel, &file, *pid).is_some_and(|open| !open.is_empty())).collect()
}

/// Whether an open for reading would break a lease of a file, which by default kills its process.
///
/// A write lease excludes all other open files, so any descriptor tells. `/proc/locks` takes
/// milliseconds.
pub(super) fn is_leased(kernel: &Kernel, ino: Ino, opener: u32) -> bool {
    if let Some(open) = of(kernel, &HashSet::from([ino]), opener).filter(|it| !it.is_empty()) {
        return open.iter().any(|it| it.has_lease);
    }
    let (all, file) =
        (fs::read_to_string("/proc/locks").unwrap_or_default(), format!(":{} ", ino.0));
    all.lines().any(|line| is_lease(line) && line.contains(&file))
}

/// Whether a line of `proc_locks(5)` is a write lease. One that is breaking has had its signal.
fn is_lease(line: &str) -> bool {
    let mut words = line.split_whitespace().skip_while(|word| *word != "LEASE");
    words.nth(2) == Some("WRITE")
}
