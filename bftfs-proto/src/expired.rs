//! What became of the last requests of a session that has expired (decision 0065).
//!
//! Its client may not have heard their replies. From level 6 on the replicas keep this record, and
//! give it as the answer to a fast read of an empty operation in that session.

use alloc::vec::Vec;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::types::SlotIndex;

/// The records that are kept for each client: those of the sessions that expired last.
pub const EXPIRED_SESSIONS_MAX: usize = 64;
/// The size of the largest result in a record, in bytes.
pub const EXPIRED_RESULT_BYTES_MAX: usize = 256;

/// The last request of a slot. A record is the encoded list of those that had a
/// [lasting effect](crate::service::Service::is_lasting), in the order of their slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastRequest {
    /// Its slot.
    pub slot: SlotIndex,
    /// Its number there.
    pub number: u64,
    /// Its result, unless that is too large.
    pub result: Option<Bytes>,
}

/// The record of one session.
pub type ExpiredSession = Vec<LastRequest>;
