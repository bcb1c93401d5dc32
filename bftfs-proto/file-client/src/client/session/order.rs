//! Waiting for what began earlier, but not for what begins later. So no waits form a cycle.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bftfs_fs::Ino;
use bftfs_fs::internals::FileRange;
use bytes::Bytes;

use crate::client::calls::OpenId;

use super::locks::Owner;

/// A name in a directory.
pub(super) type Name = (Ino, Bytes);

/// A kind of work that can be waited for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// Reads of a file whose atime update is being checked, planned or under way.
    Atime(Ino),
    /// Changes of the contents of a file.
    Writes(Ino),
    /// Changes and locks that were cancelled, and have no answer yet.
    Cancelled,
    /// The lock requests of an owner that outlive their calls. Together they have the number 0.
    Abandoned(Owner),
    /// The unlocks of an owner that have no answer. Together they have the number 0.
    Unlocks(Owner),
    /// The call that opens this handle.
    Opening(OpenId),
    /// Calls that create and open a file.
    Creations,
    /// Those whose operation was sent.
    SentCreations,
    /// Those with this name.
    Create(Name),
    /// Calls that remove this name, or give it to another file.
    Remove(Name),
    /// Unlinks under way that do not keep their files.
    Discards,
    /// Those of this name.
    Discard(Name),
    /// Releases of orphans, until their first answer.
    Releases,
    /// The release of this file that is under way.
    Release(Ino),
    /// The prefetch of these contents.
    Piece(FileRange),
}

/// Who waits.
#[derive(Clone, Copy, Debug)]
pub(super) enum Waiter {
    /// The call with this ticket.
    Job(u64),
    /// The unlock with this number.
    Unlock(u64),
    /// The close with this ticket, to mark the locks of an owner as pending release.
    Mark(u64, Owner),
    /// An orphan that may be open, and whether it was just looked up.
    Orphan(Ino, bool),
}

/// Work and waiters, with the numbers that tell in which order they began.
#[derive(Debug, Default)]
pub(super) struct Order {
    running: BTreeSet<(Key, u64)>,
    waiting: BTreeMap<(Key, u64), Waiter>,
}

impl Order {
    pub(super) fn begin(&mut self, key: Key, number: u64) {
        self.running.insert((key, number));
    }

    /// Wakes those that need not wait any longer.
    pub(super) fn end(&mut self, key: Key, number: u64, mut wake: impl FnMut(Waiter)) {
        let ended = (key, number);
        if self.running.remove(&ended) && !self.waiting.is_empty() {
            let ready = (ended.0.clone(), 0)..=(ended.0.clone(), self.oldest(&ended.0));
            self.waiting.extract_if(ready, |_, _| true).for_each(|(_, waiter)| wake(waiter));
        }
    }

    /// Has `waiter` wait for the work that began before `number`. False if there is none.
    pub(super) fn wait(&mut self, key: &Key, number: u64, waiter: Waiter) -> bool {
        let waits = self.oldest(key) < number;
        if waits {
            self.waiting.insert((key.clone(), number), waiter);
        }
        waits
    }

    pub(super) fn is_running(&self, key: &Key) -> bool {
        self.oldest(key) < u64::MAX
    }

    /// Whether somebody waits for the work with this number.
    pub(super) fn is_awaited(&self, key: Key, number: u64) -> bool {
        self.waiting.range((key.clone(), number)..=(key, u64::MAX)).next().is_some()
    }

    /// The prefetches that bring parts of these contents, if one brings their end. Otherwise the
    /// contents would have to be asked for all the same.
    pub(super) fn pieces_of(&self, (ino, offset, length): FileRange) -> Vec<Key> {
        let end = offset.saturating_add(length.into());
        let reaches = |key: &Key, to: u64| {
            let Key::Piece((_, from, size)) = *key else { return false };
            from.saturating_add(size.into()) >= to
        };
        let before = (Key::Piece((ino, 0, 0)), 0)..(Key::Piece((ino, end, 0)), 0);
        let pieces = self.running.range(before).map(|(key, _)| key);
        if !pieces.clone().any(|key| reaches(key, end)) {
            return Vec::new();
        }
        pieces.filter(|key| reaches(key, offset.saturating_add(1))).cloned().collect()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.running.iter().map(|(key, _)| key)
    }

    /// The number of the oldest such work; the highest number if there is none.
    pub(super) fn oldest(&self, key: &Key) -> u64 {
        let first = self.running.range((key.clone(), 0)..).next();
        first.filter(|(found, _)| found == key).map_or(u64::MAX, |(_, number)| *number)
    }
}
