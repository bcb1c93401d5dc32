//! Waiting for a condition, with a time limit and an eye on Ctrl-C.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::interrupt;

/// How long to wait, and how often to look.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    /// Time after which the wait fails.
    pub timeout: Duration,
    /// The pause between two looks.
    pub interval: Duration,
}

impl Wait {
    /// For what takes a cluster a moment.
    pub const SHORT: Self =
        Self { timeout: Duration::from_secs(60), interval: Duration::from_millis(5) };

    /// Looks until `look` returns a value.
    ///
    /// # Errors
    /// If `look` fails or the user interrupts it, and with `problem` after the timeout.
    pub fn find<T>(self, problem: &str, mut look: impl FnMut() -> Result<Option<T>>) -> Result<T> {
        let start = Instant::now();
        loop {
            interrupt::check()?;
            if let Some(found) = look()? {
                return Ok(found);
            }
            ensure!(start.elapsed() < self.timeout, "{problem}: gave up after {:?}", self.timeout);
            thread::sleep(self.interval);
        }
    }

    /// As [`find`](Self::find), until `is_done` returns true.
    pub fn until(self, problem: &str, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
        self.find(problem, || Ok(is_done()?.then_some(())))
    }
}
