//! The names that the replicas may not have yet.
//!
//! No lock is granted on a file that such a name may lead to. If the log were lost, a program on
//! another mount would find or make another file under that name, and lock that.

use alloc::collections::BTreeMap;

use bftfs_fs::{Ino, Operation};

use super::log::{Entry, Log};

#[derive(Debug, Default)]
pub(super) struct NewNames {
    /// The position in the log after the last change that made a new way to an existing file. Paths
    /// cross delegations.
    linked_until: u64,
    /// For delegations with new files, by last number: the lowest number that the replicas may
    /// lack, and the position after the last of them.
    made: BTreeMap<Ino, (u64, u64)>,
}

impl NewNames {
    /// Takes note of the change that enters the log next.
    pub(super) fn note(&mut self, entry: &Entry, log: &Log) {
        if let Operation::Rename { .. } | Operation::Link { .. } | Operation::Symlink { .. } =
            entry.call.operation
        {
            self.linked_until = log.end() + 1;
        }
        if !entry.made.is_empty() {
            self.made.retain(|_, (_, until)| log.first() < *until);
            self.made.entry(entry.last).or_insert((entry.made.start, 0)).1 = log.end() + 1;
        }
    }

    /// For a file of the delegation with this last number.
    pub(super) fn may_lead_to(&self, last: Ino, ino: Ino, log: &Log) -> bool {
        let is_new = |&(from, until): &(u64, u64)| from <= ino.0 && log.first() < until;
        log.first() < self.linked_until || self.made.get(&last).is_some_and(is_new)
    }
}
