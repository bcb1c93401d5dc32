//! The encoding of locks.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bftfs_state::Tree;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{Claim, FileLocks, Owner, SessionLocks};
use crate::attributes::Ino;
use crate::layout;

/// A record of locks. Users come last and are omitted if there are none, so that records from
/// before users were counted remain valid.
pub(crate) trait Record: Default {
    /// The part before the users.
    type Head: Serialize + DeserializeOwned;
    /// The users, or their counts.
    type Users: Default + Serialize + DeserializeOwned + PartialEq;

    fn join(head: Self::Head, users: Self::Users) -> Self;
    fn split(self) -> (Self::Head, Self::Users);

    /// Decodes a record; `None` if it is malformed.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (head, rest) = postcard::take_from_bytes(bytes).ok()?;
        let users = match rest {
            [] => Self::Users::default(),
            _ => match postcard::take_from_bytes(rest) {
                Ok((users, [])) if users != Self::Users::default() => users,
                _ => return None,
            },
        };
        Some(Self::join(head, users))
    }

    fn encode(self) -> Vec<u8> {
        let (head, users) = self.split();
        let encoded = if users == Self::Users::default() {
            postcard::to_vec(&head)
        } else {
            postcard::to_vec(&(head, users))
        };
        encoded.expect("records serialise into memory")
    }

    fn load(tree: &Tree, key: &[u8]) -> Self {
        tree.entry(key).map(layout::resident).map_or_else(Self::default, |bytes| {
            Self::decode(&bytes).expect("records are as they were written")
        })
    }
}

impl Record for FileLocks {
    type Head = (Vec<Claim>, Vec<Claim>);
    type Users = BTreeMap<Owner, u32>;

    fn join((held, waiting): Self::Head, users: Self::Users) -> Self {
        Self { held, waiting, users }
    }

    fn split(self) -> (Self::Head, Self::Users) {
        ((self.held, self.waiting), self.users)
    }
}

impl Record for SessionLocks {
    type Head = (u64, BTreeSet<(u64, Ino)>);
    type Users = BTreeMap<u32, u64>;

    fn join((claims, waits): Self::Head, users: Self::Users) -> Self {
        Self { claims, waits, users }
    }

    fn split(self) -> (Self::Head, Self::Users) {
        ((self.claims, self.waits), self.users)
    }
}
