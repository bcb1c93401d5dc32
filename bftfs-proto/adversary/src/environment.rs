//! What every lie has access to: identity, key, randomness, and the progress of the inner replica.

use bftfs_proto::Digest;
use bftfs_proto::auth::Signer;
use bftfs_proto::config::Cluster;
use bftfs_proto::message::{Batch, Message, Succession, ViewChange};
use bftfs_proto::types::{Now, ReplicaId, Seq, View};
use fastrand::Rng;

use crate::{Outgoing, Receiver};

/// Messages that a lie may queue for the next opportunity.
const QUEUED_MAX: usize = 1024;

/// What an intruder took from machines that were replaced.
#[derive(Clone, Debug, Default)]
pub struct Archive {
    /// The former epochs of the cluster, the oldest first.
    pub epochs: Vec<Cluster>,
    /// The keys of these machines.
    pub signers: Vec<Signer>,
}

/// The adversary's state that all lies share.
#[derive(Debug)]
pub(crate) struct Environment {
    pub(crate) cluster: Cluster,
    pub(crate) me: ReplicaId,
    pub(crate) signer: Signer,
    pub(crate) rng: Rng,
    pub(crate) now: Now,
    /// View of the inner replica.
    pub(crate) view: View,
    /// Last stable checkpoint of the inner replica.
    pub(crate) stable: Seq,
    /// Last sequence number that the inner replica executed.
    pub(crate) executed: Seq,
    pub(crate) archive: Archive,
    /// Sent together with the next message or tick.
    pub(crate) queued: Vec<Outgoing>,
    /// Splits the peers into two halves, neither of them empty if there are two peers.
    split: u32,
}

impl Environment {
    pub(crate) fn new(cluster: Cluster, me: ReplicaId, signer: Signer, seed: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let split = rng.u32(..);
        let now = Now::default();
        let (view, stable, executed) = (View(0), Seq(0), Seq(0));
        let (archive, queued) = (Archive::default(), Vec::new());
        Self { cluster, me, signer, rng, now, view, stable, executed, archive, queued, split }
    }

    /// Tracks the progress of the inner replica by what it sends.
    pub(crate) fn observe(&mut self, message: &Message) {
        match message {
            Message::Status(status) => {
                self.view = self.view.max(status.view);
                self.stable = status.stable;
                self.executed = status.executed;
            }
            Message::Prepare(votes) | Message::Commit(votes) => {
                votes.iter().for_each(|vote| self.view = self.view.max(vote.view));
            }
            Message::ViewChange(change) => self.view = self.view.max(change.view),
            Message::Members(steps) => self.follow(steps),
            // These do not tell where it is.
            Message::Request(_)
            | Message::Read(_)
            | Message::Ask(_)
            | Message::Reply(_)
            | Message::PrePrepare(_)
            | Message::Checkpoint(_)
            | Message::NewView(_)
            | Message::Decided(_)
            | Message::Fetch(_)
            | Message::Data(_)
            | Message::Nudge(..)
            | Message::Renew(..)
            | Message::Renewed(..)
            | Message::Recall(..)
            | Message::Dropped(..)
            | Message::Complaint(_)
            | Message::Offer(..)
            | Message::Offers(_)
            | Message::AskMembers(_)
            | Message::AskCondition
            | Message::Condition(_)
            | Message::Scrub(_)
            | Message::ScrubProgress(_)
            | Message::Introduction { .. }
            | Message::Vitals { .. }
            | Message::Lacks(..)
            | Message::Want(_) => {}
        }
    }

    fn follow(&mut self, steps: &[Succession]) {
        let mut members = self.cluster.members.clone();
        let later = steps.iter().filter(|step| step.generation > members.generation);
        later.collect::<Vec<_>>().iter().for_each(|step| members.change(&step.change));
        self.cluster.follow(members);
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        let me = self.me;
        self.cluster.ids().filter(move |id| *id != me)
    }

    /// One of the other replicas.
    pub(crate) fn random_peer(&mut self) -> ReplicaId {
        let others: Vec<ReplicaId> = self.peers().collect();
        self.rng.choice(others).unwrap_or(self.me)
    }

    /// Whether `id` is in the second half of the peers.
    pub(crate) fn in_second_half(&self, id: ReplicaId) -> bool {
        let n = u32::try_from(self.cluster.n()).unwrap_or(u32::MAX).max(1);
        let place = (id.0 + n - self.me.0 % n) % n;
        // Places 1 and 2 are always in different halves, the others as the seed decides.
        if place <= 2 { place == 2 } else { self.split >> (place % 32) & 1 == 1 }
    }

    /// Returns true with probability 1/k.
    pub(crate) fn once_in(&mut self, k: u32) -> bool {
        self.rng.u32(0..k) == 0
    }

    pub(crate) fn random_digest(&mut self) -> Digest {
        let mut bytes = [0; 32];
        self.rng.fill(&mut bytes);
        Digest(bytes)
    }

    /// A key that belongs to no member.
    pub(crate) fn unknown_signer(&mut self) -> Signer {
        Signer::from_seed(&self.random_digest().0)
    }

    pub(crate) fn null_digest(&self) -> Digest {
        Batch::null().digest(&self.cluster.id)
    }

    pub(crate) fn is_primary(&self, view: View) -> bool {
        self.cluster.primary(view) == self.me
    }

    /// Sends this at the next opportunity.
    pub(crate) fn enqueue(&mut self, to: impl Into<Receiver>, message: Message) {
        if self.queued.len() < QUEUED_MAX {
            self.queued.push(Outgoing::now(to, message));
        }
    }

    /// A VIEW-CHANGE of its own that reports no votes.
    pub(crate) fn empty_view_change(&self, view: View) -> ViewChange {
        ViewChange {
            replica: self.me,
            view,
            stable: Seq(0),
            certificate: Vec::new(),
            prepared: Vec::new(),
            accepted: Vec::new(),
            chosen: Vec::new(),
            signature: bftfs_proto::auth::Signature::NONE,
        }
        .sign(&self.cluster.id, &self.signer)
    }
}
