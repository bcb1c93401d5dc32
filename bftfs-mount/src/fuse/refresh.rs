//! Brings the kernel's pages and sizes of open files up to date with other mounts (decision 0066).
//!
//! A file whose watch is broken gets a *check*: before a lock is granted, before a mapped file is
//! opened again, and otherwise at the next tick.
//!
//! A check waits for the replicas and for locked pages. Those wait for reads and write-backs, and
//! these for the replicas. None of that waits for a check: only locks, opens, stats and the
//! replies of `sizes.rs` do. No recall waits either.

mod check;
mod descriptors;
mod sizes;
mod stale_pages;
mod visits;

use std::collections::HashSet;
use std::fs;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bftfs_fs::{Ino, Lock, LockKind};
use fuser::INodeNo;
use tracing::warn;

use super::{Fuse, Kernel};
use crate::calls::{OpenHow, Requester, Volume};
use crate::session::refresh::{Refresh, Waiter};
use crate::session::{Completion, Error};

use visits::Visits;
pub(super) use visits::{VISITOR, open_visited};

/// The time between two ticks. A check may be put off once, and takes some round trips.
const TICK: Duration = Duration::from_millis(400);
/// The most checks that begin together. Without a cache every open file needs one, so a tick then
/// begins no more.
const BURST_CHECKS_MAX: usize = 256;
/// The bursts of a tick on a mount with a cache.
const BURSTS_MAX: u32 = 16;
/// How long a read may take that a drop waits for. A tick has only [`TICK`] to spare. The read may
/// be of any file, and wait for a mount that has died.
const READ_PATIENCE: Duration = Duration::from_secs(10);
/// All bytes of a file, for the kernel.
const ALL: Range<u64> = 0..0;

/// See the module. It ticks until it is dropped.
#[derive(Debug)]
pub(super) struct Refresher {
    volume: Volume,
    kernel: Kernel,
    visits: Visits,
    is_stopped: AtomicBool,
}

impl Refresher {
    pub(super) fn start(volume: Volume, kernel: Kernel) -> Arc<Self> {
        let (visits, is_stopped) = Default::default();
        let refresher = Arc::new(Self { volume, kernel, visits, is_stopped });
        let weak = Arc::downgrade(&refresher);
        refresher.volume.connection().on_stopped_user(move |ino| {
            weak.upgrade().inspect(|this| this.name_processes(ino));
        });
        refresher.tick();
        refresher
    }

    fn tick(self: &Arc<Self>) {
        if self.is_stopped.load(Ordering::Relaxed) {
            return;
        }
        let (mut files, others): (Vec<_>, _) =
            self.volume.mapped().refreshes().into_iter().partition(|it| self.must_classify(it));
        files.extend(self.doubtful(others));
        // With `-o actimeo`, a size may be old.
        let keeps_sizes = self.volume.attribute_cache().is_on();
        files.retain(|file| {
            let has_pages = file.lock().has_pages;
            has_pages || !(keeps_sizes || self.is_asked_for(file))
        });
        files.sort_by_cached_key(|file| {
            let state = file.lock();
            (!state.has_pages, state.checked)
        });
        let timer = &self.volume.session().timer;
        let bursts = if self.volume.policy().caches { BURSTS_MAX } else { 1 };
        for (number, burst) in (0..bursts).zip(files.chunks(BURST_CHECKS_MAX).map(<[_]>::to_vec)) {
            timer.later(self, TICK / BURSTS_MAX * number, |this| {
                burst.into_iter().for_each(|file| this.check(file, Vec::new()));
            });
        }
        timer.later(self, TICK, Self::tick);
    }

    /// Has the kernel write back and drop these bytes of a file. Returns whether it has. It blocks
    /// while pages are locked, and for reads that may go into them.
    fn drop_pages(
        &self,
        file: &Refresh,
        ranges: impl IntoIterator<Item = Range<u64>>,
        patience: Duration,
    ) -> bool {
        let mut ranges = ranges.into_iter().peekable();
        if ranges.peek().is_some() && self.volume.mapped().is_mapped(file.ino) {
            self.volume.mapped().reads.wait_for_pause(patience);
        }
        ranges.all(|Range { start, end }| {
            let _notifying = file.notifying();
            let bytes = (start.cast_signed(), end.saturating_sub(start).cast_signed());
            self.kernel.drop_now(INodeNo(file.ino.0), bytes)
        })
    }

    /// Those of these files that another mount may have changed since their last check.
    fn doubtful(&self, mut files: Vec<Arc<Refresh>>) -> Vec<Arc<Refresh>> {
        self.volume.connection().host(|host, now| {
            files.retain(|file| {
                let state = file.lock();
                let is_watched =
                    state.watch.as_ref().is_some_and(|it| host.client.is_unbroken(now, it));
                !is_watched && state.claims.is_empty() && !host.files().is_in_snapshot(file.ino)
            });
        });
        files
    }

    /// Whether a tick has to ask if a file is retained. The holder of a delegation need not: limbo
    /// keeps the files of a client that may write, unless they are erased.
    fn must_classify(&self, file: &Refresh) -> bool {
        let is_unclassified = file.lock().is_unclassified();
        is_unclassified
            && self
                .volume
                .connection()
                .files(|it| !it.owns(file.ino) && !it.is_in_snapshot(file.ino))
    }

    /// Whether the kernel has asked for the attributes of a file since the last tick. It learns of
    /// changes from those, and a notification would make it ignore the next.
    fn is_asked_for(&self, file: &Arc<Refresh>) -> bool {
        let asked = self.volume.mapped().size(file).and_then(|size| size.asked);
        asked.is_some_and(|asked| asked.elapsed() < TICK)
    }

    /// Finishes `call` when a file is current.
    fn finish_after_check<T: Send + 'static>(
        self: &Arc<Self>,
        file: Arc<Refresh>,
        call: Completion<T>,
        result: Result<T, Error>,
    ) {
        let waiter = Waiter::new(Completion::new(move |_| call.finish(result)));
        if let Some(file) = self.doubtful(vec![file]).pop() {
            self.check(file, vec![waiter]);
        }
    }

    /// Finishes the `call` of a process that has got a lock, when the files that this may guard are
    /// current: those with pages, and those that it has open.
    fn grant(self: &Arc<Self>, locked: Ino, process: Requester, call: Completion<()>) {
        let all = self.volume.mapped().refreshes();
        let files = self.doubtful(all.clone());
        if files.is_empty() && !all.iter().any(|file| file.lock().untold_size.is_some()) {
            return call.finish(Ok(()));
        }
        if call.set_unwatched(false) {
            self.volume.session().watch(process.pid, &call);
        }
        let others: HashSet<_> = files.iter().map(|it| it.ino).filter(|it| *it != locked).collect();
        let this = Arc::clone(self);
        let waiter =
            Waiter::new(Completion::new(move |_| this.mend_sizes(all, Some(process), call)));
        let this = Arc::clone(self);
        let check = move |open: &HashSet<Ino>| {
            for file in files {
                if file.ino == locked || open.contains(&file.ino) || file.lock().may_have_pages() {
                    this.check(file, vec![Arc::clone(&waiter)]);
                }
            }
        };
        if others.is_empty() {
            return check(&others);
        }
        self.kernel.aside(move |kernel| {
            let open = descriptors::of(kernel, &others, process.pid);
            check(&open.map_or(others, |open| open.iter().map(|it| it.ino).collect()));
        });
    }

    /// Finishes `call` when the kernel has the sizes that checks have found for these files. If the
    /// mount point is covered, only descriptors lead to them: those of this process, or else of the
    /// last that has opened the file.
    fn mend_sizes(
        self: Arc<Self>,
        mut files: Vec<Arc<Refresh>>,
        process: Option<Requester>,
        call: Completion<()>,
    ) {
        let waiter = Waiter::new(call);
        files.retain(|file| file.lock().untold_size.is_some());
        if files.is_empty() || self.kernel.last_pages.is_ending() {
            return;
        }
        self.kernel.clone().aside(move |kernel| {
            for file in files.iter().filter(|file| self.mend_size(file).is_err()) {
                let (opener, ino) = (file.lock().opener, HashSet::from([file.ino]));
                let mut pids = process.map(|it| it.pid).into_iter().chain([opener]);
                if let Some(open) = pids.find_map(|pid| descriptors::of(kernel, &ino, pid)?.pop()) {
                    kernel.own_call(move || fs::metadata(open.path));
                }
            }
            drop(waiter);
        });
    }

    /// Logs who keeps a lost lock from ending. The process that took it may be gone, as after
    /// `flock 9` in a shell.
    fn name_processes(&self, ino: Ino) {
        self.kernel.aside(move |kernel| {
            let pids: Vec<_> =
                descriptors::processes(kernel, ino).iter().map(u32::to_string).collect();
            if !pids.is_empty() {
                warn!("these processes have inode {ino} open: {}", pids.join(" "));
            }
        });
    }
}

impl Fuse {
    /// From now on only calls refresh open files. For tests in which time alone must do nothing.
    pub fn stop_ticks(&self) {
        self.refresher.is_stopped.store(true, Ordering::Relaxed);
    }

    /// A call of `process` that sets this lock.
    pub(super) fn refreshing(
        &self,
        (node, process): (INodeNo, Requester),
        lock: &Lock,
        call: Completion<()>,
    ) -> Completion<()> {
        if lock.kind == LockKind::Unlock {
            return call;
        }
        let refresher = Arc::clone(&self.refresher);
        call.then(move |call, result| match result {
            Ok(()) if !call.is_answered() => refresher.grant(Ino(node.0), process, call),
            _ => call.finish(result),
        })
    }

    /// A call that opens a file. If the kernel keeps its pages, they must be current.
    pub(super) fn reopening<T: Send + 'static>(
        &self,
        node: INodeNo,
        how: OpenHow,
        call: Completion<T>,
    ) -> Completion<T> {
        if !how.keeps_pages {
            return call;
        }
        let refresher = Arc::clone(&self.refresher);
        let before = self.volume.mapped().refresh(Ino(node.0));
        call.then(move |call, result| {
            let file = refresher.volume.mapped().refresh(Ino(node.0)).filter(|_| result.is_ok());
            let Some(file) = file else { return call.finish(result) };
            // A last close in between has made the mount forget these pages.
            if !before.is_some_and(|before| Arc::ptr_eq(&before, &file)) {
                let mut state = file.lock();
                (state.has_pages, state.has_unknown_pages) = (true, true);
                (state.seen, state.watch) = (None, None);
            }
            refresher.finish_after_check(file, call, result);
        })
    }

    /// Has the kernel write back and drop the pages of an open file, then calls `next`. It is for
    /// requests during which the kernel has the file locked, so that no visit can do it.
    pub(super) fn after_drop(&self, node: INodeNo, next: impl FnOnce() + Send + 'static) {
        let (refresher, file) =
            (Arc::clone(&self.refresher), self.volume.mapped().refresh(Ino(node.0)));
        self.kernel.aside(move |_| {
            file.inspect(|file| _ = refresher.drop_pages(file, [ALL], READ_PATIENCE));
            next();
        });
    }

    /// The kernel fills pages. It drops the oldest if the mount cannot remember more.
    pub(super) fn make_room(&self) {
        /// Ends an eviction, also one for which no thread can be started.
        struct Eviction(Volume, bool);

        impl Drop for Eviction {
            fn drop(&mut self) {
                self.0.mapped().evicted(self.1);
            }
        }

        let Some(mut oldest) = self.volume.mapped().evict() else { return };
        let mut eviction = Eviction(self.volume.clone(), false);
        let refresher = Arc::clone(&self.refresher);
        self.kernel.aside(move |_| {
            oldest.sort_unstable_by_key(|(ino, _)| *ino);
            eviction.1 = oldest.chunk_by(|one, next| one.0 == next.0).all(|chunks| {
                let ranges = chunks.iter().map(|(_, bytes)| bytes.clone());
                let file = refresher.volume.mapped().refresh(chunks[0].0);
                file.is_none_or(|file| refresher.drop_pages(&file, ranges, READ_PATIENCE))
            });
            drop(eviction);
        });
    }
}
