//! Exclusive locks that were lost while their programs went on believing in them.
//!
//! Such a lock may protect any file, as with `flock lock job`, and the job's processes cannot be
//! told from others. So all changes of its user fail, for as long as it would have lasted.

use alloc::collections::BTreeMap;

use bftfs_fs::{Lock, LockClass};

use crate::client::calls::OpenId;

use super::Owner;
use super::exclusive::Exclusive;

/// By owner and by the handle through which they were taken: who opened that, and the bytes.
#[derive(Debug, Default)]
pub(in crate::client::session) struct Forfeits(BTreeMap<(Owner, OpenId), (u32, Exclusive)>);

impl Forfeits {
    pub(super) fn add(&mut self, holder: (Owner, OpenId), uid: u32, bytes: Exclusive) {
        self.0.insert(holder, (uid, bytes));
    }

    /// Whether the changes of this user fail.
    pub(in crate::client::session) fn stop(&self, uid: u32) -> bool {
        self.0.values().any(|(user, _)| *user == uid)
    }

    /// An owner unlocks some bytes.
    pub(super) fn unlock(&mut self, by: Owner, unlock: (Lock, LockClass)) {
        self.0.retain(|(owner, _), (_, bytes)| {
            if *owner == by {
                bytes.set(unlock);
            }
            !bytes.is_empty()
        });
    }

    /// A process closes any descriptor of the file, which ends its POSIX locks.
    pub(super) fn end_owner(&mut self, process: Owner) {
        self.0.retain(|(owner, _), _| *owner != process);
    }

    /// The last descriptor of a handle is closed.
    pub(super) fn end_handle(&mut self, closed: OpenId) {
        self.0.retain(|(_, open), _| *open != closed);
    }
}
