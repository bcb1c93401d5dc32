//! Time, and work in the background.
//!
//! A *task* is a function that does one step of work, and says when the next is due. The node gives
//! each task a thread. The simulator calls them all from one, on virtual time.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use bftfs_proto::types::{Mono, Now};
use parking_lot::{Condvar, Mutex};

pub(crate) const MILLI: u64 = 1_000_000;
pub(crate) const SECOND: u64 = 1000 * MILLI;

/// When the next step of a task is due.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// At once.
    Now,
    /// When its [`Alarm`] rings.
    Idle,
    /// When its alarm rings, or at this time.
    IdleUntil(Mono),
    /// After so many nanoseconds, whatever rings.
    After(u64),
    /// The task is over.
    Never,
}

/// Does one step.
pub type BackgroundTask = Box<dyn FnMut() -> NextStep + Send>;
/// Runs a task. Dropping it waits for the present step, and ends all tasks with the same alarm.
pub type Worker = Box<dyn fmt::Debug + Send + Sync>;

/// The clock and the scheduler of a process.
pub trait Runtime: fmt::Debug + Send + Sync {
    /// The present time.
    fn now(&self) -> Now;
    /// Begins a task, whose first step is due at once.
    fn spawn(
        &self,
        name: &'static str,
        alarm: Arc<Alarm>,
        task: BackgroundTask,
    ) -> io::Result<Worker>;
    /// Lets the tasks run for so many nanoseconds. Only for a start, a tool or a backup.
    fn sleep(&self, nanos: u64);
    /// The caller is about to block until the tasks of this name have made `is_done` true. A
    /// runtime without threads must step them now.
    fn yield_to(&self, _name: &str, _is_done: &dyn Fn() -> bool) {}
    /// Fills nonces with bytes that repeat in no other call or process.
    fn fill_random(&self, bytes: &mut [u8]) -> io::Result<()>;
    /// Ends the process with this status and message.
    fn exit(&self, status: i32, why: &str) -> !;
}

/// Tells idle tasks that there is work.
#[derive(Debug)]
pub struct Alarm {
    rings: Mutex<Option<u64>>,
    changed: Condvar,
}

impl Default for Alarm {
    fn default() -> Self {
        Self { rings: Mutex::new(Some(0)), changed: Condvar::new() }
    }
}

impl Alarm {
    pub(crate) fn ring(&self) {
        self.rings.lock().iter_mut().for_each(|rings| *rings += 1);
        self.changed.notify_all();
    }

    /// How often it has rung; `None` once its tasks must end.
    pub fn rings(&self) -> Option<u64> {
        *self.rings.lock()
    }

    pub(crate) fn close(&self) {
        *self.rings.lock() = None;
        self.changed.notify_all();
    }

    /// Blocks until it has rung more than `seen` times, is closed, or the time is over.
    pub(crate) fn wait(&self, seen: u64, most: Duration) {
        let is_quiet = |rings: &mut Option<u64>| rings.is_some_and(|rings| rings <= seen);
        self.changed.wait_while_for(&mut self.rings.lock(), is_quiet, most);
    }
}
