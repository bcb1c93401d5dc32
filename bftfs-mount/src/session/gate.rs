//! Bounds the memory that a mount uses for requests without an answer.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::Error;

/// The bytes that all requests of a mount may occupy. A thread has one request at a time, and the
/// largest is a write of 1 MiB, so this is enough for 500 threads that write at once.
pub const BYTES_MAX: usize = 512 << 20;
/// Roughly the memory of a request besides its operation.
const REQUEST_BYTES: usize = 4 << 10;

const _: () =
    assert!(BYTES_MAX > 2 * bftfs_proto::config::OPERATION_BYTES_MAX, "any single request fits");

/// Counts requests and their bytes. A request that does not fit is refused instead of deferred: one
/// thread receives all requests of the kernel, and must not block.
#[derive(Debug, Default)]
pub(super) struct Gate {
    inside: Mutex<Load>,
    left: Condvar,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Load {
    requests: usize,
    bytes: usize,
    /// Threads in [`Gate::wait_idle`]. Waking nobody would cost a system call, too.
    waiting: usize,
}

/// The right to occupy memory for one call, until it is dropped.
#[derive(Debug)]
pub(super) struct Permit {
    gate: Arc<Gate>,
    bytes: usize,
}

impl Gate {
    /// Admits a request of `bytes`, or returns ENOMEM.
    pub(super) fn enter(self: &Arc<Self>, bytes: usize) -> Result<Permit, Error> {
        let bytes = bytes.saturating_add(REQUEST_BYTES);
        let mut inside = self.inside.lock();
        if inside.bytes.saturating_add(bytes) > BYTES_MAX {
            return Err(Error::NOMEM);
        }
        inside.requests += 1;
        inside.bytes += bytes;
        drop(inside);
        Ok(Permit { gate: Arc::clone(self), bytes })
    }

    /// Waits until no call has a permit; false if that takes longer than `timeout`.
    pub(super) fn wait_idle(&self, timeout: Duration) -> bool {
        let mut inside = self.inside.lock();
        inside.waiting += 1;
        self.left.wait_while_for(&mut inside, |inside| inside.requests > 0, timeout);
        inside.waiting -= 1;
        inside.requests == 0
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut inside = self.gate.inside.lock();
        inside.requests -= 1;
        inside.bytes -= self.bytes;
        let awaited = inside.requests == 0 && inside.waiting > 0;
        drop(inside);
        if awaited {
            self.gate.left.notify_all();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_refused_while_the_gate_is_full() {
        let gate = Arc::new(Gate::default());
        let mut inside: Vec<Permit> = std::iter::from_fn(|| gate.enter(1 << 20).ok()).collect();
        assert!(inside.len() > 500 && inside.len() <= 512, "{}", inside.len());
        assert_eq!(gate.enter(1 << 20).map(drop), Err(Error::NOMEM));
        inside.pop();
        drop(gate.enter(1 << 20).expect("there is room"));
        assert!(!gate.wait_idle(Duration::from_millis(5)));
        drop(inside);
        let small: Vec<Permit> = std::iter::from_fn(|| gate.enter(0).ok()).collect();
        assert!(small.len() < 1 << 18, "small ones are bounded too: {}", small.len());
        drop(small);
        assert!(gate.wait_idle(Duration::ZERO));
        assert_eq!(*gate.inside.lock(), Load::default());
    }
}
