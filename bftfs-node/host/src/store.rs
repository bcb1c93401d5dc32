//! What a host asks of the store, beyond the blocks that the replica reads and keeps itself.

use core::fmt;

use bftfs_fs::policy::{DiskReport, DiskUse};
use bftfs_proto::Digest;
use bftfs_state::OpenError;

/// The defaults are for a store that always has room.
pub trait HostStore: fmt::Debug + Send {
    /// The stored checkpoint with this number cannot be used. A state transfer follows.
    fn distrust(&self, _seq: u64, _why: &OpenError) {}

    /// While a single replica replays its journal, reads of cold blocks must wait for the bucket.
    fn set_replaying(&self, _is_replaying: bool) {}

    /// The size of a segment of the journal. A host acts on fractions of it.
    fn segment_bytes(&self) -> u64 {
        u64::MAX
    }

    /// Whether the disk is full, and the store waits for packs to go cold.
    fn awaits_room(&self) -> bool {
        false
    }

    /// Whether the store can take this fetched block now.
    fn has_room_for(&self, _block: &Digest, _len: usize) -> bool {
        true
    }

    /// Measures the disk, to which so many bytes must still be written.
    fn measure(&self, _unstored_bytes: u64) -> Option<DiskUse> {
        None
    }

    /// If contents go cold, the size of the live blocks that are on the local disk.
    fn local_bytes(&self) -> Option<u64> {
        None
    }

    /// How long new contents stay on the local disk at least, in nanoseconds. Equal contents that
    /// are written again before a checkpoint has them count from the first time.
    fn settle_nanos(&self) -> u64 {
        0
    }

    /// Whether blocks await repair.
    fn has_damage(&self) -> bool {
        false
    }

    /// Notes what the replica reports of its disk, and the size of the next checkpoints' blocks.
    fn set_demand(&self, _report: DiskReport, _block_bytes: u64) {}

    /// No batch needs the cold blocks that have arrived so far.
    fn release_arrived(&self) {}

    /// Of the cold blocks that the last input has missed, those of a waiting batch are read next.
    fn hurry_missed(&self, _is_of_batch: &dyn Fn(&Digest) -> bool) {}

    /// Reports all damaged blocks to the driver again.
    fn repeat_repairs(&self) {}
}

/// For drivers whose disk is a model without a size.
#[derive(Debug)]
pub struct UnlimitedStore;

impl HostStore for UnlimitedStore {}
