//! How current the kernel's copy of one open file is, and who waits until it is (decision 0066).
//!
//! One check of a file runs at a time. Whoever comes meanwhile waits for the next, because the
//! running one may have looked too early.

use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bftfs_fs::{Attributes, Credentials, Ino};
use bftfs_proto::client::ChangeWatch;
use parking_lot::{Mutex, MutexGuard, RwLock};

use super::transfers::Transfers;
use super::{Completion, Error};

/// The time that a request may take from the kernel to the mount.
const TRANSIT: Duration = Duration::from_millis(50);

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

/// The calls that wait for a check. A tick has none.
pub(crate) type Waiters = Vec<Arc<Waiter>>;

/// See the module.
#[derive(Debug)]
pub(crate) struct Refresh {
    pub(crate) ino: Ino,
    /// Its attributes at the first open.
    pub(crate) opened: Attributes,
    /// The fills and write-backs of its pages.
    pub(crate) transfers: Arc<Transfers>,
    /// Held during the mount's own calls on it, which would void each other's attributes.
    pub(crate) visiting: Mutex<()>,
    /// Written while a check raises the kernel's size, and read by the replies that tell a size.
    pub(crate) growing: RwLock<()>,
    state: Mutex<State>,
}

#[derive(Debug)]
pub(crate) struct State {
    /// Who has opened the file, for reading if anybody has.
    pub(crate) who: Credentials,
    /// The thread that has opened it last.
    pub(crate) opener: u32,
    /// No page of the kernel is older than these attributes.
    pub(crate) seen: Option<Attributes>,
    /// While this is unbroken, the kernel lacks no change of another mount.
    pub(crate) watch: Option<Arc<ChangeWatch>>,
    /// The kernel has filled a page since the last drop began.
    pub(crate) has_pages: bool,
    /// Some of those are not remembered.
    pub(crate) has_unknown_pages: bool,
    /// Whether it lies in a retained directory, once that has been asked.
    pub(crate) may_be_erased: Option<bool>,
    /// A size that the kernel may lack, and that no notification can tell it.
    pub(crate) untold_size: Option<u64>,
    /// An error of a write-back that the kernel has given to the mount instead of the next close.
    pub(crate) taken_error: Option<Error>,
    /// The handles through which a lock keeps all other mounts from using the file.
    pub(crate) claims: Vec<u64>,
    /// When the last check began.
    pub(crate) checked: Instant,
    /// How many notifications are under way, and when the last ended.
    notifications: usize,
    notified: Option<Instant>,
    is_dropping: bool,
    is_checking: bool,
    next: Waiters,
}

/// While it lasts, the kernel may ignore the attributes in replies.
#[derive(Debug)]
pub(crate) struct Notifying<'a>(&'a Refresh);

impl Drop for Notifying<'_> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        (state.notifications, state.notified) = (state.notifications - 1, Some(Instant::now()));
    }
}

impl State {
    /// Whether a notification may have crossed a request that came at the time `asked`.
    pub(crate) fn has_crossed(&self, asked: Instant) -> bool {
        self.notifications > 0 || self.notified.is_some_and(|it| asked < it + TRANSIT)
    }

    pub(crate) const fn may_have_pages(&self) -> bool {
        self.has_pages || self.is_dropping
    }

    /// Whether it is still unknown what becomes of its pages when the file is gone.
    pub(crate) const fn is_unclassified(&self) -> bool {
        self.has_pages && self.may_be_erased.is_none()
    }

    /// Whether it has pages, and these attributes show a removal and no write since they came.
    pub(crate) fn has_only_lost_its_name(&self, now: &Attributes) -> bool {
        let is_removed = |seen: Attributes| {
            seen.nlink > 0 && now.nlink == 0 && (seen.mtime, seen.size) == (now.mtime, now.size)
        };
        self.has_pages && self.seen.is_some_and(is_removed)
    }

    /// Whether these attributes may show a change that the kernel's pages lack.
    pub(crate) fn has_pages_before(&self, now: Option<&Attributes>) -> bool {
        let is_same = |(a, b): (Attributes, &Attributes)| (a.ctime, a.size) == (b.ctime, b.size);
        self.may_have_pages() && !self.seen.zip(now).is_some_and(is_same)
    }

    /// All pages that the kernel has begun to fill are about to be dropped.
    pub(crate) const fn begin_drop(&mut self) {
        (self.has_pages, self.has_unknown_pages, self.is_dropping) = (false, false, true);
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
            opener: 0,
            seen: Some(*seen),
            watch: watch.map(Arc::new),
            has_pages: false,
            has_unknown_pages: false,
            may_be_erased: None,
            untold_size: None,
            taken_error: None,
            claims: Vec::new(),
            checked: Instant::now(),
            notifications: 0,
            notified: None,
            is_dropping: false,
            is_checking: false,
            next: Vec::new(),
        };
        let (transfers, visiting, growing) = Default::default();
        Self {
            ino: seen.ino,
            opened: *seen,
            transfers,
            visiting,
            growing,
            state: Mutex::new(state),
        }
    }

    /// Do not hold the result across a call of the connection.
    pub(crate) fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn notifying(&self) -> Notifying<'_> {
        self.lock().notifications += 1;
        Notifying(self)
    }

    /// Asks for a check. Returns the waiters if the caller has to begin it.
    pub(crate) fn demand(&self, more: Waiters) -> Option<Waiters> {
        let mut state = self.lock();
        if mem::replace(&mut state.is_checking, true) {
            state.next.extend(more);
            return None;
        }
        Some(more)
    }

    /// A check has ended. Returns the waiters for the next, which the caller has to begin.
    pub(crate) fn next_demand(&self) -> Option<Waiters> {
        let mut state = self.lock();
        state.is_checking = !state.next.is_empty();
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
    /// The size in the last attributes.
    pub(crate) told: u64,
    /// When it last asked for them.
    pub(crate) asked: Option<Instant>,
    /// When it last learned of a write. It ignores the attributes that it has asked for before.
    pub(crate) written: Option<Instant>,
}

impl KernelSize {
    /// The kernel's size, unless it has ignored the last attributes.
    pub(crate) fn likely(&self) -> u64 {
        self.floor.max(self.told)
    }
}
