//! The inside of tests, not a library: any release may change it.
//!
//! A block store in memory, in place of a replica's store on disk, for the simulator and tests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bftfs_state::{Block, Digest, Source};
use bytes::Bytes;

#[derive(Debug, Default)]
struct Blocks {
    held: BTreeMap<Digest, Bytes>,
    /// Blocks that are damaged. Keeping a block again repairs it.
    damaged: BTreeSet<Digest>,
    /// Number of repairs.
    mended: u64,
}

/// Keeps all blocks until [`Self::retain`] removes them.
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
    }

    /// Whether the store has the block, damaged or not.
    #[must_use]
    pub fn holds(&self, digest: &Digest) -> bool {
        self.blocks().held.contains_key(digest)
    }
}

impl Source for Memory {
    fn get(&self, digest: &Digest) -> Option<Bytes> {
        let blocks = self.blocks();
        let intact = !blocks.damaged.contains(digest);
        blocks.held.get(digest).filter(|_| intact).cloned()
    }

    fn keep(&self, block: &Block) {
        let mut blocks = self.blocks();
        blocks.mended += u64::from(blocks.damaged.remove(&block.digest));
        blocks.held.insert(block.digest, block.bytes.clone());
    }
}
