//! The names that a mount without a cache has found absent.
//!
//! The kernel keeps no absent names, because it cannot be made to drop them when a lock is granted.
//! That is when SQLite looks for the journal of a writer that died on another mount.

use std::collections::HashMap;
use std::time::Instant;

use bftfs_fs::Ino;
use bytes::Bytes;

use super::{CacheAccess, advance};

/// The most absent names that are kept.
const NAMES_MAX: usize = 16_384;

#[derive(Debug, Default)]
pub(super) struct Absent {
    /// When the lookup of each absent name began, by directory and name.
    names: HashMap<(Ino, Bytes), Instant>,
    /// When a lock or a listing last ended. Lookups that began earlier do not count.
    voided: Option<Instant>,
}

impl CacheAccess<'_> {
    /// A lookup has found nothing.
    pub(in crate::calls) fn missed(&self, name: (Ino, Bytes), asked: Instant) {
        let Some(mut table) = self.table() else { return };
        if table.absent.names.len() >= NAMES_MAX {
            table.absent.names.clear();
        }
        table.absent.names.insert(name, asked);
    }

    /// Whether a name was absent, and its directory was not seen to change since.
    pub(in crate::calls) fn is_absent(&self, name: &(Ino, Bytes)) -> bool {
        let Some(table) = self.table() else { return false };
        // A record without a time is new, and a forgotten one may have known of a change.
        let changed = table.files.get(&name.0).and_then(|directory| directory.changed);
        table.absent.names.get(name).zip(changed).is_some_and(|(&asked, changed)| {
            asked > changed && Some(asked) > table.absent.voided && !self.left(asked).is_zero()
        })
    }

    /// Every absent name is looked up again.
    pub(crate) fn void_absent(&self) {
        self.table().into_iter().for_each(|mut table| advance(&mut table.absent.voided, self.now));
    }
}
