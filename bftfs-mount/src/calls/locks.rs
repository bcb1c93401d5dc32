//! Calls about locks. The session keeps them; here a handle becomes an open file.

use bftfs_fs::{Ino, Lock, LockKind, Operation};

use super::{Requester, Volume};
use crate::session::locks::LockRequest;
use crate::session::{Backend, Completion, Error};

impl<C: Backend> Volume<C> {
    /// Takes, changes or releases a lock of an open file. If `wait`, the call waits until no
    /// conflicting locks are left.
    pub fn set_lock(
        &self,
        process: Requester,
        handle: u64,
        lock: Lock,
        wait: bool,
        call: Completion<()>,
    ) {
        let unlocks = lock.kind == LockKind::Unlock;
        let file = match if unlocks { self.inner.handles.get(handle) } else { self.usable(handle) }
        {
            Ok(file) => file,
            Err(error) => return call.finish(Err(error)),
        };
        let (thread, ino, who) = (process.pid, file.ino, file.who.clone());
        let request = LockRequest { thread, handle, ino, who, lock, wait };
        self.inner.session.locks.set(request, call);
    }

    /// Returns the first lock that conflicts with this one.
    pub fn get_lock(&self, handle: u64, lock: Lock, call: Completion<Option<Lock>>) {
        match self.inner.handles.get(handle) {
            Ok(file) => {
                let operation = Operation::GetLock { ino: file.ino, lock };
                self.client().ask(file.who.clone(), operation, call, Completion::finish);
            }
            Err(error) => call.finish(Err(error)),
        }
    }

    /// A process closes a descriptor: its POSIX locks of the file are released. EIO if it was open
    /// for writing, and changes of the file were lost that no sync through it has told.
    pub fn flush(&self, ino: u64, handle: u64, owner: u64, call: Completion<()>) {
        let ino = Ino(ino);
        let call = if self.close_fails(handle) {
            Completion::new(move |_| call.finish(Err(Error::IO)))
        } else {
            call
        };
        self.inner.session.locks.flush(ino, owner, call);
    }
}
