//! Snapshots: sealed trees that no longer change.

use alloc::vec::Vec;
use core::panic::{RefUnwindSafe, UnwindSafe};

use bytes::Bytes;

use super::node::Node;
use super::paging::Pager;
use super::{Block, Tree};
use crate::Digest;

/// A sealed tree as of the time of the snapshot. Shares unchanged nodes with the live tree.
#[derive(Clone, Debug)]
pub struct Snapshot(Tree);

impl Snapshot {
    pub(super) fn new(tree: Tree) -> Self {
        assert!(tree.digest().is_some(), "only a sealed tree has a snapshot");
        Self(tree)
    }

    /// The digest of the root page.
    #[must_use]
    pub fn root(&self) -> Digest {
        self.0.digest
    }

    /// The tree, to read or to clone.
    #[must_use]
    pub fn tree(&self) -> &Tree {
        &self.0
    }

    /// See [`Tree::unload`].
    pub fn unload(&mut self) {
        self.0.unload();
    }

    /// Iterates over all blocks of the tree, parents before children, and equal values as often as
    /// they occur. Gives only the digests of values that are not in memory. Hashes nothing; copies
    /// pages as the iterator reaches them and shares long values. A paged tree is loaded
    /// completely: [`super::Difference`] needs little memory.
    #[must_use]
    pub fn parts(&self) -> Parts<'_> {
        let pending = [(self.0.digest, Item::Node(&self.0.root))].to_vec();
        Parts { pending, pager: self.0.pager.as_deref() }
    }

    /// Iterates over all blocks of the tree like [`Self::parts`], but reads values from the source.
    /// Omits values that are missing there.
    #[must_use]
    pub fn blocks(&self) -> Blocks<'_> {
        Blocks { parts: self.parts(), tree: &self.0 }
    }
}

/// A block of a [`Snapshot`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// A page.
    Page(Block),
    /// A value in memory.
    Value(Block),
    /// A value that only the source has, and its length in bytes.
    Away(Digest, u64),
}

/// Iterator of [`Snapshot::parts`].
#[derive(Clone)]
pub struct Parts<'a> {
    pending: Vec<(Digest, Item<'a>)>,
    pager: Option<&'a Pager>,
}

// Released programs may rely on these. A panic of the source leaves a page unloaded, not broken.
impl UnwindSafe for Parts<'_> {}
impl RefUnwindSafe for Parts<'_> {}

/// Iterator of [`Snapshot::blocks`].
#[derive(Clone)]
pub struct Blocks<'a> {
    parts: Parts<'a>,
    tree: &'a Tree,
}

#[derive(Clone, Copy)]
enum Item<'a> {
    Node(&'a Node),
    Value(&'a Bytes),
    Away(u64),
}

impl<'a> Parts<'a> {
    fn push_children(&mut self, node: &'a Node) {
        match node {
            Node::Inner(page) => self.pending.extend((0..page.len()).map(|at| {
                let child: &Node = page.child(at, self.pager);
                (page.child_reference(at).digest, Item::Node(child))
            })),
            Node::Leaf(page) => self.pending.extend((0..page.len()).filter_map(|at| {
                let reference = page.reference(at)?;
                let away = Item::Away(reference.block_len());
                let item = page.link(at).as_deref().map_or(away, |it| Item::Value(&it.bytes));
                Some((reference.digest, item))
            })),
        }
    }
}

impl Iterator for Parts<'_> {
    type Item = Part;

    fn next(&mut self) -> Option<Part> {
        let (digest, item) = self.pending.pop()?;
        Some(match item {
            Item::Node(node) => {
                self.push_children(node);
                Part::Page(Block { digest, bytes: Bytes::copy_from_slice(node.bytes()) })
            }
            Item::Value(value) => Part::Value(Block { digest, bytes: value.clone() }),
            Item::Away(length) => Part::Away(digest, length),
        })
    }
}

impl Iterator for Blocks<'_> {
    type Item = Block;

    fn next(&mut self) -> Option<Block> {
        loop {
            match self.parts.next()? {
                Part::Page(block) | Part::Value(block) => return Some(block),
                Part::Away(digest, _) => {
                    if let Some(bytes) = self.tree.source.as_ref().and_then(|s| s.get(&digest)) {
                        return Some(Block { digest, bytes });
                    }
                }
            }
        }
    }
}

impl core::fmt::Debug for Parts<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_struct("Parts").field("pending", &self.pending.len()).finish_non_exhaustive()
    }
}

impl core::fmt::Debug for Blocks<'_> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.debug_tuple("Blocks").field(&self.parts).finish()
    }
}
