//! Access to the tables that grow with the files, in bounded memory.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cell::{Ref, RefCell};

use bftfs_state::{Tree, TreeEntry};
use serde::de::DeserializeOwned;

use super::{is_name, record};
use crate::attributes::Ino;
use crate::layout::{self, Dentry, Garbage, Inode, table};

/// Bytes of pages after which a paged tree is unloaded.
const LOADED_BYTES_MAX: u64 = 16 << 20;
/// Keys that a scan reads at once.
const CHUNK_KEYS: usize = 128;

/// Where a check notes a few numbers for each file. It must be empty at first.
pub trait CheckNotes {
    /// The number that was last set for `key`, or else 0.
    fn get(&mut self, key: [u8; 9]) -> u64;
    /// Sets the number for `key`.
    fn set(&mut self, key: [u8; 9], number: u64);
}

impl CheckNotes for BTreeMap<[u8; 9], u64> {
    fn get(&mut self, key: [u8; 9]) -> u64 {
        Self::get(self, &key).copied().unwrap_or(0)
    }

    fn set(&mut self, key: [u8; 9], number: u64) {
        self.insert(key, number);
    }
}

/// What is noted of an inode or a fork.
#[derive(Clone, Copy)]
pub(super) enum Note {
    Names,
    /// The directory that has the name of a directory.
    Parent,
    /// Whether a directory leads to the root.
    Way,
    /// The files that have a fork.
    Owners,
    /// The sessions that keep a file.
    Keepers,
    /// How often a file is in limbo.
    Limbo,
}

/// A tree in which malformed records are absent, and notes about it.
pub(super) struct View<'a> {
    tree: RefCell<Tree>,
    tally: RefCell<&'a mut dyn CheckNotes>,
}

pub(super) fn decoded<T: DeserializeOwned>(entry: TreeEntry<'_>) -> Option<T> {
    record(&entry.try_read().ok()?)
}

impl<'a> View<'a> {
    pub(super) fn new(tree: &Tree, tally: &'a mut dyn CheckNotes) -> Self {
        let mut tree = tree.clone();
        // Otherwise the original would keep what is loaded.
        tree.unload();
        Self { tree: tree.into(), tally: tally.into() }
    }

    fn tree(&self) -> Ref<'_, Tree> {
        self.tree.borrow_mut().unload_above(LOADED_BYTES_MAX);
        self.tree.borrow()
    }

    pub(super) fn get<T: DeserializeOwned>(&self, key: &[u8]) -> Option<T> {
        decoded(self.tree().entry(key)?)
    }

    /// The length of a value.
    pub(super) fn size(&self, key: &[u8]) -> Option<u64> {
        self.tree().entry(key).map(|entry| entry.len() as u64)
    }

    pub(super) fn inode(&self, ino: Ino) -> Option<Inode> {
        self.get(&layout::inode_key(ino))
    }

    pub(super) fn is_garbage(&self, garbage: Garbage) -> bool {
        self.size(&garbage.key()).is_some()
    }

    /// The first record of a table from this number on.
    pub(super) fn first_from<T: DeserializeOwned>(&self, table: u8, ino: Ino) -> Option<T> {
        decoded(self.tree().range(&layout::one(table, ino.0), &[table + 1]).next()?.1)
    }

    /// What `pick` makes of the keys from `from` on, as far as they begin with `last` or less.
    /// `pick` must not use the view.
    pub(super) fn range<T>(
        &self,
        (from, last): (Vec<u8>, Vec<u8>),
        mut pick: impl FnMut(&[u8], TreeEntry<'_>) -> Option<T>,
    ) -> impl Iterator<Item = T> {
        let (mut next, mut below) = (Some(from), last);
        below.resize(bftfs_state::MAX_KEY + 1, u8::MAX);
        let chunk = move || {
            let (from, tree) = (next.take()?, self.tree());
            let mut keys = tree.range(&from, &below);
            let chunk = keys.by_ref().take(CHUNK_KEYS).filter_map(|(key, entry)| pick(key, entry));
            let chunk: Vec<T> = chunk.collect();
            next = keys.next().map(|(key, _)| key.to_vec());
            Some(chunk)
        };
        core::iter::from_fn(chunk).flatten()
    }

    /// The same for the keys with a prefix.
    pub(super) fn scan<T>(
        &self,
        prefix: impl Into<Vec<u8>>,
        pick: impl FnMut(&[u8], TreeEntry<'_>) -> Option<T>,
    ) -> impl Iterator<Item = T> {
        let prefix = prefix.into();
        self.range((prefix.clone(), prefix), pick)
    }

    /// The records of a table whose keys are numbers.
    pub(super) fn records<T: DeserializeOwned>(&self, table: u8) -> impl Iterator<Item = (Ino, T)> {
        self.scan([table], |key, entry| Some((Ino(layout::number_of(key)?), decoded(entry)?)))
    }

    /// The numbers with which the keys of a table begin, each once.
    pub(super) fn owners(&self, table: u8) -> impl Iterator<Item = Ino> {
        let mut last = None;
        self.scan([table], move |key, _| {
            layout::directory_of(key).filter(|owner| last.replace(*owner) != Some(*owner))
        })
    }

    /// All names, each after its directory.
    pub(super) fn dentries(&self) -> impl Iterator<Item = (Ino, Vec<u8>, Dentry)> {
        self.scan([table::DENTRY], |key, entry| {
            let (directory, name) = layout::split_named(key).filter(|it| is_name(it.1))?;
            Some((directory, name.to_vec(), decoded(entry)?))
        })
    }

    pub(super) fn noted(&self, note: Note, of: u64) -> u64 {
        self.tally.borrow_mut().get(layout::one(note as u8, of))
    }

    pub(super) fn note(&self, note: Note, of: u64, number: u64) {
        self.tally.borrow_mut().set(layout::one(note as u8, of), number);
    }

    /// Adds one, and returns the sum.
    pub(super) fn count(&self, note: Note, of: u64) -> u64 {
        let sum = self.noted(note, of) + 1;
        self.note(note, of, sum);
        sum
    }
}
