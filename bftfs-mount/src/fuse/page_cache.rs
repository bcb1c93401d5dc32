//! Which open files use the kernel's page cache.
//!
//! Before Linux 6.6 only such a file can be mapped with `MAP_SHARED`. But its reads and writes are
//! not atomic, and a read may be stale if it races with another. So by default only the index of an
//! SQLite database in WAL mode does, which is mapped and never read.

use std::collections::HashMap;
use std::sync::Arc;

use bftfs_fs::Ino;
use fuser::{FopenFlags, InitFlags, KernelConfig, OpenFlags};
use parking_lot::Mutex;
use tracing::warn;

use super::convert;
use crate::calls::{OpenHow, Policy};

/// What a kernel without `FUSE_DIRECT_IO_ALLOW_MMAP` means for programs.
pub(crate) const NEEDS_PAGE_CACHE: &str =
    "mmap with MAP_SHARED needs -o page_cache, except for SQLite with WAL";

/// The end of the name of SQLite's index.
const INDEX: &[u8] = b"-shm";

/// See the module. Clones share everything.
#[derive(Clone, Debug, Default)]
pub(super) enum PageCache {
    #[default]
    Unused,
    /// For the files that the kernel knows by the name of an index, with how often it was told.
    ForIndexes(Arc<Mutex<HashMap<Ino, u64>>>),
    ForAll,
}

impl PageCache {
    /// Asks the kernel whether it can do without.
    pub(super) fn negotiate(config: &mut KernelConfig, policy: Policy) -> Self {
        let maps_all = config.add_capabilities(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP).is_ok();
        if policy.page_cache {
            Self::ForAll
        } else if maps_all {
            Self::Unused
        } else {
            warn!("with this kernel, {NEEDS_PAGE_CACHE}");
            Self::ForIndexes(Arc::default())
        }
    }

    /// Whether it matters which file has this name.
    pub(super) fn follows(&self, name: &[u8]) -> bool {
        matches!(self, Self::ForIndexes(_)) && name.ends_with(INDEX)
    }

    /// The kernel is told the file with such a name.
    pub(super) fn found(&self, ino: Ino) {
        if let Self::ForIndexes(indexes) = self {
            *indexes.lock().entry(ino).or_default() += 1;
        }
    }

    /// The kernel forgets so many answers about a file.
    pub(super) fn forget(&self, ino: Ino, answers: u64) {
        let Self::ForIndexes(indexes) = self else { return };
        let mut indexes = indexes.lock();
        let left = indexes.remove(&ino).unwrap_or(0).saturating_sub(answers);
        indexes.extend((left > 0).then_some((ino, left)));
    }

    /// How a file is opened that the kernel knows.
    pub(super) fn open(&self, ino: Ino, flags: OpenFlags) -> OpenHow {
        let is_index = matches!(self, Self::ForIndexes(all) if all.lock().contains_key(&ino));
        self.create(is_index, flags)
    }

    /// How a new file is opened.
    pub(super) fn create(&self, is_index: bool, flags: OpenFlags) -> OpenHow {
        let is_chosen = is_index || matches!(self, Self::ForAll);
        OpenHow {
            uses_pages: is_chosen && convert::may_use_pages(flags),
            ..convert::open_how(flags)
        }
    }
}

/// What the kernel is told about an open file.
pub(super) fn flags(how: OpenHow) -> FopenFlags {
    if how.uses_pages {
        FopenFlags::empty()
    } else {
        FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn by_default_only_an_index_uses_pages_while_the_kernel_knows_it() {
        let cache = PageCache::ForIndexes(Arc::default());
        let uses_pages = |ino| cache.open(Ino(ino), OpenFlags(2)).uses_pages;
        assert!(cache.follows(b"a.db-shm") && !cache.follows(b"a.db-wal"));
        assert!(!PageCache::Unused.follows(b"a.db-shm"));
        (0..3).for_each(|_| cache.found(Ino(7)));
        cache.forget(Ino(7), 2);
        assert_eq!([7, 8].map(uses_pages), [true, false]);
        cache.forget(Ino(7), 2);
        assert!(!uses_pages(7));
    }
}
