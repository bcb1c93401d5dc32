//! Writes back shared mappings before an exclusive lock ends (decision 0066).
//!
//! On a local disk, the next holder sees what was stored under a lock without an msync. The kernel
//! writes pages back for the mount only by dropping them, so those of unrelated processes stay.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bftfs_fs::{Ino, Lock, LockKind};
use fuser::{FileHandle, INodeNo};
use parking_lot::Mutex;

use super::Fuse;
use super::relatives::Lineage;
use crate::calls::Volume;
use crate::session::Completion;
use crate::session::timer::Action;

/// See the module. Clones share everything.
#[derive(Clone, Default)]
pub(super) struct Unlocks(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Those who may have an exclusive lock, by file.
    holders: HashMap<INodeNo, Vec<Holder>>,
    /// The closes that have returned, and whose locks wait for a write-back.
    closes: usize,
    /// The lock calls that must not overtake them.
    queued: Vec<Action>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Holder {
    handle: FileHandle,
    owner: u64,
    pid: u32,
}

impl Unlocks {
    /// The processes of some holders of a file. These are forgotten if their locks all `end`.
    fn holders(&self, node: INodeNo, is_it: impl Fn(&Holder) -> bool, end: bool) -> Vec<u32> {
        let state = &mut *self.0.lock();
        let Some(holders) = state.holders.get_mut(&node) else { return Vec::new() };
        let pids = holders.iter().filter(|it| is_it(it)).map(|it| it.pid).collect();
        holders.retain(|it| !(end && is_it(it)));
        if holders.is_empty() {
            state.holders.remove(&node);
        }
        pids
    }

    /// Does something about locks once the earlier closes have released theirs.
    pub(super) fn after_closes(&self, next: impl FnOnce() + Send + 'static) {
        let mut state = self.0.lock();
        if state.closes > 0 {
            return state.queued.push(Box::new(next));
        }
        drop(state);
        next();
    }
}

/// Does something when it is dropped: also if no thread can be started.
struct Next(Option<Action>);

impl Drop for Next {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(|next| next());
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
        lock: &Lock,
        call: Completion<()>,
    ) -> Completion<()> {
        if lock.kind != LockKind::Write || is_claimed(&self.volume, Ino(node.0)) {
            return call;
        }
        let (unlocks, holder) =
            (self.unlocks.clone(), Holder { handle, owner: lock.owner, pid: lock.pid });
        call.map(move |result| {
            if result.is_ok() {
                let state = &mut *unlocks.0.lock();
                let holders = state.holders.entry(node).or_default();
                holders.extend((!holders.contains(&holder)).then_some(holder));
            }
            result
        })
    }

    /// Calls `set` when the thread `pid` may set this lock, which may weaken another.
    pub(super) fn before_lock(
        &self,
        (node, pid): (INodeNo, u32),
        lock: &Lock,
        set: impl FnOnce() + Send + 'static,
    ) {
        let is_whole = lock.start == 0 && lock.end >= i64::MAX.cast_unsigned();
        let end = is_whole && lock.kind == LockKind::Unlock;
        let is_weakened = |it: &Holder| lock.kind != LockKind::Write && it.owner == lock.owner;
        let (pids, unlocks) = (self.unlocks.holders(node, is_weakened, end), self.unlocks.clone());
        self.write_mappings(pids, Some(pid), move || unlocks.after_closes(set));
    }

    /// Calls `flush` when the locks of an owner may end, which closes a descriptor.
    pub(super) fn before_flush(
        &self,
        node: INodeNo,
        owner: u64,
        flush: impl FnOnce() + Send + 'static,
    ) {
        let pids = self.unlocks.holders(node, |it| it.owner == owner, true);
        self.write_mappings(pids, None, flush);
    }

    /// Closes a handle, and with it the locks of its open file.
    pub(super) fn release_file(&self, node: INodeNo, handle: FileHandle) {
        let pids = self.unlocks.holders(node, |it| it.handle == handle, true);
        let (volume, last_pages) = (self.volume.clone(), self.kernel.last_pages.clone());
        let unlocks = self.unlocks.clone();
        unlocks.0.lock().closes += 1;
        self.write_mappings(pids, None, move || {
            // The last pages are written through it.
            if !last_pages.is_ending() {
                volume.release(handle.0);
            }
            let mut state = unlocks.0.lock();
            state.closes -= 1;
            let queued =
                if state.closes == 0 { std::mem::take(&mut state.queued) } else { Vec::new() };
            drop(state);
            queued.into_iter().for_each(|next| next());
        });
    }

    /// Writes back the mappings of files that relatives of the lock's `holders` have opened, or of
    /// the `caller` that gives it up. Then calls `next`.
    fn write_mappings(
        &self,
        holders: Vec<u32>,
        caller: Option<u32>,
        next: impl FnOnce() + Send + 'static,
    ) {
        let mut files = if holders.is_empty() { Vec::new() } else { self.volume.mapped().shared() };
        if files.is_empty() || self.kernel.last_pages.is_ending() {
            return next();
        }
        let (volume, next) = (self.volume.clone(), Next(Some(Box::new(next))));
        self.kernel.aside(move |kernel| {
            let threads: BTreeSet<_> = holders.into_iter().chain(caller).collect();
            // Whoever cannot be seen may be related to anybody.
            if let Some(lines) = threads.into_iter().map(Lineage::of).collect::<Option<Vec<_>>>() {
                let is_related = |writer: &u32| {
                    Lineage::of(*writer)
                        .is_none_or(|it| lines.iter().any(|to| it.is_related_to(to)))
                };
                files.retain(|(_, writers)| writers.iter().any(is_related));
            }
            for (ino, _) in files {
                volume.mapped().reads.wait();
                kernel.drop_now(INodeNo(ino.0), (0, 0));
            }
            drop(next);
        });
    }
}
