//! A map for tools that moves to disk when it becomes large.

use std::collections::BTreeMap;
use std::fs::File;
use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use bftfs_store::system::runs::{add_run, cause};
use bftfs_store::system::{reopen, temporary};
use fjall::compaction::Leveled;
use fjall::config::PartitioningPolicy;
use fjall::{Database, Keyspace, KeyspaceCreateOptions, Slice};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tracing::warn;

/// Bytes of entries that stay in memory. Unit tests must reach it.
const RECENT_BYTES_MAX: usize = if cfg!(test) { 128 << 10 } else { 16 << 20 };
/// The same after the disk has failed, for a map with a home. It shares a machine with a replica.
const UNSPILLED_BYTES_MAX: usize = 1 << 30;
/// And for a [bounded](Scratch::bounded) one. A command has several.
const BOUNDED_BYTES_MAX: usize = if cfg!(test) { 256 << 10 } else { 128 << 20 };
/// About what an entry takes in memory besides its key and value.
const ENTRY_BYTES: usize = 80;
const CACHE_BYTES: u64 = 16 << 20;
const OPEN_FILES_MAX: usize = 128;
/// New tables that are merged together. Each merge rewrites much of the older ones.
const MERGED_MIN: u8 = 12;

/// A map cannot be read or written. That says nothing about what the tool works on.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct ScratchError(String);

impl From<ScratchError> for io::Error {
    fn from(error: ScratchError) -> Self {
        Self::other(error)
    }
}

/// A map from keys of 1 to 65,535 bytes to values.
pub(crate) struct Scratch<V> {
    recent: BTreeMap<Slice, Slice>,
    recent_bytes: usize,
    /// Above this, a disk that takes no entries is an error.
    unspilled_max: usize,
    disk: Option<(Keyspace, Database)>,
    /// Its directory, if it outlasts the process.
    home: Option<PathBuf>,
    /// Otherwise this one, with a lock that shows that it is in use.
    temporary: Option<(TempDir, File)>,
    values: PhantomData<V>,
}

impl<V: Serialize + DeserializeOwned + 'static> Scratch<V> {
    pub(crate) fn new() -> Self {
        let (recent, values) = (BTreeMap::new(), PhantomData);
        let (disk, home, temporary) = (None, None, None);
        Self { recent, recent_bytes: 0, unspilled_max: usize::MAX, disk, home, temporary, values }
    }

    /// A map that fails instead of taking much memory.
    pub(crate) fn bounded() -> Self {
        Self { unspilled_max: BOUNDED_BYTES_MAX, ..Self::new() }
    }

    /// A map that stays in a directory. It has the entries up to the last [`Self::spill`].
    pub(crate) fn at(home: &Path) -> Result<Self, ScratchError> {
        let mut map =
            Self { home: Some(home.to_owned()), unspilled_max: UNSPILLED_BYTES_MAX, ..Self::new() };
        if home.exists() {
            let opened = reopen::guarded(home, || open(home).map_err(io::Error::other));
            map.disk = Some(opened.map_err(|error| map.failed(error))?);
        }
        Ok(map)
    }

    fn failed(&self, error: impl fmt::Display) -> ScratchError {
        match &self.home {
            Some(home) => {
                ScratchError(format!("cannot use the index in {}: {error}", home.display()))
            }
            None => ScratchError(temporary::advice(&error)),
        }
    }

    fn decode(&self, bytes: &[u8]) -> Result<V, ScratchError> {
        postcard::from_bytes(bytes).map_err(|_| self.failed("an entry is damaged"))
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<V>, ScratchError> {
        let found = match (self.recent.get(key), &self.disk) {
            (None, Some((keys, _))) => keys.get(key).map_err(|error| self.failed(error))?,
            (recent, _) => recent.cloned(),
        };
        found.map(|bytes| self.decode(&bytes)).transpose()
    }

    /// If the disk takes no entries, they stay in memory: `prune` is the cure for a full disk, and
    /// `export` the last resort.
    pub(crate) fn set(&mut self, key: &[u8], value: &V) -> Result<(), ScratchError> {
        let had_room = self.recent_bytes <= RECENT_BYTES_MAX;
        let value = postcard::to_vec(value).expect("values serialise into memory");
        let bytes = ENTRY_BYTES + key.len() + value.len();
        if self.recent.insert(key.into(), value.into()).is_none() {
            self.recent_bytes += bytes;
        }
        if had_room
            && self.recent_bytes > RECENT_BYTES_MAX
            && let Err(why) = self.spill()
        {
            warn!("using more memory: {why}");
        }
        if self.recent_bytes > self.unspilled_max { self.spill() } else { Ok(()) }
    }

    /// Moves the entries in memory to disk, all or none.
    pub(crate) fn spill(&mut self) -> Result<(), ScratchError> {
        self.ingest().map_err(|error| self.failed(cause(error)))
    }

    /// Merges all that is on disk, which makes lookups faster.
    pub(crate) fn merge(&self) -> Result<(), ScratchError> {
        let merged = self.disk.iter().try_for_each(|(keys, _)| keys.major_compact());
        merged.map_err(|error| self.failed(error))
    }

    fn ingest(&mut self) -> fjall::Result<()> {
        if self.recent.is_empty() {
            return Ok(());
        }
        let (keys, database) = match (&mut self.disk, &self.home) {
            (Some(disk), _) => disk,
            (none, Some(home)) => none.insert(open(home)?),
            (none, None) => {
                none.insert(open(self.temporary.insert(temporary::directory()?).0.path())?)
            }
        };
        let entries = self.recent.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
        add_run(database, keys, entries)?;
        (self.recent, self.recent_bytes) = (BTreeMap::new(), 0);
        Ok(())
    }

    /// The values in the order of their keys. They end after an error.
    pub(crate) fn into_values(mut self) -> Result<Values<V>, ScratchError> {
        if self.disk.is_some() {
            self.spill()?;
        }
        let mut stored = self.disk.as_ref().map(|(keys, _)| keys.iter());
        Ok(Box::new(std::iter::from_fn(move || {
            let next = match &mut stored {
                Some(stored) => stored.next()?.value().map_err(|error| self.failed(error)),
                None => Ok(self.recent.pop_first()?.1),
            };
            Some(next.inspect_err(|_| stored = None).and_then(|bytes| self.decode(&bytes)))
        })))
    }
}

pub(crate) type Values<V> = Box<dyn Iterator<Item = Result<V, ScratchError>>>;

impl Scratch<()> {
    /// Returns whether the key is new.
    pub(crate) fn insert(&mut self, key: &[u8]) -> Result<bool, ScratchError> {
        match self.get(key)? {
            Some(()) => Ok(false),
            None => self.set(key, &()).map(|()| true),
        }
    }
}

impl<V> fmt::Debug for Scratch<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Scratch").field("home", &self.home).finish_non_exhaustive()
    }
}

fn open(dir: &Path) -> fjall::Result<(Keyspace, Database)> {
    let builder = Database::builder(dir).cache_size(CACHE_BYTES).worker_threads(1);
    let database = builder.max_cached_files(Some(OPEN_FILES_MAX)).open()?;
    // The whole filter of a large table does not fit into the cache.
    let options = || {
        KeyspaceCreateOptions::default()
            .compaction_strategy(Arc::new(Leveled::default().with_l0_threshold(MERGED_MIN)))
            .filter_block_partitioning_policy(PartitioningPolicy::new([false, true]))
            .index_block_partitioning_policy(PartitioningPolicy::all(true))
    };
    Ok((database.keyspace("map", options)?, database))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_map_that_spills_is_like_one_in_memory_and_leaves_nothing() {
        let (mut map, mut model) = (Scratch::new(), BTreeMap::new());
        let mut random = fastrand::Rng::with_seed(1);
        for value in 0..20_000_u32 {
            let key = random.u16(..8000).to_be_bytes();
            assert_eq!(map.get(&key).unwrap(), model.insert(key, value));
            map.set(&key, &value).unwrap();
            assert!(map.recent.len() <= RECENT_BYTES_MAX / ENTRY_BYTES);
        }
        let dir = map.temporary.as_ref().unwrap().0.path().to_owned();
        assert!(map.into_values().unwrap().map(Result::unwrap).eq(model.into_values()));
        assert!(!dir.exists());
    }

    #[test]
    fn a_map_whose_opening_ended_a_process_is_refused() {
        let root = TempDir::new().unwrap();
        let home = root.path().join("map");
        for round in 0..3 {
            let mut map = Scratch::at(&home).unwrap();
            assert_eq!(map.insert(b"a").unwrap(), round == 0);
            map.spill().unwrap();
        }
        File::create(home.join("opening")).unwrap();
        assert!(Scratch::<()>::at(&home).is_err());
    }

    #[test]
    fn a_map_needs_no_temporary_directory() {
        const NAME: &str = "scratch::tests::a_map_needs_no_temporary_directory";
        const NOWHERE: &str = "/dev/null/none";
        // Only another process can have another environment.
        if std::env::var_os("TMPDIR").is_none_or(|dir| dir != NOWHERE) {
            let mut child = std::process::Command::new(std::env::current_exe().unwrap());
            let said = child.arg(NAME).env("TMPDIR", NOWHERE).output().unwrap().stdout;
            return assert!(String::from_utf8(said).unwrap().contains(" 1 passed"));
        }
        let mut seen = Scratch::new();
        for n in 0..20_000_u32 {
            assert_eq!(seen.insert(&(n % 10_000).to_be_bytes()).unwrap(), n < 10_000);
        }
    }
}
