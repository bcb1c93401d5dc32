//! The result of a run.

use std::collections::BTreeSet;

use crate::cast::Cast;
use crate::coverage::{Case, Coverage, Ordeal, Sight};
use crate::invariants::Violation;

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct RunReport {
    /// The violated invariant, if any.
    pub violation: Option<Violation>,
    /// A digest of all events: equal for equal seeds.
    pub trace: [u8; 32],
    /// The last events before the violation.
    pub last_events: Vec<String>,
    /// The faulty members.
    pub cast: Cast,
    /// Number of events.
    pub events: u64,
    /// Virtual time, in nanoseconds.
    pub nanos: u64,
    /// Completed operations.
    pub completed: u64,
    /// Crashes of replicas.
    pub crashes: u64,
    /// Troubles of replicas with disks and clocks.
    pub troubles: u64,
    /// Stops of replicas because of full disks.
    pub stops: u64,
    /// Replicas that could not start from their disks.
    pub damaged: u64,
    /// Those of them that returned with an empty disk, by themselves or by their operators.
    pub wiped: u64,
    /// Replicas that got another key, with or without another machine.
    pub replaced: u64,
    /// Replicas that were added or removed.
    pub resized: u64,
    /// Damaged blocks that were restored from other replicas.
    pub mended: u64,
    /// Completed state transfers.
    pub transfers: u64,
    /// Batches that were executed and undone.
    pub undone: u64,
    /// The highest stable checkpoint.
    pub stable: u64,
    /// Reads that were answered without ordering.
    pub fast_reads: u64,
    /// Reads that were answered from caches.
    pub cached_reads: u64,
    /// Recalls that clients received.
    pub recalls: u64,
    /// Malformed frames of Byzantine senders that were refused.
    pub refused: u64,
    /// The offences of which members were proven guilty, by name.
    pub proven: BTreeSet<&'static str>,
    /// The highest view of a correct replica.
    pub view: u64,
    /// The longest time that a client waited for a result in the liveness phase, in nanoseconds.
    pub longest_wait: u64,
    /// The longest call of a timed run, in nanoseconds.
    pub longest_call: u64,
    /// What the Byzantine replicas of a timed run added to a median call, in nanoseconds.
    pub median_growth: u64,
    /// The branches that it reached.
    pub coverage: Coverage,
    /// What its programs saw, if it had programs with handles.
    pub cases: Option<BTreeSet<Case>>,
    /// What was judged of snapshots and retention, if it had those.
    pub sights: Option<BTreeSet<Sight>>,
    /// What its stores went through, if they were real.
    pub ordeals: Option<BTreeSet<Ordeal>>,
}

/// Running totals for the [`RunReport`].
#[derive(Debug, Default)]
pub(super) struct Counts {
    pub(super) completed: u64,
    pub(super) crashes: u64,
    pub(super) troubles: u64,
    pub(super) stops: u64,
    pub(super) damaged: u64,
    pub(super) wiped: u64,
    pub(super) transfers: u64,
    pub(super) undone: u64,
    pub(super) refused: u64,
    pub(super) proven: BTreeSet<&'static str>,
}
