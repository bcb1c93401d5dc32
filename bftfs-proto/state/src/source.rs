//! Storage of the blocks that are not in memory.

use core::fmt;
use core::ops::Deref;

use bytes::Bytes;

use crate::{Block, Digest, OpenError};

/// Block storage outside of the tree. A tree with a source keeps in memory its pages and all values
/// that changed since it was last sealed; the source has the other long values. A
/// [paged](crate::Tree::paged) tree leaves its pages there, too.
pub trait Source: fmt::Debug + Send + Sync {
    /// Returns the verified bytes of a block; `None` if it is missing, damaged or
    /// [still coming](Source::is_coming). The caller cannot complete its operation without it.
    fn get(&self, digest: &Digest) -> Option<Bytes>;

    /// Stores a block. [`Source::get`] returns it as long as a checkpoint refers to it or may still
    /// refer to it.
    fn keep(&self, block: &Block);

    /// Stores a block whose bytes keep a larger buffer alive, if the source holds them only until
    /// they are written. Otherwise returns false, and [`Source::keep`] is called with a copy.
    fn keep_slice(&self, _block: &Block) -> bool {
        false
    }

    /// Whether the source has a copy of the block that is not known to be damaged. Does not verify
    /// it, and is cheaper than reading it.
    fn has(&self, digest: &Digest) -> bool {
        self.get(digest).is_some()
    }

    /// Whether the block is known to be damaged or lost, and belongs to a stored state that can be
    /// loaded without it. The source reports such a block for repair.
    fn is_under_repair(&self, _digest: &Digest) -> bool {
        false
    }

    /// Like [`Source::get`], for a page or a value that is kept in memory. No operation can wait
    /// for those, so `None` means that the block is missing or damaged.
    fn get_now(&self, digest: &Digest) -> Option<Bytes> {
        self.get(digest)
    }

    /// Whether [`Source::get`] has failed only because the block is in slow storage, from which it
    /// is being read.
    fn is_coming(&self, _digest: &Digest) -> bool {
        false
    }

    /// Whether any block is in slow storage, or known to be damaged.
    fn may_lack(&self) -> bool {
        false
    }

    /// Bytes of pages that a replica keeps in memory. With `None` its tree is not paged.
    fn page_budget(&self) -> Option<u64> {
        None
    }

    /// A paged tree cannot load a page, or a value that is kept in memory with it. Whoever reads
    /// the tree would take that for an absent key, so this does not return.
    fn give_up(&self, error: OpenError) -> ! {
        panic!("a page of the tree cannot be loaded: {error}")
    }

    /// A state transfer begins. No block is removed until a checkpoint from `seq` on is stored.
    /// Replaces the last call.
    fn hold_until(&self, _seq: u64) {}

    /// Stores a block that was missing or damaged, and has come from another replica. It belongs to
    /// this replica's state, or to the one for which blocks are [held](Source::hold_until).
    fn keep_fetched(&self, block: &Block) {
        self.keep(block);
    }

    /// While blocks are held: this page and all blocks below it are here.
    fn note_subtree(&self, _page: &Digest) {}

    /// Whether that is known of a page: from [`Source::note_subtree`], or because it belongs to the
    /// stored checkpoint. Damage below it is left to repairs.
    fn has_subtree(&self, _page: &Digest) -> bool {
        false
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
