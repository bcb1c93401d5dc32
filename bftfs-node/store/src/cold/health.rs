//! What `status` says of the bucket.

use std::sync::Arc;

use bftfs_proto::types::Mono;
use parking_lot::Mutex;
use tracing::{info, warn};

use crate::bucket::BucketError;
use crate::runtime::{Runtime, SECOND};

/// A call is slow after this time, and a microsecond for each byte.
const PATIENCE_NANOS: u64 = 2 * SECOND;
/// A call that has been slow for so long counts as failed.
const HUNG_NANOS: u64 = 10 * SECOND;
const SLOW: &str = "the bucket is slow";

/// Each kind of call can fail by itself: a full bucket is still read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BucketCall {
    Get,
    /// Repeating the reads that have failed. Other reads may succeed meanwhile.
    Reread,
    /// Looking whether an object is still there.
    Probe,
    Put,
    /// Comparing a new object with its pack.
    Compare,
    Delete,
}

#[derive(Debug, Default)]
struct LastCalls {
    /// How the last call of each kind failed.
    problems: [Option<String>; BucketCall::Delete as usize + 1],
    /// When each call under way becomes slow.
    deadlines: Vec<(BucketCall, Mono)>,
    closing: bool,
}

impl LastCalls {
    fn fails(&self, kind: BucketCall, now: Mono) -> bool {
        self.problems[kind as usize].as_ref().is_some_and(|problem| problem != SLOW)
            || self.deadlines.iter().any(|(of, due)| *of == kind && due.after(HUNG_NANOS) < now)
    }
}

#[derive(Debug)]
pub(crate) struct BucketHealth {
    calls: Mutex<LastCalls>,
    runtime: Arc<dyn Runtime>,
}

impl BucketHealth {
    pub(super) fn new(runtime: Arc<dyn Runtime>) -> Self {
        Self { calls: Mutex::default(), runtime }
    }

    pub(crate) fn problem(&self) -> Option<String> {
        let (calls, now) = (self.calls.lock(), self.runtime.now().mono);
        let is_slow = calls.deadlines.iter().any(|(_, deadline)| *deadline < now);
        calls.problems.iter().flatten().next().cloned().or_else(|| is_slow.then(|| SLOW.into()))
    }

    /// Whether the last call of this kind has failed, or one hangs. A slow one has not failed.
    pub(super) fn fails(&self, kind: BucketCall) -> bool {
        self.calls.lock().fails(kind, self.runtime.now().mono)
    }

    pub(crate) fn watch<T>(
        &self,
        kind: BucketCall,
        bytes: u64,
        call: impl FnOnce() -> Result<T, BucketError>,
    ) -> Result<T, BucketError> {
        let deadline = self.runtime.now().mono.after(PATIENCE_NANOS + 1000 * bytes);
        self.calls.lock().deadlines.push((kind, deadline));
        let result = call();
        self.calls.lock().deadlines.retain(|other| *other != (kind, deadline));
        let problem = match &result {
            Ok(_) | Err(BucketError::Lost(_)) => {
                (deadline < self.runtime.now().mono).then(|| SLOW.into())
            }
            Err(error) => Some(error.to_string()),
        };
        self.set(kind, problem);
        result
    }

    pub(crate) fn set(&self, kind: BucketCall, problem: Option<String>) {
        let mut calls = self.calls.lock();
        let was_well = calls.problems.iter().all(Option::is_none);
        calls.problems[kind as usize] = problem;
        match calls.problems.iter().flatten().next() {
            Some(problem) if was_well && !calls.closing => warn!("cold packs: {problem}"),
            None if !was_well => info!("cold packs: the bucket works again"),
            Some(_) | None => {}
        }
    }

    pub(super) fn is_closing(&self) -> bool {
        self.calls.lock().closing
    }

    /// Calls fail from now on, which is no news.
    pub(crate) fn close(&self) {
        self.calls.lock().closing = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_that_hangs_fails_for_its_kind() {
        let calls =
            LastCalls { deadlines: vec![(BucketCall::Get, Mono(0))], ..LastCalls::default() };
        let at = |now| [BucketCall::Get, BucketCall::Put].map(|kind| calls.fails(kind, Mono(now)));
        assert_eq!([at(SECOND), at(HUNG_NANOS + 1)], [[false, false], [true, false]]);
    }
}
