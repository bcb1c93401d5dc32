//! Keeps an SQLite database in WAL mode on one mount at a time.
//!
//! Its connections share a mapping of the index, of which each mount would have its own copy. Each
//! locks one byte of the index before it maps it (`unixLockSharedMemory` in SQLite's `os_unix.c`).
//! The mount first takes an exclusive lock of its own there. Like any owner's, that ends with the
//! last handle through which it was requested, and so after the last mapping.

use std::sync::atomic::Ordering;

use bftfs_file_client::FileCall;
use bftfs_fs::{Lock, LockClass, LockKind, Operation, access};
use tracing::warn;

use super::Volume;
use crate::session::{Completion, Error};

/// `UNIX_SHM_DMS`.
const IN_USE_BYTE: u64 = 128;
/// SQLite locks nothing there. Mounts of all versions must agree on it.
const CLAIM_BYTE: u64 = 1 << 62;
const CLAIM: Lock =
    Lock { start: CLAIM_BYTE, end: CLAIM_BYTE, kind: LockKind::Write, owner: u64::MAX, pid: 0 };

/// Whether SQLite begins to use an index with this lock.
pub(crate) fn enters_index(lock: &Lock) -> bool {
    lock.kind != LockKind::Unlock && (lock.start, lock.end) == (IN_USE_BYTE, IN_USE_BYTE)
}

impl Volume {
    /// Takes such a lock. EAGAIN if another mount uses the index.
    pub(crate) fn enter_index(&self, handle: u64, lock: Lock, call: Completion<()>) {
        let file = match self.inner.handles.get(handle) {
            Ok(file) => file,
            Err(error) => return call.finish(Err(error)),
        };
        let (volume, ino, class) = (self.clone(), file.ino, LockClass::Fcntl);
        let writes = file.how.mask & access::WRITE != 0;
        let next = move |call: Completion<()>, claimed: Result<(), Error>| {
            if claimed.is_ok() {
                if let Some(index) = volume.mapped().refresh(ino).filter(|_| writes) {
                    let claims = &mut index.lock().claims;
                    claims.extend((!claims.contains(&handle)).then_some(handle));
                }
                return volume.set_lock(handle, (lock, class), None, call);
            }
            // SQLite tries a hundred times.
            if claimed == Err(Error::AGAIN)
                && volume.inner.refused_index.swap(ino.0, Ordering::Relaxed) != ino.0
            {
                warn!(
                    "inode {ino}: refused an SQLite database in WAL mode that another mount has \
                     open. Close it there, or use PRAGMA journal_mode=DELETE"
                );
            }
            call.finish(claimed);
        };
        if writes {
            let lock = Lock { pid: lock.pid, ..CLAIM };
            let claim = FileCall::Lock { open: file.open, lock, class, wait: false };
            return self.session().start(claim, call, next);
        }
        // A reader may not take the lock, and changes nothing.
        let question = Operation::GetLockOf { ino, lock: CLAIM, class };
        self.session().ask(
            file.who.clone(),
            question,
            call,
            move |call, held: Result<Option<Lock>, _>| {
                next(call, held.and_then(|held| held.map_or(Ok(()), |_| Err(Error::AGAIN))));
            },
        );
    }
}
