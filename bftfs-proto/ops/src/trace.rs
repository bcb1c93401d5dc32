//! What a replica shows of the agreement to somebody who watches. It has no names of files and no
//! contents, nor digests of requests or answers, by which a guess could be confirmed.

use serde::{Deserialize, Serialize};

/// The reply to [`Trace`](crate::OperatorCommand::Trace).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TraceEvents {
    /// Events up to this time were not recorded, or are forgotten.
    pub complete_after: u64,
    /// The events after the time that was asked for, the oldest first.
    pub events: Vec<TraceEvent>,
}

/// A message that a replica has received, a reply that it has sent, or a change in the replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TraceEvent {
    /// Nanoseconds since the epoch. Each event of a replica is later than the one before.
    pub at: u64,
    /// The sender.
    pub from: Party,
    /// The receiver. For a change in a replica, both are that replica.
    pub to: Party,
    /// What was sent, or has changed.
    pub what: Traced,
}

/// A sender or a receiver, by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Party {
    /// A client.
    Client(u32),
    /// A replica.
    Replica(u32),
}

/// A batch under a sequence number.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TracedBatch {
    /// The name of the view.
    pub view: String,
    /// The sequence number.
    pub seq: u64,
    /// The beginning of its digest.
    pub digest: String,
}

/// A request.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct TracedCall {
    /// Matches its replies.
    pub tag: String,
    /// The kind of operation, such as `mkdir`.
    pub operation: String,
}

/// How far a replica was with a request when it answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Answered {
    /// The request is read-only.
    Unordered,
    /// It had the PRE-PREPARE.
    Accepted,
    /// It had a quorum of PREPAREs.
    Prepared,
    /// It knew the decision.
    Committed,
}

/// The subject of an event. Digests are given by their beginning, and views by their name.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Traced {
    /// REQUEST.
    Request(TracedCall),
    /// A request that is not to be ordered.
    ReadOnly(TracedCall),
    /// A request that a replica passes on, or makes itself.
    Relay(TracedCall),
    /// PRE-PREPARE of a batch with so many requests.
    PrePrepare { batch: TracedBatch, requests: usize },
    /// PREPARE.
    Prepare(TracedBatch),
    /// COMMIT.
    Commit(TracedBatch),
    /// REPLY to the request with this tag.
    Reply { tag: String, answered: Answered },
    /// The sender tells a replica that lags which batch was committed under a number.
    Decided { seq: u64, digest: String },
    /// CHECKPOINT: the digest of the sender's state after this batch.
    Checkpoint { seq: u64, state: String },
    /// The signatures of these replicas have made that checkpoint stable.
    Stable { seq: u64, state: String, signers: Vec<u32> },
    /// The sender begins to suspect the primary of this view.
    Suspect { view: String },
    /// VIEW-CHANGE, with the sender's stable checkpoint and the numbers that it prepared above it.
    ViewChange { view: String, stable: u64, prepared: Vec<u64> },
    /// NEW-VIEW, from the VIEW-CHANGEs of `senders`. Above the stable checkpoint, it proposes the
    /// `carried` batches again, and fills the numbers in `null` with empty ones.
    NewView { view: String, senders: Vec<u32>, stable: u64, carried: Vec<u64>, null: Vec<u64> },
}
