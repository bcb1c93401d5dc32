//! The approval of a level, in the form of a request that level 1 knows (see `raise.rs`).

use alloc::format;

use bftfs_proto::types::ClientId;

use crate::operation::{AdminRequest, Operation, RegisteredClient};

const APPROVAL: &str = "asks-for-level-";

/// The request with which the administrator `own`, whose record is given, approves that the level
/// is raised: a request to be called `asks-for-level-N`. It waits and expires like any request that
/// lacks approvals. At level 1, others who ask for the same make it a change of the name. It must
/// not be sent where one administrator suffices.
#[must_use]
pub fn level_approval(own: ClientId, record: RegisteredClient, level: u32) -> Operation {
    // An older program lets others approve the name itself. Asking for the present one is void.
    let (name, other) = (format!("{APPROVAL}{level}"), format!("{APPROVAL}0{level}"));
    let name = if record.name == name { other } else { name };
    Operation::SetClient { client: own, record: RegisteredClient { name, ..record } }
}

/// The level that a request approves, if it is a [`level_approval`].
#[must_use]
pub fn approved_level(request: &AdminRequest) -> Option<u32> {
    let Operation::SetClient { client, record } = &request.change else { return None };
    let level = record.name.strip_prefix(APPROVAL)?.parse().ok();
    level.filter(|_| *client == request.administrator)
}
