//! The blocks that a state transfer awaits, and that other replicas say they have lost.
//!
//! A transfer that waited for contents which all have lost would never end. So it leaves them to
//! repairs, like damage of the replica's own disk. Silence is no reason for that, since a link or a
//! bucket may be down. Nor is the word of f replicas.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bftfs_state::Digest;

use crate::config::Cluster;
use crate::types::{Mono, ReplicaId};

/// After w replicas have lost a block, the others get at least so many nanoseconds to send it.
pub(super) const PATIENCE_NANOS: u64 = 2_000_000_000;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Losses {
    claims: BTreeMap<Digest, BTreeSet<ReplicaId>>,
    /// When the transfer goes on without each block.
    deadlines: BTreeMap<Digest, Mono>,
}

impl Losses {
    /// Returns whether `from` has not said that before.
    pub(super) fn note(&mut self, from: ReplicaId, digest: Digest) -> bool {
        self.claims.entry(digest).or_default().insert(from)
    }

    /// Gives a block its deadline if enough replicas have lost it.
    pub(super) fn judge(&mut self, digest: Digest, cluster: &Cluster, now: Mono, patience: u64) {
        let claims = self.claims.get(&digest).map_or(0, BTreeSet::len);
        if claims + 1 >= cluster.n() {
            self.deadlines.insert(digest, now);
        } else if claims >= cluster.weak() {
            self.deadlines.entry(digest).or_insert(now.after(patience));
        }
    }

    pub(super) fn due(&self) -> Option<Mono> {
        self.deadlines.values().min().copied()
    }

    pub(super) fn take_due(&mut self, now: Mono) -> Vec<Digest> {
        self.deadlines.extract_if(.., |_, due| *due <= now).map(|(digest, _)| digest).collect()
    }

    /// The transfer no longer awaits this block.
    pub(super) fn forget(&mut self, digest: &Digest) {
        self.claims.remove(digest);
        self.deadlines.remove(digest);
    }
}
