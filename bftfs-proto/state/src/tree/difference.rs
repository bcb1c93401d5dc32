//! The blocks in which two stored trees differ.

use alloc::vec::Vec;
use core::cmp::Reverse;
use core::fmt;

use bytes::Bytes;

use super::OpenError;
use super::load::{RawPage, Spot};
use super::page::{self, RawEntry};
use crate::Digest;

/// One of the two trees of a [`Difference`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The first tree.
    Old,
    /// The second tree.
    New,
}

/// What a [`Difference`] knows of a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Met {
    /// A page that fits its place.
    Page {
        /// Its encoding.
        bytes: Bytes,
        /// Its part of [`super::Tree::memory`].
        memory: u64,
    },
    /// A long value. It is not read.
    Value {
        /// Its length in bytes.
        len: u64,
    },
    /// A page that cannot be used. The blocks below it are left out.
    Unreadable(OpenError),
}

/// One occurrence of a block in one of the trees.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Differing {
    /// The tree.
    pub side: Side,
    /// The block.
    pub digest: Digest,
    /// Its kind.
    pub met: Met,
}

/// A [`Spot`] that is not visited yet.
struct Ahead {
    digest: Digest,
    size: Option<(u8, u64)>,
    lower: Vec<u8>,
    upper: Option<Vec<u8>>,
}

impl Ahead {
    fn of(spot: &Spot<'_>) -> Self {
        let (lower, upper) = (spot.lower.to_vec(), spot.upper.map(<[u8]>::to_vec));
        Self { digest: spot.digest, size: spot.size, lower, upper }
    }

    /// Of two different pages, the lesser cannot occur in what is left of the other tree.
    fn order(&self) -> (&[u8], Reverse<u8>) {
        (&self.lower, Reverse(self.size.map_or(u8::MAX, |(level, _)| level)))
    }
}

/// Walks two trees in the order of their keys, parents first, and skips the subtrees that they
/// share. Holds one path of each tree in memory.
///
/// The blocks of the old tree, plus those given for the new one, minus those given for the old one,
/// are the blocks of the new tree, each as often as it occurs. A block may be given for both.
pub struct Difference<F> {
    read: F,
    /// For each side; the next one is last.
    ahead: [Vec<Ahead>; 2],
    /// What is left of the last leaf.
    values: Vec<Differing>,
}

impl<F: FnMut(&Digest) -> Option<Bytes>> Difference<F> {
    /// Compares the trees with these roots, whose pages `read` gives. Without the old one, it gives
    /// all blocks of the new one.
    pub fn new(old: Option<Digest>, new: Option<Digest>, read: F) -> Self {
        let first = |root| Ahead::of(&Spot::root(root));
        let ahead = [old, new].map(|root| Vec::from_iter(root.map(first)));
        Self { read, ahead, values: Vec::new() }
    }

    fn next_page(&mut self) -> Option<(Side, Ahead)> {
        let [old, new] = &mut self.ahead;
        loop {
            match (old.last(), new.last()) {
                (Some(a), Some(b)) if a.digest == b.digest => drop((old.pop(), new.pop())),
                (Some(a), b) if b.is_none_or(|b| a.order() < b.order()) => {
                    return Some((Side::Old, old.pop()?));
                }
                _ => return Some((Side::New, new.pop()?)),
            }
        }
    }

    fn visit(&mut self, side: Side, ahead: &Ahead) -> Result<Met, OpenError> {
        let (digest, upper) = (ahead.digest, ahead.upper.as_deref());
        let bytes = (self.read)(&digest).ok_or(OpenError::Missing(digest))?;
        let spot = Spot { digest, size: ahead.size, lower: &ahead.lower, upper };
        let page = RawPage::read_at(&spot, &bytes)?;
        if page.level > 0 {
            self.ahead[side as usize].extend(page.spots(upper).rev().map(|spot| Ahead::of(&spot)));
            return Ok(Met::Page { bytes, memory: 0 });
        }
        for value in page.entries.iter().rev().filter_map(RawEntry::reference) {
            let met = Met::Value { len: value.block_len() };
            self.values.push(Differing { side, digest: value.digest, met });
        }
        Ok(Met::Page { memory: page::memory(bytes.len(), page.entries.len()), bytes })
    }
}

impl<F: FnMut(&Digest) -> Option<Bytes>> Iterator for Difference<F> {
    type Item = Differing;

    fn next(&mut self) -> Option<Differing> {
        self.values.pop().or_else(|| {
            let (side, ahead) = self.next_page()?;
            let met = self.visit(side, &ahead).unwrap_or_else(Met::Unreadable);
            Some(Differing { side, digest: ahead.digest, met })
        })
    }
}

impl<F> fmt::Debug for Difference<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Difference").finish_non_exhaustive()
    }
}
