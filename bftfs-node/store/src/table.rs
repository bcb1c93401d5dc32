//! The second way out of this package: the table that has the index on disk. It is derived from
//! packs and pages, and discarded if in doubt.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, io};

use bftfs_state::Digest;
use serde::{Deserialize, Serialize};

/// What is known of a block. The default is an absent entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexEntry {
    /// The pack with the current copy; 0 if there is none.
    pub(crate) pack: u32,
    pub(crate) at: u64,
    pub(crate) len: u32,
    /// References from the newest checkpoint.
    pub references: u64,
    /// The last round in which only the previous checkpoint had the block.
    pub(crate) retired_in: u64,
    /// For a page: all blocks below it were in the store after so many removals.
    pub(crate) complete_at: u64,
}

/// The entries as they were at one moment.
pub type Entries = Box<dyn Iterator<Item = io::Result<(Digest, IndexEntry)>> + Send>;

/// A map from digests to entries, with a *stamp* that says which state of the store it describes.
pub trait IndexTable: fmt::Debug + Send + Sync {
    /// Looks a block up.
    fn get(&self, digest: &Digest) -> io::Result<IndexEntry>;
    /// All entries.
    fn scan(&self) -> Entries;
    /// The last stamp that was written, or nothing.
    fn stamp(&self) -> io::Result<Vec<u8>>;
    /// Writes these entries, which are sorted, and the stamp: durably, and all or nothing.
    fn write(&self, entries: &[(Digest, IndexEntry)], stamp: &[u8]) -> io::Result<()>;
    /// Makes the next [`IndexTables::open`] fail.
    fn condemn(&self) -> io::Result<()>;
}

/// Opens tables, each with a cache of so many bytes.
pub trait IndexTables: fmt::Debug + Send + Sync {
    /// The table of a store, if it has one.
    fn open(&self, store: &Path, cache_bytes: u64) -> io::Result<Option<Arc<dyn IndexTable>>>;
    /// Removes the table of a store, and returns an empty one that its first write creates. Without
    /// a store, the table is temporary.
    fn anew(&self, store: Option<&Path>, cache_bytes: u64) -> io::Result<Arc<dyn IndexTable>>;
}
