//! What a driver has to do.

use alloc::boxed::Box;
use alloc::string::String;

use bftfs_fs::Outcome;
use bftfs_proto::client::{Failure, How};
use bytes::Bytes;

use super::Rescue;

/// What the driver of a [`FileClient`](crate::FileClient) has to do.
#[derive(Debug)]
pub enum FileOutput {
    /// Submit this operation to the replicas, and pass on the result with this number.
    Send {
        /// The number of the request.
        request: u64,
        /// The operation.
        operation: Bytes,
        /// How to submit it.
        how: How,
        /// Give it no deadline: only its answer tells what the replicas did.
        needs_answer: bool,
    },
    /// End this request as if its deadline had passed.
    Withdraw(u64),
    /// A call is complete.
    Complete {
        /// The caller's name for it.
        ticket: u64,
        /// Its result.
        result: Result<Outcome, Failure>,
    },
    /// The answer of a quorum to a call cannot be decoded. The call ends with EIO.
    Undecodable,
    /// Acknowledged changes were lost: the replicas refused them, or had reclaimed the delegation.
    /// Changes also count as lost if the answer is lost that would have told.
    Lost {
        /// The name of what was delegated. Empty for appends to an undelegated file.
        name: Bytes,
        /// Whether that is a file, not a directory.
        is_file: bool,
        /// How many.
        changes: u64,
        /// Why, if they are the writes and attributes of one file that could not be sent again.
        cause: Option<String>,
    },
    /// What the [`Self::Lost`] before it concerns, to be saved for the user.
    Rescue(Box<Rescue>),
    /// The encoded outcome of a call that was executed here, and then ended with a failure because
    /// its deadline had passed. It is sent all the same. After a loss also `Response::Held` with
    /// the orphans whose release was lost: those that are not open again must be released anew.
    Late(Bytes),
}
