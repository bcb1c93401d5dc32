//! The faults of a run, chosen from its seed.

use bftfs_proto::config::PIPELINE_BATCHES;
use bftfs_store::device::StoreDefect;
use fastrand::Rng;

use crate::clock::{MILLI, SKEW_MAX};

/// Maximum duration of a disk stall, in nanoseconds.
const STALL_MAX: u64 = 3_000 * MILLI;

/// A rule that a run violates on purpose, to verify that the checkers notice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sabotage {
    /// A crash loses the last synced records: a disk that ignores flushes.
    Amnesia,
    /// Messages are sent before the records that they depend on are durable.
    EarlySend,
    /// A replica's state is modified outside the protocol.
    StateDrift,
    /// Clients accept one reply fewer than a quorum (concord-bft).
    SmallReadQuorum,
    /// Records that are found at the start are taken for durable, although their sync failed
    /// (fsyncgate).
    TrustCache,
    /// Groups lost at the end of the journal are taken for torn writes (protocol-aware recovery,
    /// FAST'18).
    DropTail,
    /// A journal that was not synced is trusted after a power cut.
    TrustReboot,
    /// Mounts serve delegated files although nobody promises to say when that ends.
    TrustDelegation,
    /// Replicas take a delegation after 5 s, whatever its holder does.
    ReclaimEarly,
}

/// Faults of a replica other than crashes. At most f replicas have one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Faulty {
    /// Its disk is damaged now and then. The replica detects that when it starts.
    Disk,
    /// Its journal is not synced, and a power cut takes the last groups. The replica knows that it
    /// may have lost records, and recovers before it votes.
    Unsynced,
    /// Its clock shows any time.
    Clock,
    /// A crash takes the last groups of its journal although they were synced. This damage looks
    /// like a torn write, so the replica may unknowingly contradict its earlier votes and counts as
    /// Byzantine.
    Memory,
}

/// The faults and sizes of one run.
#[derive(Clone, Debug)]
pub struct FaultPlan {
    /// Number of replicas.
    pub replicas: usize,
    /// Number of clients, each with its own key.
    pub clients: u32,
    /// Mounts that share the certificate of each client.
    pub mounts: u32,
    /// Operations that each mount submits.
    pub operations: u64,
    /// Operations that a mount may have outstanding.
    pub outstanding: u64,
    /// The checkpoint interval K.
    pub checkpoint_interval: u64,
    /// Lost messages, per thousand.
    pub loss: u64,
    /// Duplicated messages, per thousand.
    pub duplication: u64,
    /// Typical delay of a message, in nanoseconds.
    pub delay: u64,
    /// Maximum delay of a message, in nanoseconds. Such delays reorder messages.
    pub delay_max: u64,
    /// Maximum duration of a journal sync, in nanoseconds.
    pub sync_max: u64,
    /// Mean time between crashes of a replica, in nanoseconds; 0 for none.
    pub crash_mean: u64,
    /// Whether replicas that crash are told shortly before.
    pub stops: bool,
    /// Maximum downtime of a crashed replica, in nanoseconds.
    pub down_max: u64,
    /// Whether all replicas may crash at once.
    pub power_cuts: bool,
    /// Mean time between network partitions, in nanoseconds; 0 for none.
    pub partition_mean: u64,
    /// Maximum error of the replicas' clocks, in nanoseconds.
    pub skew: u64,
    /// Mean time between disk and clock troubles of a replica, in nanoseconds; 0 for none.
    pub trouble_mean: u64,
    /// Syncs that take seconds, per thousand.
    pub stalls: u64,
    /// Whether processing takes time, so that busy replicas respond late.
    pub work_takes_time: bool,
    /// The rule to violate, if any.
    pub sabotage: Option<Sabotage>,
}

impl FaultPlan {
    /// The plan of a seed: from no faults to many.
    #[must_use]
    pub fn of(rng: &mut Rng, replicas: Option<usize>) -> Self {
        let rough = rng.u64(0..4);
        let delay_max = (1 + rng.u64(0..20) * rough) * MILLI;
        let replicas = replicas.unwrap_or_else(|| [1, 4, 4, 4, 4, 5, 7][rng.usize(0..7)]);
        let mut plan = Self {
            replicas,
            clients: rng.u32(1..4),
            mounts: rng.u32(1..3),
            operations: rng.u64(20..120),
            outstanding: [1, 2, 8, 30][rng.usize(0..4)],
            checkpoint_interval: [4, 8, 16][rng.usize(0..3)],
            loss: rng.u64(0..40) * rough,
            duplication: rng.u64(0..50) * rough,
            delay: rng.u64(20..500) * 1000,
            delay_max,
            sync_max: (1 + rng.u64(0..30)) * MILLI,
            crash_mean: if rough > 0 { rng.u64(50..800) * MILLI } else { 0 },
            stops: false,
            down_max: rng.u64(20..3000) * MILLI,
            power_cuts: rng.bool(),
            partition_mean: if rough > 1 { rng.u64(100..1000) * MILLI } else { 0 },
            skew: rng.u64(0..=SKEW_MAX),
            trouble_mean: if rough > 0 { rng.u64(0..4) * 500 * MILLI } else { 0 },
            stalls: [0, 0, 2, 20][rng.usize(0..4)] * rough,
            work_takes_time: rng.u8(0..4) == 0,
            sabotage: None,
        };
        // A window of two pipelines is often full, unlike the real one. A proposal then overtakes
        // the checkpoint that moves the window, and is dropped. With slow disks, that keeps
        // requests late, which a run without faults must not do.
        if rough == 0 && plan.sync_max > 20 * MILLI {
            plan.checkpoint_interval = plan.checkpoint_interval.max(2 * PIPELINE_BATCHES);
        }
        plan
    }

    /// The same without faults, for the liveness phase.
    #[must_use]
    pub fn calm(&self) -> Self {
        Self {
            loss: 0,
            duplication: 0,
            crash_mean: 0,
            partition_mean: 0,
            trouble_mean: 0,
            stalls: 0,
            ..self.clone()
        }
    }

    /// Draws the duration of a sync, in nanoseconds.
    #[must_use]
    pub fn sync_time(&self, rng: &mut Rng) -> u64 {
        self.write_time(rng, self.sync_max)
    }

    /// Draws the duration of writing a checkpoint, in nanoseconds.
    #[must_use]
    pub fn store_time(&self, rng: &mut Rng) -> u64 {
        self.write_time(rng, 10 * self.sync_max)
    }

    fn write_time(&self, rng: &mut Rng, most: u64) -> u64 {
        let stalled = self.stalls > 0 && rng.u64(0..1000) < self.stalls;
        rng.u64(0..=if stalled { STALL_MAX } else { most })
    }
}

/// A past fault that is put back. It needs the feature `faults`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum StorageFault {
    /// A start replays the batches that its damaged checkpoint contains
    ReplayStored,
    /// The replay of a single replica does not wait for cold blocks
    HastyReplay,
    /// The blocks of a checkpoint are queued before the wait for room
    OfferBeforeRoom,
    /// Obsolete packs stay if the index cannot be written
    IndexBeforeRoom,
    /// While the disk is short, a backup keeps no cold pack
    ShortDiskDropsObjects,
    /// A full disk takes no small write, and ENOSPC comes no earlier with cold packs
    NoRoomForRemovals,
}

impl StorageFault {
    pub(crate) fn defect(self) -> Option<StoreDefect> {
        Some(match self {
            Self::ReplayStored => return None,
            Self::HastyReplay => StoreDefect::HastyReplay,
            Self::OfferBeforeRoom => StoreDefect::OfferBeforeRoom,
            Self::IndexBeforeRoom => StoreDefect::IndexBeforeRoom,
            Self::ShortDiskDropsObjects => StoreDefect::ShortDiskDropsObjects,
            Self::NoRoomForRemovals => StoreDefect::NoRoomForRemovals,
        })
    }
}
