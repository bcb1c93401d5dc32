//! Which open files use the kernel's page cache.
//!
//! Before Linux 6.6 only such a file can be mapped with `MAP_SHARED`. But its reads and writes are
//! not atomic, and a read may be stale if it races with another. So by default only the index of an
//! SQLite database in WAL mode does, which is mapped and never read. Files of snapshots never
//! change, and follow `snapshots.rs`.

use fuser::{FopenFlags, InitFlags, KernelConfig, OpenFlags};
use tracing::warn;

use super::convert;
use crate::calls::{OpenHow, Policy};

/// What a kernel without `FUSE_DIRECT_IO_ALLOW_MMAP` means for programs.
pub(crate) const NEEDS_PAGE_CACHE: &str =
    "mmap with MAP_SHARED needs -o page_cache, except for SQLite with WAL";

/// See the module.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum PageCache {
    #[default]
    Unused,
    ForIndexes,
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
            Self::ForIndexes
        }
    }

    /// How a file is opened.
    pub(super) fn open(self, is_index: bool, flags: OpenFlags) -> OpenHow {
        let is_chosen = matches!((self, is_index), (Self::ForAll, _) | (Self::ForIndexes, true));
        OpenHow {
            uses_pages: is_chosen && convert::may_use_pages(flags),
            ..convert::open_how(flags)
        }
    }
}

/// What the kernel is told about an open file.
pub(super) fn flags(how: OpenHow) -> FopenFlags {
    let mut flags = FopenFlags::empty();
    flags.set(FopenFlags::FOPEN_KEEP_CACHE, how.keeps_pages);
    flags.set(
        FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES,
        !how.uses_pages,
    );
    flags
}

#[cfg(test)]
mod tests {
    use bftfs_fs::Ino;

    use super::*;
    use crate::fuse::indexes::{Indexes, is_index};

    #[test]
    fn by_default_only_an_index_uses_pages_while_the_kernel_knows_it() {
        let indexes = Indexes::default();
        let uses_pages =
            |ino| PageCache::ForIndexes.open(indexes.contains(Ino(ino)), OpenFlags(2)).uses_pages;
        assert!(is_index(b"a.db-shm") && !is_index(b"a.db-wal"));
        assert!(!PageCache::Unused.open(true, OpenFlags(2)).uses_pages);
        (0..3).for_each(|_| indexes.found(Ino(7)));
        indexes.forget(Ino(7), 2);
        assert_eq!([7, 8].map(uses_pages), [true, false]);
        indexes.forget(Ino(7), 2);
        assert!(!uses_pages(7));
    }
}
