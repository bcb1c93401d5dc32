//! Write-behind alone, for programs that have encoded calls.

use alloc::boxed::Box;

use bftfs_proto::client::{Failure, How};
use bftfs_proto::types::Mono;
use bytes::Bytes;

use crate::call::{Call, encode_outcome};
use crate::errno::Errno;

use super::output::FileOutput;
use super::{CachedRead, Rescue, WriteBehind};

/// What the mount has to do.
#[derive(Debug)]
pub enum BehindOutput {
    /// Submit this operation to the replicas, and pass on the result with this number.
    Send {
        /// The number of the request.
        request: u64,
        /// The operation.
        operation: Bytes,
        /// How to submit it.
        how: How,
    },
    /// An operation of the mount is complete.
    Complete {
        /// The mount's name for it.
        ticket: u64,
        /// Its result.
        result: Result<Bytes, Failure>,
    },
    /// Never returned.
    #[deprecated(note = "only the replicas keep locks")]
    Nudge(Bytes),
    /// Acknowledged changes were lost: the replicas refused them, or had reclaimed the delegation.
    /// Changes also count as lost if the answer is lost that would have told.
    Lost {
        /// The name of the delegated directory.
        name: Bytes,
        /// How many.
        changes: u64,
    },
    /// What the [`Self::Lost`] before it concerns, to be saved for the user.
    Rescue(Box<Rescue>),
    /// The result of an operation that was executed here, and then ended with a failure because its
    /// deadline had passed. It is sent all the same.
    Late(Bytes),
}

impl WriteBehind {
    /// An operation of the mount. Returns the result if it is known at once. What is no call gets
    /// EOPNOTSUPP, as from the replicas.
    #[expect(clippy::needless_pass_by_value, reason = "released items keep their signatures")]
    pub fn submit(
        &mut self,
        now: Mono,
        ticket: u64,
        operation: Bytes,
        how: How,
        known: CachedRead<'_>,
    ) -> Option<Bytes> {
        let Ok(call) = Call::decode(&operation) else {
            return Some(encode_outcome(&Err(Errno::EOPNOTSUPP)));
        };
        let submission = self.begin(now, ticket, call, how);
        let outcome = self.take(submission, known);
        self.send_log();
        outcome.as_ref().map(encode_outcome)
    }

    /// Whether the files of an operation are delegated to this mount.
    #[must_use]
    pub fn holds(&self, operation: &Bytes) -> bool {
        Call::decode(operation).is_ok_and(|call| self.has_files(&call.operation))
    }

    /// The next output, in order. Drain to `None` after each input.
    pub fn poll_output(&mut self) -> Option<BehindOutput> {
        loop {
            return Some(match self.outputs.pop_front()? {
                FileOutput::Send { request, operation, how, .. } => {
                    BehindOutput::Send { request, operation, how }
                }
                FileOutput::Complete { ticket, result } => {
                    let result = result.map(|outcome| encode_outcome(&outcome));
                    BehindOutput::Complete { ticket, result }
                }
                FileOutput::Lost { name, changes } => BehindOutput::Lost { name, changes },
                FileOutput::Rescue(rescue) => BehindOutput::Rescue(rescue),
                FileOutput::Late(result) => BehindOutput::Late(result),
                FileOutput::Withdraw(_) | FileOutput::Undecodable => continue,
            });
        }
    }
}
