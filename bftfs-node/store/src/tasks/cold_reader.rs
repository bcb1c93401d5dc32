//! Gets the windows of cold packs that reads have asked for.

use std::io;

use crate::blocks::map::BlockMap;
use crate::bucket::{BucketError, is_unavailable};
use crate::cold::reads::WindowKey;
use crate::runtime::{MILLI, NextStep};

/// A failure is reported so late, which paces the attempts.
const RETRY_NANOS: u64 = 200 * MILLI;

#[derive(Debug, Default)]
pub(crate) struct ColdReader {
    /// The failure that the next step reports.
    failed: Option<(WindowKey, BucketError)>,
}

impl ColdReader {
    pub(crate) fn step(&mut self, map: &BlockMap) -> io::Result<NextStep> {
        let cold = map.cold();
        let (key, result) = if let Some((key, error)) = self.failed.take() {
            // Otherwise each queued window would take its own timeout.
            cold.reads.fail_queued(&error);
            (key, Err(error))
        } else {
            let Some(key) = cold.reads.next_window() else { return Ok(NextStep::Idle) };
            match cold.get(key.name, key.range()) {
                Err(error @ BucketError::Unavailable(_)) => {
                    self.failed = Some((key, error));
                    return Ok(NextStep::After(RETRY_NANOS));
                }
                result => (key, result.inspect_err(|_| cold.suspect(key.name.id))),
            }
        };
        let mut ended = Vec::new();
        for block in cold.reads.complete(key, &result) {
            let read = cold.cut(key, &result, &block);
            if let Err(error) = &read
                && !is_unavailable(error)
                && map.entry_at(key.name.id, &block)?.is_some()
            {
                map.mark_unread(block.digest, error);
            }
            ended.push((block.digest, read.ok()));
        }
        cold.reads.deliver(ended);
        Ok(NextStep::Now)
    }
}
