//! What a replica shows of itself, to operators and to checkers that run after every step.

use alloc::borrow::ToOwned as _;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::vec::Vec;

use bftfs_state::{Digest, Tree};
use serde::{Deserialize, Serialize};

use crate::auth::Reject;
use crate::members::Members;
use crate::message::{Checkpoint, Fetch, StateRoot, Succession};
use crate::service::Service;
use crate::types::{Object, Principal, Seq, View, Wall};

use super::delays::DelayingClient;
use super::peers::PeerStatus;
use super::promises::PromiseStatus;
use super::state::Savepoint;
use super::{Halt, Replica};

/// The status of a replica, for operators and tests.
#[derive(Clone, Debug, Serialize)]
pub struct ReplicaStatus {
    /// The replica's id.
    pub id: u32,
    /// Its view.
    pub view: u64,
    /// The primary of that view.
    pub primary: u32,
    /// Whether the view has begun on this replica. Otherwise it waits for the NEW-VIEW.
    pub active: bool,
    /// Whether it suspects that primary.
    pub suspects: bool,
    /// Views that it has left since its start.
    pub view_changes: u64,
    /// The last sequence number it executed that is decided.
    pub last_executed: u64,
    /// Batches that it undid since its start, because others were decided.
    pub undone: u64,
    /// Its last stable checkpoint.
    pub last_stable: u64,
    /// Whether it fetches a stable state because its log does not reach back far enough.
    pub transferring: bool,
    /// Set if it recovers without its state and does not vote: the stable checkpoint and the view
    /// after which it votes again, once it knows them.
    pub listening: Option<Option<(u64, u64)>>,
    /// Whether its state differs from the one that a quorum agreed on.
    pub diverged: bool,
    /// Whether it has stopped because it was removed, or has another key now, on this machine or
    /// another one.
    pub replaced: bool,
    /// Damaged blocks of its state that it is fetching.
    pub lacking: usize,
    /// Damaged blocks that were replaced.
    pub mended: u64,
    /// Requests that wait to be ordered.
    pub waiting: usize,
    /// Promises to clients that cache.
    pub promises: PromiseStatus,
    /// How often it suspected a primary since its start, by reason.
    pub suspicions: BTreeMap<String, u64>,
    /// Rejected messages by reason.
    pub rejects: BTreeMap<String, u64>,
    /// The same by sender and reason. `nobody` if the sender is not known.
    pub rejects_by: BTreeMap<String, BTreeMap<String, u64>>,
    /// What the other replicas last said of themselves.
    pub peers: Vec<PeerStatus>,
    /// Its view timeout, in milliseconds.
    pub view_timeout_ms: u64,
    /// The primaries under which calls were slow since its start.
    pub slow_primaries: Vec<SlowPrimary>,
    /// The clients that have made others wait lately.
    pub delaying_clients: Vec<DelayingClient>,
}

/// A primary whose views ended after long waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowPrimary {
    /// Its id.
    pub id: u32,
    /// The number of such views.
    pub views: u64,
    /// Those of them in which no batch was decided at all.
    pub stalled_views: u64,
    /// The time since the last one ended.
    pub seconds_ago: u64,
}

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

/// A batch that a replica has executed, for checks.
#[derive(Clone, Copy, Debug)]
pub struct ExecutedBatch<'a> {
    /// Its sequence number.
    pub seq: Seq,
    /// Its digest.
    pub digest: Digest,
    /// Identifies it and all batches before it.
    pub history: Digest,
    /// The objects that it changed, sorted.
    pub changed: &'a [Object],
}

impl<S: Service> Replica<S> {
    /// Counts the rejected messages by sender, if that is known, and reason.
    #[must_use]
    pub fn rejects(&self) -> &BTreeMap<(Option<Principal>, Reject), u64> {
        self.offences.rejects()
    }

    /// Returns the replica's status.
    #[must_use]
    pub fn status(&self) -> ReplicaStatus {
        let mut rejects = BTreeMap::<String, u64>::new();
        let mut rejects_by = BTreeMap::<String, BTreeMap<String, u64>>::new();
        for ((from, why), n) in self.offences.rejects() {
            let why = format!("{why:?}");
            *rejects.entry(why.clone()).or_default() += n;
            let from = from.map_or_else(|| "nobody".to_owned(), |from| from.to_string());
            rejects_by.entry(from).or_default().insert(why, *n);
        }
        let suspicions = self.suspicions.counts().iter().map(|(why, n)| (format!("{why:?}"), *n));
        let slow = self.views.slow.iter().map(|(id, slow)| SlowPrimary {
            id: id.0,
            views: slow.all,
            stalled_views: slow.stalled,
            seconds_ago: self.now.mono.0.saturating_sub(slow.last_ended.0) / 1_000_000_000,
        });
        ReplicaStatus {
            id: self.me.0,
            view: self.view.0,
            primary: self.cluster.primary(self.view).0,
            active: self.views.active,
            suspects: self.suspicions.suspects(),
            view_changes: self.views.left,
            last_executed: self.settled().0,
            undone: self.undecided.undone,
            last_stable: self.log.low().0,
            transferring: self.lag.is_transferring(),
            listening: self
                .recovering
                .as_ref()
                .filter(|recovering| !recovering.is_new)
                .map(|recovering| recovering.bounds.map(|(seq, view)| (seq.0, view.0))),
            diverged: self.is_diverged(),
            replaced: self.is_replaced(),
            lacking: self.repair.len(),
            mended: self.repair.repaired,
            waiting: self.pool.waiting(),
            promises: self.promises.status(self.now.mono),
            suspicions: suspicions.collect(),
            rejects,
            rejects_by,
            peers: self.peers.status(),
            view_timeout_ms: self.standing().timeout / 1_000_000,
            slow_primaries: slow.collect(),
            delaying_clients: self.delays.status(self.now.mono),
        }
    }

    /// The service's tree after [`Self::executed`], for tools and checks.
    #[must_use]
    pub fn tree(&self) -> &Tree {
        self.settled_state().map_or_else(|| self.state.tree(), Savepoint::tree)
    }

    /// The agreed [level](crate::level) after [`Self::executed`].
    #[must_use]
    pub fn level(&self) -> u32 {
        self.state.level_of(self.tree())
    }

    /// The agreed time of the last operation up to [`Self::executed`].
    #[must_use]
    pub fn time(&self) -> Wall {
        self.settled_state().map_or_else(|| self.state.time(), Savepoint::time)
    }

    /// The last sequence number that is decided and executed. Later batches may have been executed
    /// that can still be undone.
    #[must_use]
    pub fn executed(&self) -> Seq {
        self.settled()
    }

    /// Whether it may have executed more than [`Self::executed`] before it was restarted.
    #[must_use]
    pub fn is_behind_its_past(&self) -> bool {
        self.executed() < self.read_barrier()
    }

    /// The digest of the batch that was decided for `seq`, while it is in the log.
    #[must_use]
    pub fn decided(&self, seq: Seq) -> Option<Digest> {
        self.log.get(seq).and_then(|slot| slot.decided)
    }

    /// Computes the digest of the whole state from scratch. Slow: for checks only.
    #[must_use]
    pub fn digest_from_scratch(&self) -> Digest {
        self.state.digest_from_scratch(&self.cluster.id, self.settled_state())
    }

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
        self.epochs.steps()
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

    /// The last batches that it executed in this run and has not undone, the latest first.
    pub fn last_batches(&self) -> impl Iterator<Item = ExecutedBatch<'_>> {
        self.undecided.last_batches()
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
        self.recovering.is_some() && !self.is_new()
    }

    /// Whether it votes, as far as it knows: it is ready to, and takes part in its view.
    #[must_use]
    pub fn is_voting(&self) -> bool {
        self.is_ready_to_vote() && self.views.active
    }

    /// Whether it belongs to the cluster and has the state with which the present epoch began. It
    /// may have left the view alone, and then votes again as soon as the others need it.
    #[must_use]
    pub fn is_ready_to_vote(&self) -> bool {
        let has_begun = self.state.executed() >= self.cluster.begun();
        self.may_vote() && has_begun && !self.lag.is_transferring()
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
        // It has answered nobody, and will be silent after a restart, too.
        self.promises.are_over(self.now.mono) || self.awaits_succession()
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
        self.lag.is_transferring()
    }

    /// Whether this replica can repair another block now.
    #[must_use]
    pub fn accepts_damage_reports(&self) -> bool {
        self.repair.has_room()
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

    /// The number of replicas in the present epoch.
    #[must_use]
    pub fn replicas(&self) -> usize {
        self.cluster.n()
    }

    /// Whether the epoch has ended and its last checkpoint does not prove the next members. Nothing
    /// is ordered until another replica shows a proof.
    #[must_use]
    pub fn lacks_proof_of_members(&self) -> bool {
        self.epochs.unproven > self.cluster.members.generation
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
            blocked: self.fetches.blocked().len(),
            claims: self.checkpoints.claims(),
            view_changes: self.views.changes(),
            answers_bytes: self.answers.bytes(),
        }
    }
}
