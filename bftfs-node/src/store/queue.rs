//! What waits for the background writer. Only the writer asks the index whether a block is new, so
//! the agreement's thread does not wait for that.

use std::collections::{HashMap, VecDeque};

use bftfs_state::{Block, Digest};
use bytes::Bytes;

/// A job of the writer.
#[derive(Clone, Copy, Debug)]
pub(super) enum QueuedWrite {
    Block(Digest),
    /// All blocks below this page were stored or queued, after so many removals.
    Subtree(Digest, u64),
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct WriteQueue {
    /// Each block, and whether it replaces a copy that seems intact.
    blocks: HashMap<Digest, (Bytes, bool)>,
    pub(super) jobs: VecDeque<QueuedWrite>,
    pub(super) bytes: usize,
}

impl WriteQueue {
    pub(super) fn push_block(&mut self, block: &Block, replaces: bool) {
        let queued = self.blocks.entry(block.digest).or_insert_with(|| {
            self.jobs.push_back(QueuedWrite::Block(block.digest));
            self.bytes += block.bytes.len();
            (block.bytes.clone(), replaces)
        });
        queued.1 |= replaces;
    }

    pub(super) fn get(&self, digest: &Digest) -> Option<&(Bytes, bool)> {
        self.blocks.get(digest)
    }

    /// A pack has the block.
    pub(super) fn remove(&mut self, digest: &Digest) {
        self.bytes -= self.blocks.remove(digest).map_or(0, |(bytes, _)| bytes.len());
    }
}
