//! What a seed chooses. Sizes are about 1/128 of the defaults, except that of a block.

use bftfs_proto::Digest;
use bftfs_proto::auth::Signer;
use bftfs_proto::config::Cluster;
use bftfs_proto::level::{LEVEL, cluster_id};
use bftfs_proto::types::{ClientId, ReplicaId};
use fastrand::Rng;

use crate::clock::MILLI;
use crate::faults::StorageFault;
use crate::signatures;

pub(super) const SECOND: u64 = 1000 * MILLI;
pub(super) const KIB: u64 = 1024;
pub(super) const SEGMENT_BYTES: u64 = 256 * KIB;
pub(super) const CLIENT: ClientId = ClientId(100);
const CHECKPOINT_INTERVAL: u64 = 8;
const BATCH_BYTES: usize = 40 << 10;

#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) replicas: usize,
    /// The replica whose disk and bucket are damaged, or fail.
    pub(super) victim: Option<ReplicaId>,
    /// Whether the others crash, too. If not, every call is timed.
    pub(super) all_crash: bool,
    /// The smallest disk, and by how much others may be larger.
    pub(super) disk_bytes: u64,
    pub(super) disk_spread_bytes: u64,
    pub(super) reserve_bytes: u64,
    pub(super) cold_percent: u8,
    pub(super) settle_nanos: u64,
    /// The mean time between two troubles.
    pub(super) trouble_nanos: u64,
    /// Whether the cluster is restored from its first backup.
    pub(super) restores: bool,
    pub(super) fault: Option<StorageFault>,
    /// From this time on, each start finds `encrypt = true`, until the directory remembers it.
    pub(super) encrypts_from: Option<u64>,
}

pub(super) fn signer(number: u32) -> Signer {
    Signer::simulated(&Digest::of(&number.to_le_bytes()).0, signatures::sign)
}

impl Plan {
    pub(super) fn of(rng: &mut Rng, replicas: Option<usize>, fault: Option<StorageFault>) -> Self {
        let drawn = if rng.bool() { 1 } else { 4 };
        let replicas = replicas.unwrap_or(drawn);
        let all_crash = rng.u8(..4) > 0;
        let has_victim = replicas >= 4 && (all_crash || rng.u8(..3) == 0);
        // A replica whose disk is full is faulty too, so timed runs have only one of both.
        let more_bytes = if has_victim && !all_crash { 20_000 * KIB } else { 0 };
        let cold_percent = [0, 60, 100, 100][rng.usize(..4)];
        // As by default: two segments, and on large disks a window of batches.
        let is_large = cold_percent < 100 || all_crash;
        let window_bytes = u64::from(is_large) * 2 * CHECKPOINT_INTERVAL * BATCH_BYTES as u64;
        let reserve_bytes = 2 * SEGMENT_BYTES + window_bytes;
        Self {
            replicas,
            victim: has_victim.then(|| ReplicaId(rng.u32(..4))),
            all_crash,
            disk_bytes: reserve_bytes + more_bytes + rng.u64(2000..4000) * KIB,
            disk_spread_bytes: rng.u64(..2) * 3000 * KIB,
            reserve_bytes,
            cold_percent,
            settle_nanos: if all_crash { rng.u64(..SECOND) } else { rng.u64(..2) * 30 * SECOND },
            trouble_nanos: rng.u64(200 * MILLI..SECOND),
            restores: rng.u8(..3) == 0,
            fault,
            encrypts_from: None,
        }
    }

    /// Of three seeds, one stays plain, one encrypts, and one begins to during the run. Past faults
    /// are searched for in plain.
    pub(super) fn with_encryption(self, seed: u64) -> Self {
        let later = Rng::with_seed(!seed).u64(SECOND..6 * SECOND);
        let from = match seed % 3 {
            0 => None,
            1 => Some(0),
            _ => Some(later),
        };
        Self { encrypts_from: from.filter(|_| self.fault.is_none()), ..self }
    }

    pub(super) fn encrypts_at(&self, nanos: u64) -> bool {
        self.encrypts_from.is_some_and(|from| from <= nanos)
    }

    pub(super) fn cluster(&self, name: &str) -> Cluster {
        let keys = (0..).take(self.replicas).map(|id| signer(id).public()).collect();
        let id = cluster_id(Digest::of(name.as_bytes()).0, LEVEL);
        let mut cluster = Cluster::new(id, keys, [(CLIENT, signer(CLIENT.0).public())].into());
        (cluster.checkpoint_interval, cluster.window) =
            (CHECKPOINT_INTERVAL, 2 * CHECKPOINT_INTERVAL);
        (cluster.batch_bytes, cluster.lease_nanos) = (BATCH_BYTES, 100 * MILLI);
        cluster.verify = signatures::verify;
        cluster
    }
}
