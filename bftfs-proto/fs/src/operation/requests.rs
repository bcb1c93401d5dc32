//! Requests of administrators that have ended without their change.

use serde::{Deserialize, Serialize};

use super::AdminRequest;
use crate::attributes::Time;

/// A request whose change was not made, and that was not withdrawn.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedRequest {
    /// The request.
    pub request: AdminRequest,
    /// When it ended. After a restore, that is the time of the backup.
    pub time: Time,
    /// Why it ended.
    pub ending: Ending,
}

/// Why a request no longer counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ending {
    /// Too few have approved it in time.
    Expired,
    /// Its administrator has asked for another change of the same thing.
    Replaced,
    /// Another change of the same thing was made.
    Outdated,
    /// An administrator was changed, or the number of those who have to ask.
    Administrators,
    /// The cluster began again from a backup.
    Restored,
    /// It was a closing, and its administrator needed the room for another kind of request.
    Displaced,
}
