//! Looking up and reading blocks by digest, from any thread.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use bftfs_proto::contents::PIECE_BYTES;
use bftfs_state::{Digest, OpenError};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use tokio::sync::mpsc::UnboundedSender;
use tracing::warn;

use super::passes::Passes;
use super::purge::PurgeReport;
use crate::bucket::is_refused;
use crate::cold::objects::ColdStore;
use crate::cold::reads::IfCold;
use crate::cold::report::ColdEncryption;
use crate::disk::{Disk, Seal};
use crate::index::packs::{PackHome, Tier};
use crate::index::rules::Index;
use crate::layout::pack::{self, BlockPlace};
use crate::options::DataOptions;
use crate::runtime::{Alarm, Runtime};
use crate::site::Site;
use crate::table::{IndexEntry, IndexTable};

/// While more blocks than this await repair, further ones are not logged.
const LOGGED_MAX: usize = 100;
/// Memory that a cached block takes in addition to its bytes.
const CACHED_OVERHEAD: u64 = 128;

/// Each block has memory of its own: a slice would keep more alive than it weighs.
pub(crate) type BlockCache = Cache<Digest, Bytes, Weight>;

#[derive(Clone, Debug)]
pub(crate) struct Weight;

impl Weighter<Digest, Bytes> for Weight {
    fn weight(&self, _: &Digest, bytes: &Bytes) -> u64 {
        bytes.len() as u64 + CACHED_OVERHEAD
    }
}

fn new_cache(bytes: u64) -> BlockCache {
    // The number of blocks of 32 KiB, the size of a chunk of a file.
    Cache::with_weighter(usize::try_from(bytes >> 15).unwrap_or(0).max(16), bytes, Weight)
}

/// Why a process cannot go on with its store.
#[derive(Debug)]
pub enum Fatal {
    /// A tree cannot load a page.
    Page(OpenError),
    /// The index table fails.
    Index {
        /// Its error.
        why: String,
        /// Whether the next start rebuilds it.
        is_discarded: bool,
    },
}

/// The map from digests to blocks: the index, its table, and the places of packs.
#[derive(Debug)]
pub(crate) struct BlockMap {
    pub(crate) disk: Disk,
    pub(crate) seal: Seal,
    pub(crate) options: DataOptions,
    pub(crate) runtime: Arc<dyn Runtime>,
    pub(crate) cold: Option<Arc<ColdStore>>,
    /// Rings when a block is queued for writing.
    pub(crate) queued: Arc<Alarm>,
    /// Bytes moved out of mostly dead packs.
    pub(crate) moved_bytes: AtomicU64,
    pub(crate) purge: Mutex<PurgeReport>,
    pub(crate) purge_requested: Arc<Alarm>,
    pub(super) read_bytes: AtomicU64,
    pub(super) cache: BlockCache,
    /// Ends the process of a running replica. Tools have none.
    pub(super) on_fatal: OnceLock<fn(&Fatal) -> !>,
    /// While a single replica replays its journal, cold reads block.
    pub(super) is_replaying: AtomicBool,
    index: Mutex<Index>,
    /// `None` once the store is closed: handles may outlive it, and a table locks its directory.
    table: Mutex<Option<Arc<dyn IndexTable>>>,
    /// The number of the checkpoint in the newest superblock.
    stored_seq: Mutex<Option<u64>>,
    passes: [Passes; 2],
    repairs: UnboundedSender<Digest>,
    /// The first error of a task.
    failure: OnceLock<String>,
}

impl BlockMap {
    pub(crate) fn new(
        site: &Site,
        seal: Seal,
        options: DataOptions,
        index: Index,
        table: Arc<dyn IndexTable>,
        repairs: UnboundedSender<Digest>,
        cold: Option<Arc<ColdStore>>,
    ) -> Self {
        Self {
            disk: site.disk.with(options.durability),
            seal,
            options,
            runtime: site.runtime.clone(),
            cold,
            queued: Arc::default(),
            moved_bytes: AtomicU64::new(0),
            purge: Mutex::default(),
            purge_requested: Arc::default(),
            read_bytes: AtomicU64::new(0),
            cache: new_cache(options.cache_bytes),
            on_fatal: OnceLock::new(),
            is_replaying: AtomicBool::new(false),
            index: Mutex::new(index),
            table: Mutex::new(Some(table)),
            stored_seq: Mutex::default(),
            passes: Default::default(),
            repairs,
            failure: OnceLock::new(),
        }
    }

    pub(crate) fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock()
    }

    /// Locked before the index, never after it.
    pub(crate) fn stored_seq(&self) -> MutexGuard<'_, Option<u64>> {
        self.stored_seq.lock()
    }

    pub(crate) fn cold(&self) -> &ColdStore {
        self.cold.as_deref().expect("a store with cold packs has their bucket")
    }

    pub(crate) fn passes(&self, tier: Tier) -> &Passes {
        &self.passes[tier as usize]
    }

    pub(super) fn request_scrub(&self) {
        self.passes.iter().for_each(Passes::request);
    }

    /// Whether blocks must wait until packs have gone cold.
    pub(crate) fn is_full(&self) -> bool {
        self.options.cold && !self.disk.has_free(self.options.free_bytes_min())
    }

    /// How many queued jobs are done between two looks at the disk.
    pub(crate) fn jobs_per_write(&self) -> usize {
        usize::try_from(self.options.write_bytes()).map_or(1, |it| it.div_ceil(PIECE_BYTES))
    }

    /// The size of the local packs that will go cold.
    pub(crate) fn waiting_bytes(&self) -> u64 {
        let index = self.index();
        index.going_cold().filter(|_| self.options.cold).map(|(_, pack)| pack.sizes.len).sum()
    }

    pub(crate) fn encryption(&self) -> ColdEncryption {
        self.cold.as_ref().map(|cold| cold.encryption()).unwrap_or_default()
    }

    pub(super) fn with_table<T>(
        &self,
        act: impl FnOnce(&dyn IndexTable) -> io::Result<T>,
    ) -> io::Result<T> {
        let table = self.table.lock().clone();
        let table = table.ok_or_else(|| io::Error::other("the store is closed"))?;
        act(&*table).inspect_err(|error| {
            use io::ErrorKind::{QuotaExceeded, StorageFull};
            if !matches!(error.kind(), StorageFull | QuotaExceeded) {
                let is_discarded = table.condemn().is_ok();
                if let Some(end) = self.on_fatal.get() {
                    end(&Fatal::Index { why: error.to_string(), is_discarded });
                }
            }
        })
    }

    pub(crate) fn entry(&self, digest: &Digest) -> io::Result<IndexEntry> {
        let changed = self.index().changed.get(digest);
        changed.map_or_else(|| self.with_table(|table| table.get(digest)), Ok)
    }

    /// The entry of a block, if this copy is the current one.
    pub(crate) fn entry_at(&self, id: u32, block: &BlockPlace) -> io::Result<Option<IndexEntry>> {
        Ok(Some(self.entry(&block.digest)?).filter(|it| (it.pack, it.at) == (id, block.at)))
    }

    /// Whether this copy is the current one, of a block that is needed.
    pub(crate) fn is_in_use(&self, id: u32, block: &BlockPlace) -> io::Result<bool> {
        Ok(self.entry_at(id, block)?.is_some_and(|it| self.index().is_needed(&block.digest, &it)))
    }

    /// Reads and verifies a block; `None` if it is not here and no checkpoint needs it.
    ///
    /// # Errors
    /// With [`io::ErrorKind::InvalidData`] if the block should be there but is lost or damaged. Its
    /// repair is then requested.
    pub(crate) fn read(&self, digest: &Digest) -> io::Result<Option<Bytes>> {
        self.read_with(digest, IfCold::Wait, |_| {})
    }

    /// Like [`Self::read`], and shows the block to `loaded` if it came from a pack.
    pub(crate) fn read_with(
        &self,
        digest: &Digest,
        if_cold: IfCold,
        loaded: impl Fn(&Bytes),
    ) -> io::Result<Option<Bytes>> {
        loop {
            let queued = self.index().queue.get(digest).cloned();
            if let Some((bytes, _)) = queued {
                // It may be a slice of a frame, which an answer that is kept must not hold on to.
                return Ok(Some(Bytes::copy_from_slice(&bytes)));
            }
            let entry @ IndexEntry { pack: id, at, len, .. } = self.entry(digest)?;
            if entry == IndexEntry::default() {
                return Ok(None);
            }
            let block = BlockPlace { digest: *digest, at, len };
            let home = self.index().packs.get(id).map(|pack| pack.home.clone());
            let read = match home {
                Some(PackHome::Local(file)) => {
                    pack::read_block(&file, at, len, digest).map(Bytes::from)
                }
                Some(PackHome::Cold(name)) => {
                    let is_damaged = self.index().damaged.contains(digest);
                    self.cold().read(name, &block, if_cold, is_damaged).map(|(bytes, is_intact)| {
                        if is_intact {
                            self.index().damaged.mend(digest);
                        }
                        bytes
                    })
                }
                None => {
                    let lost = format!("block {digest} is lost");
                    Err(io::Error::new(io::ErrorKind::InvalidData, lost))
                }
            };
            match read.inspect(&loaded) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    // It may have been moved or repaired in the meantime.
                    let Some(entry) = self.entry_at(id, &block)? else { continue };
                    if !self.index().is_needed(digest, &entry) {
                        return Ok(None);
                    }
                    self.mark_unread(*digest, &error);
                    return Err(error);
                }
                read => return read.map(Some),
            }
        }
    }

    /// Requests the repair of a block that is damaged or refused, unless that is already done.
    pub(crate) fn mark_unread(&self, digest: Digest, error: &io::Error) {
        let (what, pack) = (error.to_string(), self.entry(&digest).map_or(0, |entry| entry.pack));
        let mut index = self.index();
        if !index.damaged.contains(&digest) {
            let is_cold = index.packs.of(Tier::Cold).contains_key(&pack);
            self.raise_doubt(if is_cold { Tier::Cold } else { Tier::Local });
        }
        let damaged = &mut index.damaged;
        if damaged.insert(digest, is_refused(error).then_some(&what)) && !self.options.read_only {
            if damaged.digests().len() <= LOGGED_MAX {
                let cure =
                    self.options.others.then_some("; it will be fetched from another replica");
                warn!("{what}{}", cure.unwrap_or_default());
            }
            self.request_repair(digest);
        }
    }

    pub(crate) fn mark_lost(&self, digest: Digest) {
        self.mark_unread(digest, &io::Error::other(format!("block {digest} is lost")));
    }

    pub(super) fn request_repair(&self, digest: Digest) {
        // Without a receiver, a later run finds the damage again.
        let _ = self.repairs.send(digest);
    }

    /// A task cannot go on. The writer of checkpoints reports that.
    pub(crate) fn fail(&self, error: &io::Error) {
        self.failure.get_or_init(|| error.to_string());
    }

    pub(crate) fn check_tasks(&self) -> io::Result<()> {
        self.failure.get().map_or(Ok(()), |failure| Err(io::Error::other(failure.clone())))
    }

    pub(crate) fn close_table(&self) {
        let table = self.table.lock().take();
        drop(table);
    }
}

/// Keeps the blocks of the present checkpoints until it is dropped, unless the disk runs short.
#[derive(Debug)]
pub(crate) struct ReadHold(Arc<BlockMap>);

impl ReadHold {
    pub(crate) fn new(map: &Arc<BlockMap>) -> Self {
        map.index().add_reader();
        Self(map.clone())
    }
}

impl Drop for ReadHold {
    fn drop(&mut self) {
        self.0.index().holds.remove_reader();
    }
}
