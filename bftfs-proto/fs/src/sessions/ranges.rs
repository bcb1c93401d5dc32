//! The ranges of numbers that a home has (`home.rs`).
//!
//! A home and its delegation are known by the first range, which begins with their directory. From
//! level 3 on, a home that has used up its numbers gets a later range. Each is four times as long
//! as the one before, so there are few.
//!
//! Looking for a later range takes no step, as in a program that knows of none.

use alloc::vec::Vec;

use bftfs_state::{Tree, TreeEntry};
use serde::{Deserialize, Serialize};

use crate::attributes::Ino;
use crate::layout::{self, Superblock, one, table};

const GROWTH: u64 = 4;
/// Only a forged archive has such a number.
const NUMBER_MAX: u64 = 1 << 60;

/// A later range. Its key has its last number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Later {
    pub(crate) first: Ino,
    /// The directory of its home.
    pub(crate) top: Ino,
    /// The last number of the range before.
    pub(crate) before: Ino,
}

fn key(last: Ino) -> [u8; 9] {
    one(table::RANGE, last.0)
}

/// The later range that has this number, and its last one.
fn later(tree: &Tree, ino: Ino) -> Option<(Ino, Later)> {
    let (key, record) = tree.uncounted(|| tree.range(&key(ino), &[table::RANGE + 1]).next())?;
    let last = layout::number_of(key).expect("a range's key has a number");
    let later: Later = layout::decode(record);
    (later.first <= ino).then_some((Ino(last), later))
}

/// The number that stands for a file in the first range of its home: that of the home's directory
/// if it is of a later range, and otherwise its own.
pub(crate) fn in_first(tree: &Tree, ino: Ino) -> Ino {
    later(tree, ino).map_or(ino, |(_, later)| later.top)
}

/// Whether a file belongs to the home with this first range.
pub(crate) fn belongs(tree: &Tree, (top, last): (Ino, Ino), ino: Ino) -> bool {
    top <= ino && (ino <= last || in_first(tree, ino) == top)
}

/// The last number that a home can give, by the last of its first range and its next one.
pub fn end(tree: &Tree, last: Ino, next: u64) -> u64 {
    let newest = (next > last.0).then(|| later(tree, Ino(next))).flatten();
    newest.map_or(last, |(end, _)| end).0
}

/// The first and last numbers of all ranges of a home, in ascending order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ranges(pub Vec<(Ino, Ino)>);

impl Ranges {
    /// Those of the home with this first range and next number.
    pub(crate) fn of(tree: &Tree, first: (Ino, Ino), next: u64) -> Self {
        let newest = later(tree, Ino(next));
        let back = core::iter::successors(newest, |(_, it)| later(tree, it.before));
        let mut all: Vec<_> = back.map(|(last, it)| (it.first, last)).chain([first]).collect();
        all.reverse();
        Self(all)
    }

    /// The root of the delegation.
    pub fn top(&self) -> Ino {
        self.0[0].0
    }

    /// Whether a file belongs to the delegation.
    pub fn contains(&self, ino: Ino) -> bool {
        self.0.iter().any(|&(first, last)| first <= ino && ino <= last)
    }

    /// The first key of each range in a table whose keys begin with a file, and the one after it.
    pub(crate) fn keys(&self, table: u8) -> impl Iterator<Item = ([u8; 9], [u8; 9])> {
        self.0.iter().map(move |(first, last)| (one(table, first.0), one(table, last.0 + 1)))
    }

    /// The records of its files in such a table.
    pub(crate) fn records<'a>(
        &self,
        tree: &'a Tree,
        table: u8,
    ) -> impl Iterator<Item = (&'a [u8], TreeEntry<'a>)> {
        self.keys(table).flat_map(|(from, below)| tree.range(&from, &below))
    }

    /// Whether each is as much longer than the one before as [`Self::extend`] makes it, and could
    /// be followed by another.
    pub(crate) fn grow_evenly(&self) -> bool {
        let lengths = self.0.iter().map(|(first, last)| last.0.saturating_sub(first.0) + 1);
        self.0.iter().all(|(_, last)| last.0 < NUMBER_MAX)
            && lengths.is_sorted_by(|before, length| GROWTH * before == *length)
    }

    /// Stores the later ones.
    pub fn store(&self, tree: &mut Tree) {
        for (&(_, before), &(first, last)) in self.0.iter().zip(&self.0[1..]) {
            layout::store(tree, &key(last), &Later { first, top: self.top(), before });
        }
    }

    /// Removes the later ones.
    pub(crate) fn remove(&self, tree: &mut Tree) {
        for (_, last) in &self.0[1..] {
            tree.remove(&key(*last));
        }
    }

    /// Stores another range that begins with the next free number, and returns it.
    pub(crate) fn extend(mut self, tree: &mut Tree) -> (Ino, Ino) {
        let length = self.0.last().map_or(0, |(first, last)| last.0 - first.0 + 1);
        let first = Superblock::of(tree).next_number;
        let new = (Ino(first), Ino(first + GROWTH * length - 1));
        self.0.push(new);
        self.store(tree);
        new
    }
}
