//! Calls about locks. Those that release some go on when their process is killed.

use bftfs_file_client::FileCall;
use bftfs_fs::{Lock, LockClass, LockKind, Operation};

use super::Volume;
use crate::session::{Completion, Interrupt};

impl Volume {
    /// Takes, changes or releases a lock of an open file. With `wait`, the call waits until no
    /// conflicting locks are left, or that is raised.
    pub fn set_lock(
        &self,
        handle: u64,
        (lock, class): (Lock, LockClass),
        wait: Option<Interrupt>,
        call: Completion<()>,
    ) {
        let asked = match self.inner.handles.get(handle) {
            Ok(file) => FileCall::Lock { open: file.open, lock, class, wait: wait.is_some() },
            Err(error) => return call.finish(Err(error)),
        };
        if lock.kind == LockKind::Unlock {
            self.session().start_anyway(asked, |answer| call.finish(answer));
        } else if let Some(signal) = wait {
            self.session().wait_for_lock(asked, &signal, call);
        } else {
            self.session().start(asked, call, Completion::finish);
        }
    }

    /// Returns the first lock of fcntl(2) that conflicts with this one.
    pub fn get_lock(&self, handle: u64, lock: Lock, call: Completion<Option<Lock>>) {
        match self.inner.handles.get(handle) {
            Ok(file) => {
                let operation =
                    Operation::GetLockOf { ino: file.ino, lock, class: LockClass::Fcntl };
                self.session().ask(file.who.clone(), operation, call, Completion::finish);
            }
            Err(error) => call.finish(Err(error)),
        }
    }

    /// A process closes a descriptor: waits for the file's unsent changes, also if the process
    /// exits, and releases its POSIX locks of the file. EIO if it was open for writing, and changes
    /// of the file were lost that no sync through it has reported.
    pub fn flush(&self, _ino: u64, handle: u64, owner: u64, call: Completion<()>) {
        let Ok(file) = self.inner.handles.get(handle) else { return call.finish(Ok(())) };
        let flush = FileCall::Flush { open: file.open, owner };
        self.session().start_anyway(flush, |answer| call.finish(answer));
    }
}
