//! What a change of an open file relies on: that no earlier change of the file, and no lock of it,
//! was lost without its program knowing.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bftfs_fs::Ino;

/// How often each file had locks when the replicas closed the session.
#[derive(Debug, Default)]
pub(crate) struct LostLocks(Mutex<HashMap<Ino, u64>>);

impl LostLocks {
    fn lock(&self) -> MutexGuard<'_, HashMap<Ino, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, files: impl IntoIterator<Item = Ino>) {
        let mut counts = self.lock();
        files.into_iter().for_each(|ino| *counts.entry(ino).or_default() += 1);
    }

    pub(crate) fn count(&self, ino: Ino) -> u64 {
        self.lock().get(&ino).copied().unwrap_or(0)
    }
}

/// The losses of a file that a program knows.
#[derive(Clone, Debug)]
pub struct Premise {
    pub(crate) ino: Ino,
    /// Of changes ([`Backend::losses`](super::Backend::losses)).
    pub(crate) losses: u64,
    /// Of locks, and where they are counted.
    pub(crate) locks: (u64, Arc<LostLocks>),
}

impl Premise {
    /// Whether there was no other loss. `losses` counts those of changes.
    pub(super) fn holds(&self, losses: impl FnOnce(Ino) -> u64) -> bool {
        let (known, lost) = &self.locks;
        losses(self.ino) <= self.losses && lost.count(self.ino) <= *known
    }
}
