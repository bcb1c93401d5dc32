//! The cluster's members, its quorums, and every limit of the protocol.
//!
//! These are all limits, each with the function by which the receiver checks it:
//!
//! - `CHECKPOINT_INTERVAL_SEQS`: `on_checkpoint`.
//! - `WINDOW_SEQS`, `WINDOW_SLOTS`: `slot`, `check_change`, `within_window`.
//! - `PIPELINE_BATCHES`: `is_within_pipeline`.
//! - `UNDECIDED_BATCHES_MAX`: `may_run_ahead`.
//! - `BATCH_REQUESTS_MAX`, `OPERATION_BYTES_MAX`, `SESSION_SLOTS`, `SIGNED_TOGETHER_MAX`,
//!   `SIGNED_DEPTH_MAX`, `RESULT_BYTES_MAX`, `NUDGE_BYTES_MAX`, `READ_OBJECTS_MAX`,
//!   `RECALL_OBJECTS_MAX`, `MESSAGE_STEPS_MAX`, `REPLICAS_MAX`: `check` of the message.
//! - `BATCH_BYTES_MAX`, `REQUEST_HEADER_BYTES_MAX`: `is_within_bytes`.
//! - `MESSAGE_BYTES_MAX`: `verify`, before decoding.
//! - `RECORD_BYTES_MAX`: it follows from the others, and `append` asserts it.
//! - `CLIENT_SESSIONS_MAX`: `open`.
//! - `SESSION_NANOS`, `SESSION_STEP_NANOS`, `SESSION_LEAP_NANOS`: `age_sessions`.
//! - `CLIENT_PROMISES_MAX`, `CLIENT_PENDING_BYTES_MAX`, `CLIENT_PENDING_REQUESTS_MAX`,
//!   `REPLICA_PENDING_BYTES_MAX`, `REPLICA_PENDING_REQUESTS_MAX`: `has_room`.
//! - `TIME_BOUND_NANOS`, `TIME_LAG_NANOS`: `check_time`.
//! - `STATUS_BUSY_NANOS`: `on_status`.
//! - `EPOCH_VIEWS`: `check_change`, `check_new_view`.
//! - `POSTPONED_VOTES`, `POSTPONED_NANOS`, `FAST_AFTER_BATCHES`, `FAST_AFTER_BATCHES_MAX`,
//!   `FAST_FORGIVEN_BATCHES`, `LAST_ANSWER_NANOS`, `RESULT_INLINE_BYTES_MAX`,
//!   `RESULT_CACHED_BYTES_MAX`, `BULK_BYTES`, `UNOFFERED_BYTES_MAX`, `URGENT_SLOT`,
//!   `SESSION_USE_NANOS`, `LEASE_NANOS`, `FETCH_PAUSE_NANOS`, `FETCH_BLOCK_PAUSE_NANOS`,
//!   `FETCH_BLOCKS_MAX`, `STATUS_IDLE_NANOS`, `CHAIN_STEPS_MAX`, `VIEW_TIMEOUT_NANOS`,
//!   `VIEW_TIMEOUT_NANOS_MAX`: nothing, since they limit a member's own actions.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bftfs_state::Digest;

use crate::auth::{PublicKey, Reject, Signature};
use crate::members::{FORMER_KEYS_MAX, Members};
use crate::types::{ClientId, Principal, ReplicaId, SlotIndex, View};

/// Sequence numbers between two checkpoints (K).
pub const CHECKPOINT_INTERVAL_SEQS: u64 = 128;
/// Sequence numbers that may be open above the last stable checkpoint (L).
pub const WINDOW_SEQS: u64 = WINDOW_SLOTS as u64;
/// [`WINDOW_SEQS`] as a count of log slots in memory.
pub const WINDOW_SLOTS: usize = 256;
/// Batches that a primary keeps in flight. Requests that arrive meanwhile are collected for the
/// next batch.
pub const PIPELINE_BATCHES: u64 = 4;
/// Batches that a replica executes before they are decided.
pub const UNDECIDED_BATCHES_MAX: usize = 64;
/// Votes of one phase that are sent together while nobody waits for them.
pub const POSTPONED_VOTES: usize = 16;
/// The longest time for which such a vote waits for others.
pub const POSTPONED_NANOS: u64 = 20_000_000;
/// Batches that all replicas must accept before a primary uses the fast path.
pub const FAST_AFTER_BATCHES: u32 = 16;
/// The maximum of that number, which doubles whenever a client misses an answer.
pub const FAST_AFTER_BATCHES_MAX: u32 = 4096;
/// Batches on the fast path after which that number is halved again.
pub const FAST_FORGIVEN_BATCHES: u32 = 64;
/// The minimum time that the last replicas have to confirm the answer of a quorum, in nanoseconds.
pub const LAST_ANSWER_NANOS: u64 = 5_000_000;
/// Requests in one batch.
pub const BATCH_REQUESTS_MAX: usize = 256;
/// Total size of the requests in one batch. A single larger request makes a batch of its own.
pub const BATCH_BYTES_MAX: usize = 1 << 20;
/// Size of one operation: the kernel's largest write and its header.
pub const OPERATION_BYTES_MAX: usize = (1 << 20) + 4096;
/// Size of one result.
pub const RESULT_BYTES_MAX: usize = (1 << 20) + 4096;
/// Size of a nudge's content.
pub const NUDGE_BYTES_MAX: usize = 64;
/// Size of one encoded message, without its MAC.
pub const MESSAGE_BYTES_MAX: usize = (1 << 20) + 65536;
/// Size of one encoded record. A journal must accept records of this size.
pub const RECORD_BYTES_MAX: usize = 2 << 20;
/// Messages above this size are large. They travel on a stream of their own, in order among
/// themselves, so that votes can overtake them. A large request is only sent again once its
/// receiver reports that it does not have it.
pub const BULK_BYTES: usize = 16 << 10;
/// The size above which a request is proposed only once a quorum has it: [`Cluster::bulk_bytes`].
pub const UNOFFERED_BYTES_MAX: usize = 64 << 10;
/// Results up to this size are sent in full by every replica. Of larger ones, one replica sends the
/// result and the others send its digest.
pub const RESULT_INLINE_BYTES_MAX: usize = 1024;
/// Results up to this size are kept in the replicated state, for clients that repeat a request.
pub const RESULT_CACHED_BYTES_MAX: usize = 4096;
/// Slots of a session: the ordered requests that one mount may have outstanding.
pub const SESSION_SLOTS: u16 = 64;
/// Clients keep this slot for urgent operations. Parked requests can keep all others for hours.
pub(crate) const URGENT_SLOT: SlotIndex = SlotIndex(SESSION_SLOTS - 1);
/// Sessions of one client. Opening one more is refused.
pub const CLIENT_SESSIONS_MAX: usize = 16;
/// How long a session may go unused before it is closed, in nanoseconds of agreed time during which
/// the cluster was running (see [`SESSION_STEP_NANOS`]). The same as the lease of an NFS server on
/// Linux.
pub const SESSION_NANOS: u64 = 90_000_000_000;
/// The longest time that a running client leaves its session unused, in nanoseconds. Mounts use
/// theirs every 30 s.
pub const SESSION_USE_NANOS: u64 = SESSION_NANOS / 8 * 3;
/// The most by which one batch ages sessions, in nanoseconds. An outage, during which no client can
/// use its session, therefore closes none.
pub const SESSION_STEP_NANOS: u64 = 1_000_000_000;
/// How long a replica keeps its promises to a silent client, in nanoseconds: for this long others
/// may have to wait for a mount that was stopped.
pub const LEASE_NANOS: u64 = 2_000_000_000;
/// Objects that the answer to a fast read may depend on, enough for a part of a directory. The
/// answers to others are not cached.
pub const READ_OBJECTS_MAX: usize = 2048;
/// Objects that all sessions of one client together may have promises for, at each replica.
pub const CLIENT_PROMISES_MAX: usize = 1 << 21;
/// Objects in one recall. A change of more recalls everything.
pub const RECALL_OBJECTS_MAX: usize = 256;
/// Total size of the unexecuted requests that a replica holds for one client.
pub const CLIENT_PENDING_BYTES_MAX: usize = 128 << 20;
/// Unexecuted requests that a replica holds for one client.
pub const CLIENT_PENDING_REQUESTS_MAX: usize = 4096;
/// The same for a replica as a client, which cannot be revoked. A correct one has two at a time.
pub(crate) const REPLICA_PENDING_REQUESTS_MAX: usize = 8;
/// The total size of those.
pub(crate) const REPLICA_PENDING_BYTES_MAX: usize = 8 << 10;
/// How far a proposed time may be ahead of a backup's clock (delta), in nanoseconds.
pub const TIME_BOUND_NANOS: u64 = 2_000_000_000;
/// How far a proposed time may be behind a backup's clock, in nanoseconds. A faulty primary that
/// has held agreed time back can age sessions by this much at once.
pub const TIME_LAG_NANOS: u64 = 10_000_000_000;
/// Delay before missing content is fetched, and between two attempts, in nanoseconds.
pub const FETCH_PAUSE_NANOS: u64 = 20_000_000;
/// The same for a block of the state, in nanoseconds. Longer, because blocks are read from disk and
/// many are in flight at once: with a shorter delay, a state would be transferred twice.
pub const FETCH_BLOCK_PAUSE_NANOS: u64 = 100_000_000;
/// Blocks of the state that are fetched at once.
pub const FETCH_BLOCKS_MAX: usize = 64;
/// Interval between STATUS messages while something is outstanding.
pub const STATUS_BUSY_NANOS: u64 = 100_000_000;
/// Interval between STATUS messages of an idle replica.
pub const STATUS_IDLE_NANOS: u64 = 1_000_000_000;
/// Replicas in a cluster. With more, a NEW-VIEW might not fit a message, since it contains whole
/// view changes.
pub const REPLICAS_MAX: usize = 19;
/// Views of one epoch. Those of generation g of the members begin at g times this: no epoch has a
/// billion views, which would take years.
pub const EPOCH_VIEWS: u64 = 1_000_000_000;
/// Changes of the members of which a replica keeps the proof, for those who slept: five years, if
/// each of four replicas is refreshed once a week.
pub const CHAIN_STEPS_MAX: usize = 1024;
/// Such proofs in one message. Verifying them takes some milliseconds.
pub const MESSAGE_STEPS_MAX: usize = 64;
/// Initial view timeout, in nanoseconds: how long a request may wait before a replica suspects the
/// primary.
pub const VIEW_TIMEOUT_NANOS: u64 = 500_000_000;
/// The maximum of the view timeout, which doubles while views fail, in nanoseconds.
pub const VIEW_TIMEOUT_NANOS_MAX: u64 = 16_000_000_000;

const _: () = assert!(WINDOW_SEQS >= 2 * CHECKPOINT_INTERVAL_SEQS, "a window holds two intervals");
const _: () = assert!(PIPELINE_BATCHES <= CHECKPOINT_INTERVAL_SEQS);
const _: () = assert!(OPERATION_BYTES_MAX + 4096 <= MESSAGE_BYTES_MAX, "a request fits a message");
const _: () = assert!(RESULT_BYTES_MAX + 4096 <= MESSAGE_BYTES_MAX, "a reply fits a message");
/// Size of an encoded vote: two numbers and a digest.
const VOTE_BYTES_MAX: usize = 10 + 10 + 32;
/// Size of an encoded signed checkpoint.
const CHECKPOINT_BYTES_MAX: usize = 5 + 10 + 32 + 64;
/// Size of an encoded view change.
const VIEW_CHANGE_BYTES_MAX: usize =
    128 + REPLICAS_MAX * CHECKPOINT_BYTES_MAX + 3 * WINDOW_SLOTS * VOTE_BYTES_MAX;
const _: () = assert!(
    128 + REPLICAS_MAX * VIEW_CHANGE_BYTES_MAX + WINDOW_SLOTS * 32 <= MESSAGE_BYTES_MAX,
    "a new-view fits a message"
);
/// Size of the encoded proof of a change: the change, the root of a state, and the checkpoints of a
/// quorum.
const STEP_BYTES_MAX: usize = 256 + QUORUM_MAX * CHECKPOINT_BYTES_MAX;
/// The quorum of as many replicas as there can be.
const QUORUM_MAX: usize = (REPLICAS_MAX + (REPLICAS_MAX - 1) / 3 + 1).div_ceil(2);
const _: () = assert!(MESSAGE_STEPS_MAX * STEP_BYTES_MAX <= MESSAGE_BYTES_MAX);
/// Size of the encoded members.
const MEMBERS_BYTES_MAX: usize = 64 + REPLICAS_MAX * (64 + FORMER_KEYS_MAX * 44);
const _: () = assert!(
    MEMBERS_BYTES_MAX + CHAIN_STEPS_MAX * STEP_BYTES_MAX <= RECORD_BYTES_MAX,
    "the chain fits a record"
);
const _: () = assert!(BATCH_BYTES_MAX <= CLIENT_PENDING_BYTES_MAX);
/// How much more than real time agreed time can age a session. A primary may let agreed time lag
/// and then catch up, once before an outage and once after it (`docs/protocol.md`, time).
pub const SESSION_LEAP_NANOS: u64 = 2 * (TIME_LAG_NANOS + TIME_BOUND_NANOS) + SESSION_STEP_NANOS;
/// Requests that a client signs together.
pub const SIGNED_TOGETHER_MAX: usize = 1 << SIGNED_DEPTH_MAX;
/// The height of the tree in which they are signed.
pub const SIGNED_DEPTH_MAX: usize = 4;
/// Size of an encoded request without its operation.
pub const REQUEST_HEADER_BYTES_MAX: usize = 128 + 32 * SIGNED_DEPTH_MAX;
/// Size of an encoded batch with its requests.
const BODIES_BYTES_MAX: usize = if BATCH_BYTES_MAX > OPERATION_BYTES_MAX + REQUEST_HEADER_BYTES_MAX
{
    BATCH_BYTES_MAX
} else {
    OPERATION_BYTES_MAX + REQUEST_HEADER_BYTES_MAX
};
const _: () = assert!(
    128 + BATCH_REQUESTS_MAX * 32 + BODIES_BYTES_MAX <= RECORD_BYTES_MAX,
    "an accepted batch fits a record"
);
const _: () = assert!(
    128 + REPLICAS_MAX * VIEW_CHANGE_BYTES_MAX + WINDOW_SLOTS * 32 <= RECORD_BYTES_MAX,
    "a new-view fits a record"
);

/// The number of faulty replicas that `n` replicas tolerate (f): the maximum.
#[must_use]
pub fn faulty(n: usize) -> usize {
    n.saturating_sub(1) / 3
}

/// The size of a quorum of `n` replicas (q), the ceiling of (n+f+1)/2: any two share a correct one.
#[must_use]
pub fn quorum(n: usize) -> usize {
    (n + faulty(n) + 1).div_ceil(2)
}

/// The size of a weak quorum of `n` replicas (w = f+1), which contains at least one correct one.
#[must_use]
pub fn weak(n: usize) -> usize {
    faulty(n) + 1
}

/// A function that verifies a signature over a digest.
pub type Verify = fn(&PublicKey, &Digest, &Signature) -> Result<(), Reject>;

/// The members of a cluster and their keys.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// Identifies the cluster in every MAC, signature and digest.
    pub id: Digest,
    /// Each replica's public key, by its index.
    pub replicas: Vec<PublicKey>,
    /// The replicas that changed since the cluster was made.
    pub members: Members,
    /// The replica that uses this, if no change of it is known. Its key may be so new that it is
    /// not agreed on here yet.
    pub unlisted: Option<ReplicaId>,
    /// The public key of each known client, including the client identities of the replicas.
    pub clients: BTreeMap<ClientId, PublicKey>,
    /// Sequence numbers between two checkpoints (K). The simulator uses a small value.
    pub checkpoint_interval: u64,
    /// Sequence numbers that may be open above the last stable checkpoint (L): at least 2 K and at
    /// most [`WINDOW_SEQS`].
    pub window: u64,
    /// Total size of the requests in one batch, unless it is a single one. The simulator uses a
    /// small value.
    pub batch_bytes: usize,
    /// Size above which a request is large: it needs offers, and does not take the fast path. The
    /// simulator uses a small value.
    pub bulk_bytes: usize,
    /// How long a session may go unused, in nanoseconds. The simulator uses a short time.
    pub session_nanos: u64,
    /// How long a replica keeps its promises to a silent client, in nanoseconds; 0 if it makes
    /// none. The simulator uses a short time.
    pub lease_nanos: u64,
    /// How signatures are verified: [`PublicKey::verify`]. The simulator, which runs all members in
    /// one process, caches the results.
    pub verify: Verify,
}

impl Cluster {
    /// Creates a cluster with the limits of this protocol version.
    #[must_use]
    pub fn new(
        id: Digest,
        replicas: Vec<PublicKey>,
        mut clients: BTreeMap<ClientId, PublicKey>,
    ) -> Self {
        let ids = (0_u32..).map(|id| ReplicaId(id).as_client());
        clients.extend(ids.zip(replicas.iter().copied()));
        let (checkpoint_interval, window) = (CHECKPOINT_INTERVAL_SEQS, WINDOW_SEQS);
        Self {
            id,
            replicas,
            members: Members::default(),
            unlisted: None,
            clients,
            checkpoint_interval,
            window,
            batch_bytes: BATCH_BYTES_MAX,
            bulk_bytes: UNOFFERED_BYTES_MAX,
            session_nanos: SESSION_NANOS,
            lease_nanos: LEASE_NANOS,
            verify: PublicKey::verify,
        }
    }

    /// The number of replicas (n).
    #[must_use]
    pub fn n(&self) -> usize {
        self.replicas.len()
    }

    /// The number of faulty replicas that the cluster tolerates (f).
    #[must_use]
    pub fn f(&self) -> usize {
        faulty(self.n())
    }

    /// The size of a quorum (q).
    #[must_use]
    pub fn quorum(&self) -> usize {
        quorum(self.n())
    }

    /// The size of a weak quorum (w).
    #[must_use]
    pub fn weak(&self) -> usize {
        weak(self.n())
    }

    /// The primary of `view` (view mod n).
    #[must_use]
    pub fn primary(&self, view: View) -> ReplicaId {
        let index = view.0 % self.n().max(1) as u64;
        ReplicaId(u32::try_from(index).unwrap_or(0))
    }

    /// The ids of all replicas, in order.
    pub fn ids(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        (0..u32::try_from(self.n()).unwrap_or(u32::MAX)).map(ReplicaId)
    }

    /// The public key of `principal`, if it belongs to the cluster.
    #[must_use]
    pub fn key(&self, principal: Principal) -> Option<&PublicKey> {
        match principal {
            Principal::Replica(id) => self.replicas.get(id.0 as usize),
            Principal::Client(id) => self.clients.get(&id),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(n: usize) -> Cluster {
        let replicas = (0..n).map(|_| PublicKey([0; 32])).collect();
        Cluster::new(Digest::ZERO, replicas, BTreeMap::new())
    }

    #[test]
    fn quorums_intersect_in_a_correct_replica_and_are_available() {
        for n in 1..=REPLICAS_MAX {
            let c = cluster(n);
            assert!(3 * c.f() < n, "n={n}");
            assert!(2 * c.quorum() - n > c.f(), "two quorums share a correct replica, n={n}");
            assert!(c.quorum() <= n - c.f(), "a quorum answers without the faulty, n={n}");
        }
        assert_eq!((cluster(4).f(), cluster(4).quorum(), cluster(4).weak()), (1, 3, 2));
        assert_eq!((cluster(5).f(), cluster(5).quorum()), (1, 4), "2f+1 = 3 would be unsafe");
        assert_eq!((cluster(1).f(), cluster(1).quorum()), (0, 1));
    }
}
