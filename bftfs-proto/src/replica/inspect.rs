//! Cheap observations of a replica, for checkers that run after every step.

use alloc::vec::Vec;

use bftfs_state::Digest;

use crate::members::Members;
use crate::message::{Checkpoint, Fetch, StateRoot, Succession};
use crate::service::Service;
use crate::types::{Seq, View};

use super::state::Savepoint;
use super::{Halt, Replica};

/// The amounts of data that other members can cause a replica to hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    /// Slots of the log.
    pub slots: usize,
    /// Requests, including executed ones whose checkpoint is not stable.
    pub bodies: usize,
    /// Unexecuted requests of one client, of the one that has most.
    pub pending: usize,
    /// Pending fetches.
    pub fetches: usize,
    /// Those of them that are for batches.
    pub fetched_batches: usize,
    /// Requests that batches wait for.
    pub blocked: usize,
    /// Unstable signed checkpoints.
    pub claims: usize,
    /// View changes.
    pub view_changes: usize,
    /// Total size of large answers.
    pub answers_bytes: usize,
}

impl<S: Service> Replica<S> {
    /// The replica's view, or the one to which it has promised to move.
    #[must_use]
    pub fn view(&self) -> View {
        self.view
    }

    /// Whether that view has begun on this replica.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.views.active
    }

    /// Its last stable checkpoint.
    #[must_use]
    pub fn stable(&self) -> Seq {
        self.log.low()
    }

    /// The parts of that checkpoint and its certificate. The initial state has none.
    #[must_use]
    pub fn stable_certificate(&self) -> Option<(StateRoot, &[Checkpoint])> {
        let certificate = &self.checkpoints.stable;
        Some((*self.checkpoints.own(certificate.first()?.seq)?, certificate))
    }

    /// The latest changes of the members with their proofs, the oldest first.
    #[must_use]
    pub fn successions(&self) -> Vec<Succession> {
        self.chain.steps()
    }

    /// The last sequence number it executed, whether or not that is decided.
    #[must_use]
    pub fn reached(&self) -> Seq {
        self.state.executed()
    }

    /// Identifies all batches up to [`Self::reached`].
    #[must_use]
    pub fn history(&self) -> Digest {
        self.state.history()
    }

    /// The number of batches that it undid since its start.
    #[must_use]
    pub fn undone(&self) -> u64 {
        self.undecided.undone
    }

    /// The last batch of which it keeps a large answer.
    #[must_use]
    pub fn last_kept(&self) -> Option<Seq> {
        self.answers.last()
    }

    /// The number of sessions ever opened, as of the last decided batch.
    #[must_use]
    pub fn sessions_opened(&self) -> u64 {
        let decided = self.settled_state();
        decided.map_or_else(|| self.state.sessions_opened(), Savepoint::sessions_opened)
    }

    /// Whether the replica recovers without its state and does not vote yet.
    #[must_use]
    pub fn is_recovering(&self) -> bool {
        self.recovering.is_some()
    }

    /// Whether it votes, as far as it knows: it belongs to the cluster, has the state with which
    /// the present epoch began, and takes part in its view.
    #[must_use]
    pub fn is_voting(&self) -> bool {
        self.may_vote() && self.has_begun() && self.views.active && self.transfer.is_none()
    }

    /// Whether it has prepared a batch that is not decided here.
    #[must_use]
    pub fn is_undecided(&self) -> bool {
        self.log.iter().any(|(_, slot)| slot.prepared.is_some() && slot.decided.is_none())
    }

    /// Whether no client relies on a promise any more, after [`Input::Stop`].
    ///
    /// [`Input::Stop`]: crate::engine::Input::Stop
    #[must_use]
    pub fn are_promises_over(&self) -> bool {
        self.promises.are_over(self.now.mono)
    }

    /// Whether nobody has to wait if it is stopped now, after [`Input::Stop`].
    ///
    /// [`Input::Stop`]: crate::engine::Input::Stop
    #[must_use]
    pub fn is_ready_to_stop(&self) -> bool {
        self.are_promises_over() && self.views.active
    }

    /// Whether it is fetching a state.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.transfer.is_some()
    }

    /// Whether its state differs from that of a quorum.
    #[must_use]
    pub fn is_diverged(&self) -> bool {
        self.halted == Some(Halt::Diverged)
    }

    /// Whether it has stopped because another key has its place, or it was removed.
    #[must_use]
    pub fn is_replaced(&self) -> bool {
        self.halted == Some(Halt::Replaced)
    }

    /// The replicas that changed since the cluster was made, as far as this one knows.
    #[must_use]
    pub fn members(&self) -> &Members {
        &self.cluster.members
    }

    /// How much data the replica holds.
    #[must_use]
    pub fn sizes(&self) -> Sizes {
        Sizes {
            slots: self.log.iter().count(),
            bodies: self.pool.len(),
            pending: self.pool.most_pending(),
            fetches: self.fetches.len(),
            fetched_batches: self.fetches.iter().filter(|f| matches!(f, Fetch::Batch(_))).count(),
            blocked: self.blocked.len(),
            claims: self.checkpoints.claims(),
            view_changes: self.views.changes(),
            answers_bytes: self.answers.bytes(),
        }
    }
}
