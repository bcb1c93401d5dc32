//! Decides when a replica sends [`Operation::ReportHistory`], by which snapshots are taken and
//! expire. Its own clock only says when to ask: the agreed time decides.

use bftfs_proto::types::{Mono, Now, ReplicaId};
use bftfs_state::Tree;

use super::DiskReport;
use crate::history::age::{STEP_SECS, secs};
use crate::history::room::{has_reported_short, should_renew};
use crate::history::{Head, is_due};
use crate::layout::Superblock;
use crate::level::has_operation;
use crate::operation::Operation;

const SECOND: u64 = 1_000_000_000;
/// Interval of the reports that advance the age.
const AGING_SECS: u64 = STEP_SECS / 3;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct HistoryWatch {
    /// When the schedules and periods are looked at again.
    look_at: Mono,
    /// The most bytes of the files that are on this disk.
    pub(super) local_bytes: Option<u64>,
}

impl HistoryWatch {
    /// The report to make now, if any.
    pub(super) fn due(
        &mut self,
        now: Now,
        (tree, me): (&Tree, ReplicaId),
        disk: Option<DiskReport>,
    ) -> Option<Operation> {
        let reported = has_reported_short(tree, me);
        let is_disk_short = disk.map_or(reported, |disk| {
            let copy = Superblock::of(tree).used_bytes.min(self.local_bytes.unwrap_or(u64::MAX));
            let needed = disk.needed_bytes.saturating_add(copy);
            // Hysteresis, as for a shortage of space.
            disk.free_bytes < needed.saturating_add(if reported { needed / 8 } else { 0 })
        });
        let report = Operation::ReportHistory { is_disk_short };
        if is_disk_short != reported || should_renew(tree, me) {
            return has_operation(tree, &report).then_some(report);
        }
        if now.mono < self.look_at {
            return None;
        }
        let (advanced, clock) = (Head::of(tree)?.age.time, secs(now.wall));
        // While the agreed time is ahead, reports change nothing, except once after a restore.
        let pause = if advanced >= clock + AGING_SECS { 30 } else { 1 };
        self.look_at = now.mono.after(pause * SECOND);
        (advanced.abs_diff(clock) >= AGING_SECS || is_due(tree, now.wall)).then_some(report)
    }
}
