//! The rate of a link in one direction: what it has carried lately.

use alloc::collections::VecDeque;

use bftfs_proto::types::Mono;

/// What arrives within this time is counted together, in nanoseconds.
const GRAIN_NANOS: u64 = 1_000_000_000 / 16;

/// See the module. Its users say how far back it looks: the horizon, in nanoseconds.
#[derive(Debug, Default)]
pub(crate) struct RateMeter {
    /// Bytes, and when they arrived. The oldest first.
    carried: VecDeque<(Mono, u64)>,
}

impl RateMeter {
    pub(crate) fn add(&mut self, now: Mono, horizon: u64, bytes: u64) {
        while self.carried.pop_front_if(|(at, _)| at.after(horizon) <= now).is_some() {}
        match self.carried.back_mut() {
            Some((at, sum)) if now < at.after(GRAIN_NANOS) => *sum += bytes,
            _ => self.carried.push_back((now, bytes)),
        }
    }

    pub(crate) fn bytes(&self, now: Mono, horizon: u64) -> u64 {
        let recent = self.carried.iter().filter(|(at, _)| now < at.after(horizon));
        recent.map(|(_, bytes)| bytes).sum()
    }
}
