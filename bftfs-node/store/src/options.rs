//! Options of a data directory: sizes and durability.

/// When written data is synced. It follows from the cluster file's `durability`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncPolicy {
    /// Before anything depends on it.
    Always,
    /// When the replica stops. Until then, the memory of a quorum has it.
    AtStop,
}

/// How to keep the data.
#[derive(Clone, Copy, Debug)]
pub struct DataOptions {
    /// What written data must have reached before it is acknowledged.
    pub durability: SyncPolicy,
    /// Size of a new segment of the journal, in bytes; a multiple of 4096. A record can take at
    /// most half of it.
    pub segment_bytes: u64,
    /// Maximum size of the journal, in bytes.
    pub journal_bytes: u64,
    /// Bytes of dead blocks that the store tolerates in addition to as many as it has live ones.
    pub dead_bytes: u64,
    /// Size in bytes at which a pack of the store is full.
    pub pack_bytes: u64,
    /// Bytes of live blocks that a checkpoint may move out of mostly dead packs, in addition to
    /// twice the bytes that it adds and frees.
    pub clean_bytes: u64,
    /// Size of the cache of blocks, in bytes.
    pub cache_bytes: u64,
    /// Bytes of pages that a tree keeps in memory.
    pub page_bytes: u64,
    /// Size of the cache of the index, in bytes.
    pub index_cache_bytes: u64,
    /// Number of changed entries at which the index is written.
    pub changed_entries: usize,
    /// Full packs of contents move to the bucket that the store remembers.
    pub cold: bool,
    /// Bytes that scrubbing reads per second; 0 scrubs only on request.
    pub scrub_bytes_per_second: u64,
    /// Opened read-only: damage is neither logged nor repaired.
    pub read_only: bool,
    /// A read-only store takes the blocks of an object that the bucket refuses for lost.
    pub skips_refused: bool,
    /// There are other replicas. A replica that lost its votes can then recover by listening to
    /// them; a single replica must not continue.
    pub others: bool,
}

/// Size of a segment of the journal, in bytes.
pub(crate) const SEGMENT_BYTES: u64 = 32 << 20;

impl DataOptions {
    /// Segments of 32 MiB, a journal of at most 2 GiB, 64 MiB of dead blocks, packs of 64 MiB, 16
    /// MiB moved per checkpoint, caches of 256 MiB, and scrubbing at 16 MiB per second.
    #[must_use]
    pub fn new(durability: SyncPolicy) -> Self {
        Self {
            durability,
            segment_bytes: SEGMENT_BYTES,
            journal_bytes: 2 << 30,
            dead_bytes: 64 << 20,
            pack_bytes: 64 << 20,
            clean_bytes: 16 << 20,
            cache_bytes: 0,
            page_bytes: 0,
            index_cache_bytes: 0,
            changed_entries: 0,
            cold: false,
            scrub_bytes_per_second: 16 << 20,
            read_only: false,
            skips_refused: false,
            others: false,
        }
        .with_caches(256 << 20)
    }

    /// Divides so many bytes among the caches. Cold blocks get a quarter more.
    #[must_use]
    pub fn with_caches(self, bytes: u64) -> Self {
        let (cache_bytes, page_bytes, index_cache_bytes) = (bytes / 2, bytes / 4, bytes / 8);
        // More would only make the start after a crash longer.
        let changed_entries =
            usize::try_from((bytes >> 13).clamp(16, 1 << 18)).expect("it is small");
        Self { cache_bytes, page_bytes, index_cache_bytes, changed_entries, ..self }
    }

    /// The size of one write of queued blocks: 8 MiB by default. Less than this is written even to
    /// a full disk, while twice as much is free: clients must be able to remove files.
    pub(crate) fn write_bytes(&self) -> u64 {
        self.segment_bytes / 4
    }

    /// With less free space, the disk is full: a segment of the journal and a write could take the
    /// room for removals.
    pub(crate) fn free_bytes_min(&self) -> u64 {
        self.segment_bytes + 3 * self.write_bytes()
    }

    /// Of the blocks that wait for a checkpoint, so many bytes always go through the page cache:
    /// 16 MiB by default.
    pub(crate) fn bulk_bytes(&self) -> u64 {
        self.pack_bytes / 4
    }

    /// The room for a few more packs.
    pub(crate) fn headroom(&self) -> u64 {
        4 * self.pack_bytes
    }
}
