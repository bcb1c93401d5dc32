//! The index table in fjall. Each write is added as one sorted run.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::{fmt, fs, io, iter};

use bftfs_state::Digest;
use fjall::config::{CompressionPolicy, PartitioningPolicy};
use fjall::{CompressionType, Database, Keyspace, KeyspaceCreateOptions, Slice};
use tempfile::TempDir;

use super::runs::{add_run, cause};
use super::{reopen, temporary};
use crate::table::{Entries, IndexEntry, IndexTable, IndexTables};

const DIRECTORY: &str = "index";
/// The key of the stamp. It is below all digests.
const STAMP: [u8; 1] = [0];

/// With the directory of a temporary one, which is dropped last.
type OpenTable = (Keyspace, Database, Option<(TempDir, fs::File)>);

/// Nothing is created before the first write.
struct FjallTable {
    /// `None` for a temporary one.
    path: Option<PathBuf>,
    cache_bytes: u64,
    open: OnceLock<OpenTable>,
}

impl fmt::Debug for FjallTable {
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
    postcard::from_bytes(bytes).map_err(|_| io::Error::other("an entry of the index is damaged"))
}

#[derive(Debug)]
pub(super) struct Fjall;

impl IndexTables for Fjall {
    fn open(&self, store: &Path, cache_bytes: u64) -> io::Result<Option<Arc<dyn IndexTable>>> {
        let path = store.join(DIRECTORY);
        if !path.try_exists()? {
            return Ok(None);
        }
        let table = FjallTable { path: Some(path.clone()), cache_bytes, open: OnceLock::new() };
        reopen::guarded(&path, || table.stamp())?;
        Ok(Some(Arc::new(table)))
    }

    fn anew(&self, store: Option<&Path>, cache_bytes: u64) -> io::Result<Arc<dyn IndexTable>> {
        let path = store.map(|store| store.join(DIRECTORY));
        match path.as_ref().map(fs::remove_dir_all) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(Arc::new(FjallTable { path, cache_bytes, open: OnceLock::new() })),
        }
    }
}

impl FjallTable {
    fn opened(&self) -> io::Result<&OpenTable> {
        if let Some(open) = self.open.get() {
            return Ok(open);
        }
        let temporary = self.path.is_none().then(temporary::directory).transpose()?;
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
}

impl IndexTable for FjallTable {
    fn get(&self, digest: &Digest) -> io::Result<IndexEntry> {
        let found = self.open.get().map_or(Ok(None), |(blocks, ..)| blocks.get(digest.0));
        found.map_err(failed)?.map_or_else(|| Ok(IndexEntry::default()), |bytes| decode(&bytes))
    }

    fn scan(&self) -> Entries {
        let all = self.open.get().map(|(blocks, ..)| blocks.range(Digest::ZERO.0..));
        Box::new(all.into_iter().flatten().map(|pair| {
            let (key, value) = pair.into_inner().map_err(failed)?;
            Ok((Digest((*key).try_into().map_err(io::Error::other)?), decode(&value)?))
        }))
    }

    fn stamp(&self) -> io::Result<Vec<u8>> {
        Ok(self.opened()?.0.get(STAMP).map_err(failed)?.map(|it| it.to_vec()).unwrap_or_default())
    }

    fn write(&self, entries: &[(Digest, IndexEntry)], stamp: &[u8]) -> io::Result<()> {
        let entries = entries.iter().map(|(digest, entry)| (Slice::new(&digest.0), encode(entry)));
        let run = iter::once((Slice::new(&STAMP), Some(Slice::new(stamp)))).chain(entries);
        match self.opened().and_then(|(blocks, db, _)| add_run(db, blocks, run).map_err(failed)) {
            Err(error) if self.path.is_none() => Err(io::Error::other(temporary::advice(&error))),
            written => written,
        }
    }

    fn condemn(&self) -> io::Result<()> {
        self.path.as_deref().map_or(Ok(()), reopen::forbid)
    }
}
