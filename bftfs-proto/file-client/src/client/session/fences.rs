//! Keeps later calls from overtaking a change that has no answer.
//!
//! A change that timed out or was cancelled may still be executed, also after later operations. So
//! may one that failed because the client was revoked for a while, or got no blocks in time. It
//! could undo what they did, so the next change first sends a
//! [fence](bftfs_proto::client::How::Fenced). So does the next open, if the operation frees files.

use bftfs_fs::Operation;
use bftfs_proto::client::Failure;

use super::Answer;

/// Whether an operation changes more than an atime.
pub(super) fn is_change(operation: &Operation) -> bool {
    !operation.effect().allows_fast_read()
        && !operation.reads_contents()
        && !matches!(operation, Operation::Null)
}

/// Numbers the changes that have timed out.
#[derive(Debug, Default)]
pub(super) struct Timeouts {
    last: u64,
    /// The last release, unlink or rename.
    last_freeing: u64,
    /// Those up to this one are over.
    fenced: u64,
}

impl Timeouts {
    /// Notes the answer to a change.
    pub(super) fn note(&mut self, answer: &Answer, frees: bool) {
        if let Err(Failure::Deadline | Failure::Refused | Failure::ContentsUnavailable) = answer {
            self.last += 1;
            if frees {
                self.last_freeing = self.last;
            }
        }
    }

    /// Whether any change that has timed out may still be executed.
    pub(super) const fn are_open(&self) -> bool {
        self.fenced < self.last
    }

    /// The number to pass to [`Self::fenced`], if a call that does this needs a fence.
    pub(super) fn unfenced(&self, changes: bool, opens: bool) -> Option<u64> {
        (changes && self.are_open() || opens && self.fenced < self.last_freeing)
            .then_some(self.last)
    }

    /// A fence was answered that was sent after so many timeouts.
    pub(super) fn fenced(&mut self, timeouts: u64) {
        self.fenced = self.fenced.max(timeouts);
    }
}
