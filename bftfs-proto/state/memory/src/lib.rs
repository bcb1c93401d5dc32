//! The inside of tests, not a library: any release may change it.
//!
//! A block store in memory, in place of a replica's store on disk, for the simulator and tests.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::panic::resume_unwind;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bftfs_state::{Block, Digest, OpenError, Source};
use bytes::Bytes;

#[derive(Debug, Default)]
struct Blocks {
    held: BTreeMap<Digest, Bytes>,
    /// Blocks that are damaged. Keeping a block again repairs it.
    damaged: BTreeSet<Digest>,
    /// Number of repairs.
    mended: u64,
    page_budget: Option<u64>,
    /// How often each block was kept for a checkpoint that is not stored yet.
    pins: BTreeMap<Digest, usize>,
    /// See [`Source::hold_until`].
    hold: Option<u64>,
    /// See [`Source::note_subtree`].
    marks: BTreeSet<Digest>,
    /// The blocks of the stored checkpoint, if that is trusted.
    stored: BTreeSet<Digest>,
    /// How often [`Source::has_subtree`] was true.
    skipped: u64,
    /// Blocks in slow storage.
    cold: BTreeSet<Digest>,
    /// Those that are being read, and those of them that the driver does not know of yet.
    coming: BTreeSet<Digest>,
    started: Vec<Digest>,
    is_inspected: bool,
    damages_next_read: bool,
}

/// The payload with which [`Source::give_up`] unwinds.
#[derive(Debug)]
pub struct GaveUp(pub OpenError);

/// Keeps all blocks until [`Self::retain`] or [`Self::sweep`] removes them.
#[derive(Debug, Default)]
pub struct Memory(Mutex<Blocks>);

impl Memory {
    /// An empty store.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    fn blocks(&self) -> MutexGuard<'_, Blocks> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Damages a block. [`Source::get`] does not return it until it is kept again.
    pub fn damage(&self, digest: Digest) {
        self.blocks().damaged.insert(digest);
    }

    /// Sets whether the next block that is read turns out to be damaged.
    pub fn damage_next_read(&self, damages: bool) {
        self.blocks().damages_next_read = damages;
    }

    /// Whether a block is damaged.
    #[must_use]
    pub fn is_damaged(&self, digest: &Digest) -> bool {
        self.blocks().damaged.contains(digest)
    }

    /// The number of damaged blocks that were repaired.
    #[must_use]
    pub fn mended(&self) -> u64 {
        self.blocks().mended
    }

    /// Removes all blocks except the wanted ones.
    pub fn retain(&self, wanted: impl Fn(&Digest) -> bool) {
        let mut blocks = self.blocks();
        blocks.held.retain(|digest, _| wanted(digest));
        blocks.damaged.retain(|digest| wanted(digest));
        blocks.cold.retain(|digest| wanted(digest));
        blocks.marks.retain(|digest| wanted(digest));
        blocks.stored.retain(|digest| wanted(digest));
    }

    /// Whether the store has the block, damaged or not.
    #[must_use]
    pub fn holds(&self, digest: &Digest) -> bool {
        self.blocks().held.contains_key(digest)
    }

    /// Sets [`Source::page_budget`].
    pub fn set_page_budget(&self, bytes: Option<u64>) {
        self.blocks().page_budget = bytes;
    }

    /// While a checker looks at a tree, no block is damaged or cold.
    pub fn set_inspected(&self, is_inspected: bool) {
        self.blocks().is_inspected = is_inspected;
    }

    /// A checkpoint with `all` these blocks is stored. Ends the pins of those that it added, and
    /// the hold that waited for it.
    pub fn note_stored(&self, seq: u64, all: BTreeSet<Digest>, added: &[Block]) {
        let mut blocks = self.blocks();
        for Block { digest, .. } in added {
            if let Some(pins @ 2..) = blocks.pins.remove(digest) {
                blocks.pins.insert(*digest, pins - 1);
            }
        }
        if blocks.hold.take_if(|until| *until <= seq).is_some() {
            blocks.marks.clear();
        }
        blocks.stored = all;
    }

    /// A replica starts from the checkpoint with these blocks, or from none.
    pub fn note_loaded(&self, all: BTreeSet<Digest>) {
        self.blocks().stored = all;
    }

    /// Removes the blocks that are neither referenced, pinned nor held.
    pub fn sweep(&self, is_referenced: impl Fn(&Digest) -> bool) {
        if self.blocks().hold.is_none() {
            let pins = self.blocks().pins.clone();
            self.retain(|digest| is_referenced(digest) || pins.contains_key(digest));
        }
    }

    /// The process ends, and with it all pins and reads. The hold and its marks are durable.
    pub fn crash(&self) {
        let mut blocks = self.blocks();
        blocks.pins.clear();
        blocks.coming.clear();
        blocks.started.clear();
    }

    /// The number of subtrees that transfers did not visit.
    #[must_use]
    pub fn skipped(&self) -> u64 {
        self.blocks().skipped
    }

    /// Moves a block to slow storage, until a read of it succeeds or it is kept again.
    pub fn chill(&self, digest: Digest) {
        self.blocks().cold.insert(digest);
    }

    /// The reads of cold blocks that were started since the last call.
    #[must_use]
    pub fn take_reads(&self) -> Vec<Digest> {
        take(&mut self.blocks().started)
    }

    /// Ends one of those. The replica must be told next.
    pub fn end_read(&self, digest: &Digest, succeeds: bool) {
        let mut blocks = self.blocks();
        blocks.coming.remove(digest);
        if succeeds {
            blocks.cold.remove(digest);
        }
    }
}

impl Source for Memory {
    fn get(&self, digest: &Digest) -> Option<Bytes> {
        let mut blocks = self.blocks();
        if blocks.is_inspected || !blocks.cold.contains(digest) {
            drop(blocks);
            return self.get_now(digest);
        }
        if blocks.coming.insert(*digest) {
            blocks.started.push(*digest);
        }
        None
    }

    fn keep(&self, block: &Block) {
        self.keep_fetched(block);
        *self.blocks().pins.entry(block.digest).or_default() += 1;
    }

    fn has(&self, digest: &Digest) -> bool {
        self.get_now(digest).is_some()
    }

    fn get_now(&self, digest: &Digest) -> Option<Bytes> {
        let mut blocks = self.blocks();
        if !blocks.is_inspected
            && blocks.held.contains_key(digest)
            && take(&mut blocks.damages_next_read)
        {
            blocks.damaged.insert(*digest);
        }
        let intact = blocks.is_inspected || !blocks.damaged.contains(digest);
        blocks.held.get(digest).filter(|_| intact).cloned()
    }

    fn is_coming(&self, digest: &Digest) -> bool {
        self.blocks().coming.contains(digest)
    }

    fn may_lack(&self) -> bool {
        let blocks = self.blocks();
        !blocks.cold.is_empty() || !blocks.damaged.is_empty()
    }

    fn page_budget(&self) -> Option<u64> {
        self.blocks().page_budget
    }

    fn give_up(&self, error: OpenError) -> ! {
        let is_damage = matches!(error, OpenError::Missing(digest) if self.is_damaged(&digest));
        assert!(is_damage, "a tree needs a block that was not kept: {error}");
        self.blocks().marks.clear();
        resume_unwind(Box::new(GaveUp(error)))
    }

    fn hold_until(&self, seq: u64) {
        self.blocks().hold = Some(seq);
    }

    fn keep_fetched(&self, block: &Block) {
        let mut blocks = self.blocks();
        blocks.mended += u64::from(blocks.damaged.remove(&block.digest));
        blocks.cold.remove(&block.digest);
        blocks.held.insert(block.digest, block.bytes.clone());
    }

    fn note_subtree(&self, page: &Digest) {
        let mut blocks = self.blocks();
        assert!(blocks.hold.is_some(), "subtrees are noted under a hold");
        blocks.marks.insert(*page);
    }

    fn has_subtree(&self, page: &Digest) -> bool {
        let mut blocks = self.blocks();
        let has = blocks.marks.contains(page) || blocks.stored.contains(page);
        blocks.skipped += u64::from(has);
        has
    }
}
