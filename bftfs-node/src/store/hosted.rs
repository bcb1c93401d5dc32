//! The store as the host of a replica sees it.

use bftfs_fs::DiskSpace;
use bftfs_fs::policy::{DiskReport, DiskUse};
use bftfs_host::HostStore;
use bftfs_state::{Digest, OpenError};
use tracing::warn;

use super::index::Tier;
use super::{FREE_BYTES_MIN, StoreBlocks};

impl HostStore for StoreBlocks {
    fn distrust(&self, seq: u64, why: &OpenError) {
        warn!(
            "checkpoint {seq} is damaged: {why}; the missing blocks are fetched from other replicas"
        );
        if let OpenError::Missing(block) | OpenError::Mismatch(block) = why {
            self.distrust(block);
        }
    }
    fn set_replaying(&self, is_replaying: bool) {
        self.set_replaying(is_replaying);
    }

    fn segment_bytes(&self) -> u64 {
        self.0.options.segment_bytes
    }

    fn awaits_room(&self) -> bool {
        self.0.options.cold && self.0.index().awaits_room
    }

    fn has_room_for(&self, block: &Digest, len: usize) -> bool {
        self.has_room_for(block, len)
    }

    fn measure(&self, unstored_bytes: u64) -> Option<DiskUse> {
        // Clients should get ENOSPC before a store with cold packs waits.
        let margin = if self.0.options.cold { FREE_BYTES_MIN } else { 0 };
        crate::disk_space::measure(self.0.disk.dir(), unstored_bytes + margin)
    }

    fn local_bytes(&self) -> Option<u64> {
        self.0.options.cold.then(|| self.0.index().bytes(Tier::Local).1)
    }

    fn set_demand(&self, report: DiskReport, block_bytes: u64) {
        let mut index = self.0.index();
        index.disk_is_short = report.space == DiskSpace::Scarce;
        (index.needed_bytes, index.unstored_bytes) = (report.needed_bytes, block_bytes);
    }

    fn release_arrived(&self) {
        self.release_arrived();
    }

    fn hurry_missed(&self, is_of_batch: &dyn Fn(&Digest) -> bool) {
        self.hurry_missed(is_of_batch);
    }

    fn repeat_repairs(&self) {
        self.repeat_repairs();
    }
}
