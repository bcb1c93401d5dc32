//! Writes back shared mappings before an exclusive lock ends (decision 0066).
//!
//! On a local disk, the next holder sees what was stored under a lock without an msync. No later
//! call about the locks of that file overtakes the write-back.

use std::collections::HashMap;
use std::mem;
use std::sync::Arc;

use bftfs_fs::{Ino, Lock, LockClass, LockKind};
use fuser::{FileHandle, INodeNo};
use parking_lot::Mutex;

use super::Fuse;
use super::refresh::Refresher;
use crate::calls::Volume;
use crate::session::Completion;
use crate::session::timer::Action;

/// See the module. Clones share everything.
#[derive(Clone, Default)]
pub(super) struct Unlocks(Arc<Mutex<HashMap<INodeNo, Locked>>>);

#[derive(Default)]
struct Locked {
    /// Those who may have an exclusive lock.
    holders: Vec<Holder>,
    /// While a [`Worker`] runs: the calls that wait, and whether each needs a write-back.
    queue: Option<Vec<(bool, Action)>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Holder {
    handle: FileHandle,
    owner: u64,
    /// A flock and an OFD lock have the same owner.
    class: LockClass,
}

impl Unlocks {
    /// Uses the record of a file, which is kept only while it says something.
    fn with<T>(&self, node: INodeNo, change: impl FnOnce(&mut Locked) -> T) -> T {
        let files = &mut *self.0.lock();
        let mut file = files.remove(&node).unwrap_or_default();
        let result = change(&mut file);
        if !file.holders.is_empty() || file.queue.is_some() {
            files.insert(node, file);
        }
        result
    }
}

/// Empties the queue of a file when it is dropped: also if no thread can be started.
struct Worker {
    unlocks: Unlocks,
    node: INodeNo,
    /// Set on a thread that may block.
    writer: Option<Arc<Refresher>>,
}

impl Drop for Worker {
    fn drop(&mut self) {
        let take = |file: &mut Locked| {
            file.queue.take_if(|queue| queue.is_empty());
            file.queue.as_mut().map(mem::take)
        };
        while let Some(calls) = self.unlocks.with(self.node, take) {
            if let Some(writer) = self.writer.as_ref().filter(|_| calls.iter().any(|it| it.0)) {
                writer.write_mappings();
            }
            calls.into_iter().for_each(|(_, next)| next());
        }
    }
}

/// Whether only this mount can use a file.
fn is_claimed(volume: &Volume, ino: Ino) -> bool {
    volume.mapped().refresh(ino).is_some_and(|file| !file.lock().claims.is_empty())
}

impl Fuse {
    /// A call that sets this lock.
    pub(super) fn holding(
        &self,
        (node, handle): (INodeNo, FileHandle),
        (lock, class): (&Lock, LockClass),
        call: Completion<()>,
    ) -> Completion<()> {
        if lock.kind != LockKind::Write || is_claimed(&self.volume, Ino(node.0)) {
            return call;
        }
        let (unlocks, holder) = (self.unlocks.clone(), Holder { handle, owner: lock.owner, class });
        call.map(move |result| {
            unlocks.with(node, |Locked { holders, .. }| {
                holders.extend((result.is_ok() && !holders.contains(&holder)).then_some(holder));
            });
            result
        })
    }

    /// Calls `next` after the earlier calls about the locks of a file.
    pub(super) fn after_unlocks(&self, node: INodeNo, next: impl FnOnce() + Send + 'static) {
        self.in_turn(node, |_| false, |_| false, next);
    }

    /// Calls `set` when this lock may be set, which may weaken another.
    pub(super) fn before_lock(
        &self,
        node: INodeNo,
        (lock, class): (&Lock, LockClass),
        set: impl FnOnce() + Send + 'static,
    ) {
        let is_whole = lock.start == 0 && lock.end >= i64::MAX.cast_unsigned();
        let weakens = |it: &Holder| {
            (it.owner, it.class) == (lock.owner, class) && lock.kind != LockKind::Write
        };
        let ends = |it: &Holder| weakens(it) && is_whole && lock.kind == LockKind::Unlock;
        self.in_turn(node, weakens, ends, set);
    }

    /// Calls `flush` when an owner may close a descriptor. That ends its POSIX locks, and those of
    /// the open file if it is the last.
    pub(super) fn before_flush(
        &self,
        (node, handle): (INodeNo, FileHandle),
        owner: u64,
        flush: impl FnOnce() + Send + 'static,
    ) {
        self.in_turn(
            node,
            |it| it.owner == owner || it.handle == handle,
            |it| it.owner == owner,
            flush,
        );
    }

    /// Closes a handle, and with it the locks of its open file.
    pub(super) fn release_file(&self, node: INodeNo, handle: FileHandle) {
        let (volume, last_pages) = (self.volume.clone(), self.kernel.last_pages.clone());
        let release = move || {
            // The last pages are written through it.
            if !last_pages.is_ending() {
                volume.release(handle.0);
            }
        };
        // Only a mapping keeps them after the last close. No program waits for this write-back, so
        // it could make an unmount fail.
        let file = self.volume.mapped().refresh(Ino(node.0));
        let is_mapped = file.is_some_and(|file| file.lock().may_have_pages());
        self.in_turn(
            node,
            |it| is_mapped && it.handle == handle,
            |it| it.handle == handle,
            release,
        );
    }

    /// Calls `next` in its turn, after a write-back if it `weakens` the locks of a holder. Forgets
    /// the holders whose locks it all `ends`.
    fn in_turn(
        &self,
        node: INodeNo,
        weakens: impl Fn(&Holder) -> bool,
        ends: impl Fn(&Holder) -> bool,
        next: impl FnOnce() + Send + 'static,
    ) {
        let is_exposed = self.volume.mapped().is_exposed();
        let (at_once, is_first) = self.unlocks.with(node, |file| {
            let writes = is_exposed && file.holders.iter().any(weakens);
            file.holders.retain(|it| !ends(it));
            let is_first = file.queue.is_none();
            if is_first && !writes {
                return (Some(next), is_first);
            }
            file.queue.get_or_insert_default().push((writes, Box::new(next)));
            (None, is_first)
        });
        if let Some(next) = at_once {
            next();
        } else if is_first {
            let mut worker = Worker { unlocks: self.unlocks.clone(), node, writer: None };
            let writer = Arc::clone(&self.refresher);
            self.kernel.aside(move |_| {
                worker.writer = Some(writer);
                drop(worker);
            });
        }
    }
}
