//! The formats of a data directory, and its owner.

use std::fmt;

use bftfs_state::Digest;
use serde::{Deserialize, Serialize};

/// The newest format of a data directory. That of a directory is that of its `identity`.
pub const FORMAT: u32 = ENCRYPTING_FORMAT;
/// The format of a directory that encrypts its cold packs, and of no other.
pub(crate) const ENCRYPTING_FORMAT: u32 = 6;
/// The format of any other directory, once a replica has run on it.
pub(crate) const COLD_FORMAT: u32 = 5;
/// The format that releases have left below level 3, and of each file that is unchanged since.
pub(crate) const BASE_FORMAT: u32 = 4;
/// The format of release 0905bbe, which is only exported.
pub const FIRST_FORMAT: u32 = 2;

/// The owner of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The id of the cluster.
    pub cluster: Digest,
    /// The id of the replica.
    pub replica: u32,
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "replica {} of cluster {:?}", self.replica, self.cluster)
    }
}
