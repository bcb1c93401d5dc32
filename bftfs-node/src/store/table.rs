//! The index on disk, in fjall. It is derived from packs and pages, and discarded if in doubt.
//!
//! Changes collect in memory, where most of them cancel out. They are added as one sorted run.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{fmt, fs, io, iter};

use bftfs_state::Digest;
use fjall::config::{CompressionPolicy, PartitioningPolicy};
use fjall::{CompressionType, Database, Keyspace, KeyspaceCreateOptions, Slice};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::runs::{add_run, cause};
use crate::{reopen, scratch};

pub(super) const DIRECTORY: &str = "index";
/// The key of the stamp. It is below all digests.
const STAMP: [u8; 1] = [0];

/// What is known of a block. The default is an absent entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct IndexEntry {
    /// 0 if it is in none.
    pub(super) pack: u32,
    pub(super) at: u64,
    pub(super) len: u32,
    /// References from the newest checkpoint.
    pub(super) references: u64,
    /// The last [round](super::index::Index::round) in which only the previous checkpoint had it.
    pub(super) retired_in: u64,
    /// All blocks below this page were here after so many [removals].
    ///
    /// [removals]: super::index::Index::removals
    pub(super) complete_at: u64,
}

/// With the directory of a temporary one, which is dropped last.
type OpenTable = (Keyspace, Database, Option<(TempDir, fs::File)>);

/// See the module. Nothing is created before the first write.
pub(super) struct IndexTable {
    /// `None` for a temporary one.
    path: Option<PathBuf>,
    cache_bytes: u64,
    open: OnceLock<OpenTable>,
}

impl fmt::Debug for IndexTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("IndexTable").field(&self.path).finish()
    }
}

fn failed(error: fjall::Error) -> io::Error {
    let why = cause(error);
    io::Error::new(why.kind(), format!("the index of blocks fails: {why}"))
}

/// `None` for an absent entry.
fn encode(entry: &IndexEntry) -> Option<Slice> {
    let is_present = *entry != IndexEntry::default();
    is_present.then(|| Slice::new(postcard::to_slice(entry, &mut [0; 64]).expect("it fits")))
}

fn decode(bytes: &[u8]) -> io::Result<IndexEntry> {
    postcard::from_bytes(bytes).map_err(io::Error::other)
}

impl IndexTable {
    /// An empty one in a temporary directory, for a store that must not be changed.
    pub(super) fn temporary(cache_bytes: u64) -> Self {
        Self { path: None, cache_bytes, open: OnceLock::new() }
    }

    pub(super) fn is_temporary(&self) -> bool {
        self.path.is_none()
    }

    /// An empty one in place of that of `store`.
    pub(super) fn anew(store: &Path, cache_bytes: u64) -> io::Result<Self> {
        discard(store)?;
        Ok(Self { path: Some(store.join(DIRECTORY)), ..Self::temporary(cache_bytes) })
    }

    /// Opens that of `store`, if it has one, and returns it with its stamp.
    pub(super) fn open(store: &Path, cache_bytes: u64) -> io::Result<Option<(Self, Vec<u8>)>> {
        let path = store.join(DIRECTORY);
        if !path.try_exists()? {
            return Ok(None);
        }
        let table = Self { path: Some(path.clone()), ..Self::temporary(cache_bytes) };
        let stamp = reopen::guarded(&path, || table.opened()?.0.get(STAMP).map_err(failed))?;
        Ok(Some((table, stamp.map(|stamp| stamp.to_vec()).unwrap_or_default())))
    }

    fn opened(&self) -> io::Result<&OpenTable> {
        if let Some(open) = self.open.get() {
            return Ok(open);
        }
        let temporary = self.is_temporary().then(scratch::temporary).transpose()?;
        let path = temporary.as_ref().map(|(dir, _)| dir.path()).or(self.path.as_deref());
        let builder = Database::builder(path.expect("there is one of them"));
        let database = builder.cache_size(self.cache_bytes).worker_threads(1).open();
        let database = database.map_err(failed)?;
        let options = || {
            KeyspaceCreateOptions::default()
                .data_block_compression_policy(CompressionPolicy::all(CompressionType::None))
                .filter_block_partitioning_policy(PartitioningPolicy::all(true))
                .index_block_partitioning_policy(PartitioningPolicy::all(true))
        };
        let blocks = database.keyspace("blocks", options).map_err(failed)?;
        Ok(self.open.get_or_init(|| (blocks, database, temporary)))
    }

    pub(super) fn get(&self, digest: &Digest) -> io::Result<IndexEntry> {
        let found = self.open.get().map_or(Ok(None), |(blocks, ..)| blocks.get(digest.0));
        found.map_err(failed)?.map_or_else(|| Ok(IndexEntry::default()), |bytes| decode(&bytes))
    }

    /// All entries as they are now.
    pub(super) fn scan(&self) -> impl Iterator<Item = io::Result<(Digest, IndexEntry)>> + use<> {
        let all = self.open.get().map(|(blocks, ..)| blocks.range(Digest::ZERO.0..));
        all.into_iter().flatten().map(|pair| {
            let (key, value) = pair.into_inner().map_err(failed)?;
            Ok((Digest((*key).try_into().map_err(io::Error::other)?), decode(&value)?))
        })
    }

    /// Writes these entries and the stamp, all or nothing. Only one thread at a time may.
    pub(super) fn write(
        &self,
        mut entries: Vec<(Digest, IndexEntry)>,
        stamp: &[u8],
    ) -> io::Result<()> {
        let (blocks, database, _) = self.opened()?;
        entries.sort_unstable_by_key(|(digest, _)| digest.0);
        let entries = entries.iter().map(|(digest, entry)| (Slice::new(&digest.0), encode(entry)));
        let stamp = (Slice::new(&STAMP), Some(Slice::new(stamp)));
        add_run(database, blocks, iter::once(stamp).chain(entries)).map_err(failed)
    }

    /// Has the next start rebuild it.
    pub(super) fn condemn(&self) -> io::Result<()> {
        self.path.as_deref().map_or(Ok(()), reopen::forbid)
    }
}

/// Removes the index of a store that is not open.
pub(crate) fn discard(store: &Path) -> io::Result<()> {
    match fs::remove_dir_all(store.join(DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
