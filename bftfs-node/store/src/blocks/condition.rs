//! Whether a store can be relied on while the copy of another replica is destroyed.

use bftfs_proto::message::{ColdObjects, Condition};

use super::handles::StoreBlocks;
use crate::cold::health::BucketCall;
use crate::cold::report::ColdEncryption;
use crate::index::packs::Tier;

/// A bucket that is slow or full, or refuses deletions, still gives what it has.
const READS: [BucketCall; 3] = [BucketCall::Get, BucketCall::Reread, BucketCall::Probe];

impl StoreBlocks {
    /// The number of packs on its own disk. Each is an open file.
    #[must_use]
    pub fn local_packs(&self) -> u64 {
        self.0.index().packs.of(Tier::Local).len() as u64
    }

    /// What the replica tells of this store. Only the replica knows whether it `has_state`.
    #[must_use]
    pub fn condition(&self, has_state: bool) -> Condition {
        let cold = self.0.cold.as_ref();
        let bucket_fails = cold.is_some_and(|cold| READS.into_iter().any(|call| cold.fails(call)));
        let index = self.0.index();
        let doubts = |tier| self.0.passes(tier).doubt.is_open();
        let [local_bytes, bytes] = [Tier::Local, Tier::Cold].map(|tier| index.packs.bytes(tier).0);
        let count = index.packs.of(Tier::Cold).len() as u64;
        let are_encrypted = self.0.encryption() == ColdEncryption::On;
        // There may be more than are remembered.
        let lacking = index.damaged.digests().len().max(usize::from(!index.damaged.is_empty()));
        Condition {
            has_state,
            lacking_blocks: lacking as u64,
            bucket_fails,
            needs_scrub: doubts(Tier::Local) || cold.is_some() && doubts(Tier::Cold),
            stored_bytes: local_bytes + bytes,
            cold: cold.map(|_| ColdObjects { name: self.0.seal.tag, count, bytes, are_encrypted }),
        }
    }
}
