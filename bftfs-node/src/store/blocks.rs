//! The handles with which trees, other replicas and backups use a store, from any thread.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bftfs_proto::contents::PIECE_BYTES;
use bftfs_state::{Block, Digest, OpenError, Source};
use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use serde::Serialize;

use super::cold::{ColdReport, is_unavailable};
use super::index::Tier;
use super::queue::QueuedWrite;
use super::scrub::ScrubReport;
use super::shared::{IfCold, Shared};

/// Bytes that wait for the disk, above which no more blocks should be fetched.
const BACKLOG_BYTES: usize = 64 << 20;
/// Memory that a cached block takes in addition to its bytes.
const CACHED_OVERHEAD: u64 = 128;
/// New blocks are cached while at most this many wait for a checkpoint. More are a bulk write,
/// which is not worth a copy and would displace the blocks that are in use.
pub(super) const CACHED_PINS_MAX: usize = 512;

/// Each block has memory of its own: a slice would keep more alive than it weighs.
pub(super) type BlockCache = Cache<Digest, Bytes, Weight>;

#[derive(Clone, Debug)]
pub(super) struct Weight;

impl Weighter<Digest, Bytes> for Weight {
    fn weight(&self, _: &Digest, bytes: &Bytes) -> u64 {
        bytes.len() as u64 + CACHED_OVERHEAD
    }
}

pub(super) fn new_cache(bytes: u64) -> BlockCache {
    // The number of blocks of 32 KiB, the size of a chunk of a file.
    Cache::with_weighter(usize::try_from(bytes >> 15).unwrap_or(0).max(16), bytes, Weight)
}

/// Why a process cannot go on with its store.
#[derive(Debug)]
pub(crate) enum Fatal {
    /// A tree cannot load a page.
    Page(OpenError),
    /// The index fails. If it is discarded, the next start rebuilds it.
    Index { why: String, is_discarded: bool },
}

/// Statistics of a store.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct StoreContents {
    /// Number of packs, also cold ones.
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
#[derive(Clone, Debug, Serialize)]
pub struct StoreReport {
    /// Statistics of the store.
    #[serde(flatten)]
    pub contents: StoreContents,
    /// Progress of scrubbing.
    pub scrub: ScrubReport,
    /// The packs in a bucket, if there is one.
    pub cold: Option<ColdReport>,
}

/// A handle for trees whose values are in the store. Cheap to clone.
#[derive(Clone, Debug)]
pub struct StoreBlocks(pub(super) Arc<Shared>);

impl StoreBlocks {
    /// Returns the statistics of the store and the progress of scrubbing.
    #[must_use]
    pub fn report(&self) -> StoreReport {
        // Cold packs may be many, so they are summed once.
        let sizes = self.0.index().bytes(Tier::Cold);
        let cold = self.0.cold.is_some().then(|| self.0.cold_report_with(sizes.0));
        StoreReport { contents: self.contents_with(sizes), scrub: self.0.scrub_report(), cold }
    }

    fn contents_with(&self, cold: (u64, u64)) -> StoreContents {
        let index = self.0.index();
        let local = index.bytes(Tier::Local);
        let (bytes, live_bytes) = (local.0 + cold.0, local.1 + cold.1);
        StoreContents {
            packs: index.packs.len() + index.cold.len(),
            bytes,
            live_bytes,
            dead_bytes: bytes.saturating_sub(live_bytes),
            damaged: index.damaged.digests.len(),
            repaired: index.damaged.repaired,
            moved_bytes: index.moved,
        }
    }

    /// Bytes of blocks that were read from packs, except for scrubbing and cleaning.
    pub(crate) fn read_bytes(&self) -> u64 {
        self.0.read_bytes.load(Ordering::Relaxed)
    }

    /// Starts a new pass of scrubbing, at the configured rate, or at full speed if that is 0.
    pub fn scrub(&self) {
        self.0.request_scrub();
    }

    /// Holds the newest stored checkpoint, if there is one.
    #[must_use]
    pub fn hold(&self) -> Option<HeldCheckpoint> {
        let mut index = self.0.index();
        let seq = index.seq?;
        index.add_reader();
        Some(HeldCheckpoint { reader: Reader(self.0.clone()), seq })
    }

    /// Makes this the store of a running replica: [`Source::get`] does not wait for the bucket,
    /// and `on_fatal` ends the process.
    pub(crate) fn serve(&self, on_fatal: fn(&Fatal) -> !) {
        self.0.on_fatal.get_or_init(|| on_fatal);
    }

    /// While this is set, [`Source::get`] waits for the bucket as in a tool.
    pub(crate) fn set_replaying(&self, is_replaying: bool) {
        self.0.is_replaying.store(is_replaying, Ordering::Relaxed);
    }

    fn serves(&self) -> bool {
        self.0.on_fatal.get().is_some() && !self.0.is_replaying.load(Ordering::Relaxed)
    }

    /// The stored checkpoint cannot be used because of this block. The next state transfer finds
    /// it, and any other page that is damaged.
    pub(crate) fn distrust(&self, block: &Digest) {
        // Reading marks a damaged copy.
        drop(self.0.read(block));
        let mut index = self.0.index();
        index.lacks_page = true;
        index.removals += 1;
    }

    /// Requests the repair of all damaged blocks again: a replica gives up after some seconds.
    pub(crate) fn repeat_repairs(&self) {
        for digest in &self.0.index().damaged.digests {
            // The receiver is the caller's.
            let _ = self.0.repairs.send(*digest);
        }
    }

    /// False while fetched blocks come faster than the disk, or the bucket behind it, takes them.
    pub(crate) fn has_room_for(&self, digest: &Digest, len: usize) -> bool {
        let index = self.0.index();
        let is_behind = index.queue.bytes > BACKLOG_BYTES;
        let awaits_bucket =
            index.disk_is_short && self.0.options.cold && index.going_cold().next().is_some();
        drop(index);
        !is_behind && (!awaits_bucket || len != PIECE_BYTES || self.is_cold(digest))
    }

    /// Whether the bucket has a copy that is not known to be damaged.
    fn is_cold(&self, digest: &Digest) -> bool {
        self.0.cold.is_some()
            && self.0.entry(digest).is_ok_and(|entry| {
                let index = self.0.index();
                index.cold.contains_key(&entry.pack) && !index.damaged.contains(digest)
            })
    }

    fn cached(&self, digest: &Digest, if_cold: IfCold) -> Option<Bytes> {
        let loaded = |bytes: &Bytes| {
            count_read(&self.0, bytes);
            self.0.cache.insert(*digest, bytes.clone());
        };
        // An unknown block may belong to a state that is still being fetched. Reading reports lost
        // ones.
        self.0.cache.get(digest).or_else(|| match self.0.read_with(digest, if_cold, loaded) {
            // A tool would take it for damage, and a replay would leave out the change.
            Err(error) if is_unavailable(&error) && !self.serves() => {
                self.end_tool(2, &format!("needs its cold packs: {error}"))
            }
            read => read.ok()?,
        })
    }

    fn end_tool(&self, status: i32, why: &str) -> ! {
        self.0.close_table();
        eprintln!("bftfs-node: {} {why}", self.0.disk.dir().display());
        std::process::exit(status)
    }

    fn cache(&self, block: &Block) {
        if !self.0.cache.contains_key(&block.digest) {
            self.0.cache.insert(block.digest, Bytes::copy_from_slice(&block.bytes));
        }
    }
}

impl Source for StoreBlocks {
    fn get(&self, digest: &Digest) -> Option<Bytes> {
        self.cached(digest, if self.serves() { IfCold::Request } else { IfCold::Wait })
    }

    fn get_now(&self, digest: &Digest) -> Option<Bytes> {
        // A transfer must not take a page for stored that is only in the cache.
        if self.0.index().is_transferring() && !self.has(digest) {
            self.0.cache.remove(digest);
        }
        self.cached(digest, IfCold::Wait)
    }

    fn is_coming(&self, digest: &Digest) -> bool {
        self.0.cold.as_ref().is_some_and(|cold| cold.reads.is_coming(digest))
    }

    /// Also replaces a damaged or lost copy. The bytes may be a slice of a large buffer: they are
    /// held only until they are written.
    fn keep(&self, block: &Block) {
        let mut index = self.0.index();
        index.offer(block);
        index.pin(block.digest);
        let cache = index.pinned() <= CACHED_PINS_MAX;
        drop(index);
        self.0.work.notify_one();
        if cache {
            self.cache(block);
        }
    }

    fn keep_slice(&self, block: &Block) -> bool {
        self.keep(block);
        true
    }

    fn keep_fetched(&self, block: &Block) {
        // It was only late. Reads must not fill the disk while the bucket is down.
        if self.is_cold(&block.digest) && self.0.cold().reads.keep(block) {
            return;
        }
        let mut index = self.0.index();
        index.queue.push_block(block, true);
        // Execution may be waiting for a repaired block, and the disk may damage it again.
        let cache = index.damaged.contains(&block.digest);
        drop(index);
        self.0.work.notify_one();
        if cache {
            self.cache(block);
        }
    }

    fn has(&self, digest: &Digest) -> bool {
        let is_queued = self.0.index().queue.get(digest).is_some();
        is_queued || self.0.entry(digest).is_ok_and(|it| self.0.index().is_placed(digest, &it))
    }

    fn page_budget(&self) -> Option<u64> {
        Some(self.0.options.page_bytes)
    }

    fn give_up(&self, error: OpenError) -> ! {
        if let Some(end) = self.0.on_fatal.get() {
            end(&Fatal::Page(error));
        }
        self.end_tool(1, &format!("is damaged: {error}. `bftfs-node verify` says what to do"))
    }

    fn hold_until(&self, seq: u64) {
        self.0.index().held_until = Some(seq);
    }

    fn note_subtree(&self, page: &Digest) {
        let mut index = self.0.index();
        let job = QueuedWrite::Subtree(*page, index.removals);
        index.queue.jobs.push_back(job);
        drop(index);
        self.0.work.notify_one();
    }

    fn has_subtree(&self, page: &Digest) -> bool {
        self.0.entry(page).is_ok_and(|entry| {
            let index = self.0.index();
            let is_stored = entry.references > 0 && index.counted.is_some() && !index.lacks_page;
            index.is_placed(page, &entry) && (is_stored || entry.complete_at == index.removals)
        })
    }
}

/// Reads blocks of stored checkpoints for other replicas.
#[derive(Clone, Debug)]
pub struct Reader(pub(super) Arc<Shared>);

impl Reader {
    /// Returns the verified block with this digest if it belongs to one of the last two checkpoints
    /// or was stored for a coming one. Older blocks may be there, too. Waits for the bucket.
    ///
    /// # Errors
    /// With [`io::ErrorKind::InvalidData`] if the block is damaged or lost.
    pub fn get(&self, digest: &Digest) -> io::Result<Option<Bytes>> {
        self.0.read_with(digest, IfCold::Wait, |bytes| count_read(&self.0, bytes))
    }

    /// Like [`Self::get`], with the bytes that it took: the block's, and what the bucket was asked
    /// for.
    pub(crate) fn get_with_cost(&self, digest: &Digest) -> (io::Result<Option<Bytes>>, u64) {
        let before = Shared::asked_bytes();
        let read = self.get(digest);
        let len = read.iter().flatten().map(Bytes::len).sum::<usize>();
        (read, len as u64 + Shared::asked_bytes() - before)
    }
}

fn count_read(shared: &Shared, bytes: &Bytes) {
    shared.read_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
}

/// A stored checkpoint whose blocks stay until this is dropped, unless the disk runs short.
#[derive(Debug)]
pub struct HeldCheckpoint {
    reader: Reader,
    seq: u64,
}

impl HeldCheckpoint {
    /// Its sequence number.
    #[must_use]
    pub fn seq(&self) -> u64 {
        self.seq
    }

    /// Reads a block and verifies it.
    ///
    /// # Errors
    /// If it is damaged, lost or removed, or the bucket fails.
    pub fn read(&self, digest: &Digest) -> io::Result<Bytes> {
        let gone = || format!("block {digest} is lost, or was removed because the disk is short");
        self.reader.get(digest)?.ok_or_else(|| io::Error::other(gone()))
    }
}

impl Drop for HeldCheckpoint {
    fn drop(&mut self) {
        self.reader.0.index().readers -= 1;
    }
}
