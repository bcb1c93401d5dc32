//! What a replica reports of its cold packs.

use serde::{Deserialize, Serialize};

/// The cold packs in a replica's status.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ColdReport {
    /// The name below which this data directory keeps its objects.
    pub name: Option<String>,
    /// Number of packs in the bucket.
    pub packs: usize,
    /// Their total size.
    pub bytes: u64,
    /// Size of the full packs that are yet to go there.
    pub waiting_bytes: u64,
    /// Size of the dead objects that are kept for a time.
    pub dead_bytes: u64,
    /// How the bucket fails, or that it is slow.
    pub problem: Option<String>,
    /// The objects below its name that it does not know.
    pub unknown: UnknownReport,
    /// Whether new objects are encrypted.
    pub encryption: ColdEncryption,
    /// Number of the objects that it knows which are not encrypted, live or dead.
    pub plain_objects: usize,
    /// Their total size.
    pub plain_bytes: u64,
}

/// How a store uploads its packs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ColdEncryption {
    /// In plain. A replica of 0.5.0 may say that it waits for a level, and then uploads nothing.
    #[default]
    #[serde(alias = "waiting")]
    Off,
    /// Encrypted, and so for good.
    On,
}

/// The result of the last listing of the bucket.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct UnknownReport {
    /// Number of unknown objects that it left there.
    pub objects: u64,
    /// Number of those that it removed.
    pub removed: u64,
    /// Why it did not come to its end.
    pub error: Option<String>,
    /// The number of the last request to remove them.
    pub requested: u64,
    /// The number of the last such request that has ended.
    pub finished: u64,
    /// The number of the last purge before it began.
    #[serde(default)]
    pub purge: u64,
    /// Number of the pages that were listed since the replica started.
    #[serde(default)]
    pub pages: u64,
}
