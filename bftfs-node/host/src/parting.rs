//! When a replica stops because it was removed, replaced or moved.

use alloc::collections::BTreeSet;

use bftfs_proto::config::weak;
use bftfs_proto::types::{Mono, ReplicaId};

/// How long such a replica shows the proof to others that do not know yet: they dial its former
/// address.
const PARTING_NANOS: u64 = 6_000_000_000;

/// Why the replica stops now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// w replicas refuse its key, so a correct one has the proof.
    Confirmed,
    /// It has shown the proof for long enough.
    Unconfirmed,
}

/// What a replica has learned of the end of its key or address.
#[derive(Debug, Default)]
pub struct Parting {
    /// The replicas that refuse this one's key.
    refusing: BTreeSet<ReplicaId>,
    since: Option<Mono>,
}

impl Parting {
    /// Notes whether another replica refuses this one's key. The own state may never tell of a new
    /// key, because the others do not talk to this machine any more.
    pub fn set_refusing(&mut self, other: ReplicaId, refuses: bool) {
        if refuses {
            self.refusing.insert(other);
        } else {
            self.refusing.remove(&other);
        }
    }

    /// The members have changed. A former machine does not speak for its successor.
    pub(crate) fn forget_refusals(&mut self) {
        self.refusing.clear();
    }

    /// The replica's own state says that it has another key or address.
    pub fn begin(&mut self, now: Mono) {
        self.since = Some(now);
    }

    /// Whether the replica stops soon.
    #[must_use]
    pub fn has_begun(&self) -> bool {
        self.since.is_some()
    }

    /// Whether the replica must stop, if its links know so many replicas.
    #[must_use]
    pub fn departure(&self, now: Mono, replicas: usize) -> Option<Departure> {
        if self.refusing.len() >= weak(replicas) {
            return Some(Departure::Confirmed);
        }
        self.since.filter(|since| now >= since.after(PARTING_NANOS)).map(|_| Departure::Unconfirmed)
    }
}
