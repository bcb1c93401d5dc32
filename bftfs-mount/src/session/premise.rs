//! What a change of an open file relies on: that no earlier change of the file, and no lock of it,
//! was lost without its program knowing.

use std::collections::HashMap;
use std::sync::Arc;

use bftfs_fs::Ino;
use parking_lot::Mutex;

/// How often each file had locks when the replicas closed the session.
#[derive(Debug, Default)]
pub(crate) struct LostLocks(Mutex<HashMap<Ino, u64>>);

impl LostLocks {
    pub(super) fn add(&self, files: impl IntoIterator<Item = Ino>) {
        let mut counts = self.0.lock();
        files.into_iter().for_each(|ino| *counts.entry(ino).or_default() += 1);
    }

    pub(crate) fn count(&self, ino: Ino) -> u64 {
        self.0.lock().get(&ino).copied().unwrap_or(0)
    }
}

/// The losses of a file that a program knows.
#[derive(Clone, Debug)]
pub(crate) struct Premise {
    pub(crate) ino: Ino,
    /// Of changes ([`Connection::losses`](super::Connection::losses)).
    pub(crate) losses: u64,
    /// Of locks, and where they are counted.
    pub(crate) locks: (u64, Arc<LostLocks>),
}

impl Premise {
    /// Whether there was no other loss. `losses` counts those of changes.
    pub(super) fn holds(&self, losses: u64) -> bool {
        let (known, lost) = &self.locks;
        losses <= self.losses && lost.count(self.ino) <= *known
    }
}
