//! Inputs and outputs of the core, and the order in which a driver carries the outputs out.
//!
//! Every driver does the same: it calls `handle` with an input, drains the outputs into an
//! [`Outbox`], writes the records to the journal, and carries out what the outbox releases.
//!
//! **The durability contract**: a message is sent only when all records up to its `after` are
//! durable. A checkpoint is written only when the records of everything it contains are durable.
//! The journal drops records only when told to, and only when the records that replace them are
//! durable.

use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use bftfs_state::{Block, Digest, Snapshot};
use serde::{Deserialize, Serialize};

use crate::evidence::Evidence;
use crate::members::Members;
use crate::message::{
    Batch, Checkpoint, Message, NewView, Request, StateRoot, Succession, Tag, Vote,
};
use crate::types::{ClientId, Lsn, Principal, ReplicaId, Seq, View};

/// The receivers of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum To {
    /// One principal.
    One(Principal),
    /// Every other replica.
    Replicas,
}

/// An action that a replica requests from its driver.
#[derive(Debug)]
pub enum Output {
    /// Append this record to the journal. Records are numbered consecutively.
    Append(Record),
    /// Send this message once the journal is durable up to `after`.
    Send {
        /// The receivers.
        to: To,
        /// The message.
        message: Message,
        /// The last record that this message depends on.
        after: Lsn,
    },
    /// Write this state to disk in the background, then report [`Input::CheckpointDurable`].
    Checkpoint(Box<Snapshots>),
    /// The journal may drop the records about sequence numbers up to this one that were appended
    /// before this output.
    Truncate(Seq),
    /// Send this block of a stored checkpoint as [`crate::message::Data::Block`], if it exists.
    /// If it is damaged, send [`crate::message::Data::Lost`].
    Serve(Principal, Digest),
    /// Close the connection on which this client sent the request with this tag: its signature was
    /// wrong.
    Close(ClientId, Tag),
    /// Keep this evidence against a member for the operator.
    Accuse(Principal, Box<Evidence>),
}

/// An event that a replica handles.
#[derive(Debug)]
pub enum Input {
    /// A message arrived, and its frame was valid.
    Message(Principal, crate::frame::Verified<Message>),
    /// This member sent a frame with a wrong MAC or without a message. No correct one does.
    BadFrame(Principal),
    /// This replica does not even acknowledge what is sent to it, or its connection was closed.
    /// Only a hint: it may come at any time, or never.
    Silent(ReplicaId),
    /// The time returned by `poll_timeout` has come.
    Timeout,
    /// The checkpoint at this sequence number is on disk.
    CheckpointDurable(Seq),
    /// A client was added to the cluster file or to the registry, or its key changed. After a
    /// start, all clients of the registry are reported before any other input.
    Client(ClientId, crate::auth::PublicKey),
    /// A block of the state was found to be damaged, by a scrub of the store.
    Damaged(Digest),
    /// The replica will be stopped. A primary leaves its view, so that nobody has to suspect it.
    /// Promises to clients that cache are ended, so that the replica can answer at once after its
    /// next start. Stop it when it [is ready].
    ///
    /// [is ready]: crate::replica::Replica::is_ready_to_stop
    Stop,
    /// The operator wants another primary. The view changes when the operators of w replicas do.
    Rotate,
    /// The round trips that the links to other replicas have measured, in nanoseconds. Timeouts
    /// follow them. Without, they are those for a local network.
    RoundTrips(Vec<(ReplicaId, u64)>),
    /// The read of a block that [was coming](bftfs_state::Source::is_coming) has ended or failed.
    Arrived(Digest),
    /// So many bytes were read from the disk or the bucket to [serve](Output::Serve) this replica.
    Served(ReplicaId, u64),
    /// A connection to this replica begins.
    Connected(ReplicaId),
}

/// What a replica must remember across a restart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    /// Accepted: sent as PREPARE. Contains the requests, so that the replica still has them after a
    /// crash.
    Accepted {
        /// The view.
        view: View,
        /// The sequence number.
        seq: Seq,
        /// The batch.
        batch: Batch,
        /// Its requests, in order.
        requests: Vec<Request>,
    },
    /// Prepared: sent as COMMIT.
    Prepared {
        /// The view.
        view: View,
        /// The sequence number.
        seq: Seq,
        /// The batch's digest.
        digest: Digest,
    },
    /// Executed because w replicas claim that it was decided, without a quorum of COMMITs.
    Learned {
        /// The sequence number.
        seq: Seq,
        /// The batch.
        batch: Batch,
        /// Its requests, in order.
        requests: Vec<Request>,
    },
    /// A signed checkpoint, and the sequence number of the state from which this replica executed
    /// everything up to it. All that was prepared or learned between the two was decided. What lies
    /// below was not executed by this replica, or not since its last start.
    Claimed(Checkpoint, Seq),
    /// q matching checkpoints, and the parts of their state digest. The log up to them may be
    /// dropped.
    Stable(Vec<Checkpoint>, StateRoot),
    /// The progress of a replica that recovers without its state.
    Recovery(Recovery),
    /// The view that this replica is in, or has promised to move to. A primary proposes only in a
    /// view that its journal names.
    View(View),
    /// Accepted again in a later view. The batch and its requests are in an earlier record of the
    /// same sequence number.
    Reaccepted(Vote),
    /// The last view that began on this replica, with its proof.
    NewView(NewView),
    /// The members of the present epoch, if they changed since the cluster was made, and the proofs
    /// of these changes that are known.
    Members(Members, Vec<Succession>),
}

impl Record {
    /// The sequence number of this record. It is obsolete once that is stable. `None` for records
    /// that only a later one of the same kind replaces.
    #[must_use]
    pub fn seq(&self) -> Option<Seq> {
        match self {
            Self::Accepted { seq, .. } | Self::Prepared { seq, .. } | Self::Learned { seq, .. } => {
                Some(*seq)
            }
            Self::Reaccepted(vote) => Some(vote.seq),
            Self::Claimed(..)
            | Self::Stable(..)
            | Self::Recovery(_)
            | Self::View(_)
            | Self::NewView(_)
            | Self::Members(..) => None,
        }
    }
}

/// The progress of a replica that recovers without its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recovery {
    /// The replica has lost its votes.
    Begun,
    /// The replica may vote when its stable checkpoint has reached this sequence number, in this
    /// view or a later one.
    Until(Seq, View),
    /// The replica votes again.
    Done,
}

/// A checkpoint to be written to disk.
#[derive(Debug)]
pub struct Snapshots {
    /// The parts of its digest.
    pub root: StateRoot,
    /// The session table and the service's tree, from which a store can be rewritten.
    pub trees: [Snapshot; 2],
    /// Blocks that the previous checkpoint did not contain.
    pub added: Vec<Block>,
    /// Blocks that it no longer refers to, each as many times as it was added.
    pub freed: Vec<Digest>,
    /// The state was fetched, not executed: the store must discard its reference counts and count
    /// the references of the trees again.
    pub rewrite: bool,
}

/// An output that the driver may carry out now.
#[derive(Debug)]
pub enum Release {
    /// Send this message.
    Send(To, Message),
    /// Write this checkpoint in the background.
    Checkpoint(Box<Snapshots>),
    /// Let the journal drop records up to this sequence number.
    Truncate(Seq),
    /// Send this block of a stored checkpoint to this principal.
    Serve(Principal, Digest),
    /// Close the connection on which this client sent the request with this tag.
    Close(ClientId, Tag),
    /// Keep this evidence against a member.
    Accuse(Principal, Box<Evidence>),
}

/// Holds outputs back until the records that they depend on are durable: messages, checkpoints, and
/// the truncation of the journal.
#[derive(Debug, Default)]
pub struct Outbox {
    records: Vec<Record>,
    waiting: VecDeque<(Lsn, Release)>,
    appended: Lsn,
    durable: Lsn,
}

impl Outbox {
    /// Adds an output.
    pub fn push(&mut self, output: Output) {
        let appended = self.appended;
        let waiting = match output {
            Output::Append(record) => {
                self.appended.0 += 1;
                self.records.push(record);
                return;
            }
            Output::Send { to, message, after } => (after, Release::Send(to, message)),
            // After a restart, the journal must explain how the state of a checkpoint came about,
            // and must contain the records that replace the dropped ones.
            Output::Checkpoint(snapshots) => (appended, Release::Checkpoint(snapshots)),
            Output::Truncate(seq) => (appended, Release::Truncate(seq)),
            Output::Serve(to, digest) => (Lsn(0), Release::Serve(to, digest)),
            Output::Close(client, tag) => (Lsn(0), Release::Close(client, tag)),
            Output::Accuse(accused, evidence) => (Lsn(0), Release::Accuse(accused, evidence)),
        };
        self.waiting.push_back(waiting);
    }

    /// Takes the records to write next, and the number of the last record pushed. Empty if there
    /// are none.
    pub fn take_records(&mut self) -> (Vec<Record>, Lsn) {
        (core::mem::take(&mut self.records), self.appended)
    }

    /// The number of the last record pushed.
    #[must_use]
    pub fn appended(&self) -> Lsn {
        self.appended
    }

    /// The number of the last record that is durable.
    #[must_use]
    pub fn durable_to(&self) -> Lsn {
        self.durable
    }

    /// Notes that all records up to `lsn` are durable.
    pub fn durable(&mut self, lsn: Lsn) {
        assert!(self.durable <= lsn && lsn <= self.appended, "the journal is durable in order");
        self.durable = lsn;
    }

    /// Takes the outputs that may be carried out now, in the order in which they were pushed.
    pub fn release(&mut self) -> Vec<Release> {
        let durable = self.durable;
        if !self.waiting.iter().any(|(after, _)| *after <= durable) {
            return Vec::new();
        }
        let mut released = Vec::new();
        let mut kept = VecDeque::new();
        for (after, what) in self.waiting.drain(..) {
            if after <= durable {
                released.push(what);
            } else {
                kept.push_back((after, what));
            }
        }
        self.waiting = kept;
        released
    }
}
