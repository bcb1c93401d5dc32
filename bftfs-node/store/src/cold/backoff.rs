//! The pauses between attempts while a bucket fails.

use crate::runtime::{MILLI, SECOND};

const PAUSE_NANOS_MIN: u64 = 500 * MILLI;
const PAUSE_NANOS_MAX: u64 = 10 * SECOND;

/// Each pause is twice as long as the last, up to a limit.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    last_nanos: u64,
}

impl Backoff {
    pub(crate) fn next_nanos(&mut self) -> u64 {
        self.last_nanos = (2 * self.last_nanos).clamp(PAUSE_NANOS_MIN, PAUSE_NANOS_MAX);
        self.last_nanos
    }

    pub(crate) fn reset(&mut self) {
        self.last_nanos = 0;
    }
}
