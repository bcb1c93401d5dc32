//! The kernel's requests that take or release locks.

use bftfs_fs::{Ino, Lock, LockClass, LockKind};
use fuser::{FileHandle, INodeNo, ReplyEmpty};

use super::Fuse;
use super::asked::Asked;
use super::replies::process;
use crate::calls::enters_index;
use crate::stats::Kind;

impl Fuse {
    /// An owner closes a descriptor.
    pub(super) fn flush_file(
        &self,
        request: &Asked<'_>,
        (node, handle): (INodeNo, FileHandle),
        owner: u64,
        reply: ReplyEmpty,
    ) {
        let call = self.empty(request, Kind::Flush, reply);
        // At the end, locks cover the last pages until the session is closed.
        if self.kernel.last_pages.is_ending() {
            return;
        }
        self.volume.session().drain.note_thread();
        let file = self.volume.mapped().refresh(Ino(node.0));
        let call = call.map(move |result| {
            file.and_then(|it| it.lock().taken_error.take()).map_or(result, Err)
        });
        call.delay_exit();
        let volume = self.volume.clone();
        let flush = move || volume.flush(node.0, handle.0, owner, call);
        self.before_flush((node, handle), owner, flush);
    }

    /// Takes, changes or releases a lock. It is `None` if its kind is unknown.
    pub(super) fn set_lock(
        &self,
        request: &Asked<'_>,
        (node, handle): (INodeNo, FileHandle),
        (lock, class): (Lock, LockClass),
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let mut call = self.revealing(self.empty(request, Kind::Setlk, reply));
        if self.kernel.last_pages.is_ending() {
            return;
        }
        if lock.kind != LockKind::Unlock && self.volume.attribute_cache().lock(Ino(node.0)) {
            self.kernel.expire(node);
        }
        let (volume, who) = (self.volume.clone(), process(request));
        if !waits && enters_index(&lock) && self.indexes.contains(Ino(node.0)) {
            return self.after_unlocks(node, move || volume.enter_index(handle.0, lock, call));
        }
        call =
            self.refreshing((node, who), &lock, self.holding((node, handle), (&lock, class), call));
        let mut signal = None;
        if waits {
            let (raised, expecting) = self.interrupts.expect(request.request_id(), call);
            (signal, call) = (Some(raised), expecting);
        }
        let set = move || volume.set_lock(handle.0, (lock, class), signal, call);
        self.before_lock(node, (&lock, class), set);
    }
}
