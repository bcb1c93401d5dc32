//! Tells an operator that replicas began with different states: from different backups or archives,
//! or some from none. The first checkpoint would show that, but clients may get no answers, and so
//! never fill one.
//!
//! Until its first checkpoint is stable, a replica greets the others with a CHECKPOINT for
//! number 0. That is not signed and never reaches the agreement. Release da18de4 drops it as stale.

use alloc::collections::{BTreeMap, BTreeSet};

use bftfs_proto::Digest;
use bftfs_proto::auth::Signature;
use bftfs_proto::message::{Checkpoint, Message, StateRoot};
use bftfs_proto::replica::Replica;
use bftfs_proto::service::Service;
use bftfs_proto::types::{ReplicaId, Seq};

/// The states with which this replica and the others began.
#[derive(Debug)]
pub struct Origins {
    /// Zero for an empty file system.
    own: Digest,
    told: BTreeMap<ReplicaId, Digest>,
}

impl Origins {
    /// `stored` is the checkpoint on the disk of this replica.
    pub(crate) fn new(cluster: &Digest, stored: Option<StateRoot>) -> Self {
        let own = stored.map_or(Digest::ZERO, |root| root.digest(cluster));
        Self { own, told: BTreeMap::new() }
    }

    /// What a replica that has just connected is told.
    pub fn greeting(&self, me: ReplicaId, replica: &Replica<impl Service>) -> Option<Message> {
        let own =
            Checkpoint { replica: me, seq: Seq(0), state: self.own, signature: Signature::NONE };
        is_at_origin(replica).then_some(Message::Checkpoint(own))
    }

    /// Notes a greeting, and returns whether the message is one. The links have checked that a
    /// CHECKPOINT names its sender.
    pub(crate) fn hear(&mut self, message: &Message) -> bool {
        let Message::Checkpoint(Checkpoint { replica, seq: Seq(0), state, .. }) = message else {
            return false;
        };
        self.told.insert(*replica, *state);
        true
    }

    /// Whether a replica that has lost its disk must not execute the first batches. It cannot know
    /// whether they began with an empty file system, and the others soon reach a checkpoint for it.
    pub(crate) fn is_unknown_to(&self, replica: &Replica<impl Service>) -> bool {
        let may_have_lost = replica.is_recovering() || replica.is_new();
        may_have_lost && replica.stable() == Seq(0) && self.own == Digest::ZERO
    }

    /// The replicas that say that they began with another state than this one.
    pub fn others(&self, replica: &Replica<impl Service>) -> BTreeSet<u32> {
        let others = self.told.iter().filter(|(_, it)| **it != self.own && is_at_origin(replica));
        others.map(|(id, _)| id.0).collect()
    }
}

/// Whether the state of a replica still rests on what it began with, not on a quorum.
fn is_at_origin(replica: &Replica<impl Service>) -> bool {
    replica.stable() == Seq(0) && !replica.is_recovering()
}
