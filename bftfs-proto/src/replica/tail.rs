//! The last batches below the stable checkpoint, for replicas that are about to fetch them.
//!
//! A backup that the primary leaves out learns of each batch from the votes of the others, and
//! fetches it a moment later. If the checkpoint is stable by then, it would need the whole state.

use alloc::collections::BTreeMap;

use bftfs_state::Digest;

use crate::config::{BATCH_BYTES_MAX, CHECKPOINT_INTERVAL_SEQS};
use crate::message::{Batch, Request};
use crate::types::Seq;

use super::log::Log;
use super::pool::Pool;

/// No earlier batch is kept once the requests have this size.
const TAIL_BYTES: usize = 16 * BATCH_BYTES_MAX;

/// Batches and their requests, by digest. They are only served, and not kept across a restart.
#[derive(Debug, Default)]
pub(super) struct Tail {
    pub(super) batches: BTreeMap<Digest, Batch>,
    pub(super) requests: BTreeMap<Digest, Request>,
}

impl Tail {
    /// The last decided batches up to `stable`, before the log and the pool drop them.
    pub(super) fn up_to(stable: Seq, log: &Log, pool: &Pool) -> Self {
        let first = stable.0.saturating_sub(CHECKPOINT_INTERVAL_SEQS) + 1;
        let last = (first..=stable.0).rev().filter_map(|seq| {
            let slot = log.get(Seq(seq))?;
            let digest = slot.decided?;
            Some((digest, slot.batch(&digest)?.clone()))
        });
        let mut bytes = 0;
        let kept = last.take_while(|(_, batch)| {
            let has_room = bytes < TAIL_BYTES;
            bytes += pool.bytes_of(&batch.requests);
            has_room
        });
        let batches: BTreeMap<Digest, Batch> = kept.collect();
        let digests = batches.values().flat_map(|batch| &batch.requests);
        let requests = digests.filter_map(|of| Some((*of, pool.get(of)?.request.clone())));
        Self { requests: requests.collect(), batches }
    }
}
