//! What administrators are told of the authors of retained files.

use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::ClientId;
use serde::{Deserialize, Serialize};

use crate::attributes::Time;

/// Bytes of a retained file that one author has added within a minute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorRun {
    /// The offset of the first byte.
    pub start: u64,
    /// The offset after the last byte. 0 if it is no regular file.
    pub end: u64,
    /// The file had these bytes when it got its first name, or was last rewritten, renamed or
    /// linked during its grace. Otherwise they were appended.
    pub is_made: bool,
    /// The client.
    pub client: ClientId,
    /// Its key at that time; `None` if only the cluster file had that.
    pub key: Option<PublicKey>,
    /// The user for whom the client claimed to act, after its rule was applied.
    pub uid: u32,
    /// The agreed time at which the run began.
    pub time: Time,
}
