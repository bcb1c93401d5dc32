//! Writes queued blocks in the background, so that a checkpoint finds most of them written.

use std::io;

use crate::blocks::append::Shared;
use crate::runtime::{NextStep, SECOND};

/// The pause between two looks at a full disk.
pub(crate) const FULL_PAUSE_NANOS: u64 = SECOND;

pub(crate) fn step(shared: &Shared) -> io::Result<NextStep> {
    if shared.index().queue.jobs() == 0 {
        return Ok(NextStep::Idle);
    }
    if shared.is_full() {
        return Ok(NextStep::After(FULL_PAUSE_NANOS));
    }
    let mut appender = shared.appender();
    // A checkpoint that gets the appender next must know that jobs were lost.
    appender.write_queued(shared.jobs_per_write()).inspect_err(|error| shared.fail(error))?;
    Ok(NextStep::Now)
}
