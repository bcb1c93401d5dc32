//! I22 (latency): how long a correct client may wait once the faults have ended.
//!
//! This bound and that of I13 grow while holders of delegations are slow, away or dead.

use std::collections::BTreeMap;

use bftfs_proto::config::{STATUS_IDLE_NANOS, VIEW_TIMEOUT_NANOS, VIEW_TIMEOUT_NANOS_MAX};
use bftfs_proto::replica::Replica;

use crate::clock::MILLI;
use crate::invariants::Violation;
use crate::workload::Workload;

use super::World;

/// The longest pause before a client repeats a request, in nanoseconds. While all replicas work, it
/// waits no longer.
const WAIT_NANOS_MAX: u64 = 4_000 * MILLI;
/// What the faults have lost is answered so long after their end, in nanoseconds: replicas learn by
/// their STATUS what they have missed, and the client's next repetition finds them ready.
const LOST_NANOS_MAX: u64 = STATUS_IDLE_NANOS + WAIT_NANOS_MAX;

/// What the bound depends on.
#[derive(Debug, Default)]
pub(super) struct Waits {
    /// When each operation was submitted that has no result yet.
    pub(super) submitted: BTreeMap<u64, u64>,
    /// When the last fault ends, such as a write that has stalled.
    pub(super) calm_at: u64,
    /// The replicas that may have to be passed over as primaries.
    useless: u64,
    /// For how long holders of delegations were slow, away or dead, in nanoseconds.
    pub(super) holders_nanos: u64,
    pub(super) longest: u64,
}

impl<W: Workload> World<W> {
    /// The safety phase has ended, and all replicas that can were started.
    pub(super) fn begin_waits(&mut self) {
        let recovers = |id| self.node(id).replica().is_none_or(Replica::is_recovering);
        let useless = self.members().filter(|id| self.is_faulty(*id) || recovers(*id)).count();
        self.waits.useless = useless as u64 + u64::from(self.machines.is_changing());
        self.waits.calm_at = self.waits.calm_at.max(self.now);
    }

    /// Each faulty replica may cost a view timeout, which has doubled with each view that was left.
    pub(super) fn judge_wait(&mut self, ticket: u64) -> Result<(), Violation> {
        let submitted = self.waits.submitted.remove(&ticket).filter(|_| !self.rough);
        let Some(submitted) = submitted else { return Ok(()) };
        let waited = self.now.saturating_sub(submitted.max(self.waits.calm_at));
        self.waits.longest = self.waits.longest.max(waited);
        let due = (submitted + WAIT_NANOS_MAX).max(self.waits.calm_at + LOST_NANOS_MAX);
        if self.now <= due {
            return Ok(());
        }
        let left = self.views_left().into_values().max().unwrap_or_default();
        let timeout = (VIEW_TIMEOUT_NANOS << left.min(8)).min(VIEW_TIMEOUT_NANOS_MAX);
        let due = due + self.waits.useless * timeout + self.waits.holders_nanos;
        if self.now <= due {
            return Ok(());
        }
        let (waited, late) = (waited / MILLI, (self.now - due) / MILLI);
        Err(format!("I22: {ticket} took {waited} ms without faults, {late} ms too long"))
    }
}
