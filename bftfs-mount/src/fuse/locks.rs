//! The kernel's requests for locks, and its interrupts of those that wait.

use std::collections::HashMap;
use std::sync::Arc;

use bftfs_fs::{Ino, Lock, LockClass, LockKind};
use fuser::{FileHandle, INodeNo, ReplyEmpty, Request, RequestId};
use parking_lot::Mutex;

use super::Fuse;
use super::replies::process;
use crate::session::{Backend, Error, Interrupt};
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

impl<C: Backend> Fuse<C> {
    /// Takes, changes or releases a lock. It is `None` if its kind is unknown.
    ///
    /// With `-o actimeo`, pages are dropped when a lock is granted, and written back before one is
    /// released or may be downgraded.
    pub(super) fn set_lock(
        &self,
        request: &Request,
        (node, handle): (INodeNo, FileHandle),
        (lock, class): (Option<Lock>, LockClass),
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let (volume, kernel, ino) = (self.volume.clone(), self.kernel.clone(), Ino(node.0));
        let takes = lock.is_some_and(|lock| lock.kind != LockKind::Unlock);
        let mut call = self.unwatched(Kind::Setlk, move |result| match result {
            Ok(()) if takes && volume.kept().has_pages(ino) => {
                kernel.write_back(node, || reply.ok());
            }
            Ok(()) => reply.ok(),
            Err(errno) => reply.error(errno),
        });
        let Some(lock) = lock else { return call.finish(Err(Error::INVAL)) };
        if takes && self.volume.kept().lock(ino) {
            self.kernel.expire(node);
        }
        let wait = waits.then(Interrupt::default);
        if let Some(interrupt) = &wait {
            let (id, table) = (request.request_id(), Arc::clone(&self.interrupts.table));
            table.lock().insert(id, interrupt.clone());
            call = call.afterwards(move || drop(table.lock().remove(&id)));
        }
        let (volume, kernel, who) = (self.volume.clone(), self.kernel.clone(), process(request));
        let set = move || {
            if kernel.last_pages.is_ending() {
                return call.finish(Err(Error::NOTCONN));
            }
            // Watched only from now on: a killed process must not get a lock after its last close.
            volume.set_lock(handle.0, (lock, class), wait, volume.begin(who, call));
        };
        let may_release = lock.kind != LockKind::Write;
        if may_release && self.volume.kept().is_on() && self.volume.is_mapped(ino.0) {
            self.kernel.write_back(node, set);
        } else {
            set();
        }
    }
}
