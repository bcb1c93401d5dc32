//! Progress in the log, for work that visits all blocks.

use std::time::{Duration, Instant};

use tracing::info;

const INTERVAL: Duration = Duration::from_secs(10);

/// Counts blocks, and is silent if the work ends soon.
pub(super) struct LongWork {
    what: &'static str,
    blocks: u64,
    logged: Instant,
}

impl LongWork {
    pub(super) fn new(what: &'static str) -> Self {
        Self { what, blocks: 0, logged: Instant::now() }
    }

    pub(super) fn step(&mut self) {
        self.blocks += 1;
        if self.blocks.is_multiple_of(1024) && self.logged.elapsed() >= INTERVAL {
            info!("{}: {} blocks so far", self.what, self.blocks);
            self.logged = Instant::now();
        }
    }
}
