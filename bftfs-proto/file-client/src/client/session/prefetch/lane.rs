//! Prefetches of one kind: which is next, and whether it is paid for.
//!
//! They cost units of about 4 KiB. Each use of a file or directory pays for a few of its kind.
//! Those come first that are closest in the tree to where a program last had to wait. Their
//! number is bounded too, by an [`Allowance`].

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;

use bftfs_fs::Ino;
use bftfs_fs::internals::Allowance;

const UNIT_BYTES: u64 = 4 << 10;
/// The start of a file that is fetched.
pub(super) const FILE_BYTES_MAX: u32 = 64 << 10;
/// The entries of a listing in one answer, at most, and in a unit of it.
pub(super) const PART_ENTRIES: u64 = 400;
const UNIT_ENTRIES: u64 = 32;
/// What one use pays.
pub(super) const USE_UNITS: usize = 64;
/// The most that is fetched and not used yet, while the prefetches are right.
const AHEAD_UNITS_MAX: usize = 4 << 10;
/// The most that is under way: calls of programs may have to queue behind it.
const FLYING_UNITS_MAX: usize = 128;
/// The directories above or below one that are looked at. After renames they may form a cycle.
const DEPTH_MAX: usize = 64;

/// The directory in which each file was last seen.
pub(super) type Parents = BTreeMap<Ino, Ino>;

/// A directory and those above it.
pub(super) fn upwards(parents: &Parents, directory: Ino) -> impl Iterator<Item = Ino> {
    core::iter::successors(Some(directory), |ino| parents.get(ino).copied()).take(DEPTH_MAX)
}

/// Something that a program will probably ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Candidate {
    /// The entries of a directory after a cookie, with their attributes: about so many.
    Listing(Ino, u64, u64),
    /// The right to read a file of this size, and its start.
    File(Ino, u64),
}

impl Candidate {
    pub(super) const fn ino(self) -> Ino {
        let (Self::Listing(ino, ..) | Self::File(ino, _)) = self;
        ino
    }

    fn units(self) -> usize {
        let units = match self {
            Self::Listing(.., entries) => 1 + entries.min(PART_ENTRIES) / UNIT_ENTRIES,
            Self::File(_, size) => 2 + size.min(FILE_BYTES_MAX.into()) / UNIT_BYTES,
        };
        usize::try_from(units).expect("it is small")
    }
}

/// The prefetches in a directory, and its subdirectories that lead to more.
#[derive(Debug, Default)]
struct Waiting {
    candidates: VecDeque<Candidate>,
    below: VecDeque<Ino>,
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Lane {
    waiting: BTreeMap<Ino, Waiting>,
    queued: BTreeSet<Ino>,
    /// What was sent or used, with more than 0 until it is used: what it has cost, and 1.
    marks: BTreeMap<Ino, usize>,
    /// The sum of these costs, since a program last had to wait.
    ahead: usize,
    credit: usize,
    flying: usize,
    pub(super) allowance: Allowance,
}

impl Lane {
    /// Whether this was prefetched, and not used yet.
    pub(super) fn has_prefetched(&self, ino: Ino) -> bool {
        self.marks.get(&ino).is_some_and(|mark| *mark > 0)
    }

    /// A program uses something. Returns whether it has used that before.
    pub(super) fn pay(&mut self, ino: Ino, has_waited: bool) -> bool {
        self.allowance.used(ino);
        let mark = self.marks.insert(ino, 0);
        self.ahead = if has_waited {
            0
        } else {
            self.ahead.saturating_sub(mark.unwrap_or(0).saturating_sub(1))
        };
        self.credit = (self.credit + USE_UNITS).min(AHEAD_UNITS_MAX.saturating_sub(self.ahead));
        mark == Some(0)
    }

    /// Allows as much as one use pays.
    pub(super) fn lend(&mut self) {
        self.credit = self.credit.max(USE_UNITS);
    }

    /// Allows nothing before the next use.
    pub(super) const fn forfeit(&mut self) {
        self.credit = 0;
    }

    pub(super) const fn may_send(&self) -> bool {
        self.credit > 0 && self.flying < FLYING_UNITS_MAX
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.flying == 0
    }

    /// Forgets which prefetches wait or were sent.
    pub(super) fn forget(&mut self) {
        let allowance = core::mem::take(&mut self.allowance);
        *self = Self { credit: self.credit, flying: self.flying, allowance, ..Self::default() };
    }

    /// Also forgets what was paid.
    pub(super) fn reset(&mut self) {
        *self = Self { flying: self.flying, ..Self::default() };
    }

    /// Adds prefetches about the entries of a directory.
    pub(super) fn add(
        &mut self,
        parents: &Parents,
        directory: Ino,
        all: impl Iterator<Item = Candidate>,
    ) {
        let mut is_new = |ino| !self.marks.contains_key(&ino) && self.queued.insert(ino);
        let new: Vec<_> = all.filter(|candidate| is_new(candidate.ino())).collect();
        if new.is_empty() {
            return;
        }
        let mut is_linked = self.waiting.contains_key(&directory);
        self.waiting.entry(directory).or_default().candidates.extend(new);
        for (child, parent) in upwards(parents, directory).zip(upwards(parents, directory).skip(1))
        {
            if is_linked {
                break;
            }
            is_linked = self.waiting.contains_key(&parent);
            self.waiting.entry(parent).or_default().below.push_back(child);
        }
    }

    /// Takes the prefetch that is closest to a directory, if it may be sent.
    pub(super) fn next(&mut self, parents: &Parents, here: Ino) -> Option<Candidate> {
        if self.allowance.left() == 0 {
            return None;
        }
        let directory = upwards(parents, here).find_map(|top| self.first_below(top, DEPTH_MAX))?;
        let fits = |candidate: &mut Candidate| {
            candidate.units() <= self.credit && self.flying + candidate.units() <= FLYING_UNITS_MAX
        };
        let candidate = self.waiting.get_mut(&directory)?.candidates.pop_front_if(fits)?;
        self.allowance.spend(Some(candidate.ino()));
        self.start(candidate);
        Some(candidate)
    }

    /// The first directory with a prefetch. Removes those on the way that have none left.
    fn first_below(&mut self, directory: Ino, depth: usize) -> Option<Ino> {
        loop {
            let Waiting { candidates, below } = self.waiting.get_mut(&directory)?;
            while candidates
                .pop_front_if(|candidate| self.marks.contains_key(&candidate.ino()))
                .is_some()
            {}
            if !candidates.is_empty() {
                return Some(directory);
            }
            let Some(child) = below.front().copied().filter(|_| depth > 0) else {
                self.waiting.remove(&directory);
                return None;
            };
            if let Some(found) = self.first_below(child, depth - 1) {
                return Some(found);
            }
            self.waiting.get_mut(&directory)?.below.pop_front();
        }
    }

    pub(super) fn start(&mut self, candidate: Candidate) {
        self.flying += candidate.units();
        self.marks.entry(candidate.ino()).or_insert(1);
        self.charge(candidate.ino(), candidate.units());
    }

    /// A prefetch has ended, and has cost so many units more.
    pub(super) fn end(&mut self, candidate: Candidate, more: usize) {
        self.flying -= candidate.units();
        self.charge(candidate.ino(), more);
    }

    fn charge(&mut self, ino: Ino, units: usize) {
        self.credit = self.credit.saturating_sub(units);
        if let Some(mark) = self.marks.get_mut(&ino).filter(|mark| **mark > 0) {
            *mark += units;
            self.ahead += units;
        }
    }
}
