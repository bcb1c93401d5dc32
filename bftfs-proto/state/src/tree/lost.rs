//! Values that are lost for good (decision 0043).
//!
//! Such a value keeps its length, but refers to the block [`lost_mark`]. That is too short to be
//! the block of any value, and is stored and transferred like every other.

use bytes::Bytes;
use spin::Once;

use super::page::{MAX_INLINE, Reference};
use super::{Block, Tree, value_digest};

const MARK: &[u8] = b"bftfs: this value is lost";
const _: () = assert!(MARK.len() <= MAX_INLINE);

/// The block to which all lost values refer.
#[must_use]
pub fn lost_mark() -> &'static Block {
    static BLOCK: Once<Block> = Once::new();
    BLOCK.call_once(|| Block { digest: value_digest(MARK), bytes: Bytes::from_static(MARK) })
}

impl Reference {
    pub(super) fn is_lost(self) -> bool {
        self.digest == lost_mark().digest
    }

    /// The length of the block to which a leaf refers.
    pub(super) fn block_len(self) -> u64 {
        if self.is_lost() { MARK.len() as u64 } else { self.weight }
    }
}

impl Tree {
    /// Gives up the value of `key`, if it has one. It can still be replaced, renamed and removed.
    /// Reading it fails, and changing it in place has no effect, but it is never
    /// [missed](Self::missed).
    ///
    /// This is for tools: the mark goes to the source at once, and no seal lists it as added.
    pub fn mark_lost(&mut self, key: &[u8]) {
        let Some(weight) = self.entry(key).map(|entry| entry.len() as u64) else { return };
        self.source.iter().for_each(|source| source.keep(lost_mark()));
        let mark = Reference { digest: lost_mark().digest, weight };
        self.edit(key, |leaf, at, freed| leaf.refer(at.expect("it was found above"), mark, freed));
    }
}
