//! Brings the kernel's pages and sizes of open files up to date with other mounts (decision 0066).
//!
//! A file whose watch is broken gets a *check*: before a lock is granted, before a mapped file is
//! opened again, and otherwise at the next tick.
//!
//! A check waits for the replicas and for locked pages. Those wait for reads and write-backs, and
//! these for the replicas. None of that waits for a check: only locks, opens and stats do, for
//! which the kernel neither locks a page nor holds write-backs up. No recall waits either.

mod check;

use std::cell::LazyCell;
use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fs, io};

use bftfs_fs::{Attributes, Ino, Lock, LockKind};
use fuser::INodeNo;

use super::{Fuse, Kernel};
use crate::calls::{OpenHow, Requester, Volume};
use crate::mount_table;
use crate::session::refresh::{Demand, Refresh, Waiter};
use crate::session::{Completion, Error};

/// The time between two ticks. A check may be put off once, and takes some round trips.
const TICK: Duration = Duration::from_millis(400);
/// The time that a request may take from the kernel to the mount.
const TRANSIT: Duration = Duration::from_millis(50);
/// The most checks that one tick begins. Without a cache, every open file needs one.
const CHECKS_MAX: usize = 256;
/// A process with more descriptors counts as one that has all files open.
const DESCRIPTORS_MAX: usize = 256;

/// See the module. It ticks until it is dropped.
#[derive(Debug)]
pub(super) struct Refresher {
    volume: Volume,
    kernel: Kernel,
    is_stopped: AtomicBool,
}

impl Refresher {
    pub(super) fn start(volume: Volume, kernel: Kernel) -> Arc<Self> {
        let refresher = Arc::new(Self { volume, kernel, is_stopped: false.into() });
        refresher.tick();
        refresher
    }

    fn tick(self: &Arc<Self>) {
        if self.is_stopped.load(Ordering::Relaxed) {
            return;
        }
        let mut files = self.doubtful(self.volume.mapped().refreshes());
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
        files.into_iter().take(CHECKS_MAX).for_each(|file| self.check(file, Demand::default()));
        self.volume.session().timer.later(self, TICK, Self::tick);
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
            self.check(file, Demand { waiters: vec![waiter], insists: true });
        }
    }

    /// Finishes the `call` of a process that has got a lock, when the files that this may guard are
    /// current: those with pages, and those that it has open. Only the latter are worth the end of
    /// another mount's delegation.
    fn grant(self: &Arc<Self>, locked: Ino, process: Requester, call: Completion<()>) {
        let all = self.volume.mapped().refreshes();
        let files = self.doubtful(all.clone());
        if files.is_empty() && !all.iter().any(|file| file.lock().needs_stat) {
            return call.finish(Ok(()));
        }
        if call.set_interruptible(false) {
            self.volume.session().watch(process.pid, &call);
        }
        let others: HashSet<_> = files.iter().map(|it| it.ino).filter(|it| *it != locked).collect();
        let this = Arc::clone(self);
        let waiter = Waiter::new(Completion::new(move |_| this.stat(&all, process, call)));
        let this = Arc::clone(self);
        let check = move |open: &HashSet<Ino>| {
            for file in files {
                let insists = file.ino == locked || open.contains(&file.ino);
                if insists || file.lock().may_have_pages() {
                    this.check(file, Demand { waiters: vec![Arc::clone(&waiter)], insists });
                }
            }
        };
        if others.is_empty() {
            return check(&others);
        }
        self.kernel.aside(move |kernel| {
            let open = descriptors(kernel, &others, process);
            let open = open.map(|open| open.into_iter().map(|(ino, _)| ino).collect());
            check(&open.unwrap_or(others));
        });
    }

    /// Finishes `call` when the kernel knows the size of the files of a process that need a stat,
    /// such as those that have shrunk. Only that process's descriptor is sure to lead to the file.
    fn stat(&self, files: &[Arc<Refresh>], process: Requester, call: Completion<()>) {
        let unsure: HashSet<_> =
            files.iter().filter(|it| it.lock().needs_stat).map(|it| it.ino).collect();
        if unsure.is_empty() || self.kernel.last_pages.is_ending() {
            return call.finish(Ok(()));
        }
        let waiter = Waiter::new(call);
        self.kernel.aside(move |kernel| {
            for (_, descriptor) in descriptors(kernel, &unsure, process).unwrap_or_default() {
                kernel.post_sentinel();
                let _seen = fs::metadata(descriptor);
            }
            drop(waiter);
        });
    }
}

/// The descriptors that a process may have of these files (`proc_pid_fdinfo(5)`). `None` if
/// they are unknown. It may wait for a page of the mount, as for the buffer of an `epoll_wait`.
fn descriptors(
    kernel: &Kernel,
    files: &HashSet<Ino>,
    process: Requester,
) -> Option<Vec<(Ino, PathBuf)>> {
    let (mut open, folder) = (Vec::new(), PathBuf::from(format!("/proc/{}", process.pid)));
    let mounts = LazyCell::new(|| mount_table::entries().unwrap_or_default());
    // A mount of another namespace may be this one.
    let is_foreign = |id| {
        let own = kernel.point().and_then(|point| mount_table::topmost(&mounts, point));
        own.is_some_and(|own| mounts.iter().any(|it| it.id == id && it.device != own.device))
    };
    for (count, entry) in fs::read_dir(folder.join("fdinfo")).ok()?.enumerate() {
        let entry = entry.ok().filter(|_| count < DESCRIPTORS_MAX)?;
        let text = match fs::read(entry.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            text => text.ok()?,
        };
        let text = String::from_utf8_lossy(&text);
        let number = |key| text.lines().find_map(|it| it.strip_prefix(key)?.trim().parse().ok());
        let ino = Ino(number("ino:")?);
        if files.contains(&ino) && !is_foreign(number("mnt_id:")?) {
            open.push((ino, folder.join("fd").join(entry.file_name())));
        }
    }
    Some(open)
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
                (state.has_pages, state.seen, state.watch) = (true, None, None);
            }
            refresher.finish_after_check(file, call, result);
        })
    }

    /// A call for attributes. The kernel drops all pages if these show a change.
    pub(super) fn sparing_reads(&self, call: Completion<Attributes>) -> Completion<Attributes> {
        if !self.volume.mapped().reads.are_under_way() {
            return call;
        }
        let (volume, kernel) = (self.volume.clone(), self.kernel.clone());
        call.then(move |call, result| match result {
            Ok(found) if volume.mapped().is_news(&found) => kernel.aside(move |_| {
                volume.mapped().reads.wait();
                call.finish(result);
            }),
            _ => call.finish(result),
        })
    }

    /// The same for a GETATTR. The kernel ignores its reply if a notification comes in between, so
    /// a check then tells it the news. No check can tell it of a smaller size.
    pub(super) fn stating(
        &self,
        node: INodeNo,
        call: Completion<Attributes>,
    ) -> Completion<Attributes> {
        let Some(file) = self.volume.mapped().refresh(Ino(node.0)) else { return call };
        let (refresher, asked) = (Arc::clone(&self.refresher), Instant::now());
        self.volume.follow_kernel(node.0, |pages| pages.size.asked = Some(asked));
        self.sparing_reads(call).then(move |call, result| {
            let mut state = file.lock();
            let is_crossed =
                state.is_notifying || state.notified.is_some_and(|it| asked < it + TRANSIT);
            state.needs_stat &= is_crossed || result.is_err();
            drop(state);
            let floor = is_crossed.then(|| refresher.volume.mapped().size(&file)).flatten();
            if result.is_ok_and(|now| floor.is_some_and(|size| size.floor <= now.size)) {
                refresher.finish_after_check(file, call, result);
            } else {
                call.finish(result);
            }
        })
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

        let Some(oldest) = self.volume.mapped().evict() else { return };
        let mut eviction = Eviction(self.volume.clone(), false);
        self.kernel.aside(move |kernel| {
            eviction.0.mapped().reads.wait();
            eviction.1 = oldest.into_iter().all(|(ino, bytes)| {
                let bytes = (bytes.start.cast_signed(), (bytes.end - bytes.start).cast_signed());
                kernel.drop_now(INodeNo(ino.0), bytes)
            });
            drop(eviction);
        });
    }
}
