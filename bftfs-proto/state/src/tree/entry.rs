//! Values that may have to be read from the source.

use bytes::Bytes;

use super::node::{Leaf, value_digest};
use super::page::Reference;
use super::value::Value;
use super::{Tree, fetch};
use crate::{Digest, Found, MissingValue};

/// A long value that is shared with a tree.
#[derive(Clone, Debug)]
pub struct Shared {
    /// The value.
    pub bytes: Bytes,
    /// Its digest, unless it has changed since the tree was sealed.
    digest: Option<Digest>,
}

impl Shared {
    /// The digest of the value's block. It is computed only if the tree did not know it.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.digest.unwrap_or_else(|| value_digest(&self.bytes))
    }
}

/// The value of a key. Its length is known; its bytes may have to be read from the source.
#[derive(Clone, Copy)]
pub struct TreeEntry<'a> {
    tree: &'a Tree,
    leaf: &'a Leaf,
    at: usize,
}

impl<'a> TreeEntry<'a> {
    pub(super) fn new(tree: &'a Tree, leaf: &'a Leaf, at: usize) -> Self {
        Self { tree, leaf, at }
    }

    fn value(self) -> Result<&'a [u8], Reference> {
        self.leaf.value(self.at)
    }

    /// The length of the value in bytes.
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "a value is at most MAX_VALUE bytes long")]
    pub fn len(&self) -> usize {
        self.value().map_or_else(|reference| reference.weight as usize, <[u8]>::len)
    }

    /// Whether the value is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the value is [marked as lost](Tree::mark_lost).
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.value().is_err_and(Reference::is_lost)
    }

    /// The digest of the value's block, if the value is not in memory.
    #[must_use]
    pub fn away(&self) -> Option<Digest> {
        self.value().err().map(|reference| reference.digest)
    }

    /// Reads the value.
    ///
    /// # Errors
    /// If it is not in memory and missing in the source. [`Tree::missed`] then names the block.
    /// Also if it [is lost](Self::is_lost).
    pub fn try_read(self) -> Result<Found<'a>, MissingValue> {
        self.value().map(Found::Here).or_else(|away| self.fetch(away).map(Found::Fetched))
    }

    /// Reads a value that is too long for its page, without copying it. `None` if it is short, or
    /// missing in the source.
    #[must_use]
    pub fn share(self) -> Option<Shared> {
        let reference = self.leaf.reference(self.at)?;
        let here = self.leaf.link(self.at).as_deref().map(Value::to_keep);
        let bytes = here.or_else(|| self.fetch(reference).ok())?;
        let digest = (reference != Reference::DIRTY).then_some(reference.digest);
        Some(Shared { bytes, digest })
    }

    fn fetch(self, away: Reference) -> Result<Bytes, MissingValue> {
        fetch(self.tree.source.as_deref(), &away.digest, &self.tree.fetches)
    }
}

impl core::fmt::Debug for TreeEntry<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("Entry").field(&self.value()).finish()
    }
}
