//! Past records. Every change of a file's records goes through this module, except that of atime.
//!
//! 1. Before the first change of a key after the newest snapshot, its value or its absence is kept
//!    under the number of that snapshot.
//! 2. A snapshot reads the first past record from its number on, or else the live one.
//! 3. The absence of an inode stands for all its records, so a new file adds few. From
//!    level 5, the absence of a run of authors is not kept either (`authors.rs`).
//! 4. An absence that is followed by an absence is dropped, so a temporary file leaves none.
//! 5. A record of a removed snapshot goes to the one before, if that reads it.
//! 6. An erasure drops the contents of a file, which no snapshot may read afterwards.
//!
//! Keeping a record never fails and reads no contents: the value moves to its new key.

use alloc::vec::Vec;

use bftfs_state::{Tree, TreeEntry};
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::keys::{self, Past};
use super::{Head, snapshots};
use crate::attributes::Ino;
use crate::layout::{self, ENTRY_BYTES, Garbage, Inode, table};
use crate::state::Writer;

/// Bytes that a past record takes of the quota.
pub(crate) fn record_bytes(key: &[u8], len: usize) -> u64 {
    ENTRY_BYTES + (key.len() + len) as u64
}

/// The first past record of a key from this number on.
pub(super) fn first<'a, 'k>(
    tree: &'a Tree,
    key: &'k [u8],
    number: u64,
) -> Option<(Past<'k>, TreeEntry<'a>)> {
    let from = Past { key, number, is_present: false }.encode();
    let (found, entry) = tree.range(&from, &[&[table::PAST], key, &[1]].concat()).next()?;
    let Past { number, is_present, .. } = Past::decode(found).expect("it is a past record");
    Some((Past { key, number, is_present }, entry))
}

/// The value of a key in the snapshot with this number.
pub(super) fn entry<'a>(tree: &'a Tree, key: &[u8], number: u64) -> Option<TreeEntry<'a>> {
    match first(tree, key, number) {
        Some((past, entry)) => past.is_present.then_some(entry),
        None => tree.entry(key),
    }
}

/// The past values of a record, each with the number of the last snapshot that reads it.
pub(super) fn versions<'a, T: DeserializeOwned>(
    tree: &'a Tree,
    key: &[u8],
) -> impl Iterator<Item = (u64, T)> + use<'a, T> {
    tree.prefix(&[&[table::PAST], key, &[0]].concat()).filter_map(|(key, entry)| {
        let past = Past::decode(key).expect("it is a past record");
        past.is_present.then(|| (past.number, layout::decode(entry)))
    })
}

/// Whether the inode to which a key belongs was made after this snapshot.
pub(super) fn is_new(tree: &Tree, key: &[u8], number: u64) -> bool {
    let (owner, _) = layout::split_named(key).expect("the key of a file begins with a number");
    first(tree, &layout::inode_key(owner), number).is_some_and(|(past, _)| !past.is_present)
}

/// Whether a snapshot reads the live record of a key.
pub(super) fn is_shared(tree: &Tree, key: &[u8], number: u64) -> bool {
    !is_new(tree, key, number) && first(tree, key, number).is_none()
}

/// Moves the live record of a key, or its absence, to a snapshot that reads it.
fn keep(tree: &mut Tree, key: &[u8], number: u64) {
    if !is_shared(tree, key, number) {
        return;
    }
    let len = tree.entry(key).map(|entry| entry.len());
    let past = Past { key, number, is_present: len.is_some() };
    if !tree.rename(key, &past.encode()) {
        tree.insert(&past.encode(), Vec::new());
    }
    list(tree, past, len.unwrap_or(0));
}

fn list(tree: &mut Tree, past: Past<'_>, len: usize) {
    tree.insert(&past.kept(), Vec::new());
    count(tree, past.number, |bytes| bytes + record_bytes(past.key, len));
}

fn unlist(tree: &mut Tree, past: Past<'_>, len: usize) {
    tree.remove(&past.kept());
    count(tree, past.number, |bytes| bytes - record_bytes(past.key, len));
}

fn count(tree: &mut Tree, number: u64, change: impl Fn(u64) -> u64) {
    Head::edit(tree, |head| head.bytes = change(head.bytes));
    if let Some(mut taken) = snapshots::load(tree, number) {
        taken.bytes = change(taken.bytes);
        layout::store(tree, &keys::snapshot(number), &taken);
    }
}

/// Rule 4, for the record that this snapshot reads.
fn drop_absence(tree: &mut Tree, key: &[u8], number: u64) {
    if let Some((past, _)) = first(tree, key, number)
        && !past.is_present
        && entry(tree, key, past.number + 1).is_none()
    {
        tree.remove(&past.encode());
        unlist(tree, past, 0);
    }
}

/// Rule 5, for one record of the snapshot `removed`.
fn hand_down(tree: &mut Tree, key: &[u8], removed: u64, heir: Option<u64>) {
    let (past, entry) = first(tree, key, removed).expect("what is listed is kept");
    let len = entry.len();
    let reads_it = |&heir: &u64| {
        first(tree, key, heir).is_some_and(|(read, _)| read == past)
            && (key[0] == table::INODE || !is_new(tree, key, heir))
    };
    if let Some(number) = heir.filter(reads_it) {
        let moved = Past { number, ..past };
        tree.rename(&past.encode(), &moved.encode());
        list(tree, moved, len);
    } else {
        tree.remove(&past.encode());
    }
    unlist(tree, past, len);
    if let Some(heir) = heir {
        drop_absence(tree, key, heir);
    }
}

/// Removes a record. `keeper` is the newest snapshot that may read it.
pub(crate) fn remove(tree: &mut Tree, key: &[u8], keeper: Option<u64>) {
    for_snapshot(tree, key, keeper, keep);
    tree.remove(key);
    for_snapshot(tree, key, keeper, drop_absence);
}

fn for_snapshot(tree: &mut Tree, key: &[u8], number: Option<u64>, act: fn(&mut Tree, &[u8], u64)) {
    if let Some(number) = number {
        tree.change_uncounted(|tree| act(tree, key, number));
    }
}

impl Writer<'_> {
    /// Sets a raw value of a file.
    pub(crate) fn set_value(&mut self, key: &[u8], value: impl Into<Vec<u8>>) {
        for_snapshot(self.tree, key, self.newest, keep);
        self.tree.insert(key, value);
    }

    /// The same for a part of the operation, which need not be copied.
    pub(crate) fn set_slice(&mut self, key: &[u8], value: Bytes) {
        for_snapshot(self.tree, key, self.newest, keep);
        self.tree.insert_slice(key, value);
    }

    /// Sets a record of a file.
    pub(crate) fn set_record<T: Serialize>(&mut self, key: &[u8], record: &T) {
        for_snapshot(self.tree, key, self.newest, keep);
        layout::store(self.tree, key, record);
    }

    /// Removes a value or record of a file, but no inode.
    pub(crate) fn unset(&mut self, key: &[u8]) {
        remove(self.tree, key, self.newest);
    }

    /// Notes a new inode, before any of its records is written.
    pub(crate) fn begin_inode(&mut self, ino: Ino) {
        for_snapshot(self.tree, &layout::inode_key(ino), self.newest, keep);
    }

    /// Removes an inode, and then with `rest` its records.
    pub(crate) fn unset_inode(&mut self, ino: Ino, rest: impl FnOnce(&mut Self)) {
        let key = layout::inode_key(ino);
        for_snapshot(self.tree, &key, self.newest, keep);
        self.tree.remove(&key);
        self.where_named(ino, rest);
        for_snapshot(self.tree, &key, self.newest, drop_absence);
    }

    /// Changes the contents of one file. They are not kept for snapshots in which it has no name.
    pub(crate) fn where_named<T>(&mut self, ino: Ino, change: impl FnOnce(&mut Self) -> T) -> T {
        let (newest, tree, key) = (self.newest, &*self.tree, layout::inode_key(ino));
        let is_unnamed = |number| {
            entry(tree, &key, number).is_some_and(|it| layout::decode::<Inode>(it).nlink == 0)
        };
        while let Some(number) = self.newest
            && tree.uncounted(|| is_unnamed(number))
        {
            self.newest = number.checked_sub(1).and_then(|it| snapshots::newest_up_to(tree, it));
        }
        let result = change(self);
        self.newest = newest;
        result
    }

    /// The tree, in which this block may now be changed in place.
    pub(crate) fn unshared(&mut self, key: &[u8]) -> &mut Tree {
        for_snapshot(self.tree, key, self.newest, |tree, key, number| {
            if !is_shared(tree, key, number) {
                return;
            }
            // The replica discards an operation that misses a block.
            let Ok(copy) = tree.try_get(key).map(|found| found.map(|it| it.to_vec())) else {
                return;
            };
            keep(tree, key, number);
            if let Some(copy) = copy {
                Head::edit(tree, |head| head.copied = head.copied.wrapping_add(copy.len() as u64));
                tree.insert(key, copy);
            }
        });
        self.tree
    }

    /// The newest snapshot, unless the file with this key was made after it.
    pub(crate) fn keeper_of(&self, key: &[u8]) -> Option<u64> {
        self.newest.filter(|&newest| !self.tree.uncounted(|| is_new(self.tree, key, newest)))
    }

    /// Rule 6, for the keys with this prefix. Returns false if this operation has to leave some.
    pub(super) fn drop_past(&mut self, prefix: &[u8]) -> bool {
        let prefix = [&[table::PAST], prefix].concat();
        while let Some((key, entry)) = self.tree.prefix(&prefix).next() {
            let (key, len) = (key.to_vec(), entry.len());
            if !self.may_remove() {
                return false;
            }
            self.removals -= 1;
            self.tree.remove(&key);
            unlist(self.tree, Past::decode(&key).expect("it is a past record"), len);
        }
        true
    }

    /// Takes the records from a removed snapshot, within the limit of this operation.
    pub(crate) fn sweep_snapshot(&mut self, number: u64) {
        let heir = snapshots::newest_up_to(self.tree, number);
        let prefix = Garbage::Snapshot(number).prefix();
        while self.may_remove()
            && let Some((kept, _)) = self.tree.prefix(&prefix).next()
        {
            let key = keys::of_kept(kept);
            self.removals -= 1;
            hand_down(self.tree, &key, number, heir);
            if let Some(ino) = layout::number_of(&key).filter(|_| key[0] == table::INODE) {
                self.forget_erased(Ino(ino));
            }
        }
    }
}
