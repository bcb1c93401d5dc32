//! Exclusive locks that were lost while their programs went on believing in them.
//!
//! Such a lock may protect any file, as with `flock lock job`, and the job's processes cannot be
//! told from others. So all changes of its user fail, for as long as it would have lasted.

use alloc::collections::BTreeMap;

use crate::client::calls::OpenId;

use super::Owner;

/// The handles through which the locks were taken, with their owners, and the users who opened them.
#[derive(Debug, Default)]
pub(in crate::client::session) struct Forfeits(BTreeMap<(OpenId, Owner), u32>);

impl Forfeits {
    pub(super) fn add(&mut self, open: OpenId, owner: Owner, uid: u32) {
        self.0.insert((open, owner), uid);
    }

    /// Whether the changes of this user fail.
    pub(in crate::client::session) fn stop(&self, uid: u32) -> bool {
        self.0.values().any(|user| *user == uid)
    }

    /// The last descriptor of a handle is closed.
    pub(super) fn end_handle(&mut self, closed: OpenId) {
        self.0.retain(|(open, _), _| *open != closed);
    }

    /// A process closes any descriptor of the file, which ends its POSIX locks.
    pub(super) fn end_owner(&mut self, process: Owner) {
        self.0.retain(|(_, owner), _| *owner != process);
    }
}
