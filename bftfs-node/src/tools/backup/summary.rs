//! What commands say about a backup.

use std::time::{Duration, SystemTime};

use bftfs_node_server::certified::Certified;
use serde::Serialize;

/// A backup, as its file describes it.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Summary {
    pub(super) name: String,
    /// The id of its cluster.
    pub(super) cluster: String,
    /// The agreed time of its last operation (RFC 3339).
    pub(super) time: String,
    /// The last batch that it includes.
    pub(super) batch: u64,
    /// The digest of the state, which the replicas have signed.
    pub(super) digest: String,
}

impl Summary {
    pub(super) fn of(backup: &Certified) -> Self {
        Self {
            name: name_of(backup),
            cluster: backup.cluster.to_string(),
            time: time_of(backup),
            batch: backup.root.seq.0,
            digest: backup.digest().to_string(),
        }
    }
}

fn time_of(backup: &Certified) -> String {
    let time = SystemTime::UNIX_EPOCH + Duration::from_nanos(backup.root.time.0);
    humantime::format_rfc3339_seconds(time).to_string()
}

/// The name of a backup: its time and its last batch. Both are signed.
pub(super) fn name_of(backup: &Certified) -> String {
    format!("{}-{}", time_of(backup).replace(['-', ':'], ""), backup.root.seq.0)
}

/// Why a backup that is signed with former keys is refused.
pub(super) fn former_keys(backup: &Certified) -> String {
    format!(
        "its signers have other keys by now, and whoever has collected the former ones can have \
         forged it. If these were destroyed, or if its digest {} is the one that `bftfs-node \
         backup` printed, add --accept-former-keys",
        backup.digest()
    )
}
