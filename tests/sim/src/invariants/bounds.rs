//! Limits on agreed time, batches and memory.

use bftfs_proto::Digest;
use bftfs_proto::config::{
    BATCH_REQUESTS_MAX, CLIENT_PENDING_REQUESTS_MAX, Cluster, FETCH_BLOCKS_MAX,
    OPERATION_BYTES_MAX, PIPELINE_BATCHES, REQUEST_HEADER_BYTES_MAX, RESULT_BYTES_MAX,
    TIME_BOUND_NANOS, TIME_LAG_NANOS,
};
use bftfs_proto::replica::Sizes;
use bftfs_proto::types::{ReplicaId, Seq, Wall};

use super::{RunHistory, Violation};

/// Checkpoint claims that a replica keeps of each other replica.
const CLAIMS_EACH: usize = 4;
/// Bytes of large replies that a replica keeps.
const ANSWERS_BYTES: usize = 64 << 20;

impl RunHistory {
    /// I15 (section 6.2): the time of a batch that a correct replica accepts is not further ahead
    /// of the fastest correct clock than the bound.
    ///
    /// # Errors
    /// The violation.
    pub fn time(&self, id: ReplicaId, proposed: Wall, fastest: Wall) -> Result<(), Violation> {
        if proposed.0 <= fastest.0.saturating_add(TIME_BOUND_NANOS) {
            Ok(())
        } else {
            Err(format!("I15: {id:?} accepted {proposed:?}, the fastest clock shows {fastest:?}"))
        }
    }

    /// A replica with a correct clock is about to accept a batch. Only the first one judges its
    /// time: the others may follow it, or get the batch from a new view, however late.
    pub fn dated(&mut self, batch: &Digest, proposed: Wall, slowest: Wall) {
        if !self.batches.contains_key(batch) {
            self.dated_back = self.dated_back.max(slowest.0.saturating_sub(proposed.0));
        }
    }

    /// I15, the other way: no batch was further behind the slowest correct clock than the bound,
    /// whenever the replicas started. It is judged last, so that it hides no harm that follows.
    ///
    /// # Errors
    /// The violation.
    pub fn none_is_dated_back(&self) -> Result<(), Violation> {
        if self.dated_back <= TIME_LAG_NANOS {
            Ok(())
        } else {
            Err(format!("I15: a batch was accepted {} ns after its time", self.dated_back))
        }
    }

    /// I16 (limits of a batch): a correct replica accepts no batch that a correct primary would not
    /// propose, so its record fits in the journal.
    ///
    /// # Errors
    /// The violation.
    pub fn size(
        &self,
        id: ReplicaId,
        cluster: &Cluster,
        requests: usize,
        bytes: usize,
    ) -> Result<(), Violation> {
        let alone = requests <= 1 && bytes <= OPERATION_BYTES_MAX + REQUEST_HEADER_BYTES_MAX;
        if alone || (requests <= BATCH_REQUESTS_MAX && bytes <= cluster.batch_bytes) {
            Ok(())
        } else {
            Err(format!("I16: {id:?} accepted a batch of {requests} requests, {bytes} bytes"))
        }
    }

    /// I17 (pipeline): a correct replica accepts no batch that is further ahead than a correct
    /// primary proposes.
    ///
    /// # Errors
    /// The violation.
    pub fn distance(&self, id: ReplicaId, seq: Seq) -> Result<(), Violation> {
        let before = Seq(seq.0.saturating_sub(PIPELINE_BATCHES));
        if before <= self.reached || self.passed.contains(&before) {
            Ok(())
        } else {
            Err(format!("I17: {id:?} accepted {seq:?} before any replica executed {before:?}"))
        }
    }

    /// I12 (bounded memory): whatever others send, a replica holds no more than the window, the
    /// size of a batch, the quota of a client and the number of replicas imply.
    ///
    /// # Errors
    /// The violation.
    pub fn memory(
        &self,
        id: ReplicaId,
        (cluster, replicas): (&Cluster, usize),
        stable: Seq,
        held: &Sizes,
    ) -> Result<(), Violation> {
        // After a restart from an older checkpoint, the replica also holds the contents of its
        // journal.
        let behind = self.behind(id, stable);
        let window = usize::try_from(cluster.window).unwrap_or(usize::MAX);
        let slots = 2 * window + behind;
        let ordered = slots * BATCH_REQUESTS_MAX;
        // Bodies of proposed batches are accepted beyond the quota. Of each number, the batches are
        // kept that were accepted last and prepared last.
        let pending = CLIENT_PENDING_REQUESTS_MAX + window * BATCH_REQUESTS_MAX;
        let bound = Sizes {
            slots,
            bodies: cluster.clients.len() * pending + 2 * ordered,
            pending,
            fetches: ordered + slots + FETCH_BLOCKS_MAX + 1,
            // Of each number, the batch that was chosen and the one that was decided.
            fetched_batches: 2 * held.slots,
            blocked: ordered,
            claims: replicas * CLAIMS_EACH + slots,
            view_changes: replicas,
            answers_bytes: ANSWERS_BYTES + RESULT_BYTES_MAX,
        };
        let within = held.slots <= bound.slots
            && held.bodies <= bound.bodies
            && held.pending <= bound.pending
            && held.fetches <= bound.fetches
            && held.fetched_batches <= bound.fetched_batches
            && held.blocked <= bound.blocked
            && held.claims <= bound.claims
            && held.view_changes <= bound.view_changes
            && held.answers_bytes <= bound.answers_bytes;
        if within {
            Ok(())
        } else {
            Err(format!("I12: {id:?} holds {held:?}, more than {bound:?}"))
        }
    }
}
