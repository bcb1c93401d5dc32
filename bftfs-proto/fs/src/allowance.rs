//! How many files or directories may be prefetched, judged by how many were used.
//!
//! Each prefetch spends one, however small it is: a request costs the replicas more than a few
//! bytes. One that is used earns several, so a scan never runs short, and random reads soon do. A
//! scan in another order than that of the prefetches uses few of them at first. It is recognized by
//! its listings, or by staying in one directory.

use alloc::collections::{BTreeMap, BTreeSet};

use crate::attributes::Ino;
use crate::layout::COOKIE_SELF;
use crate::operation::DirectoryEntry;

/// What is allowed at the start, and what a miss earns in the directory of the miss before.
const BATCH: usize = 64;
/// The most that is saved up, and that misses in one directory ever earn in batches.
const SAVED_MAX: usize = 4096;
/// What a prefetch earns when it is used.
const HIT: usize = 8;
/// So many misses earn one prefetch, which finds out whether a scan has begun.
const PROBE_MISSES: u64 = 8;

/// See the module. Its memory grows with the files that its owner knows.
#[derive(Debug)]
pub struct Allowance {
    left: usize,
    /// What was prefetched, and not used yet.
    unused: BTreeSet<Ino>,
    /// What the parts of the last listing have earned.
    listed: usize,
    misses: u64,
    /// The directory of the last one.
    directory: Option<Ino>,
    /// The batches that each directory has earned.
    batches: BTreeMap<Ino, usize>,
}

impl Default for Allowance {
    fn default() -> Self {
        let (unused, batches) = Default::default();
        Self { left: BATCH, unused, listed: 0, misses: 0, directory: None, batches }
    }
}

impl Allowance {
    /// The bytes that are left.
    pub const fn left(&self) -> usize {
        self.left
    }

    /// Something is prefetched. `None` if its use would prove nothing.
    pub fn spend(&mut self, ino: Option<Ino>) {
        // The second time it is usually cached.
        let is_new = ino.is_none_or(|ino| self.unused.insert(ino));
        self.left = self.left.saturating_sub(is_new.into());
    }

    fn earn(&mut self, count: usize) {
        self.left = (self.left + count).min(SAVED_MAX).max(self.left);
    }

    /// A program has got a part of a listing, with so many entries that could be prefetched. One
    /// directory is allowed whole, however large it is.
    pub fn listed(&mut self, part: &[DirectoryEntry], count: usize) {
        let is_first = part.first().is_some_and(|entry| entry.cookie == COOKIE_SELF);
        self.listed = if is_first { count } else { self.listed.saturating_add(count) };
        self.earn(count);
        self.left = self.left.max(self.listed);
    }

    /// A program uses a file or directory.
    pub fn used(&mut self, ino: Ino) {
        if self.unused.remove(&ino) {
            self.earn(HIT);
        }
    }

    /// A program has to wait for something in this directory.
    pub fn missed(&mut self, directory: Ino) {
        self.misses += 1;
        self.earn(self.misses.is_multiple_of(PROBE_MISSES).into());
        if self.directory.replace(directory) == Some(directory) {
            let batches = self.batches.entry(directory).or_default();
            if *batches < SAVED_MAX / BATCH {
                *batches += 1;
                self.earn(BATCH);
            }
        }
    }
}
