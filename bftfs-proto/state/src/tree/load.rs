//! Loading of trees from untrusted blocks. Every block is verified before it is used.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;
use thiserror::Error;

use super::node::{Inner, Leaf, Node, page_digest, value_digest};
use super::page::{
    MAX_INLINE, MAX_KEY, MAX_PAGE, MAX_VALUE, MIN_PAGE, Payload, RawEntry, Reference, read_entry,
};
use super::paging::Child;
use super::value::Value;
use crate::Digest;

/// Maximum number of levels above the leaves. Pages have at least two children and usually dozens:
/// a higher tree would have more keys than fit on any disk.
const MAX_LEVEL: u8 = 24;

/// The reason why a tree cannot be loaded from its blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum OpenError {
    /// The source of blocks does not have this one.
    #[error("block {0} is missing")]
    Missing(Digest),
    /// The bytes do not match the digest of the block.
    #[error("the bytes given for block {0} do not match its digest")]
    Mismatch(Digest),
    /// The digest matches, but no correct replica creates such a block.
    #[error("block {digest} is malformed: {reason}")]
    Malformed {
        /// The block.
        digest: Digest,
        /// The invariant that it breaks.
        reason: &'static str,
    },
}

/// The blocks that a block refers to, in key order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Children {
    /// Pages, of an inner page.
    Pages(Vec<Digest>),
    /// Values, of a leaf. Values have no children.
    Values(Vec<Digest>),
}

impl Children {
    /// The digests of the children, of either kind.
    #[must_use]
    pub fn into_digests(self) -> Vec<Digest> {
        match self {
            Self::Pages(digests) | Self::Values(digests) => digests,
        }
    }
}

/// Returns the children of the block with this digest.
///
/// # Errors
/// If `bytes` do not match the digest, or are a page that is malformed in itself. Only
/// [`super::Tree::open`] checks whether a page fits its place in the tree.
pub fn block_children(digest: &Digest, bytes: &[u8]) -> Result<Children, OpenError> {
    if value_digest(bytes) == *digest {
        return Ok(Children::Values(Vec::new()));
    }
    let page = RawPage::read(*digest, bytes)?;
    let children = page.entries.iter().filter_map(RawEntry::reference).map(|r| r.digest).collect();
    Ok(if page.level == 0 { Children::Values(children) } else { Children::Pages(children) })
}

/// The children of a page, each with its key. There are none if `bytes` are not that page.
pub fn keyed_children(page: Digest, bytes: &[u8]) -> impl Iterator<Item = (&[u8], Digest)> {
    let entries = RawPage::read(page, bytes).into_iter().flat_map(|page| page.entries);
    entries.filter_map(|it| Some((it.key, it.reference()?.digest)))
}

/// The keys under which a page refers to `child`. There are none if `bytes` are not that page.
pub fn keys_of_child(page: Digest, bytes: &[u8], child: Digest) -> impl Iterator<Item = &[u8]> {
    keyed_children(page, bytes).filter(move |(_, to)| *to == child).map(|(key, _)| key)
}

/// Whether `bytes` match the digest, as a page or as a value.
#[must_use]
pub fn is_block(digest: &Digest, bytes: &[u8]) -> bool {
    // Long values are hashed once.
    value_digest(bytes) == *digest || bytes.len() <= MAX_PAGE && page_digest(bytes) == *digest
}

/// Access to the blocks of a tree that is loaded.
pub(super) struct Fetch<'a> {
    pub(super) block: &'a mut dyn FnMut(&Digest) -> Option<Bytes>,
    /// Whether long values are loaded into memory too.
    pub(super) values: bool,
}

/// Loads the whole tree below `root`; returns its root node and its number of keys.
pub(super) fn open(root: Digest, fetch: &mut Fetch<'_>) -> Result<(Arc<Node>, u64), OpenError> {
    let bytes = (fetch.block)(&root).ok_or(OpenError::Missing(root))?;
    let page = RawPage::read_at(&Spot::root(root), &bytes)?;
    Ok((load_page(&page, None, fetch)?, page.weight))
}

/// The place of a page in its tree, as its parent describes it.
pub(super) struct Spot<'a> {
    pub(super) digest: Digest,
    /// Its level and its number of keys, unless it is the root.
    pub(super) size: Option<(u8, u64)>,
    /// The range of keys that it may have.
    pub(super) lower: &'a [u8],
    pub(super) upper: Option<&'a [u8]>,
}

impl Spot<'_> {
    pub(super) fn root(digest: Digest) -> Self {
        Self { digest, size: None, lower: &[], upper: None }
    }
}

/// A page that matches its digest and is well-formed in itself.
pub(super) struct RawPage<'a> {
    digest: Digest,
    pub(super) level: u8,
    bytes: &'a [u8],
    pub(super) entries: Vec<RawEntry<'a>>,
    /// The number of keys in it, or below it according to its references.
    pub(super) weight: u64,
}

impl<'a> RawPage<'a> {
    /// Reads a page and checks that it fits its place.
    pub(super) fn read_at(spot: &Spot<'_>, bytes: &'a [u8]) -> Result<Self, OpenError> {
        let page = Self::read(spot.digest, bytes)?;
        if let Some((level, _)) = spot.size {
            page.require(page.level == level, "its level is not the one below its parent's")?;
            page.require(bytes.len() >= MIN_PAGE, "it is too short")?;
        }
        page.check_bounds(spot)?;
        let fits = spot.size.is_none_or(|(_, weight)| weight == page.weight);
        page.require(fits, "its number of keys is not what its parent says")?;
        Ok(page)
    }

    /// The places of the children of an inner page whose keys are below `upper`.
    pub(super) fn spots(
        &self,
        upper: Option<&'a [u8]>,
    ) -> impl DoubleEndedIterator<Item = Spot<'a>> {
        self.entries.iter().enumerate().map(move |(at, entry)| {
            let Reference { digest, weight } =
                entry.reference().expect("inner pages have references only");
            let upper = self.entries.get(at + 1).map_or(upper, |next| Some(next.key));
            Spot { digest, size: Some((self.level - 1, weight)), lower: entry.key, upper }
        })
    }

    /// The node of this page alone.
    pub(super) fn to_node(&self) -> Node {
        let (bytes, entries) = (self.bytes.to_vec(), &self.entries);
        match self.level {
            0 => Node::Leaf(Leaf::from_parts(bytes, entries)),
            _ => Node::Inner(Inner::from_parts(bytes, entries)),
        }
    }

    fn read(digest: Digest, bytes: &'a [u8]) -> Result<Self, OpenError> {
        if page_digest(bytes) != digest {
            return Err(OpenError::Mismatch(digest));
        }
        Self::parse(digest, bytes).map_err(|reason| OpenError::Malformed { digest, reason })
    }

    fn parse(digest: Digest, bytes: &'a [u8]) -> Result<Self, &'static str> {
        let (&level, mut rest) = bytes.split_first().ok_or("it is empty")?;
        require(level <= MAX_LEVEL, "its level is too high")?;
        require(bytes.len() <= MAX_PAGE, "it is too long")?;
        let mut entries: Vec<RawEntry<'a>> = Vec::new();
        while !rest.is_empty() {
            let (entry, after) =
                read_entry(rest, bytes.len() - rest.len()).ok_or("an entry is cut short")?;
            let ascending = entries.last().is_none_or(|last| last.key < entry.key);
            require(ascending, "its keys are not in ascending order")?;
            check_entry(&entry, level)?;
            entries.push(entry);
            rest = after;
        }
        require(level == 0 || entries.len() > 1, "an inner page has less than two children")?;
        let weight = match level {
            0 => entries.len() as u64,
            _ => entries
                .iter()
                .filter_map(RawEntry::reference)
                .try_fold(0_u64, |sum, child| sum.checked_add(child.weight))
                .ok_or("it has too many keys")?,
        };
        Ok(Self { digest, level, bytes, entries, weight })
    }

    fn require(&self, holds: bool, reason: &'static str) -> Result<(), OpenError> {
        let digest = self.digest;
        require(holds, reason).map_err(|reason| OpenError::Malformed { digest, reason })
    }

    fn check_bounds(&self, bounds: &Spot<'_>) -> Result<(), OpenError> {
        let (first, last) = (self.entries.first(), self.entries.last());
        let above = if self.level == 0 {
            first.is_none_or(|entry| bounds.lower <= entry.key)
        } else {
            first.is_some_and(|entry| bounds.lower == entry.key)
        };
        let below = last.is_none_or(|entry| bounds.upper.is_none_or(|upper| entry.key < upper));
        self.require(above && below, "it has keys outside the bounds that its parent gives")
    }
}

impl RawEntry<'_> {
    pub(super) fn reference(&self) -> Option<Reference> {
        match self.payload {
            Payload::Reference(reference) => Some(reference),
            Payload::Inline(_) => None,
        }
    }
}

fn require(holds: bool, reason: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(reason) }
}

fn check_entry(entry: &RawEntry<'_>, level: u8) -> Result<(), &'static str> {
    require(entry.key.len() <= MAX_KEY, "a key is too long")?;
    require(level > 0 || !entry.key.is_empty(), "a key is empty")?;
    match entry.payload {
        Payload::Inline(value) => {
            require(level == 0, "an inner page has a value")?;
            require(value.len() <= MAX_INLINE, "an inline value is too long")
        }
        Payload::Reference(reference) if level == 0 => {
            let least = if reference.is_lost() { 0 } else { MAX_INLINE as u64 + 1 };
            let long = least..=MAX_VALUE as u64;
            require(long.contains(&reference.weight), "the length of a value is out of bounds")
        }
        Payload::Reference(_) => Ok(()),
    }
}

/// Loads the node of a page with everything below it.
fn load_page<'a>(
    page: &RawPage<'a>,
    upper: Option<&'a [u8]>,
    fetch: &mut Fetch<'_>,
) -> Result<Arc<Node>, OpenError> {
    let mut node = page.to_node();
    match &mut node {
        Node::Leaf(leaf) => {
            for (at, entry) in page.entries.iter().enumerate() {
                if let Some(reference) =
                    entry.reference().filter(|it| fetch.values && !it.is_lost())
                {
                    *leaf.link_mut(at) = Some(Value::whole(load_value(reference, fetch)?));
                }
            }
        }
        Node::Inner(inner) => {
            for (at, spot) in page.spots(upper).enumerate() {
                let bytes = (fetch.block)(&spot.digest).ok_or(OpenError::Missing(spot.digest))?;
                let child = load_page(&RawPage::read_at(&spot, &bytes)?, spot.upper, fetch)?;
                *inner.link_mut(at) = Child::new(child);
            }
        }
    }
    Ok(Arc::new(node))
}

fn load_value(reference: Reference, fetch: &mut Fetch<'_>) -> Result<Bytes, OpenError> {
    let digest = reference.digest;
    let bytes = (fetch.block)(&digest).ok_or(OpenError::Missing(digest))?;
    if bytes.len() as u64 != reference.weight || value_digest(&bytes) != digest {
        return Err(OpenError::Mismatch(digest));
    }
    Ok(bytes)
}
