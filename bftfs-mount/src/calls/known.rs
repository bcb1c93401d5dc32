//! The directories that the kernel knows.
//!
//! A removed directory exists while it is open or a working directory. The replicas do not keep it,
//! so the mount remembers its attributes until the kernel forgets it.

use std::collections::HashMap;

use bftfs_fs::{Attributes, FileType, Ino};
use parking_lot::Mutex;

/// For each, how often the kernel was told of it, and what it was told last.
#[derive(Debug, Default)]
pub(crate) struct Known {
    directories: Mutex<HashMap<Ino, (u64, Attributes)>>,
}

impl Known {
    /// The kernel is told what a name stands for.
    pub(crate) fn found(&self, attributes: &Attributes) {
        if attributes.kind == FileType::Directory {
            let mut directories = self.directories.lock();
            let known = directories.entry(attributes.ino).or_insert((0, *attributes));
            *known = (known.0 + 1, *attributes);
        }
    }

    /// The kernel forgets so many of these answers.
    pub(crate) fn forget(&self, ino: Ino, answers: u64) {
        let mut directories = self.directories.lock();
        let Some((left, _)) = directories.get_mut(&ino) else { return };
        *left = left.saturating_sub(answers);
        if *left == 0 {
            directories.remove(&ino);
        }
    }

    /// The attributes of a removed directory: as at its last lookup, but without entries.
    pub(super) fn removed(&self, ino: Ino) -> Option<Attributes> {
        self.directories.lock().get(&ino).map(|(_, last)| Attributes { size: 0, ..*last })
    }
}
