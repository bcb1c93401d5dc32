//! The index in memory: where each block is, how often it is referred to, and which blocks are
//! queued for writing.

use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::sync::Arc;

use bftfs_state::Digest;
use bytes::Bytes;

use super::pack::{self, BlockPlace};
use crate::disk::DiskFile;

/// The pack number of lost blocks. The first pack has the number 1.
const NO_PACK: u32 = 0;
/// Number of checkpoints after which a pinned block is released if none of them contained it. More
/// than can be in progress at once.
const PIN_CHECKPOINTS: u64 = 64;

/// The entry of a block: 56 bytes with the digest, so 20 GiB in blocks of 32 KiB take 60 MB.
#[derive(Clone, Copy, Debug)]
struct Entry {
    at: u64,
    pack: u32,
    len: u32,
    /// References from the newest checkpoint.
    references: u32,
    /// Only the previous checkpoint refers to it.
    retiring: bool,
}

// A hash table has at most 8/7 as many slots, rounded up to a power of two.
const _: () = assert!(size_of::<(Digest, Entry)>() == 56);

/// The table is divided so that growing one part does not cause a noticeable pause.
const SHARDS: usize = 64;

/// The entries by digest.
#[derive(Debug)]
struct Entries([HashMap<Digest, Entry>; SHARDS]);

impl Default for Entries {
    fn default() -> Self {
        Self(std::array::from_fn(|_| HashMap::new()))
    }
}

impl Entries {
    /// Digests are uniformly distributed.
    fn shard(&self, digest: &Digest) -> &HashMap<Digest, Entry> {
        &self.0[usize::from(digest.0[0]) % SHARDS]
    }

    fn shard_mut(&mut self, digest: &Digest) -> &mut HashMap<Digest, Entry> {
        &mut self.0[usize::from(digest.0[0]) % SHARDS]
    }

    fn get(&self, digest: &Digest) -> Option<&Entry> {
        self.shard(digest).get(digest)
    }

    fn get_mut(&mut self, digest: &Digest) -> Option<&mut Entry> {
        self.shard_mut(digest).get_mut(digest)
    }

    /// Returns the entry of a block. A new entry is that of a lost block.
    fn get_or_lost(&mut self, digest: Digest) -> &mut Entry {
        let lost = Entry { at: 0, pack: NO_PACK, len: 0, references: 0, retiring: false };
        self.shard_mut(&digest).entry(digest).or_insert(lost)
    }

    fn remove(&mut self, digest: &Digest) {
        self.shard_mut(digest).remove(digest);
    }

    fn iter(&self) -> impl Iterator<Item = (&Digest, &Entry)> {
        self.0.iter().flatten()
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = (&Digest, &mut Entry)> {
        self.0.iter_mut().flatten()
    }
}

/// A pack that the index refers to.
#[derive(Debug)]
pub(super) struct Pack {
    pub(super) file: Arc<DiskFile>,
    /// Bytes written to it.
    pub(super) len: u64,
    /// Size of its live blocks, in bytes.
    pub(super) live: u64,
    /// No more blocks are appended to it.
    pub(super) full: bool,
}

/// A block that left the tree's memory and is in no written checkpoint yet.
#[derive(Debug)]
struct Pin {
    /// How often it was stored.
    count: u32,
    /// The generation in which it was last stored.
    since: u64,
}

/// Where to read a block.
pub(super) enum Location {
    /// In memory: not written yet.
    Pending(Bytes),
    In(Arc<DiskFile>, u32, u64, u32),
    /// It is needed, but in no pack.
    Lost,
}

/// Protected by a lock that is never held during disk I/O.
#[derive(Debug, Default)]
pub(super) struct Index {
    entries: Entries,
    pub(super) packs: BTreeMap<u32, Pack>,
    pins: HashMap<Digest, Pin>,
    /// Blocks without an intact copy in a pack.
    pending: HashMap<Digest, Bytes>,
    /// Those of them that are queued for writing, oldest first.
    queue: VecDeque<Digest>,
    damaged: HashSet<Digest>,
    /// Damaged blocks that have an intact copy again.
    pub(super) repaired: u64,
    /// Bytes moved out of mostly dead packs.
    pub(super) moved: u64,
    /// The generation of the newest superblock.
    pub(super) generation: u64,
    /// The error of a failed background write.
    pub(super) failure: Option<String>,
    pub(super) closing: bool,
}

impl Index {
    pub(super) fn find(&self, digest: &Digest) -> Option<Location> {
        if let Some(bytes) = self.pending.get(digest) {
            return Some(Location::Pending(bytes.clone()));
        }
        let entry = self.entries.get(digest)?;
        let pack = self.packs.get(&entry.pack);
        Some(pack.map_or(Location::Lost, |pack| {
            Location::In(pack.file.clone(), entry.pack, entry.at, entry.len)
        }))
    }

    /// Whether the block can be read, as far as is known.
    pub(super) fn is_here(&self, digest: &Digest) -> bool {
        self.pending.contains_key(digest) || self.is_placed(digest)
    }

    /// Whether a pack has a copy that is not known to be damaged.
    pub(super) fn is_placed(&self, digest: &Digest) -> bool {
        self.entries.get(digest).is_some_and(|entry| entry.pack != NO_PACK)
            && !self.damaged.contains(digest)
    }

    /// Whether this copy is the current one.
    pub(super) fn is_at(&self, digest: &Digest, pack: u32, at: u64) -> bool {
        self.entries.get(digest).is_some_and(|entry| (entry.pack, entry.at) == (pack, at))
    }

    /// Records the place of an intact copy.
    pub(super) fn place(&mut self, digest: Digest, pack: u32, at: u64, len: u32) {
        let entry = self.entries.get_or_lost(digest);
        let before = *entry;
        *entry = Entry { at, pack, len, ..before };
        self.subtract_live(before);
        if let Some(pack) = self.packs.get_mut(&pack) {
            pack.live += pack::size(len);
        }
        self.pending.remove(&digest);
        if self.damaged.remove(&digest) {
            self.repaired += 1;
        }
    }

    /// Subtracts a superseded copy from the live bytes of its pack.
    fn subtract_live(&mut self, entry: Entry) {
        if let Some(pack) = self.packs.get_mut(&entry.pack) {
            pack.live -= pack::size(entry.len);
        }
    }

    /// Resets all reference counts.
    pub(super) fn forget_references(&mut self) {
        for (_, entry) in self.entries.iter_mut() {
            (entry.references, entry.retiring) = (0, false);
        }
    }

    /// Adds a reference from the newest checkpoint.
    pub(super) fn refer(&mut self, digest: Digest) {
        let entry = self.entries.get_or_lost(digest);
        entry.references = entry.references.saturating_add(1);
    }

    /// Removes a reference. Returns whether it was the last one, or `None` if there was none.
    pub(super) fn drop_reference(&mut self, digest: &Digest) -> Option<bool> {
        let entry = self.entries.get_mut(digest).filter(|entry| entry.references > 0)?;
        entry.references -= 1;
        Some(entry.references == 0)
    }

    pub(super) fn is_referred_to(&self, digest: &Digest) -> bool {
        self.entries.get(digest).is_some_and(|entry| entry.references > 0)
    }

    /// Marks a block as needed by the previous checkpoint. Returns whether nothing needed it
    /// before.
    pub(super) fn retire(&mut self, digest: Digest) -> bool {
        let entry = self.entries.get_or_lost(digest);
        !std::mem::replace(&mut entry.retiring, true) && entry.references == 0
    }

    /// The previous checkpoint no longer needs the block.
    pub(super) fn unretire(&mut self, digest: &Digest) {
        if let Some(entry) = self.entries.get_mut(digest) {
            entry.retiring = false;
        }
    }

    /// Replaces all reference counts. Returns the blocks that lost their last reference.
    pub(super) fn recount(&mut self, mut counts: HashMap<Digest, u32>) -> Vec<Digest> {
        let mut retired = Vec::new();
        for (digest, entry) in self.entries.iter_mut() {
            let now = counts.remove(digest).unwrap_or(0);
            if now == 0 && entry.references > 0 {
                retired.push(*digest);
            }
            entry.references = now;
        }
        for (digest, count) in counts {
            self.entries.get_or_lost(digest).references = count;
        }
        retired
    }

    /// Removes a block that nothing needs. Returns the bytes that became dead.
    pub(super) fn release(&mut self, digest: &Digest) -> u64 {
        let Some(entry) = self.entries.get(digest).copied() else { return 0 };
        if entry.references > 0 || entry.retiring || self.pins.contains_key(digest) {
            return 0;
        }
        self.subtract_live(entry);
        self.entries.remove(digest);
        self.damaged.remove(digest);
        pack::size(entry.len)
    }

    /// Blocks without a reference from a checkpoint. Some may be pinned.
    pub(super) fn unreferenced(&self) -> Vec<Digest> {
        let idle = |(digest, entry): (&Digest, &Entry)| {
            (entry.references == 0 && !entry.retiring).then_some(*digest)
        };
        self.entries.iter().filter_map(idle).collect()
    }

    /// Removes all blocks that nothing needs.
    pub(super) fn sweep(&mut self) {
        for digest in self.unreferenced() {
            self.release(&digest);
        }
    }

    /// All blocks in packs, in the order of their places.
    pub(super) fn blocks(&self) -> Vec<(u32, BlockPlace)> {
        let placed = self.entries.iter().filter(|(_, entry)| entry.pack != NO_PACK);
        let located = placed.map(|(digest, entry)| {
            (entry.pack, BlockPlace { digest: *digest, at: entry.at, len: entry.len })
        });
        let mut blocks: Vec<_> = located.collect();
        blocks.sort_unstable_by_key(|(pack, block)| (*pack, block.at));
        blocks
    }

    /// Blocks that the newest checkpoint needs and that are in no pack.
    pub(super) fn lost(&self) -> Vec<Digest> {
        let lost = self.entries.iter().filter(|(_, e)| e.pack == NO_PACK && e.references > 0);
        lost.map(|(digest, _)| *digest).collect()
    }

    /// Keeps a block until a checkpoint contains it.
    pub(super) fn pin(&mut self, digest: Digest) {
        let since = self.generation;
        let pin = self.pins.entry(digest).or_insert(Pin { count: 0, since });
        (pin.count, pin.since) = (pin.count.saturating_add(1), since);
    }

    /// Number of blocks that wait for a checkpoint.
    pub(super) fn pinned(&self) -> usize {
        self.pins.len()
    }

    /// A checkpoint now contains the block.
    pub(super) fn unpin(&mut self, digest: &Digest) {
        if let Some(pin) = self.pins.get_mut(digest) {
            pin.count -= 1;
            if pin.count == 0 {
                self.pins.remove(digest);
            }
        }
    }

    /// Releases blocks that were pinned for checkpoints that were never written, for example
    /// because a fetched state replaced them.
    pub(super) fn expire_pins(&mut self) {
        let generation = self.generation;
        let old = |pin: &Pin| pin.since + PIN_CHECKPOINTS <= generation;
        let expired: Vec<Digest> =
            self.pins.iter().filter(|(_, pin)| old(pin)).map(|(digest, _)| *digest).collect();
        for digest in expired {
            self.pins.remove(&digest);
            self.release(&digest);
        }
    }

    /// Queues a block for the background writer.
    pub(super) fn enqueue(&mut self, digest: Digest, bytes: Bytes) {
        if self.pending.insert(digest, bytes).is_none() {
            self.queue.push_back(digest);
        }
    }

    /// Number of queued blocks.
    pub(super) fn queued(&self) -> usize {
        self.queue.len()
    }

    /// Takes the next queued block that is in no pack yet.
    pub(super) fn next_queued(&mut self) -> Option<(Digest, Bytes)> {
        loop {
            let digest = self.queue.pop_front()?;
            if let Some(bytes) = self.pending.get(&digest) {
                return Some((digest, bytes.clone()));
            }
        }
    }

    /// Marks the current copy as damaged. Returns whether that was unknown.
    pub(super) fn mark_damaged(&mut self, digest: Digest) -> bool {
        self.damaged.insert(digest)
    }

    pub(super) fn is_damaged(&self, digest: &Digest) -> bool {
        self.damaged.contains(digest)
    }

    /// Number of damaged or lost blocks.
    pub(super) fn damaged(&self) -> usize {
        self.damaged.len()
    }

    /// Returns the total size of the packs and the size of their live blocks.
    pub(super) fn bytes(&self) -> (u64, u64) {
        let packs = self.packs.values();
        packs.fold((0, 0), |(len, live), pack| (len + pack.len, live + pack.live))
    }
}
