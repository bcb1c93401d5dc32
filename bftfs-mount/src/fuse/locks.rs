//! The kernel's requests for locks, and its interrupts of those that wait.

use std::collections::HashMap;
use std::sync::Arc;

use bftfs_fs::{Ino, Lock, LockClass, LockKind};
use fuser::{FileHandle, INodeNo, ReplyEmpty, RequestId};
use parking_lot::Mutex;

use super::Fuse;
use super::asked::Asked;
use crate::calls::enters_index;
use crate::session::Interrupt;
use crate::stats::Kind;

/// The requests that may wait for a lock. Clones share everything.
#[derive(Clone, Debug, Default)]
pub(super) struct Interrupts {
    table: Arc<Mutex<HashMap<RequestId, Interrupt>>>,
}

impl Interrupts {
    /// The thread of a request has a signal. Other requests go on, as on a local file system.
    pub(super) fn raise(&self, request: RequestId) {
        let interrupt = self.table.lock().remove(&request);
        interrupt.iter().for_each(Interrupt::raise);
    }
}

impl Fuse {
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
        if !waits && enters_index(&lock) && self.indexes.contains(Ino(node.0)) {
            return self.volume.enter_index(handle.0, lock, call);
        }
        call = self.refreshing((node, handle), &lock, call);
        let wait = waits.then(Interrupt::default);
        if let Some(interrupt) = &wait {
            let (id, table) = (request.request_id(), Arc::clone(&self.interrupts.table));
            table.lock().insert(id, interrupt.clone());
            call = call.afterwards(move || drop(table.lock().remove(&id)));
        }
        self.volume.set_lock(handle.0, (lock, class), wait, call);
    }
}
