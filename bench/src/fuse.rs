//! Shared parts of the FUSE file systems in this package: references, open handles, replies and
//! mounting.

use std::collections::HashMap;
use std::ffi::OsString;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, Generation, INodeNo, MountOption,
    ReplyAttr, ReplyDirectory, ReplyEmpty, ReplyEntry, Session, SessionUnmounter,
};
use parking_lot::Mutex;
use rustix::mount::UnmountFlags;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// Time to live of names and attributes: the kernel caches neither.
const TTL: Duration = Duration::ZERO;
/// The generation of every inode: a number is not reused while the kernel refers to it, or the file
/// system distinguishes the old file from the new one.
const GENERATION: Generation = Generation(0);
/// Threads that take requests from the kernel: several, so that an fsync does not block the others.
const THREADS: usize = 4;
/// How long open files may keep a detached mount alive before the process ends anyway.
const DETACH_GRACE: Duration = Duration::from_secs(1);

/// Mounts and serves until SIGINT, SIGTERM, SIGHUP or an unmount.
///
/// # Errors
/// If FUSE is not available or fails.
pub(crate) fn serve(
    filesystem: impl Filesystem + 'static,
    mount_point: &Path,
    config: &Config,
) -> Result<()> {
    let mut session = Session::new(filesystem, mount_point, config).with_context(|| {
        format!(
            "cannot mount on {}; are /dev/fuse and fusermount3 available?",
            mount_point.display()
        )
    })?;
    let unmounter = session.unmount_callable();
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    let mount_point = mount_point.to_owned();
    thread::spawn(move || {
        if signals.forever().next().is_some() {
            unmount(unmounter, &mount_point);
        }
    });
    session.run().context("the FUSE session failed")
}

/// Returns the configuration of a mount that is listed as `name`.
pub(crate) fn config(name: &str) -> Config {
    let mut config = Config::default();
    config.mount_options = vec![MountOption::FSName(name.to_owned())];
    config.n_threads = Some(THREADS);
    config
}

/// Unmounts. A busy mount is detached, so that no stale one remains.
fn unmount(mut unmounter: SessionUnmounter, mount_point: &Path) {
    if unmounter.unmount().is_ok() {
        return;
    }
    eprintln!("{} is busy: detaching it", mount_point.display());
    if let Err(error) = rustix::mount::unmount(mount_point, UnmountFlags::DETACH) {
        eprintln!("cannot detach {}: {error}", mount_point.display());
    }
    thread::sleep(DETACH_GRACE);
    std::process::exit(1);
}

/// The nodes that the kernel refers to by number, with their reference counts (fuse(4), lookups).
#[derive(Debug)]
pub(crate) struct References<N>(Mutex<HashMap<u64, (Arc<N>, u64)>>);

impl<N> Default for References<N> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<N> References<N> {
    /// Returns the node with the number `ino`.
    pub(crate) fn get(&self, ino: INodeNo) -> Option<Arc<N>> {
        self.0.lock().get(&ino.0).map(|(node, _)| Arc::clone(node))
    }

    /// Counts one more reference. The known node is kept if it `is_same` as the one found now.
    pub(crate) fn add_reference(
        &self,
        ino: INodeNo,
        found: N,
        is_same: impl FnOnce(&N, &N) -> bool,
    ) {
        let mut known = self.0.lock();
        let found = Arc::new(found);
        let (node, references) = known.entry(ino.0).or_insert_with(|| (Arc::clone(&found), 0));
        *references += 1;
        if !is_same(node, &found) {
            *node = found;
        }
    }

    /// Drops `count` references, and the node with the last one.
    pub(crate) fn forget(&self, ino: INodeNo, count: u64) {
        let mut known = self.0.lock();
        if let Some((_, references)) = known.get_mut(&ino.0) {
            *references = references.saturating_sub(count);
            if *references == 0 {
                known.remove(&ino.0);
            }
        }
    }
}

/// The entries of a directory at the time when reading it started.
pub(crate) type Listing = Vec<(INodeNo, FileType, OsString)>;

/// Replies to a readdir. `list` is called when the reading starts again at the beginning.
pub(crate) fn reply_listing(
    mut reply: ReplyDirectory,
    listing: &Mutex<Listing>,
    offset: u64,
    list: impl FnOnce() -> Result<Listing, Errno>,
) {
    let mut listing = listing.lock();
    if offset == 0 {
        match list() {
            Ok(fresh) => *listing = fresh,
            Err(error) => return reply.error(error),
        }
    }
    for (index, (ino, kind, name)) in (1..).zip(listing.iter()).skip_while(|(i, _)| *i <= offset) {
        if reply.add(*ino, index, *kind, name) {
            break;
        }
    }
    reply.ok();
}

/// Replies to a lookup or creation.
pub(crate) fn reply_entry(reply: ReplyEntry, result: Result<FileAttr, Errno>) {
    match result {
        Ok(attributes) => reply.entry(&TTL, &attributes, GENERATION),
        Err(error) => reply.error(error),
    }
}

/// Replies with attributes.
pub(crate) fn reply_attr(reply: ReplyAttr, result: Result<FileAttr, Errno>) {
    match result {
        Ok(attributes) => reply.attr(&TTL, &attributes),
        Err(error) => reply.error(error),
    }
}

/// Replies without data.
pub(crate) fn reply_empty(reply: ReplyEmpty, result: Result<(), Errno>) {
    match result {
        Ok(()) => reply.ok(),
        Err(error) => reply.error(error),
    }
}

/// Replies with a new, open file.
pub(crate) fn reply_created(
    reply: fuser::ReplyCreate,
    result: Result<(FileAttr, FileHandle), Errno>,
    flags: fuser::FopenFlags,
) {
    match result {
        Ok((attributes, handle)) => reply.created(&TTL, &attributes, GENERATION, handle, flags),
        Err(error) => reply.error(error),
    }
}

/// Open files or directories, by the handle given to the kernel.
#[derive(Debug)]
pub(crate) struct Handles<T> {
    open: Mutex<HashMap<u64, Arc<T>>>,
    next: AtomicU64,
}

impl<T> Default for Handles<T> {
    fn default() -> Self {
        Self { open: Mutex::default(), next: AtomicU64::new(1) }
    }
}

impl<T> Handles<T> {
    /// Stores `thing` until [`Self::close`].
    pub(crate) fn open(&self, thing: T) -> FileHandle {
        let handle = self.next.fetch_add(1, Ordering::Relaxed);
        self.open.lock().insert(handle, Arc::new(thing));
        FileHandle(handle)
    }

    /// Returns what `handle` refers to.
    pub(crate) fn get(&self, handle: FileHandle) -> rustix::io::Result<Arc<T>> {
        self.open.lock().get(&handle.0).cloned().ok_or(rustix::io::Errno::BADF)
    }

    /// Drops `handle`.
    pub(crate) fn close(&self, handle: FileHandle) {
        self.open.lock().remove(&handle.0);
    }
}
