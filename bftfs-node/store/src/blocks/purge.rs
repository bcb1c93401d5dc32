//! The progress of a purge, and what it leaves.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// Where removed contents may stay after a purge. Scripts see these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Leftover {
    /// Packs that a backup or a scrub reads.
    Backup,
    /// Packs that a state transfer may need.
    Transfer,
    /// Packs with blocks that are damaged or refused.
    Damaged,
    /// Cold packs that cannot be read now.
    Bucket,
    /// Objects that `keep_dead` keeps.
    KeepDead,
    /// Objects that the store does not know.
    Unknown,
    /// Files without a name that a mount may have open.
    OpenFiles,
    /// Proofs that contain requests.
    Evidence,
    /// Anywhere, before the next checkpoints.
    Checkpoint,
    /// Packs whose live blocks have no room.
    NoRoom,
    /// Files and objects that are yet to be deleted.
    Undeleted,
    /// Old segments of the journal.
    Journal,
    /// Former data directories inside the present one.
    FormerData,
    /// Objects below other cold names.
    FormerNames,
    /// Deleted objects that the bucket keeps.
    Versions,
    /// Snapshots that have removed files.
    Snapshots,
}

/// The progress of the last purge of a store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PurgeReport {
    /// The number of the last request.
    pub requested: u64,
    /// The same once it has ended.
    pub finished: u64,
    /// Size of the packs with dead bytes.
    pub total_bytes: u64,
    /// Size of those that were visited.
    pub done_bytes: u64,
    /// Number of files and objects whose deletion is awaited.
    pub undeleted: usize,
    /// What holds it up.
    pub awaits: Option<Leftover>,
    /// Numbers of the packs and objects that it leaves.
    pub left: BTreeMap<Leftover, u64>,
    /// The cold names with objects in the bucket, with this store's own.
    pub cold_names: BTreeSet<String>,
    /// Number of noncurrent versions below each cold name.
    pub versions: BTreeMap<String, u64>,
    /// Number of the pages that were listed for those two.
    pub pages: u64,
    /// Why they could not be listed to the end.
    pub listing_error: Option<String>,
}
