//! File handles: the numbers that the kernel gives back with each request on an open file.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bftfs_fs::{Credentials, Ino, access};
use parking_lot::Mutex;

use super::listing::Directory;
use super::reading::Reading;
use super::{OpenHow, Requester};
use crate::session::Error;

/// An open file or directory.
#[derive(Debug)]
pub(super) struct Handle {
    pub(super) ino: Ino,
    /// The user who opened it: all calls through the handle have the rights of that user.
    pub(super) who: Credentials,
    /// For a directory, the part that was read ahead.
    pub(super) directory: Directory,
    /// The thread whose write through the handle failed last, plus 1; 0 if none did.
    failed: AtomicU64,
    /// How the file is read.
    pub(super) reading: Reading,
    /// Each change of contents is at the replicas before it returns (`O_DSYNC`).
    pub(super) is_synced: bool,
    /// It was opened with `O_NOATIME`. Reads have flags of their own.
    pub(super) keeps_atime: bool,
    /// Its reads and writes go through the kernel's page cache.
    pub(super) uses_pages: bool,
    /// It was opened for writing.
    pub(super) writes: bool,
    /// The losses of the file that came before it was opened, or that a sync through it has told.
    pub(super) losses: AtomicU64,
    /// How often the file had lost its locks when it was opened.
    pub(super) lost_locks: u64,
    /// A synchronous change or a mapping met a loss, and no fsync has told that.
    pub(super) missed: AtomicBool,
}

impl Handle {
    /// An open file that had `size` bytes, and had lost changes so often.
    pub(super) fn file(ino: Ino, who: Credentials, size: u64, how: OpenHow, losses: u64) -> Self {
        let (reading, writes) = (Reading::new(size), how.mask & access::WRITE != 0);
        Self { reading, is_synced: how.synced, writes, ..Self::directory(ino, who, how, losses) }
    }

    pub(super) fn directory(ino: Ino, who: Credentials, how: OpenHow, losses: u64) -> Self {
        let (failed, reading) = (AtomicU64::new(0), Reading::default());
        Self {
            ino,
            who,
            directory: Directory::default(),
            failed,
            reading,
            is_synced: false,
            keeps_atime: how.keeps_atime,
            uses_pages: how.uses_pages,
            writes: false,
            losses: AtomicU64::new(losses),
            lost_locks: 0,
            missed: AtomicBool::new(false),
        }
    }

    /// How many losses of the file its program knows.
    pub(super) fn told(&self) -> u64 {
        self.losses.load(Ordering::Relaxed)
    }

    /// Itself, if changes through it are synchronous.
    pub(super) fn if_synced(self: &Arc<Self>) -> Option<Arc<Self>> {
        self.is_synced.then(|| Arc::clone(self))
    }

    /// Notes that a write of `process` failed.
    pub(super) fn write_failed(&self, process: Requester) {
        self.failed.store(1 + u64::from(process.pid), Ordering::Relaxed);
    }

    /// Whether the last failed write was one of `process`. True only once for each failure.
    pub(super) fn take_failure_of(&self, process: Requester) -> bool {
        let thread = 1 + u64::from(process.pid);
        self.failed.compare_exchange(thread, 0, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }
}

/// The handles of one mount. The kernel limits how many files processes open.
#[derive(Debug, Default)]
pub(super) struct Handles {
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    handles: HashMap<u64, Arc<Handle>>,
    last: u64,
}

impl Handles {
    pub(super) fn insert(&self, handle: Handle) -> u64 {
        let mut table = self.table.lock();
        table.last += 1;
        let number = table.last;
        table.handles.insert(number, Arc::new(handle));
        number
    }

    pub(super) fn get(&self, number: u64) -> Result<Arc<Handle>, Error> {
        self.table.lock().handles.get(&number).cloned().ok_or(Error::BADF)
    }

    /// What a mapping changed in a file was not written: the next sync of each writer fails.
    pub(super) fn miss(&self, ino: Ino) {
        let table = self.table.lock();
        let writers = table.handles.values().filter(|handle| handle.ino == ino && handle.writes);
        writers.for_each(|writer| writer.missed.store(true, Ordering::Relaxed));
    }

    pub(super) fn remove(&self, number: u64) -> Option<Arc<Handle>> {
        self.table.lock().handles.remove(&number)
    }
}
