//! Watches the threads whose calls have no answer yet.
//!
//! The kernel keeps a killed process until its call is answered. So a late call is answered with
//! EINTR when its thread ends, and its request is withdrawn, so that it takes no capacity from
//! others. The replicas may still execute it; the result is then returned
//! ([`Completion::finish`](super::Completion::finish)).
//!
//! The kernel's interrupts do not tell a signal that ends a process from one with a handler, so
//! threads are looked up in `/proc`. The more calls wait, the less often each thread is looked at,
//! so the load does not grow with their number.
//!
//! umount(8) calls statfs(2) before it unmounts, and goes on if that fails. So its calls are the
//! only ones that do not wait for a quorum that is known to be missing.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use super::signals::{Ending, ending};
use super::timer::{Ticket, Timer};
use super::{Connection, Error};

/// The age at which a call is late. Most are answered earlier, and their threads are never looked
/// at.
const PATIENCE: Duration = Duration::from_secs(1);
/// The shortest pause between two looks at the threads of late calls.
const PAUSE: Duration = Duration::from_millis(50);
/// The pause grows by this for each thread.
const PAUSE_EACH: Duration = Duration::from_millis(2);

/// A call that may end early. It is answered when the last strong reference is gone.
pub(super) trait Watched: Send + Sync {
    /// Answers with `error`, unless the call was answered. Its request is withdrawn first: the
    /// release of the process's locks follows the answer.
    fn end(&self, error: Error, withdraw: &dyn Fn(u64));

    /// Whether the end of its thread leaves it alone.
    fn is_unwatched(&self) -> bool;

    /// Whether a process that exits by itself waits for it.
    fn delays_exit(&self) -> bool;

    /// A request was sent for the call. False if the call was killed before.
    fn sent(&self, ticket: u64) -> bool;
}

/// Calls without an answer.
pub(super) struct ThreadWatch {
    connection: Connection,
    timer: Arc<Timer>,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// In the order in which they came. Some are answered.
    recent: VecDeque<Waiting>,
    late: Vec<Waiting>,
    /// The next look.
    next: Option<Ticket>,
}

#[derive(Clone)]
struct Waiting {
    since: Instant,
    thread: u32,
    call: Weak<dyn Watched>,
}

impl Waiting {
    fn new(thread: u32, call: Weak<dyn Watched>) -> Self {
        Self { since: Instant::now(), thread, call }
    }

    fn is_answered(&self) -> bool {
        self.call.strong_count() == 0
    }
}

impl Table {
    /// Moves the calls that are late by now, and returns all late ones.
    fn late(&mut self) -> Vec<Waiting> {
        let now = Instant::now();
        while let Some(waiting) = self.recent.front()
            && (waiting.is_answered() || now.duration_since(waiting.since) >= PATIENCE)
        {
            let waiting = self.recent.pop_front();
            self.late.extend(waiting);
        }
        self.late.retain(|waiting| waiting.call.upgrade().is_some_and(|it| !it.is_unwatched()));
        self.late.clone()
    }

    /// The pause until the next look after one at `threads`. `None` if no call waits.
    fn pause(&self, threads: usize) -> Option<Duration> {
        let each = PAUSE_EACH.saturating_mul(u32::try_from(threads).unwrap_or(u32::MAX));
        match (self.late.is_empty(), self.recent.is_empty()) {
            (false, _) => Some(PAUSE.max(each)),
            (true, false) => Some(PATIENCE),
            (true, true) => None,
        }
    }
}

impl ThreadWatch {
    pub(super) fn new(connection: &Connection, timer: &Arc<Timer>) -> Self {
        Self { connection: connection.clone(), timer: Arc::clone(timer), table: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    /// Watches `thread`, which waits for `call`. 0 stands for threads that cannot be seen: those of
    /// other PID namespaces and of the kernel.
    pub(super) fn add(self: &Arc<Self>, thread: u32, call: Weak<dyn Watched>) {
        if thread == 0 {
            return;
        }
        let mut table = self.lock();
        while table.recent.front().is_some_and(Waiting::is_answered) {
            table.recent.pop_front();
        }
        table.recent.push_back(Waiting::new(thread, call));
        // A look that is planned while no call is late comes within this time.
        if table.next.is_none() || !table.late.is_empty() {
            self.look_within(&mut table, PATIENCE);
        }
    }

    /// Ends `call` with EINTR after `pause`, unless it is answered by then.
    pub(super) fn end_after(self: &Arc<Self>, pause: Duration, call: Weak<dyn Watched>) {
        self.timer.later(self, pause, move |this| {
            call.upgrade().inspect(|call| this.end(&**call, Error::INTR));
        });
    }

    fn end(&self, call: &dyn Watched, error: Error) {
        call.end(error, &|ticket| self.connection.withdraw(ticket));
    }

    /// Plans a look at the late calls after `pause`, unless there is an earlier one.
    fn look_within(self: &Arc<Self>, table: &mut Table, pause: Duration) {
        let due = Instant::now() + pause;
        if table.next.is_none_or(|next| next.due() > due) {
            table.next.take().map(|next| self.timer.take(next));
            table.next = Some(self.timer.later(self, pause, Self::look));
        }
    }

    fn look(self: &Arc<Self>) {
        let mut table = self.lock();
        table.next = None;
        let late = table.late();
        drop(table);
        // Without the lock: files in `/proc` are read, and calls are answered.
        let lacks_quorum = !late.is_empty() && self.connection.quorum_wait().is_some();
        let mut threads = BTreeMap::new();
        for Waiting { thread, call, .. } in late {
            let look = || (ending(thread), lacks_quorum && is_umount(thread));
            let (seen, Some(call)) = (*threads.entry(thread).or_insert_with(look), call.upgrade())
            else {
                continue;
            };
            match seen {
                (Some(Ending::Exit), _) if call.delays_exit() => {}
                (Some(_), _) => self.end(&*call, Error::INTR),
                (None, true) => self.end(&*call, Error::TIMEDOUT),
                (None, false) => {}
            }
        }
        let mut table = self.lock();
        if let Some(pause) = table.pause(threads.len()) {
            self.look_within(&mut table, pause);
        }
    }
}

/// Whether a thread is of umount(8) or one of its helpers.
fn is_umount(thread: u32) -> bool {
    let name = fs::read(format!("/proc/{thread}/comm")).unwrap_or_default();
    name == b"umount\n" || name.starts_with(b"umount.")
}
