//! What `status` says of the bucket.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{info, warn};

use crate::bucket::BucketError;

/// A call is slow after this time, and a microsecond for each byte.
const PATIENCE: Duration = Duration::from_secs(2);
const SLOW: &str = "the bucket is slow";

/// Each kind of call can fail by itself: a full bucket is still read.
#[derive(Clone, Copy, Debug)]
pub(super) enum BucketCall {
    Get,
    Put,
    /// Comparing a new object with its pack.
    Compare,
    Delete,
}

#[derive(Debug, Default)]
struct LastCalls {
    /// How the last call of each kind failed.
    problems: [Option<String>; 4],
    /// When each call under way becomes slow.
    deadlines: Vec<Instant>,
    closing: bool,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct BucketHealth(Mutex<LastCalls>);

impl BucketHealth {
    pub(super) fn problem(&self) -> Option<String> {
        let (calls, now) = (self.0.lock(), Instant::now());
        let is_slow = calls.deadlines.iter().any(|deadline| *deadline < now);
        calls.problems.iter().flatten().next().cloned().or_else(|| is_slow.then(|| SLOW.into()))
    }

    pub(super) fn watch<T>(
        &self,
        kind: BucketCall,
        bytes: u64,
        call: impl FnOnce() -> Result<T, BucketError>,
    ) -> Result<T, BucketError> {
        let deadline = Instant::now() + PATIENCE + Duration::from_micros(bytes);
        self.0.lock().deadlines.push(deadline);
        let result = call();
        self.0.lock().deadlines.retain(|other| *other != deadline);
        let problem = match &result {
            Err(error @ BucketError::Unavailable(_)) => Some(error.to_string()),
            Ok(_) | Err(BucketError::Lost(_)) => (deadline < Instant::now()).then(|| SLOW.into()),
        };
        self.set(kind, problem);
        result
    }

    pub(super) fn set(&self, kind: BucketCall, problem: Option<String>) {
        let mut calls = self.0.lock();
        let was_well = calls.problems.iter().all(Option::is_none);
        calls.problems[kind as usize] = problem;
        match calls.problems.iter().flatten().next() {
            Some(problem) if was_well && !calls.closing => warn!("cold packs: {problem}"),
            None if !was_well => info!("cold packs: the bucket works again"),
            Some(_) | None => {}
        }
    }

    /// Calls fail from now on, which is no news.
    pub(super) fn close(&self) {
        self.0.lock().closing = true;
    }
}
