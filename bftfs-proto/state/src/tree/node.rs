//! Nodes and values in memory: lookup, changes, splits, merges and sealing.

use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use super::Block;
use super::page::{MAX_INLINE, MAX_PAGE, MAX_VALUE, MIN_PAGE, Page, Payload, Reference};
use super::paging::{Child, Pager};
use super::value::Value;
use crate::{Digest, MissingValue, Source};

/// Keys and values. An entry links to its value if that is too long for the page and in memory.
/// Most entries have no link, so it is one word: what [`Page::memory`] counts.
pub(super) type Leaf = Page<Option<Arc<Value>>>;
/// The lower bounds of subtrees. The first one is the bound of the whole page.
pub(super) type Inner = Page<Child>;

// A hash key for each kind of block, so that a page cannot pass for a value or the reverse.
const PAGE_KEY: &[u8; 32] = b"bftfs state tree: page, format 1";
const VALUE_KEY: &[u8; 32] = b"bftfs state tree: value format 1";

/// The digest of an encoded page.
#[must_use]
pub fn page_digest(bytes: &[u8]) -> Digest {
    Digest(*blake3::keyed_hash(PAGE_KEY, bytes).as_bytes())
}

/// The digest of a value that is stored as a block of its own.
#[must_use]
pub fn value_digest(bytes: &[u8]) -> Digest {
    Digest(*blake3::keyed_hash(VALUE_KEY, bytes).as_bytes())
}

/// Where long values are once they are sealed.
#[derive(Clone, Copy)]
pub(super) struct Away<'a> {
    pub(super) source: &'a dyn Source,
    /// The keys whose values are in memory as well.
    pub(super) resident: fn(&[u8]) -> bool,
    /// Set if pages go there as well.
    pub(super) pager: Option<&'a Pager>,
}

/// A node of the tree. All nodes except the root have between [`MIN_PAGE`] and [`MAX_PAGE`] bytes.
#[derive(Clone)]
pub(super) enum Node {
    Leaf(Leaf),
    Inner(Inner),
}

impl Node {
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Self::Leaf(page) => page.bytes(),
            Self::Inner(page) => page.bytes(),
        }
    }

    /// Bytes that the keys below this node take in memory, see [`super::Tree::memory`]. All its
    /// pages must be loaded.
    pub(super) fn memory(&self) -> u64 {
        match self {
            Self::Leaf(page) => page.memory(),
            Self::Inner(page) => (0..page.len()).map(|at| page.child(at, None).memory()).sum(),
        }
    }

    /// Finds the leaf that has `key`, and its position there.
    pub(super) fn find(&self, key: &[u8], pager: Option<&Pager>) -> Option<(&Leaf, usize)> {
        let mut node = self;
        loop {
            match node {
                Self::Inner(page) => node = page.child(page.child_of(key), pager),
                Self::Leaf(page) => return page.search(key).ok().map(|at| (page, at)),
            }
        }
    }

    /// Calls `change` with the leaf of `key`, then splits or merges pages whose size is out of
    /// bounds. Adds the digests of sealed blocks that left the tree to `freed`.
    pub(super) fn edit<F, T>(
        &mut self,
        key: &[u8],
        pager: Option<&Pager>,
        freed: &mut Vec<Digest>,
        change: F,
    ) -> T
    where
        F: FnOnce(&mut Leaf, Result<usize, usize>, &mut Vec<Digest>) -> T,
    {
        match self {
            Self::Leaf(page) => {
                let at = page.search(key);
                change(page, at, freed)
            }
            Self::Inner(page) => {
                let at = page.child_of(key);
                page.child(at, pager);
                let result = page.child_mut(at, freed).edit(key, pager, freed, change);
                page.settle(at, pager, freed);
                result
            }
        }
    }

    /// Splits off the upper half; returns it with its lower bound.
    fn split(&mut self) -> (Vec<u8>, Self) {
        match self {
            Self::Leaf(page) => {
                let right = page.split();
                (separator(page.key(page.len() - 1), right.key(0)), Self::Leaf(right))
            }
            Self::Inner(page) => {
                let right = page.split();
                (right.key(0).to_vec(), Self::Inner(right))
            }
        }
    }

    fn absorb(&mut self, right: Self) {
        match (self, right) {
            (Self::Leaf(page), Self::Leaf(right)) => page.absorb(right),
            (Self::Inner(page), Self::Inner(right)) => page.absorb(right),
            _ => unreachable!("neighbours are of one level"),
        }
    }

    /// Splits a root that is too long and adds a new root above it; replaces a root that has one
    /// child by that child.
    pub(super) fn settle_root(this: &mut Arc<Self>) {
        let dirty = Payload::Reference(Reference::DIRTY);
        if this.bytes().len() > MAX_PAGE {
            let mut root = Inner::new(this.bytes()[0] + 1);
            let (separator, right) = Arc::make_mut(this).split();
            root.insert(0, &[], dirty, Child::new(this.clone()));
            root.insert(1, &separator, dirty, Child::new(Arc::new(right)));
            *this = Arc::new(Self::Inner(root));
        } else if let Self::Inner(page) = &**this
            && page.len() == 1
        {
            assert_eq!(page.child_reference(0), Reference::DIRTY, "the only child was just merged");
            *this = page.child(0, None).clone();
        }
    }

    /// Seals all changes at and below this node, children before parents. If there is a source,
    /// moves the sealed values there.
    pub(super) fn seal(
        this: &mut Arc<Self>,
        away: Option<Away<'_>>,
        added: &mut Vec<Block>,
    ) -> Reference {
        let node = Arc::make_mut(this);
        let weight = match node {
            Self::Leaf(page) => page.seal_values(away, added),
            Self::Inner(page) => page.seal_children(away, added),
        };
        let bytes = Bytes::copy_from_slice(node.bytes());
        let digest = page_digest(&bytes);
        let block = Block { digest, bytes };
        if let Some(pager) = away.and_then(|away| away.pager) {
            pager.keep(&block);
        }
        added.push(block);
        Reference { digest, weight }
    }

    /// Reads the resident values of the loaded leaves at and below this node.
    pub(super) fn fetch_resident(this: &mut Arc<Self>, away: Away<'_>) -> Result<(), MissingValue> {
        match Arc::make_mut(this) {
            Self::Inner(page) => (0..page.len()).try_for_each(|at| {
                let child = page.link_mut(at).get_mut();
                child.map_or(Ok(()), |child| Self::fetch_resident(child, away))
            }),
            Self::Leaf(page) => (0..page.len()).try_for_each(|at| {
                if let Err(Reference { digest, .. }) = page.value(at)
                    && (away.resident)(page.key(at))
                {
                    let value = away.source.get_now(&digest).ok_or(MissingValue(digest))?;
                    away.pager.inspect(|pager| pager.count(value.len()));
                    *page.link_mut(at) = Some(Value::whole(value));
                }
                Ok(())
            }),
        }
    }

    /// The reference to this node, with the digests of all blocks in memory recomputed.
    pub(super) fn reference_from_scratch(&self) -> Reference {
        match self {
            Self::Leaf(page) => page.reference_from_scratch(),
            Self::Inner(page) => page.reference_from_scratch(),
        }
    }
}

/// A value on its way to another key.
pub(super) enum Detached {
    Short(Vec<u8>),
    Long(Reference, Option<Arc<Value>>),
}

impl Leaf {
    /// The value at `at`, or as an error the reference to its block if it is not in memory.
    pub(super) fn value(&self, at: usize) -> Result<&[u8], Reference> {
        match (self.link(at), self.reference(at)) {
            (Some(value), _) => Ok(&value.bytes),
            (None, Some(reference)) => Err(reference),
            (None, None) => Ok(self.payload(at)),
        }
    }

    /// The length of the value of `key`, if it is long and not sealed. `at` is the result of
    /// [`Page::search`], also from before a change of that key.
    pub(super) fn unsealed_bytes(&self, at: Result<usize, usize>, key: &[u8]) -> u64 {
        let (Ok(at) | Err(at)) = at;
        if at < self.len()
            && let Some(value) = self.link(at)
            && self.reference(at) == Some(Reference::DIRTY)
            && self.key(at) == key
        {
            return value.bytes.len() as u64;
        }
        0
    }

    /// Sets the value of `key`. `at` is the result of [`Page::search`].
    pub(super) fn put(
        &mut self,
        at: Result<usize, usize>,
        key: &[u8],
        value: Vec<u8>,
        freed: &mut Vec<Digest>,
    ) {
        check_value(&value);
        match at {
            Ok(at) => {
                free(self.reference(at), freed);
                self.set(at, value);
            }
            Err(at) if value.len() <= MAX_INLINE => {
                self.insert(at, key, Payload::Inline(&value), None);
            }
            Err(at) => {
                let value = Some(exact(value));
                self.insert(at, key, Payload::Reference(Reference::DIRTY), value);
            }
        }
    }

    /// The same for a long value that is a slice of a larger buffer.
    pub(super) fn put_slice(
        &mut self,
        at: Result<usize, usize>,
        key: &[u8],
        bytes: Bytes,
        freed: &mut Vec<Digest>,
    ) {
        check_value(&bytes);
        let dirty = Payload::Reference(Reference::DIRTY);
        let link = Some(Value::slice(bytes));
        match at {
            Ok(at) => {
                free(self.reference(at), freed);
                self.set_payload(at, dirty);
                *self.link_mut(at) = link;
            }
            Err(at) => self.insert(at, key, dirty, link),
        }
    }

    /// Changes the value at `at` in place, without a copy if it is long and not shared. Calls
    /// `fetch` for a value that is not in memory, and changes nothing if that fails.
    pub(super) fn modify(
        &mut self,
        at: usize,
        freed: &mut Vec<Digest>,
        fetch: impl FnOnce(&Digest) -> Result<Bytes, MissingValue>,
        change: impl FnOnce(&mut Vec<u8>),
    ) {
        let mut value = match (self.link_mut(at).take(), self.reference(at)) {
            (Some(value), _) => Arc::unwrap_or_clone(value).bytes.into(),
            (None, Some(reference)) => match fetch(&reference.digest) {
                Ok(value) => value.into(),
                Err(_) => return,
            },
            (None, None) => self.payload(at).to_vec(),
        };
        free(self.reference(at), freed);
        change(&mut value);
        check_value(&value);
        self.set(at, value);
    }

    /// Replaces the value at `at` by a block that is not in memory.
    pub(super) fn refer(&mut self, at: usize, block: Reference, freed: &mut Vec<Digest>) {
        free(self.reference(at), freed);
        self.set_payload(at, Payload::Reference(block));
        *self.link_mut(at) = None;
    }

    /// Removes the entry at `at`.
    pub(super) fn take(&mut self, at: usize, freed: &mut Vec<Digest>) {
        let (reference, _) = self.remove(at);
        free(reference, freed);
    }

    /// Removes the entry at `at`, but does not free its block.
    pub(super) fn detach(&mut self, at: usize) -> Detached {
        let payload = self.payload(at).to_vec();
        match self.remove(at) {
            (Some(reference), link) => Detached::Long(reference, link),
            (None, _) => Detached::Short(payload),
        }
    }

    pub(super) fn attach(&mut self, at: usize, key: &[u8], value: Detached) {
        match value {
            Detached::Short(value) => self.insert(at, key, Payload::Inline(&value), None),
            Detached::Long(reference, link) => {
                self.insert(at, key, Payload::Reference(reference), link);
            }
        }
    }

    fn set(&mut self, at: usize, value: Vec<u8>) {
        if value.len() <= MAX_INLINE {
            self.set_payload(at, Payload::Inline(&value));
            *self.link_mut(at) = None;
        } else {
            self.set_payload(at, Payload::Reference(Reference::DIRTY));
            *self.link_mut(at) = Some(exact(value));
        }
    }

    fn seal_values(&mut self, away: Option<Away<'_>>, added: &mut Vec<Block>) -> u64 {
        for at in 0..self.len() {
            if self.reference(at) != Some(Reference::DIRTY) {
                continue;
            }
            let value = self.link(at).clone().expect("a new value is in memory");
            let bytes = value.bytes.clone();
            let digest = value.slice_digest.unwrap_or_else(|| value_digest(&bytes));
            let reference = Reference { digest, weight: bytes.len() as u64 };
            self.set_payload(at, Payload::Reference(reference));
            let mut block = Block { digest, bytes };
            if let Some(Away { source, resident, pager }) = away {
                if !(value.slice_digest.is_some() && source.keep_slice(&block)) {
                    block.bytes = value.to_keep();
                    source.keep(&block);
                }
                if !resident(self.key(at)) {
                    *self.link_mut(at) = None;
                } else if let Some(pager) = pager {
                    pager.count(block.bytes.len());
                }
            }
            added.push(block);
        }
        self.len() as u64
    }

    fn reference_from_scratch(&self) -> Reference {
        let mut page = self.clone();
        for at in 0..page.len() {
            if let Some(value) = self.link(at) {
                let digest = value_digest(&value.bytes);
                let reference = Reference { digest, weight: value.bytes.len() as u64 };
                page.set_payload(at, Payload::Reference(reference));
            }
        }
        Reference { digest: page_digest(page.bytes()), weight: page.len() as u64 }
    }
}

impl Inner {
    /// The position of the child whose range includes `key`.
    pub(super) fn child_of(&self, key: &[u8]) -> usize {
        self.search(key).unwrap_or_else(|above| above.saturating_sub(1))
    }

    /// The reference to the child at `at`.
    pub(super) fn child_reference(&self, at: usize) -> Reference {
        self.reference(at).expect("every entry of an inner page is a reference")
    }

    /// Returns the loaded child at `at` for a change, and marks it as changed.
    fn child_mut(&mut self, at: usize, freed: &mut Vec<Digest>) -> &mut Node {
        let reference = self.child_reference(at);
        if reference != Reference::DIRTY {
            free(Some(reference), freed);
            self.set_payload(at, Payload::Reference(Reference::DIRTY));
        }
        Arc::make_mut(self.link_mut(at).loaded_mut())
    }

    /// Splits or merges the child at `at` if its size is out of bounds.
    fn settle(&mut self, at: usize, pager: Option<&Pager>, freed: &mut Vec<Digest>) {
        let size = self.child(at, pager).bytes().len();
        if size > MAX_PAGE {
            self.split_child(at, freed);
        } else if size < MIN_PAGE && self.len() > 1 {
            let left = at.saturating_sub(1);
            self.merge_children(left, pager, freed);
            if self.child(left, pager).bytes().len() > MAX_PAGE {
                self.split_child(left, freed);
            }
        }
    }

    fn split_child(&mut self, at: usize, freed: &mut Vec<Digest>) {
        let (separator, right) = self.child_mut(at, freed).split();
        let reference = Payload::Reference(Reference::DIRTY);
        self.insert(at + 1, &separator, reference, Child::new(Arc::new(right)));
    }

    /// Merges the child after `at` into the one at `at`.
    fn merge_children(&mut self, at: usize, pager: Option<&Pager>, freed: &mut Vec<Digest>) {
        self.child(at, pager);
        let right = self.child(at + 1, pager).clone();
        free(self.remove(at + 1).0, freed);
        self.child_mut(at, freed).absorb(Arc::unwrap_or_clone(right));
    }

    fn seal_children(&mut self, away: Option<Away<'_>>, added: &mut Vec<Block>) -> u64 {
        let mut weight = 0;
        for at in 0..self.len() {
            let mut reference = self.child_reference(at);
            if reference == Reference::DIRTY {
                reference = Node::seal(self.link_mut(at).loaded_mut(), away, added);
                self.set_payload(at, Payload::Reference(reference));
            }
            weight += reference.weight;
        }
        weight
    }

    fn reference_from_scratch(&self) -> Reference {
        let mut page = self.clone();
        let mut weight = 0;
        for at in 0..page.len() {
            let reference = match self.link(at).get() {
                Some(child) => child.reference_from_scratch(),
                None => self.child_reference(at),
            };
            page.set_payload(at, Payload::Reference(reference));
            weight += reference.weight;
        }
        Reference { digest: page_digest(page.bytes()), weight }
    }
}

/// Records a block that left the tree, if it was sealed.
fn free(reference: Option<Reference>, freed: &mut Vec<Digest>) {
    if let Some(reference) = reference
        && reference != Reference::DIRTY
    {
        freed.push(reference.digest);
    }
}

/// A value as it is kept and stored, without spare room.
fn exact(mut value: Vec<u8>) -> Arc<Value> {
    value.shrink_to_fit();
    Value::whole(value.into())
}

fn check_value(value: &[u8]) {
    assert!(value.len() <= MAX_VALUE, "a value of {} bytes is over the limit", value.len());
}

/// The shortest key that is greater than `left` and at most `right`.
fn separator(left: &[u8], right: &[u8]) -> Vec<u8> {
    let common = left.iter().zip(right).take_while(|(a, b)| a == b).count();
    right[..=common].to_vec()
}
