//! The record of a client: its name, key and rule.

use alloc::string::String;
use alloc::vec::Vec;

use bftfs_proto::auth::PublicKey;
use serde::{Deserialize, Serialize};

use crate::attributes::Ino;
use crate::errno::Errno;

/// Maximum number of user ranges of a rule, and of group ranges.
pub const RANGES_MAX: usize = 16;
/// Maximum length of a client's name in bytes, as in a cluster file.
const NAME_BYTES_MAX: usize = 50;

/// A range of user or group ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdRange {
    /// The first id.
    pub first: u32,
    /// The last id.
    pub last: u32,
}

/// The permissions of a client. The default allows everything except administration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The client may not change anything.
    pub read_only: bool,
    /// The directory that is the client's root. It has no access to anything outside.
    pub subtree: Option<Ino>,
    /// The users that it may act as. Empty for any.
    pub uids: Vec<IdRange>,
    /// The groups that it may act as. Empty for any.
    pub gids: Vec<IdRange>,
    /// The user and group that replace the superuser and its group.
    pub squash: Option<(u32, u32)>,
    /// The client may administer clients and capacity. It cannot be confined to a subtree.
    pub admin: bool,
}

impl Rule {
    /// EINVAL if the rule is malformed or contradictory.
    pub(crate) fn check(&self) -> Result<(), Errno> {
        let sound = |ranges: &[IdRange]| {
            ranges.len() <= RANGES_MAX && ranges.iter().all(|range| range.first <= range.last)
        };
        let whole = self.subtree.is_none() || !self.admin;
        if sound(&self.uids) && sound(&self.gids) && whole { Ok(()) } else { Err(Errno::EINVAL) }
    }
}

/// The record of a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisteredClient {
    /// A name for people. May be empty.
    pub name: String,
    /// The key that verifies its signatures. `None` for the key in the cluster file.
    pub key: Option<PublicKey>,
    /// Its permissions. `None` if its access was revoked: it is refused everything.
    pub rule: Option<Rule>,
}

impl RegisteredClient {
    pub(crate) fn is_admin(&self) -> bool {
        self.rule.as_ref().is_some_and(|rule| rule.admin)
    }

    /// EINVAL if the record is malformed.
    pub(crate) fn check(&self) -> Result<(), Errno> {
        let allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        let named = self.name.len() <= NAME_BYTES_MAX && self.name.bytes().all(allowed);
        let sound = named && self.key.is_none_or(|key| key.is_sound());
        if sound { self.rule.as_ref().map_or(Ok(()), Rule::check) } else { Err(Errno::EINVAL) }
    }
}

/// What the state keeps of a client whose access a restore has taken (decision 0071).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedClient {
    /// Its permissions in the backup or archive.
    pub rule: Rule,
    /// How it gets them back.
    pub readmission: Readmission,
}

/// How a closed client gets its access back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Readmission {
    /// With [`crate::history::HistoryChange::Readmit`], or by itself.
    WithAll,
    /// Only by itself: its key or rule is from an archive, or from any copy of a cluster file.
    ByName,
    /// As any revoked client: it was revoked after the restore, or has no key.
    Revoked,
}
