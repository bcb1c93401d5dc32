//! How current the kernel's copy of one open file is, and who waits until it is (decision 0066).
//!
//! One check of a file runs at a time. Whoever comes meanwhile waits for the next, because the
//! running one may have looked too early.

use std::mem;
use std::sync::Arc;
use std::time::Instant;

use bftfs_fs::{Attributes, Credentials, Ino, Time};
use bftfs_proto::client::ChangeWatch;
use parking_lot::{Mutex, MutexGuard};

use super::Completion;

/// A call that succeeds when the last check has dropped it.
#[derive(Debug)]
pub(crate) struct Waiter(Mutex<Option<Completion<()>>>);

impl Waiter {
    pub(crate) fn new(call: Completion<()>) -> Arc<Self> {
        Arc::new(Self(Mutex::new(Some(call))))
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        self.0.get_mut().take().into_iter().for_each(|call| call.finish(Ok(())));
    }
}

/// Whom a check is for.
#[derive(Debug, Default)]
pub(crate) struct Demand {
    pub(crate) waiters: Vec<Arc<Waiter>>,
    /// The check may end another mount's delegation.
    pub(crate) insists: bool,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Refresh {
    pub(crate) ino: Ino,
    state: Mutex<State>,
}

#[derive(Debug)]
pub(crate) struct State {
    /// Who has opened the file, for reading if anybody has.
    pub(crate) who: Credentials,
    /// No page of the kernel is older than these attributes.
    pub(crate) seen: Option<Attributes>,
    /// While this is unbroken, the kernel lacks no change of another mount.
    pub(crate) watch: Option<Arc<ChangeWatch>>,
    /// The kernel has filled a page since the last drop began.
    pub(crate) has_pages: bool,
    /// The kernel's size may be wrong, and no notification can mend it.
    pub(crate) needs_stat: bool,
    /// The handles through which a lock keeps all other mounts from using the file.
    pub(crate) claims: Vec<u64>,
    /// When the last check began.
    pub(crate) checked: Instant,
    /// Whether the kernel is being notified, and when that last ended.
    pub(crate) is_notifying: bool,
    pub(crate) notified: Option<Instant>,
    is_dropping: bool,
    is_checking: bool,
    next: Demand,
}

impl State {
    pub(crate) const fn may_have_pages(&self) -> bool {
        self.has_pages || self.is_dropping
    }

    /// All pages that the kernel has begun to fill are about to be dropped.
    pub(crate) const fn begin_drop(&mut self) {
        (self.has_pages, self.is_dropping) = (false, true);
    }

    pub(crate) const fn end_drop(&mut self, is_dropped: bool) {
        self.has_pages |= !is_dropped;
        self.is_dropping = false;
    }
}

impl Refresh {
    /// For a file of which the kernel has no pages.
    pub(super) fn new(who: Credentials, seen: &Attributes, watch: Option<ChangeWatch>) -> Self {
        let state = State {
            who,
            seen: Some(*seen),
            watch: watch.map(Arc::new),
            has_pages: false,
            needs_stat: false,
            claims: Vec::new(),
            checked: Instant::now(),
            is_notifying: false,
            notified: None,
            is_dropping: false,
            is_checking: false,
            next: Demand::default(),
        };
        Self { ino: seen.ino, state: Mutex::new(state) }
    }

    /// Do not hold the result across a call of the connection.
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Asks for a check. Returns the demand if the caller has to begin it.
    pub(crate) fn demand(&self, more: Demand) -> Option<Demand> {
        let mut state = self.lock();
        if mem::replace(&mut state.is_checking, true) {
            state.next.waiters.extend(more.waiters);
            state.next.insists |= more.insists;
            return None;
        }
        Some(more)
    }

    /// A check has ended. Returns the demand for the next, which the caller has to begin.
    pub(crate) fn next_demand(&self) -> Option<Demand> {
        let mut state = self.lock();
        state.is_checking = !state.next.waiters.is_empty();
        state.is_checking.then(|| mem::take(&mut state.next))
    }
}

/// What the mount knows of the attributes that the kernel has for a file.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KernelSize {
    /// The kernel's size is at least this. Attributes do not raise it: the kernel ignores those
    /// that cross another reply or a notification.
    pub(crate) floor: u64,
    /// How often the kernel has set the size itself.
    pub(crate) cuts: u64,
    /// The size and the mtime of the last attributes.
    pub(crate) told: Option<(u64, Time)>,
    /// When it last asked for them.
    pub(crate) asked: Option<Instant>,
}

impl KernelSize {
    /// The kernel's size, unless it has ignored the last attributes.
    pub(crate) fn likely(&self) -> u64 {
        self.floor.max(self.told.map_or(0, |told| told.0))
    }
}
