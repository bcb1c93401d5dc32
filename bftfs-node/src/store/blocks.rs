//! Reading, storing and repairing blocks by digest, from any thread.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bftfs_state::{Block, Digest, Source};
use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use serde::Serialize;
use tokio::sync::mpsc::UnboundedSender;
use tracing::{error, warn};

use super::append::Appender;
use super::index::{Index, Location};
use super::pack;
use super::scrub::{Scrub, ScrubReport};
use crate::disk::{DataOptions, Disk, Seal};

/// Maximum number of blocks in one background write.
const EARLY_MAX: usize = 256;
/// Memory that a cached block takes in addition to its bytes.
const CACHED_OVERHEAD: u64 = 128;
/// New blocks are cached while at most this many wait for a checkpoint. More are a bulk write,
/// which is not worth a copy and would displace the blocks that are in use.
pub(super) const CACHED_PINS_MAX: usize = 512;

/// The state that a store's threads share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) disk: Disk,
    pub(super) seal: Seal,
    pub(super) options: DataOptions,
    index: Mutex<Index>,
    /// Locked before the index, never after it.
    appender: Mutex<Appender>,
    /// Signals that a block is queued for a background write, or that the store is closing.
    work: Condvar,
    /// Each block has memory of its own: a slice would keep more alive than it weighs.
    cache: Cache<Digest, Bytes, Weight>,
    read_bytes: AtomicU64,
    pub(super) scrub: Scrub,
    damaged: UnboundedSender<Digest>,
}

#[derive(Clone, Debug)]
struct Weight;

impl Weighter<Digest, Bytes> for Weight {
    fn weight(&self, _: &Digest, bytes: &Bytes) -> u64 {
        bytes.len() as u64 + CACHED_OVERHEAD
    }
}

impl Shared {
    pub(super) fn new(
        disk: Disk,
        seal: Seal,
        options: DataOptions,
        index: Index,
        appender: Appender,
        damaged: UnboundedSender<Digest>,
    ) -> Self {
        // The number of blocks of 32 KiB, the size of a chunk of a file.
        let items = usize::try_from(options.cache_bytes >> 15).unwrap_or(0).max(16);
        Self {
            disk,
            seal,
            options,
            index: Mutex::new(index),
            appender: Mutex::new(appender),
            work: Condvar::new(),
            cache: Cache::with_weighter(items, options.cache_bytes, Weight),
            read_bytes: AtomicU64::new(0),
            scrub: Scrub::default(),
            damaged,
        }
    }

    pub(super) fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock()
    }

    pub(super) fn appender(&self) -> MutexGuard<'_, Appender> {
        self.appender.lock()
    }

    /// Reads and verifies a block; `None` if no checkpoint needs it.
    ///
    /// # Errors
    /// With [`io::ErrorKind::InvalidData`] if the block should be there but is lost or damaged. Its
    /// repair is then requested.
    pub(super) fn read(&self, digest: &Digest) -> io::Result<Option<Bytes>> {
        self.read_with(digest, |_| {})
    }

    /// Like [`Self::read`], and shows the block to `loaded` if it came from a pack.
    fn read_with(&self, digest: &Digest, loaded: impl Fn(&Bytes)) -> io::Result<Option<Bytes>> {
        loop {
            let place = self.index().find(digest);
            let (file, pack, at, len) = match place {
                None => return Ok(None),
                // It may be a slice of a frame, which an answer that is kept must not hold on to.
                Some(Location::Pending(bytes)) => return Ok(Some(Bytes::copy_from_slice(&bytes))),
                Some(Location::In(file, pack, at, len)) => (file, pack, at, len),
                Some(Location::Lost) => {
                    let error = format!("block {digest} is lost");
                    self.mark_damaged(*digest, &error);
                    return Err(io::Error::new(io::ErrorKind::InvalidData, error));
                }
            };
            self.read_bytes.fetch_add(len.into(), Ordering::Relaxed);
            match pack::read_block(&file, at, len, digest).map(Bytes::from).inspect(&loaded) {
                Ok(bytes) => return Ok(Some(bytes)),
                // It was moved or repaired in the meantime.
                Err(_) if !self.index().is_at(digest, pack, at) => {}
                Err(error) => {
                    self.mark_damaged(*digest, &error.to_string());
                    return Err(error);
                }
            }
        }
    }

    /// Requests the repair of a damaged block, unless that has already been done.
    pub(super) fn mark_damaged(&self, digest: Digest, what: &str) {
        if self.index().mark_damaged(digest) && !self.options.quiet {
            warn!("{what}; it will be fetched from another replica");
            // Without a receiver, the next start finds the damage again.
            let _ = self.damaged.send(digest);
        }
    }

    /// Writes an intact block with a damaged header again. If the pack lost its list, the block
    /// could not be found.
    pub(super) fn write_again(&self, digest: Digest, bytes: Vec<u8>) {
        let mut index = self.index();
        if index.mark_damaged(digest) {
            index.enqueue(digest, bytes.into());
            drop(index);
            self.work.notify_one();
        }
    }

    /// Writes blocks in the background, so that a checkpoint finds most of them written.
    pub(super) fn write_early(&self) {
        loop {
            let mut index = self.index();
            while index.queued() == 0 && !index.closing {
                self.work.wait(&mut index);
            }
            if index.closing {
                return;
            }
            drop(index);
            if let Err(error) = self.write_queued(EARLY_MAX) {
                // The next checkpoint reports the error and stops the replica. Until then the
                // blocks are in memory.
                error!("blocks cannot be written: {error}");
                self.index().failure = Some(error.to_string());
                return;
            }
        }
    }

    /// Writes up to `most` queued blocks.
    pub(super) fn write_queued(&self, most: usize) -> io::Result<()> {
        let mut appender = self.appender();
        for _ in 0..most {
            let Some((digest, bytes)) = self.index().next_queued() else { break };
            appender.append(self, &digest, bytes)?;
        }
        appender.flush(self)
    }

    pub(super) fn close(&self) {
        self.index().closing = true;
        self.work.notify_all();
        self.scrub.close();
    }

    pub(super) fn contents(&self) -> StoreContents {
        let index = self.index();
        let (bytes, live_bytes) = index.bytes();
        StoreContents {
            packs: index.packs.len(),
            bytes,
            live_bytes,
            dead_bytes: bytes - live_bytes,
            damaged: index.damaged(),
            repaired: index.repaired,
            moved_bytes: index.moved,
        }
    }
}

/// Statistics of a store.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct StoreContents {
    /// Number of packs.
    pub packs: usize,
    /// Their total size.
    pub bytes: u64,
    /// Size of the blocks that a checkpoint needs.
    pub live_bytes: u64,
    /// Size of everything else.
    pub dead_bytes: u64,
    /// Blocks that are known to be damaged or lost.
    pub damaged: usize,
    /// Blocks that were repaired since the start.
    pub repaired: u64,
    /// Bytes moved out of mostly dead packs since the start.
    pub moved_bytes: u64,
}

/// The store's part of the replica's status.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct StoreReport {
    /// Statistics of the store.
    #[serde(flatten)]
    pub contents: StoreContents,
    /// Progress of scrubbing.
    pub scrub: ScrubReport,
}

/// A handle for trees whose values are in the store. Cheap to clone.
#[derive(Clone, Debug)]
pub struct StoreBlocks(pub(super) Arc<Shared>);

impl StoreBlocks {
    /// Returns the statistics of the store and the progress of scrubbing.
    #[must_use]
    pub fn report(&self) -> StoreReport {
        StoreReport { contents: self.0.contents(), scrub: self.0.scrub.report() }
    }

    /// Bytes of blocks that were read from packs, except for scrubbing and cleaning.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.0.read_bytes.load(Ordering::Relaxed)
    }

    /// Starts a new pass of scrubbing, at the configured rate, or at full speed if that is 0.
    pub fn scrub(&self) {
        self.0.scrub.request();
    }
}

impl Source for StoreBlocks {
    fn get(&self, digest: &Digest) -> Option<Bytes> {
        if let Some(bytes) = self.0.cache.get(digest) {
            return Some(bytes);
        }
        // An unknown block may belong to a state that is still being fetched. Reading reports lost
        // ones.
        self.0.read_with(digest, |bytes| self.0.cache.insert(*digest, bytes.clone())).ok()?
    }

    /// Also replaces a damaged or lost copy. The bytes may be a slice of a large buffer: they are
    /// held only until they are written.
    fn keep(&self, block: &Block) {
        let mut index = self.0.index();
        index.pin(block.digest);
        // Execution may be waiting for a repaired block, and the disk may damage it again.
        let cache = index.pinned() <= CACHED_PINS_MAX || index.is_damaged(&block.digest);
        let write = !index.is_placed(&block.digest);
        if write {
            index.enqueue(block.digest, block.bytes.clone());
        }
        drop(index);
        if write {
            self.0.work.notify_one();
        }
        if cache && !self.0.cache.contains_key(&block.digest) {
            self.0.cache.insert(block.digest, Bytes::copy_from_slice(&block.bytes));
        }
    }

    fn keep_slice(&self, block: &Block) -> bool {
        self.keep(block);
        true
    }

    fn has(&self, digest: &Digest) -> bool {
        self.0.index().is_here(digest)
    }
}

/// Reads blocks of stored checkpoints for other replicas.
#[derive(Clone, Debug)]
pub struct Reader(pub(super) Arc<Shared>);

impl Reader {
    /// Returns the verified block with this digest if it belongs to one of the last two checkpoints
    /// or was stored for a coming one.
    ///
    /// # Errors
    /// With [`io::ErrorKind::InvalidData`] if the block is damaged or lost.
    pub fn get(&self, digest: &Digest) -> io::Result<Option<Bytes>> {
        self.0.read(digest)
    }
}
