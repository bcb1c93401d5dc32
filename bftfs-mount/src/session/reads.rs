//! The reads that are under way while a file is mapped for writing.
//!
//! The buffer of such a read may be a page of the mapping. If the kernel drops that page before the
//! reply, the bytes go nowhere. No request names its buffer, so a drop waits for all reads.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// How long a drop waits for reads that began after it was due. They may never cease.
const PATIENCE: Duration = Duration::from_millis(50);

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// The number of the last read, and those under way.
    numbers: Mutex<(u64, BTreeSet<u64>)>,
    ended: Condvar,
}

/// One read, until it is dropped.
#[derive(Debug)]
pub(crate) struct Read(Arc<Reads>, u64);

impl Reads {
    pub(crate) fn begin(self: &Arc<Self>) -> Read {
        let (last, running) = &mut *self.numbers.lock();
        *last += 1;
        running.insert(*last);
        Read(Arc::clone(self), *last)
    }

    pub(crate) fn are_under_way(&self) -> bool {
        !self.numbers.lock().1.is_empty()
    }

    /// Blocks until the present reads are answered. They wait only for the replicas.
    pub(crate) fn wait(&self) {
        let mut numbers = self.numbers.lock();
        let last = numbers.0;
        self.ended.wait_while(&mut numbers, |it| it.1.first().is_some_and(|first| *first <= last));
        self.ended.wait_while_for(&mut numbers, |it| !it.1.is_empty(), PATIENCE);
    }
}

impl Drop for Read {
    fn drop(&mut self) {
        self.0.numbers.lock().1.remove(&self.1);
        self.0.ended.notify_all();
    }
}
