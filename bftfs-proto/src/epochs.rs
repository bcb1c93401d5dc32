//! Epochs: the cluster as its members change (`docs/protocol.md`, members).
//!
//! An epoch is named by the generation of the members. It begins with a stable checkpoint, and all
//! batches after that are ordered in views of its own. So a view tells under which members its
//! votes count, and a sequence number under which members a checkpoint is signed.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::iter;

use crate::auth::{PublicKey, Reject};
use crate::config::{Cluster, EPOCH_VIEWS, quorum};
use crate::members::{Changed, Members, place};
use crate::message::Checkpoint;
use crate::types::{ReplicaId, Seq, View};

impl View {
    /// The generation of the members whose votes count in this view.
    #[must_use]
    pub const fn epoch(self) -> u64 {
        self.0 / EPOCH_VIEWS
    }
}

impl Cluster {
    /// Takes over later members. Returns the replicas that came, went or have another key then, or
    /// `None` if these are not later than the known ones.
    pub fn follow(&mut self, members: Members) -> Option<BTreeMap<ReplicaId, Option<PublicKey>>> {
        if members.generation <= self.members.generation {
            return None;
        }
        let key = |(id, changed): (&ReplicaId, &Changed)| (*id, changed.key);
        let mut changed: BTreeMap<_, _> = members.replicas.iter().map(key).collect();
        changed.retain(|id, key| self.replicas.get(id.0 as usize) != key.as_ref());
        changed.iter().for_each(|(id, key)| self.set_key(*id, *key));
        self.members = members;
        Some(changed)
    }

    /// Gives a replica this key. The last one may have none any more, and the next one may come.
    pub(crate) fn set_key(&mut self, id: ReplicaId, key: Option<PublicKey>) {
        place(&mut self.replicas, id, key);
        match self.replicas.get(id.0 as usize) {
            Some(key) => self.clients.insert(id.as_client(), *key),
            None => self.clients.remove(&id.as_client()),
        };
    }

    /// The cluster before its last change, as far as that is still known.
    #[must_use]
    pub fn before(&self) -> Option<Self> {
        let (id, changed) = self.members.last()?;
        let former = changed.former.last()?;
        let mut before = self.clone();
        before.set_key(id, former.key);
        before.members = self.members.before()?;
        Some(before)
    }

    /// The keys with which the cluster was made.
    pub(crate) fn founders(&self) -> Vec<PublicKey> {
        (0..).map_while(|id| self.key_at(ReplicaId(id), Seq(0)).copied()).collect()
    }

    /// The cluster with its present members, with those before, and so on.
    pub fn epochs(&self) -> impl Iterator<Item = Self> {
        iter::successors(Some(self.clone()), Self::before)
    }

    /// The checkpoint with which a change takes effect that is part of this batch. It lies a window
    /// above: whoever may vote on later batches has executed the change, and knows that it must
    /// wait.
    #[must_use]
    pub fn in_effect(&self, change: Seq) -> Seq {
        let above = change.0.saturating_add(self.window);
        above.checked_next_multiple_of(self.checkpoint_interval).map_or(Seq(u64::MAX), Seq)
    }

    /// The stable checkpoint with which the present epoch began.
    #[must_use]
    pub fn begun(&self) -> Seq {
        self.members.last().map_or(Seq(0), |(_, changed)| self.in_effect(changed.since()))
    }

    /// The first view of the present epoch. A machine that has just come does not lead it.
    #[must_use]
    pub fn first_view(&self) -> View {
        let first = View(self.members.generation.saturating_mul(EPOCH_VIEWS));
        let last = self.members.last().map(|(id, _)| id);
        if last == Some(self.primary(first)) { first.next() } else { first }
    }

    /// Whether these members are later, and in effect with this checkpoint.
    pub(crate) fn is_followed_by(&self, members: &Members, checkpoint: Seq) -> bool {
        let later = members.generation > self.members.generation;
        later && self.in_effect(members.since()) <= checkpoint
    }

    /// The last sequence number of the present epoch, if these are later members.
    pub(crate) fn last_before(&self, mut members: Members) -> Option<Seq> {
        while members.generation > self.members.generation + 1 {
            members = members.before()?;
        }
        Some(self.in_effect(members.since()))
    }

    /// The key of a replica when this sequence number was ordered, if there was such a replica.
    #[must_use]
    pub fn key_at(&self, id: ReplicaId, seq: Seq) -> Option<&PublicKey> {
        let changed = self.members.replicas.get(&id);
        let mut former = changed.into_iter().flat_map(|changed| &changed.former);
        match former.find(|former| seq <= self.in_effect(former.until)) {
            Some(former) => former.key.as_ref(),
            None => self.replicas.get(id.0 as usize),
        }
    }

    /// The size of a quorum when this sequence number was ordered.
    #[must_use]
    pub fn quorum_at(&self, seq: Seq) -> usize {
        quorum((0..).take_while(|id| self.key_at(ReplicaId(*id), seq).is_some()).count())
    }

    /// Whether a certificate bears a key that its reader had before, and does not know any more.
    pub(crate) fn cannot_judge(&self, certificate: &[Checkpoint]) -> bool {
        let own = certificate.iter().filter(|claim| Some(claim.replica) == self.unlisted);
        own.into_iter().any(|claim| self.verify_checkpoint(claim).is_err())
    }

    /// Verifies the signature of a checkpoint. It bears the key that its signer had at that time.
    ///
    /// # Errors
    /// [`Reject::Stale`] if there was no such replica, or [`Reject::Signature`].
    pub fn verify_checkpoint(&self, claim: &Checkpoint) -> Result<(), Reject> {
        let key = self.key_at(claim.replica, claim.seq).ok_or(Reject::Stale)?;
        claim.verify(self, key)
    }
}
