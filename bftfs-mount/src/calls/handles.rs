//! File handles: the numbers that the kernel gives back with each request on an open file.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bftfs_file_client::OpenId;
use bftfs_fs::{Credentials, Ino, access};
use parking_lot::Mutex;

use super::listing::Directory;
use super::{OpenHow, Requester};
use crate::session::Error;

/// An open file or directory.
#[derive(Debug)]
pub(super) struct Handle {
    /// Its number, for the kernel and the file client alike.
    pub(super) open: OpenId,
    pub(super) ino: Ino,
    /// The user who opened it: all calls through the handle have the rights of that user.
    pub(super) who: Credentials,
    /// For a directory, the part that was read ahead.
    pub(super) directory: Directory,
    /// The thread whose write through the handle failed last, plus 1; 0 if none did.
    failed: AtomicU64,
    /// The flags with which it was opened. Reads and writes also have their own.
    pub(super) how: OpenHow,
}

impl Handle {
    pub(super) fn new(open: OpenId, ino: Ino, who: Credentials, how: OpenHow) -> Self {
        Self { open, ino, who, directory: Directory::default(), failed: AtomicU64::new(0), how }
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
    table: Mutex<BTreeMap<u64, Arc<Handle>>>,
    /// For each new file, the thread that has created it and its handle, while that is open.
    creators: Mutex<BTreeMap<Ino, (Requester, OpenId)>>,
}

impl Handles {
    pub(super) fn insert(&self, handle: Handle) -> u64 {
        let OpenId(number) = handle.open;
        self.table.lock().insert(number, Arc::new(handle));
        number
    }

    pub(super) fn get(&self, number: u64) -> Result<Arc<Handle>, Error> {
        self.table.lock().get(&number).cloned().ok_or(Error::BADF)
    }

    pub(super) fn remove(&self, number: u64) -> Option<Arc<Handle>> {
        let handle = self.table.lock().remove(&number)?;
        if let Entry::Occupied(creator) = self.creators.lock().entry(handle.ino)
            && creator.get().1 == handle.open
        {
            creator.remove();
        }
        Some(handle)
    }

    /// Whether a user other than this one and root has a file open for writing.
    pub(super) fn has_other_writer(&self, ino: Ino, uid: u32) -> bool {
        let writes = |it: &&Arc<Handle>| it.ino == ino && it.how.mask & access::WRITE != 0;
        self.table.lock().values().filter(writes).any(|it| ![0, uid].contains(&it.who.uid))
    }

    /// `process` has created a file and has this handle of it. Threads outside the mount's PID
    /// namespace cannot be told apart, so none of them counts.
    pub(super) fn created(&self, process: Requester, ino: Ino, number: u64) {
        if process.pid != 0 {
            self.creators.lock().entry(ino).or_insert((process, OpenId(number)));
        }
    }

    /// The handle with which `process` has created a file, if that is still open.
    pub(super) fn creating(&self, process: Requester, ino: Ino) -> Option<OpenId> {
        let (creator, open) = *self.creators.lock().get(&ino)?;
        (creator == process).then_some(open)
    }
}
