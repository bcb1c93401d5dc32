//! The handles with which trees, other replicas and backups use a store, from any thread.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bftfs_proto::contents::PIECE_BYTES;
use bftfs_proto::message::Data;
use bftfs_state::{Block, Digest, OpenError, Source};
use bytes::Bytes;
use serde::Serialize;

use super::listing;
use super::map::{BlockMap, Fatal, ReadHold};
use super::passes::ScrubReport;
use super::purge::PurgeReport;
use crate::bucket::is_unavailable;
use crate::cold::reads::{ColdReads, IfCold};
use crate::cold::report::ColdReport;
use crate::index::packs::{Pack, PackHome, Tier};

/// New blocks are cached while at most this many wait for a checkpoint. More are a bulk write,
/// which is not worth a copy and would displace the blocks that are in use.
pub(crate) const CACHED_PINS_MAX: usize = 512;

/// Statistics of a store.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct StoreContents {
    /// Number of packs, also cold ones.
    pub packs: usize,
    /// Their total size.
    pub bytes: u64,
    /// The size that a new pack can reach.
    pub pack_bytes: u64,
    /// Size of the blocks that a checkpoint needs.
    pub live_bytes: u64,
    /// Size of everything else.
    pub dead_bytes: u64,
    /// Blocks that are known to be damaged or lost, and those that the bucket refuses.
    pub damaged: usize,
    /// The latter, which may be intact.
    pub refused: usize,
    /// Damaged blocks that were repaired since the start.
    pub repaired: u64,
    /// Refused blocks that were fetched, or could be read again, since the start.
    pub regained: u64,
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
pub struct StoreBlocks(pub(crate) Arc<BlockMap>);

impl StoreBlocks {
    /// Returns the statistics of the store and the progress of scrubbing.
    #[must_use]
    pub fn report(&self) -> StoreReport {
        // Cold packs may be many, so they are summed once.
        let sizes = self.0.index().packs.bytes(Tier::Cold);
        let packs = self.0.index().packs.of(Tier::Cold).len();
        let refusal = self.0.index().damaged.refusal();
        let encryption = self.0.encryption();
        let (plain_objects, plain_bytes) = self.0.cold.as_ref().map_or((0, 0), |cold| cold.plain());
        let cold = self.0.cold.as_ref().map(|cold| ColdReport {
            name: Some(cold.tag()),
            packs,
            bytes: sizes.0,
            waiting_bytes: self.0.waiting_bytes(),
            dead_bytes: cold.loose.kept_bytes(),
            problem: cold.problem().or(refusal),
            unknown: cold.unknown.lock().clone(),
            encryption,
            plain_objects,
            plain_bytes,
        });
        let [local, of_cold] = [Tier::Local, Tier::Cold].map(|tier| self.0.passes(tier).report());
        let scrub = if cold.is_some() { local.with_cold(of_cold) } else { local };
        StoreReport { contents: self.contents_with(sizes), scrub, cold }
    }

    fn contents_with(&self, cold: (u64, u64)) -> StoreContents {
        let index = self.0.index();
        let local = index.packs.bytes(Tier::Local);
        let (bytes, live_bytes) = (local.0 + cold.0, local.1 + cold.1);
        StoreContents {
            packs: index.packs.of(Tier::Local).len() + index.packs.of(Tier::Cold).len(),
            bytes,
            live_bytes,
            dead_bytes: bytes.saturating_sub(live_bytes),
            damaged: index.damaged.digests().len(),
            refused: index.damaged.refused(),
            pack_bytes: self.0.options.pack_bytes,
            repaired: index.damaged.repaired(),
            regained: index.damaged.regained(),
            moved_bytes: self.0.moved_bytes.load(Ordering::Relaxed),
        }
    }

    /// Bytes of blocks that were read from packs, except for scrubbing and cleaning.
    pub fn read_bytes(&self) -> u64 {
        self.0.read_bytes.load(Ordering::Relaxed)
    }

    /// Starts a new pass of scrubbing, at the configured rate, or at full speed if that is 0.
    pub fn scrub(&self) {
        self.0.request_scrub();
    }

    /// Has the blocks removed from all packs and objects that neither the stored checkpoint nor a
    /// later one needs. That takes further checkpoints.
    pub fn purge(&self) {
        self.0.purge.lock().requested += 1;
        self.0.purge_requested.ring();
    }

    /// How far that has come, and the number of the stored checkpoint.
    pub fn purge_report(&self) -> (PurgeReport, u64) {
        let seq = self.0.stored_seq().unwrap_or(0);
        (self.0.purge.lock().clone(), seq)
    }

    /// Has the objects below this store's name removed that it does not know, provided that the
    /// last requested scrub is complete and found no damage.
    pub fn remove_unknown_objects(&self) {
        self.0.cold.iter().for_each(|cold| cold.unknown.lock().requested += 1);
    }

    /// Holds the newest stored checkpoint, if there is one.
    #[must_use]
    pub fn hold(&self) -> Option<HeldCheckpoint> {
        let (seq, reader) = (self.0.stored_seq(), Reader(self.0.clone()));
        let last_home = AtomicU32::new(0);
        Some(HeldCheckpoint { reader, seq: (*seq)?, last_home, _hold: ReadHold::new(&self.0) })
    }

    /// Waits until the read of a block that [is coming](Source::is_coming) has ended, well or not.
    /// Loses nothing if it is cancelled.
    pub async fn arrival(&self) -> Digest {
        let Some(cold) = &self.0.cold else { return std::future::pending().await };
        loop {
            if let Some(digest) = self.try_arrival() {
                return digest;
            }
            cold.reads.ended.notified().await;
        }
    }

    /// The same without waiting.
    pub fn try_arrival(&self) -> Option<Digest> {
        self.0.cold.as_ref()?.reads.take_ended()
    }

    /// Makes this the store of a running replica: [`Source::get`] does not wait for the bucket,
    /// and `on_fatal` ends the process.
    pub fn serve(&self, on_fatal: fn(&Fatal) -> !) {
        self.0.on_fatal.get_or_init(|| on_fatal);
    }

    fn serves(&self) -> bool {
        self.0.on_fatal.get().is_some() && !self.0.is_replaying.load(Ordering::Relaxed)
    }

    /// Whether the bucket has a copy that is not known to be damaged.
    pub(super) fn is_cold(&self, digest: &Digest) -> bool {
        self.0.cold.is_some()
            && self.0.entry(digest).is_ok_and(|entry| {
                let index = self.0.index();
                index.packs.of(Tier::Cold).contains_key(&entry.pack)
                    && !index.damaged.contains(digest)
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
        self.0.runtime.exit(status, &format!("{} {why}", self.0.disk.dir().display()))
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

    fn may_lack(&self) -> bool {
        let index = self.0.index();
        !index.packs.of(Tier::Cold).is_empty() || !index.damaged.digests().is_empty()
    }

    /// Also replaces a damaged or lost copy. The bytes may be a slice of a large buffer: they are
    /// held only until they are written.
    fn keep(&self, block: &Block) {
        let mut index = self.0.index();
        index.offer(block);
        let round = index.packs.round();
        index.holds.pin(block.digest, round);
        let cache = index.holds.pinned() <= CACHED_PINS_MAX;
        drop(index);
        self.0.queued.ring();
        if cache {
            self.cache(block);
        }
    }

    fn keep_slice(&self, block: &Block) -> bool {
        self.keep(block);
        // Only a block that a request wrote whole is a slice. An edited one may be edited again.
        let mut index = self.0.index();
        let is_large = (index.holds.pinned() * PIECE_BYTES) as u64 > self.0.options.bulk_bytes();
        if is_large && block.bytes.len() == PIECE_BYTES {
            index.queue.mark_bulk(block.digest);
        }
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
        self.0.queued.ring();
        if cache {
            self.cache(block);
        }
    }

    fn has(&self, digest: &Digest) -> bool {
        let is_queued = self.0.index().queue.get(digest).is_some();
        is_queued || self.0.entry(digest).is_ok_and(|it| self.0.index().is_placed(digest, &it))
    }

    /// If the stored state cannot be loaded, none is: any value may then be metadata.
    fn is_under_repair(&self, digest: &Digest) -> bool {
        let is_damaged = self.0.index().damaged.contains(digest);
        is_damaged && self.0.entry(digest).is_ok_and(|it| self.0.index().counts.is_complete(&it))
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
        self.0.index().holds.begin_transfer(seq);
    }

    fn note_subtree(&self, page: &Digest) {
        let mut index = self.0.index();
        let removals = index.counts.removals();
        index.queue.push_subtree(*page, removals);
        drop(index);
        self.0.queued.ring();
    }

    fn has_subtree(&self, page: &Digest) -> bool {
        self.0.entry(page).is_ok_and(|entry| {
            let index = self.0.index();
            index.is_placed(page, &entry) && index.counts.is_complete(&entry)
        })
    }
}

/// Reads blocks of stored checkpoints for other replicas.
#[derive(Clone, Debug)]
pub struct Reader(pub(crate) Arc<BlockMap>);

impl Reader {
    /// Returns the verified block with this digest if it belongs to one of the last two checkpoints
    /// or was stored for a coming one. Older blocks may be there, too. Waits for the bucket.
    ///
    /// # Errors
    /// With [`io::ErrorKind::InvalidData`] if the block is damaged or lost.
    pub fn get(&self, digest: &Digest) -> io::Result<Option<Bytes>> {
        self.0.read_with(digest, IfCold::Wait, |bytes| count_read(&self.0, bytes))
    }

    /// The answer to a replica that fetches a block, with the bytes that it took: the block's, and
    /// what the bucket was asked for. There is none for an unknown block, and an error for one that
    /// cannot be read at present.
    pub fn answer(&self, digest: &Digest) -> (io::Result<Option<Data>>, u64) {
        let before = ColdReads::asked_bytes();
        // This replica may have accepted a batch with a block that only its cache still has.
        let read = self.0.cache.peek(digest).map_or_else(|| self.get(digest), |it| Ok(Some(it)));
        let len = read.iter().flatten().map(Bytes::len).sum::<usize>();
        let answer = match read {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Ok(Some(Data::Lost(*digest)))
            }
            read => read.map(|found| found.map(|bytes| Data::Block(*digest, bytes))),
        };
        (answer, len as u64 + ColdReads::asked_bytes() - before)
    }
}

fn count_read(map: &BlockMap, bytes: &Bytes) {
    map.read_bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
}

/// A stored checkpoint whose blocks stay until this is dropped, unless the disk runs short.
#[derive(Debug)]
pub struct HeldCheckpoint {
    reader: Reader,
    seq: u64,
    /// The pack in which the last former copy was found.
    last_home: AtomicU32,
    _hold: ReadHold,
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
        self.reader.get(digest)?.map_or_else(|| self.read_former_copy(digest), Ok)
    }

    /// A cold block that was written again (C7), and has died since, is still in its object.
    fn read_former_copy(&self, digest: &Digest) -> io::Result<Bytes> {
        let (map, last) = (&self.reader.0, self.last_home.load(Ordering::Relaxed));
        let homes = map.index().former_homes.clone();
        for &id in homes.range(last..).chain(homes.range(..last)) {
            let pack = map.index().packs.get(id).cloned();
            let Some(pack @ Pack { home: PackHome::Cold(name), .. }) = pack else { continue };
            let blocks = listing::list(map, id, &pack)?;
            if let Some(block) = blocks.iter().find(|block| block.digest == *digest) {
                self.last_home.store(id, Ordering::Relaxed);
                return Ok(map.cold().read(name, block, IfCold::Wait, false)?.0);
            }
        }
        let gone = format!("block {digest} is lost, or was removed because the disk is short");
        Err(io::Error::other(gone))
    }

    /// Like [`Self::read`], but waits some minutes for a bucket that fails.
    pub fn read_patiently(&self, digest: &Digest) -> io::Result<Bytes> {
        let read = || self.read(digest);
        self.reader.0.cold.as_ref().map_or_else(read, |cold| cold.patiently(read, is_unavailable))
    }
}
