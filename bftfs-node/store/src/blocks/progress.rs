//! Progress in the log, for work that visits all blocks.

use bftfs_proto::types::Mono;
use tracing::info;

use crate::runtime::{Runtime, SECOND};

const INTERVAL_NANOS: u64 = 10 * SECOND;

/// Counts blocks, and is silent if the work ends soon.
pub(crate) struct LongWork<'a> {
    runtime: &'a dyn Runtime,
    what: &'static str,
    blocks: u64,
    logged: Mono,
}

impl<'a> LongWork<'a> {
    pub(crate) fn new(runtime: &'a dyn Runtime, what: &'static str) -> Self {
        Self { runtime, what, blocks: 0, logged: runtime.now().mono }
    }

    pub(crate) fn step(&mut self) {
        self.blocks += 1;
        if self.blocks.is_multiple_of(1024)
            && self.runtime.now().mono >= self.logged.after(INTERVAL_NANOS)
        {
            info!("{}: {} blocks so far", self.what, self.blocks);
            self.logged = self.runtime.now().mono;
        }
    }
}
