//! A copy-on-write Merkle B+-tree of byte keys and byte values.
//!
//! A tree and its clones share nodes until one of them changes; a change copies the path from the
//! root to one leaf. The shape depends on the sequence of operations alone, so replicas that
//! execute the same operations have the same blocks and the same root digest.

mod difference;
mod entry;
mod load;
mod lost;
mod node;
mod notes;
mod page;
mod paging;
mod range;
mod snapshot;
#[cfg(test)]
mod tests;
mod value;

use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cell::{Cell, RefCell};
use core::fmt;

use bytes::Bytes;

use self::node::{Away, Leaf, Node};
use self::notes::Notes;
use self::paging::Pager;
use crate::{Digest, Found, MissingValue, Source};

pub use self::difference::{Difference, Differing, Met, Side};
pub use self::entry::{Shared, TreeEntry};
pub use self::load::{
    Children, OpenError, block_children, is_block, keyed_children, keys_of_child,
};
pub use self::lost::lost_mark;
pub use self::node::{page_digest, value_digest};
pub use self::notes::{Objects, Seen, Touched};
pub use self::page::{MAX_KEY, MAX_VALUE};
pub use self::range::Range;
pub use self::snapshot::{Blocks, Part, Parts, Snapshot};

/// Failed reads of values that a tree remembers.
const MISSED_MAX: usize = 4096;

/// A page of the tree, or a value too long for a page. Content-addressed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// The BLAKE3 hash of the bytes, keyed by the kind of block.
    pub digest: Digest,
    /// The encoded page, or the value.
    pub bytes: Bytes,
}

/// The result of [`Tree::seal`].
#[derive(Clone, Debug)]
pub struct Sealed {
    /// The digest of the whole tree.
    pub root: Digest,
    /// The blocks that are new since the tree was last sealed, children before parents.
    pub added: Vec<Block>,
    /// The blocks that the tree had when it was last sealed and no longer has.
    ///
    /// A digest occurs here or in `added` once for each place in the tree that the block left or
    /// took. A store that counts references, and adds before it frees, therefore counts each block
    /// as often as it occurs in the tree, and keeps no others.
    pub freed: Vec<Digest>,
}

/// An ordered map from keys of 1 to [`MAX_KEY`] bytes to values of up to [`MAX_VALUE`] bytes.
///
/// A clone takes constant time and shares everything with the original until either changes.
///
/// A tree with a [`Source`] moves long values there whenever it is sealed, and keeps its pages and
/// later changes in memory. If the source lacks a value, reading it fails, changing it in place has
/// no effect, and [`Tree::missed`] names the block: a replica then discards the whole operation.
/// Values that must never be missing are [kept in memory](Tree::keep_in_memory).
///
/// # Panics
/// Insertions panic on keys and values out of these bounds. Callers check untrusted input first.
#[derive(Clone)]
pub struct Tree {
    root: Arc<Node>,
    /// [`Digest::ZERO`] while the tree has changes that are not sealed.
    digest: Digest,
    len: u64,
    memory: u64,
    written: u64,
    freed: Vec<Digest>,
    source: Option<Arc<dyn Source>>,
    /// The keys whose values stay in memory.
    resident: fn(&[u8]) -> bool,
    /// Set if pages are loaded on demand.
    pager: Option<Arc<Pager>>,
    /// [`Self::loaded_bytes`] when [`Self::unload_above`] last unloaded.
    unloaded_at: u64,
    fetches: Fetches,
    notes: Notes,
}

impl Tree {
    /// An empty tree, not sealed, that keeps all values in memory.
    #[must_use]
    pub fn new() -> Self {
        Self::with(Arc::new(Node::Leaf(Leaf::new(0))), Digest::ZERO, 0, None)
    }

    /// An empty tree, not sealed, that stores long values in `source`.
    #[must_use]
    pub fn over(source: Arc<dyn Source>) -> Self {
        Self { source: Some(source), ..Self::new() }
    }

    fn with(root: Arc<Node>, digest: Digest, len: u64, source: Option<Arc<dyn Source>>) -> Self {
        let memory = root.memory();
        Self {
            root,
            digest,
            len,
            memory,
            freed: Vec::new(),
            source,
            resident: |_| false,
            pager: None,
            unloaded_at: 0,
            written: 0,
            fetches: Fetches::default(),
            notes: Notes::default(),
        }
    }

    /// Loads the tree whose root page has digest `root` from its blocks.
    ///
    /// The tree is sealed and has its original shape. Every block is verified before it is used.
    ///
    /// # Errors
    /// If a block is missing, does not match its digest, or breaks an invariant of the tree.
    pub fn open(
        root: Digest,
        fetch: &mut dyn FnMut(&Digest) -> Option<Bytes>,
    ) -> Result<Self, OpenError> {
        let (node, len) = load::open(root, &mut load::Fetch { block: fetch, values: true })?;
        Ok(Self::with(node, root, len, None))
    }

    /// Loads a tree from the blocks of `source`. Reads pages only; long values stay in the source.
    ///
    /// # Errors
    /// If a page is missing, does not match its digest, or breaks an invariant of the tree.
    pub fn open_over(root: Digest, source: Arc<dyn Source>) -> Result<Self, OpenError> {
        let mut block = |digest: &Digest| source.get_now(digest);
        let mut fetch = load::Fetch { block: &mut block, values: false };
        let (node, len) = load::open(root, &mut fetch)?;
        Ok(Self::with(node, root, len, Some(source)))
    }

    /// Reads the values of the keys that `resident` selects, and keeps them in memory from now on,
    /// so that reading them cannot fail. Takes time in proportion to the number of keys. Changes
    /// neither digests nor [steps](Self::steps). A paged tree reads them with their leaves.
    ///
    /// # Errors
    /// If one of them is missing in the source.
    pub fn keep_in_memory(&mut self, resident: fn(&[u8]) -> bool) -> Result<(), MissingValue> {
        self.resident = resident;
        if let Some(pager) = &mut self.pager {
            Arc::make_mut(pager).resident = resident;
        }
        let pager = self.pager.as_deref();
        let away = self.source.as_deref().map(|source| Away { source, resident, pager });
        away.map_or(Ok(()), |away| Node::fetch_resident(&mut self.root, away))
    }

    /// Returns and resets the first value that was read but missing in the source.
    pub fn missed(&self) -> Option<Digest> {
        self.all_missed().first().copied()
    }

    /// The same for all such values, up to 4,096 reads.
    pub fn all_missed(&self) -> Vec<Digest> {
        self.fetches.missed.take()
    }

    /// Whether there is one. Resets nothing.
    #[must_use]
    pub fn has_missed(&self) -> bool {
        !self.fetches.missed.borrow().is_empty()
    }

    /// Returns and resets the length of the longest value that was read from the source, in bytes.
    pub fn longest_fetched(&self) -> usize {
        self.fetches.longest.take()
    }

    /// The work done with the tree so far: one step for each key looked up or changed, and for each
    /// key that a range returned. The steps of an operation depend on the operation and the
    /// contents alone, not on which values are in memory, so all replicas count the same.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.notes.steps.get()
    }

    /// Reads without counting [steps](Self::steps), which may decide the result of an operation.
    pub fn uncounted<T>(&self, read: impl FnOnce() -> T) -> T {
        let steps = self.steps();
        let result = read();
        self.notes.steps.set(steps);
        result
    }

    /// The same for changes.
    pub fn change_uncounted(&mut self, change: impl FnOnce(&mut Self)) {
        let steps = self.steps();
        change(self);
        self.notes.steps.set(steps);
    }

    /// Returns and resets the summary of what was read.
    pub fn seen(&self) -> Seen {
        self.notes.seen.take()
    }

    /// Records the version of a record that was read: the time of its last change, in any unit that
    /// only grows.
    pub fn note_version(&self, version: u64) {
        self.notes.version(version);
    }

    /// Records that an object was read: several records that change together.
    pub fn note_read(&self, object: u64) {
        self.notes.objects.borrow_mut().read.push(object);
    }

    /// Records that an object was changed.
    pub fn note_changed(&self, object: u64) {
        self.notes.objects.borrow_mut().changed.push(object);
    }

    /// Returns and resets the objects that were read and changed.
    pub fn objects(&self) -> Objects {
        self.notes.objects.take()
    }

    /// Returns and resets the keys that were read and written. The first call returns none and
    /// starts recording, which then lasts until the tree is dropped.
    pub fn touched(&self) -> Touched {
        self.notes.touched.replace(Some(Touched::default())).unwrap_or_default()
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Bytes that the keys take in memory, with short values and the digests of long ones. Trees
    /// with the same contents give the same number.
    #[must_use]
    pub fn memory(&self) -> u64 {
        self.memory
    }

    /// Bytes of the long values that were sealed since the tree was opened, and of those that the
    /// next seal would add. It is no part of the contents.
    #[must_use]
    pub fn written_bytes(&self) -> u64 {
        self.written
    }

    /// Whether there is no key.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of `key`, if it has one.
    ///
    /// # Errors
    /// As [`TreeEntry::try_read`].
    pub fn try_get(&self, key: &[u8]) -> Result<Option<Found<'_>>, MissingValue> {
        self.entry(key).map(TreeEntry::try_read).transpose()
    }

    /// The entry of `key`. Its value is not read until [`TreeEntry::try_read`] is called.
    #[must_use]
    pub fn entry(&self, key: &[u8]) -> Option<TreeEntry<'_>> {
        self.notes.read(key);
        let (leaf, at) = self.root.find(key, self.pager.as_deref())?;
        Some(TreeEntry::new(self, leaf, at))
    }

    /// Whether `key` has a value.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.entry(key).is_some()
    }

    /// Sets the value of `key`, replacing any previous one.
    ///
    /// # Panics
    /// If the key or the value is out of bounds.
    pub fn insert(&mut self, key: &[u8], value: impl Into<Vec<u8>>) {
        check_key(key);
        let value = value.into();
        let new = self.edit(key, |leaf, at, freed| {
            leaf.put(at, key, value, freed);
            at.is_err()
        });
        self.len += u64::from(new);
    }

    /// As [`Self::insert`], for a slice of a buffer that stays in memory anyway until the tree is
    /// sealed. The value is not copied if it then moves to the source ([`Source::keep_slice`]). So
    /// no sealed tree keeps the buffer alive, and no [`Shared`] does.
    ///
    /// # Panics
    /// If the key or the value is out of bounds.
    pub fn insert_slice(&mut self, key: &[u8], value: Bytes) {
        check_key(key);
        if self.source.is_none() || (self.resident)(key) || value.len() <= page::MAX_INLINE {
            return self.insert(key, &value[..]);
        }
        let new = self.edit(key, |leaf, at, freed| {
            leaf.put_slice(at, key, value, freed);
            at.is_err()
        });
        self.len += u64::from(new);
    }

    /// Changes the value of `key` in place; returns false if it has none.
    ///
    /// # Panics
    /// If the value becomes too long.
    pub fn update(&mut self, key: &[u8], change: impl FnOnce(&mut Vec<u8>)) -> bool {
        let found = self.contains(key);
        if found {
            self.upsert(key, change);
        }
        found
    }

    /// Changes the value of `key` in place, starting from an empty one if it has none. If the
    /// value is missing in the source, `change` is not called.
    ///
    /// # Panics
    /// If the key is out of bounds or the value becomes too long.
    pub fn upsert(&mut self, key: &[u8], change: impl FnOnce(&mut Vec<u8>)) {
        check_key(key);
        let (source, fetches) = (self.source.clone(), core::mem::take(&mut self.fetches));
        let fetch = |digest: &Digest| fetch(source.as_deref(), digest, &fetches);
        let new = self.edit(key, |leaf, at, freed| {
            match at {
                Ok(at) => leaf.modify(at, freed, fetch, change),
                Err(_) => {
                    let mut value = Vec::new();
                    change(&mut value);
                    leaf.put(at, key, value, freed);
                }
            }
            at.is_err()
        });
        self.len += u64::from(new);
        self.fetches = fetches;
    }

    /// Removes `key` and its value; returns false if it has none.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let found = self.contains(key);
        if found {
            self.edit(key, |leaf, at, freed| {
                leaf.take(at.expect("the key was found above"), freed);
            });
            self.len -= 1;
        }
        found
    }

    /// Gives the value of `from` the key `to` instead; returns false if it has none. The value is
    /// neither read nor hashed, and its block is neither added nor freed.
    ///
    /// # Panics
    /// If `to` is out of bounds or has a value, or only one of the keys is
    /// [kept in memory](Self::keep_in_memory).
    pub fn rename(&mut self, from: &[u8], to: &[u8]) -> bool {
        check_key(to);
        assert_eq!((self.resident)(from), (self.resident)(to), "the value stays where it is");
        let found = self.contains(from);
        if found {
            let value = self.edit(from, |leaf, at, _| leaf.detach(at.expect("it was found above")));
            self.edit(to, |leaf, at, _| leaf.attach(at.expect_err("the key is new"), to, value));
        }
        found
    }

    /// The keys from `from` on and below `below`, in ascending order, with their values.
    #[must_use]
    pub fn range(&self, from: &[u8], below: &[u8]) -> Range<'_> {
        Range::new(self, from, Some(below.to_vec()))
    }

    /// The keys that start with `prefix`, in ascending order, with their values.
    #[must_use]
    pub fn prefix(&self, prefix: &[u8]) -> Range<'_> {
        Range::new(self, prefix, range::successor(prefix))
    }

    /// The first key at or after `key`, with its value.
    #[must_use]
    pub fn first_at_or_after(&self, key: &[u8]) -> Option<(&[u8], TreeEntry<'_>)> {
        Range::new(self, key, None).next()
    }

    /// Computes the digests of all pages and values that changed since the tree was last sealed.
    pub fn seal(&mut self) -> Sealed {
        let mut added = Vec::new();
        if self.digest == Digest::ZERO {
            let resident = self.resident;
            let pager = self.pager.as_deref();
            let away = self.source.as_deref().map(|source| Away { source, resident, pager });
            let reference = Node::seal(&mut self.root, away, &mut added);
            assert_eq!(reference.weight, self.len, "the tree counts its keys");
            self.digest = reference.digest;
        }
        Sealed { root: self.digest, added, freed: core::mem::take(&mut self.freed) }
    }

    /// The digest of the whole tree; `None` if it changed since it was sealed.
    #[must_use]
    pub fn digest(&self) -> Option<Digest> {
        (self.digest != Digest::ZERO).then_some(self.digest)
    }

    /// The digest that [`Tree::seal`] returns, recomputed from all keys and values. Tests compare
    /// the two. Takes time in proportion to the size of the tree.
    #[must_use]
    pub fn digest_from_scratch(&self) -> Digest {
        self.root.reference_from_scratch().digest
    }

    /// Takes a snapshot, in constant time.
    ///
    /// # Panics
    /// If the tree has changes that are not sealed.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::new(self.clone())
    }

    /// Calls `change` with the leaf of `key`, and marks the path to it as changed.
    fn edit<T>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut Leaf, Result<usize, usize>, &mut Vec<Digest>) -> T,
    ) -> T {
        self.notes.written(key);
        if self.digest != Digest::ZERO {
            self.freed.push(self.digest);
            self.digest = Digest::ZERO;
        }
        // A tree that was never sealed or stored has no block to free, not even that of a mark.
        let is_new = self.freed.is_empty() && self.source.is_none();
        let (memory, written) = (&mut self.memory, &mut self.written);
        let change = |leaf: &mut Leaf, at: Result<usize, usize>, freed: &mut Vec<Digest>| {
            let (before, unsealed) = (leaf.memory(), leaf.unsealed_bytes(at, key));
            let result = change(leaf, at, freed);
            *memory = *memory - before + leaf.memory();
            *written = *written - unsealed + leaf.unsealed_bytes(at, key);
            result
        };
        let pager = self.pager.as_deref();
        let result = Arc::make_mut(&mut self.root).edit(key, pager, &mut self.freed, change);
        if is_new {
            self.freed.clear();
        }
        Node::settle_root(&mut self.root);
        result
    }
}

impl Default for Tree {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Tree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digest = self.digest();
        f.debug_struct("Tree").field("len", &self.len).field("digest", &digest).finish()
    }
}

/// What came of reading values from the source.
#[derive(Clone, Default)]
struct Fetches {
    missed: RefCell<Vec<Digest>>,
    longest: Cell<usize>,
}

/// Reads a value from the source. If it is missing there, records that.
fn fetch(
    source: Option<&dyn Source>,
    digest: &Digest,
    Fetches { missed, longest }: &Fetches,
) -> Result<Bytes, MissingValue> {
    if *digest == lost_mark().digest {
        return Err(MissingValue(*digest));
    }
    let found = source.and_then(|source| source.get(digest));
    found.inspect(|bytes| longest.set(longest.get().max(bytes.len()))).ok_or_else(|| {
        let mut missed = missed.borrow_mut();
        if missed.len() < MISSED_MAX {
            missed.push(*digest);
        }
        MissingValue(*digest)
    })
}

fn check_key(key: &[u8]) {
    assert!((1..=MAX_KEY).contains(&key.len()), "a key of {} bytes is out of bounds", key.len());
}
