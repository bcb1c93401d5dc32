//! Changes that were executed here, and whose calls wait for the replicas.
//!
//! If the delegation ends, such a call is routed again and may get another result, or its caller
//! has given up and it is dropped. So no other call may see it or build on it before. Other names
//! in the same directory stay free, and so do the attributes of that directory.

use alloc::vec::Vec;

use bftfs_fs::internals::affected_files;
use bftfs_fs::{Ino, Operation};
use bytes::Bytes;

use super::held::Held;
use super::log::{Log, NUMBERS, Prefix};

#[derive(Debug)]
struct Change {
    /// The part of the log that ends with it.
    prefix: Prefix,
    /// The files that it concerns, without the directories of its names.
    files: Vec<Ino>,
    names: Vec<(Ino, Bytes)>,
}

/// See the module. There are no more than calls that wait or were given up. A listing that waits
/// counts as one.
#[derive(Debug, Default)]
pub(super) struct Uncommitted(Vec<Change>);

fn is_parent(operation: &Operation, ino: Ino) -> bool {
    operation.names().any(|(parent, _)| parent == ino)
}

impl Uncommitted {
    /// `files` are those of its [entry](super::log::Entry::files).
    pub(super) fn add(&mut self, prefix: Prefix, operation: &Operation, files: &[Ino]) {
        let files = files.iter().filter(|ino| **ino != NUMBERS && !is_parent(operation, **ino));
        let names = operation.names().map(|(parent, name)| (parent, name.clone())).collect();
        self.0.push(Change { prefix, files: files.copied().collect(), names });
    }

    /// The part of the log that an operation has to wait for, if any, and the operation's files.
    pub(super) fn before(
        &mut self,
        operation: &mut Operation,
        held: &Held,
        log: &Log,
    ) -> Option<(Prefix, Vec<Ino>)> {
        self.0.retain(|change| !log.is_past(change.prefix));
        if self.0.is_empty() {
            return None;
        }
        let (files, operation) = (affected_files(held.tree(), operation), &*operation);
        let sees_all_names = matches!(
            operation,
            Operation::Readdir { .. } | Operation::Rmdir { .. } | Operation::Rename { .. }
        );
        let sees = |(parent, name): &(Ino, Bytes)| {
            operation.names().any(|own| own == (*parent, name))
                || sees_all_names && files.contains(parent) && !is_parent(operation, *parent)
        };
        let is_seen = |change: &&Change| {
            change.names.iter().any(sees) || change.files.iter().any(|ino| files.contains(ino))
        };
        let prefix = self.0.iter().rfind(is_seen)?.prefix;
        // Otherwise new names could keep it waiting for ever.
        if sees_all_names {
            self.add(prefix, operation, &files);
        }
        Some((prefix, files))
    }

    /// Whether the attributes of a file may show such a change.
    pub(super) fn has(&self, ino: Ino, log: &Log) -> bool {
        self.0.iter().any(|change| change.files.contains(&ino) && !log.is_past(change.prefix))
    }
}
