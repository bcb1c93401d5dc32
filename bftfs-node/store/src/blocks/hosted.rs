//! The store as the host of a replica sees it.

use std::sync::atomic::Ordering;

use bftfs_fs::DiskSpace;
use bftfs_fs::policy::{DiskReport, DiskUse};
use bftfs_host::HostStore;
use bftfs_proto::contents::PIECE_BYTES;
use bftfs_state::{Digest, OpenError};
use tracing::warn;

use super::handles::StoreBlocks;
use crate::device::{DeviceSize, StoreDefect};
use crate::index::packs::Tier;
use crate::index::space::Demand;

/// Bytes that wait for the disk, above which no more blocks should be fetched.
const BACKLOG_BYTES: u64 = 64 << 20;

impl HostStore for StoreBlocks {
    fn distrust(&self, seq: u64, why: &OpenError) {
        warn!(
            "checkpoint {seq} is damaged: {why}; the missing blocks are fetched from other replicas"
        );
        if let OpenError::Missing(block) | OpenError::Mismatch(block) = why {
            // Reading marks a damaged copy.
            drop(self.0.read(block));
        }
        // The next state transfer finds any other page that is damaged.
        self.0.index().counts.set_lacks_page(true);
    }

    fn set_replaying(&self, is_replaying: bool) {
        let waits = is_replaying && !self.0.disk.has_defect(StoreDefect::HastyReplay);
        self.0.is_replaying.store(waits, Ordering::Relaxed);
    }

    fn segment_bytes(&self) -> u64 {
        self.0.options.segment_bytes
    }

    fn awaits_room(&self) -> bool {
        self.0.options.cold && self.0.index().space.is_awaited()
    }

    /// False while fetched blocks come faster than the disk, or the bucket behind it, takes them.
    fn has_room_for(&self, digest: &Digest, len: usize) -> bool {
        let index = self.0.index();
        let is_behind = index.queue.bytes() > BACKLOG_BYTES;
        let awaits_bucket = index.space.demand().is_short
            && self.0.options.cold
            && index.going_cold().next().is_some();
        drop(index);
        !is_behind && (!awaits_bucket || len != PIECE_BYTES || self.is_cold(digest))
    }

    fn measure(&self, mut unstored_bytes: u64) -> Option<DiskUse> {
        let (disk, options) = (&self.0.disk, &self.0.options);
        if options.cold && !disk.has_defect(StoreDefect::NoRoomForRemovals) {
            // Clients should get ENOSPC before the store waits for room.
            unstored_bytes += options.free_bytes_min();
        }
        let failed =
            |why: &_| warn!("cannot read the free space of {}: {why}", disk.dir().display());
        let DeviceSize { free_bytes, total_bytes } =
            disk.device().size(disk.dir()).inspect_err(failed).ok()?;
        Some(DiskUse { free_bytes, total_bytes, unstored_bytes })
    }

    fn local_bytes(&self) -> Option<u64> {
        self.0.options.cold.then(|| self.0.index().packs.bytes(Tier::Local).1)
    }

    fn has_damage(&self) -> bool {
        !self.0.index().damaged.is_empty()
    }

    fn settle_nanos(&self) -> u64 {
        self.0.cold.as_ref().map_or(0, |cold| cold.settle_nanos())
    }

    fn set_demand(&self, report: DiskReport, unstored_bytes: u64) {
        let (is_short, needed_bytes) = (report.space == DiskSpace::Scarce, report.needed_bytes);
        self.0.index().space.set_demand(Demand { is_short, needed_bytes, unstored_bytes });
    }

    fn release_arrived(&self) {
        self.0.cold.iter().for_each(|cold| cold.reads.release_arrived());
    }

    fn hurry_missed(&self, is_of_batch: &dyn Fn(&Digest) -> bool) {
        self.0.cold.iter().for_each(|cold| cold.reads.hurry_missed(is_of_batch));
    }

    fn repeat_repairs(&self) {
        self.0.index().damaged.repeat().iter().for_each(|it| self.0.request_repair(*it));
    }
}
