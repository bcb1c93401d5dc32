//! Decides when a replica reports a shortage of disk space.
//!
//! A replica whose disk is full cannot keep its promises and stops, and where disks are equal, all
//! replicas stop at once. Each replica therefore reports a shortage in time. When so many have done
//! so that at least one of them is correct, the file service refuses new contents (`capacity.rs`).
//! Files can still be removed, which frees space.
//!
//! Mounts that use directories alone acknowledge changes before the replicas have them. These must
//! fit, too, so the replica reports low space before, and the mounts return the directories.

use bftfs_proto::config::{BATCH_BYTES_MAX, WINDOW_SEQS};
use bftfs_proto::types::Mono;
use serde::Serialize;

use crate::operation::{DiskSpace, Operation};

/// Space that stays free on the smallest disk, in bytes: two segments of the journal.
const RESERVE_BYTES: u64 = 64 << 20;
/// The part of a disk that stays free in addition, up to [`RESERVE_BYTES_MORE`].
const RESERVE_PART: u64 = 64;
const RESERVE_BYTES_MORE: u64 = 1 << 30;
/// The least that stays free: writes that are refused still pass through the journal, and can fill
/// a whole window of batches.
const JOURNAL_BYTES: u64 = WINDOW_SEQS * BATCH_BYTES_MAX as u64 + RESERVE_BYTES;
/// That rule leaves so much of a small disk, which would otherwise be full from the start.
const USABLE_BYTES: u64 = 512 << 20;
/// Interval at which a shortage is reported again, in nanoseconds. This keeps the session open and
/// the sequence numbers advancing without other clients: removed files leave the disk only with the
/// following checkpoints.
const REPEAT_NANOS: u64 = 1_000_000_000;

/// A measurement of a replica's disk.
#[derive(Clone, Copy, Debug)]
pub struct DiskUse {
    /// Free space.
    pub free_bytes: u64,
    /// The size of the disk.
    pub total_bytes: u64,
    /// What is in the journal and must still be written to the store.
    pub unstored_bytes: u64,
}

/// The disk space in a replica's status.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct DiskReport {
    /// Free space.
    pub free_bytes: u64,
    /// Space that must be free. With less, the replica reports a shortage.
    pub needed_bytes: u64,
    /// The size of the disk.
    pub total_bytes: u64,
    /// What the replica reports.
    pub space: DiskSpace,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Disk {
    /// Space to keep free; if `None`, it depends on the size of the disk.
    reserve: Option<u64>,
    report: DiskReport,
    /// The most that mounts may have had to send since space became low. Otherwise they would get
    /// directories again as soon as they returned them.
    unsent_bytes: u64,
    /// When a shortage is reported again.
    repeat_at: Mono,
}

impl Disk {
    pub(super) fn new(reserve: Option<u64>) -> Self {
        Self { reserve, report: DiskReport::default(), unsent_bytes: 0, repeat_at: Mono(0) }
    }

    pub(super) fn report(&self) -> DiskReport {
        self.report
    }

    /// Judges the disk, while mounts may have `unsent` bytes. If the result is another than before,
    /// returns the earlier one.
    pub(super) fn measure(&mut self, disk: DiskUse, unsent: u64) -> Option<DiskSpace> {
        let DiskUse { free_bytes, total_bytes, unstored_bytes } = disk;
        let usual = (RESERVE_BYTES + (total_bytes / RESERVE_PART).min(RESERVE_BYTES_MORE))
            .max(total_bytes.saturating_sub(USABLE_BYTES).min(JOURNAL_BYTES));
        let needed_bytes = self.reserve.unwrap_or(usual).saturating_add(unstored_bytes);
        let before = self.report.space;
        let known = if before == DiskSpace::Enough { 0 } else { self.unsent_bytes };
        self.unsent_bytes = unsent.max(known);
        // It is written to the journal and to the store.
        let comfortable = needed_bytes.saturating_add(self.unsent_bytes.saturating_mul(2));
        // Hysteresis: writing or removing a single file must not change the result each time.
        let is_below = |bytes: u64, space| {
            let margin = if before >= space { bytes / 8 } else { 0 };
            free_bytes < bytes.saturating_add(margin)
        };
        let space = if is_below(needed_bytes, DiskSpace::Scarce) {
            DiskSpace::Scarce
        } else if is_below(comfortable, DiskSpace::Low) {
            DiskSpace::Low
        } else {
            DiskSpace::Enough
        };
        self.report = DiskReport { free_bytes, needed_bytes, total_bytes, space };
        (space != before).then_some(before)
    }

    /// The report to make now, if any. The others know this replica's space as `reported`.
    pub(super) fn due(&mut self, now: Mono, reported: DiskSpace) -> Option<Operation> {
        let space = self.report.space;
        if space == reported && (space != DiskSpace::Scarce || now < self.repeat_at) {
            return None;
        }
        self.repeat_at = now.after(REPEAT_NANOS);
        Some(Operation::ReportDisk { space })
    }
}

#[cfg(test)]
mod tests {
    use super::DiskSpace::{Enough, Low, Scarce};
    use super::*;

    fn space(disk: &mut Disk, free_bytes: u64, unsent: u64) -> DiskSpace {
        disk.measure(DiskUse { free_bytes, total_bytes: 9000, unstored_bytes: 100 }, unsent);
        disk.report().space
    }

    #[test]
    fn a_shortage_ends_only_with_a_margin_and_with_room_for_those_who_held_directories() {
        let mut disk = Disk::new(Some(700));
        let steps = [(1600, 400), (1599, 400), (1799, 0), (799, 0), (899, 0), (900, 0), (1800, 0)];
        let found = steps.map(|(free, unsent)| space(&mut disk, free, unsent));
        assert_eq!(found, [Enough, Low, Low, Scarce, Scarce, Low, Enough]);
    }

    #[test]
    fn a_disk_of_a_gigabyte_keeps_room_for_a_window_of_refused_writes() {
        let reserve = |total_bytes| {
            let mut disk = Disk::new(None);
            disk.measure(DiskUse { free_bytes: 0, total_bytes, unstored_bytes: 0 }, 0);
            disk.report().needed_bytes >> 20
        };
        let disks = [256 << 20, 1_000_000_000, 16 << 30, 32 << 30, 1 << 40];
        assert_eq!(disks.map(reserve), [68, 320, 320, 576, 1088]);
    }

    #[test]
    fn a_change_is_reported_until_it_is_known_and_a_shortage_every_second() {
        let mut disk = Disk::new(Some(700));
        let report = |space| Some(Operation::ReportDisk { space });
        assert_eq!(disk.due(Mono(0), Enough), None);
        assert_eq!(disk.due(Mono(0), Low), report(Enough));
        space(&mut disk, 0, 0);
        assert_eq!(disk.due(Mono(0), Enough), report(Scarce));
        assert_eq!(disk.due(Mono(REPEAT_NANOS - 1), Scarce), None);
        assert_eq!(disk.due(Mono(REPEAT_NANOS), Scarce), report(Scarce));
    }
}
