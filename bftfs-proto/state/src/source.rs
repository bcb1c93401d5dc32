//! Storage of the long values that are not in memory.

use core::fmt;
use core::ops::Deref;

use bytes::Bytes;

use crate::{Block, Digest};

/// Block storage outside of the tree. A tree with a source keeps in memory its pages and all values
/// that changed since it was last sealed; the source has the other long values.
pub trait Source: fmt::Debug + Send + Sync {
    /// Returns the verified bytes of a block; `None` if it is missing or damaged. The caller cannot
    /// complete its operation until the block is repaired.
    fn get(&self, digest: &Digest) -> Option<Bytes>;

    /// Stores a block. [`Source::get`] returns it as long as a checkpoint refers to it or may still
    /// refer to it.
    fn keep(&self, block: &Block);

    /// Stores a block whose bytes keep a larger buffer alive, if the source holds them only until
    /// they are written. Otherwise returns false, and [`Source::keep`] is called with a copy.
    fn keep_slice(&self, _block: &Block) -> bool {
        false
    }

    /// Whether the source has the block, without verifying it. Cheaper than reading it.
    fn has(&self, digest: &Digest) -> bool {
        self.get(digest).is_some()
    }
}

/// A value cannot be read, because its block is missing or damaged in the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("block {0} is missing or damaged")]
pub struct MissingValue(pub Digest);

/// A value read from a tree.
#[derive(Clone, Debug)]
pub enum Found<'a> {
    /// Borrowed from memory.
    Here(&'a [u8]),
    /// Read from the source.
    Fetched(Bytes),
}

impl Deref for Found<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Here(bytes) => bytes,
            Self::Fetched(bytes) => bytes,
        }
    }
}
