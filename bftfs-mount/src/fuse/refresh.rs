//! Drops the pages of an SQLite database that has changed, before a transaction begins (decision
//! 0020). With a mapping, SQLite would otherwise overwrite the commits of other mounts.

use std::sync::Arc;

use bftfs_fs::{Credentials, Ino, Lock, LockKind};
use fuser::{FileHandle, INodeNo};

use super::{Fuse, Kernel};
use crate::calls::Volume;
use crate::session::Completion;
use crate::session::refresh::Refresh;

/// SQLite begins with a shared lock of this byte, which excludes all writers of the file.
const PENDING_BYTE: u64 = 1 << 30;

/// A check of one file. However it ends, the next one follows.
struct Check {
    volume: Volume,
    kernel: Kernel,
    file: (INodeNo, Credentials),
    refresh: Arc<Refresh>,
}

impl Fuse {
    /// A call that sets this lock.
    pub(super) fn refreshing(
        &self,
        (node, handle): (INodeNo, FileHandle),
        lock: &Lock,
        call: Completion<()>,
    ) -> Completion<()> {
        let ino = Ino(node.0);
        if (lock.kind, lock.start, lock.end) != (LockKind::Read, PENDING_BYTE, PENDING_BYTE) {
            return call;
        }
        let (volume, kernel) = (self.volume.clone(), self.kernel.clone());
        call.then(move |call, result| {
            let refresh = result.ok().and_then(|()| volume.mapped().refresh(ino));
            let Some((refresh, who)) = refresh.and_then(|it| Some((it, volume.opener(handle.0)?)))
            else {
                return call.finish(result);
            };
            if refresh.wait(call) {
                Check::begin(&volume, &kernel, &(node, who), &refresh);
            }
        })
    }
}

impl Check {
    fn begin(
        volume: &Volume,
        kernel: &Kernel,
        file: &(INodeNo, Credentials),
        refresh: &Arc<Refresh>,
    ) {
        let Some(locks) = refresh.next_check() else { return };
        let grant = || locks.into_iter().for_each(|lock| lock.finish(Ok(())));
        let check = Self {
            volume: volume.clone(),
            kernel: kernel.clone(),
            file: file.clone(),
            refresh: refresh.clone(),
        };
        volume.stat_anyway(file.1.clone(), Ino(file.0.0), move |now| {
            if now.is_ok_and(|now| check.refresh.is_fresh(&now)) {
                return grant();
            }
            check.kernel.clone().write_back(check.file.0, move || {
                check.refresh.dropped(now.ok());
                grant();
                drop(check);
            });
        });
    }
}

impl Drop for Check {
    fn drop(&mut self) {
        Self::begin(&self.volume, &self.kernel, &self.file, &self.refresh);
    }
}
