//! What waits for the background writer. Only the writer asks the index whether a block is new, so
//! the agreement's thread does not wait for that.

use std::collections::{HashMap, HashSet, VecDeque};

use bftfs_state::{Block, Digest};
use bytes::Bytes;

use crate::layout::pack::BlockPlace;

/// A job of the writer.
#[derive(Clone, Copy, Debug)]
pub(crate) enum QueuedWrite {
    Block(Digest),
    /// All blocks below this page were stored or queued, after so many removals.
    Subtree(Digest, u64),
}

#[derive(Debug, Default)]
pub(crate) struct WriteQueue {
    /// Each block, and whether it replaces a copy that seems intact.
    blocks: HashMap<Digest, (Bytes, bool)>,
    /// The queued blocks that are contents of a large write.
    bulk: HashSet<Digest>,
    jobs: VecDeque<QueuedWrite>,
    bytes: usize,
}

impl WriteQueue {
    pub(crate) fn push_block(&mut self, block: &Block, replaces: bool) {
        let queued = self.blocks.entry(block.digest).or_insert_with(|| {
            self.jobs.push_back(QueuedWrite::Block(block.digest));
            self.bytes += block.bytes.len();
            (block.bytes.clone(), replaces)
        });
        queued.1 |= replaces;
    }

    /// Notes that a block belongs to a large write, if it is queued.
    pub(crate) fn mark_bulk(&mut self, digest: Digest) {
        self.bulk.extend(self.blocks.contains_key(&digest).then_some(digest));
    }

    /// Whether most of these blocks belong to a large write. The pages that list them lie between.
    pub(crate) fn is_mostly_bulk(&self, blocks: &[BlockPlace]) -> bool {
        2 * blocks.iter().filter(|block| self.bulk.contains(&block.digest)).count() > blocks.len()
    }

    pub(crate) fn push_subtree(&mut self, page: Digest, removals: u64) {
        self.jobs.push_back(QueuedWrite::Subtree(page, removals));
    }

    /// A block stays readable here until it is [removed](Self::remove).
    pub(crate) fn take_job(&mut self) -> Option<QueuedWrite> {
        self.jobs.pop_front()
    }

    pub(crate) fn jobs(&self) -> usize {
        self.jobs.len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    pub(crate) fn get(&self, digest: &Digest) -> Option<&(Bytes, bool)> {
        self.blocks.get(digest)
    }

    /// A pack has the block.
    pub(crate) fn remove(&mut self, digest: &Digest) {
        self.bulk.remove(digest);
        self.bytes -= self.blocks.remove(digest).map_or(0, |(bytes, _)| bytes.len());
    }
}
