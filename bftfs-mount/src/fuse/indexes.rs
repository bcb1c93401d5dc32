//! The files that the kernel knows by the name of an index of SQLite's write-ahead log.

use std::collections::HashMap;
use std::sync::Arc;

use bftfs_fs::Ino;
use parking_lot::Mutex;

/// Whether an index can have this name.
pub(super) fn is_index(name: &[u8]) -> bool {
    name.ends_with(b"-shm")
}

/// See the module. With how often the kernel was told of each. Clones share everything.
#[derive(Clone, Debug, Default)]
pub(super) struct Indexes(Arc<Mutex<HashMap<Ino, u64>>>);

impl Indexes {
    /// The kernel is told the file with such a name.
    pub(super) fn found(&self, ino: Ino) {
        *self.0.lock().entry(ino).or_default() += 1;
    }

    /// The kernel forgets so many answers about a file.
    pub(super) fn forget(&self, ino: Ino, answers: u64) {
        let mut indexes = self.0.lock();
        let left = indexes.remove(&ino).unwrap_or(0).saturating_sub(answers);
        indexes.extend((left > 0).then_some((ino, left)));
    }

    pub(super) fn contains(&self, ino: Ino) -> bool {
        self.0.lock().contains_key(&ino)
    }
}
