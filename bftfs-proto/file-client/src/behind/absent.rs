//! The blocks of delegated files that only the replicas have.
//!
//! A holder copies a block before it reads or edits it, and drops only blocks whose changes are
//! confirmed. So a block that it lacks is the same however much of the log the replicas have
//! executed.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use bftfs_fs::internals::{ANSWER_BLOCKS, Allowance, BLOCK_BYTES};
use bftfs_fs::{DirectoryEntry, Ino, ROOT};

/// The indexes of all blocks of a file.
pub(super) const ALL: Range<u64> = 0..u64::MAX;
/// A file of this size is copied whole, and may be copied beside one that is needed.
const SMALL_BYTES: u64 = 64 << 10;
/// The most files that are copied beside it, and how large they are together.
const GUESSES_MAX: usize = 64;
const GUESSES_BYTES_MAX: u64 = 512 << 10;
/// The most blocks that are copied ahead of a program that goes through a file.
const AHEAD_BLOCKS_MAX: u64 = 128;
/// The most requests for one range. It may be mostly holes.
const PARTS_MAX: u64 = 10;

/// Whether blocks were asked for, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Asked {
    No,
    Guessed,
    Needed,
}

#[derive(Debug, Default)]
struct File {
    /// The bytes that are not here.
    bytes: u64,
    /// Runs of blocks that are not here, by their first index, with the one after their last.
    gaps: BTreeMap<u64, (u64, Asked)>,
    /// Where the blocks end that were last asked for, and how many of them were guessed.
    reached: u64,
    ahead: u64,
    /// All blocks that are not here were dropped, so the tree has their lengths.
    is_marked: bool,
}

impl File {
    /// The gaps within a range, cut to it.
    fn within(&self, range: &Range<u64>) -> Vec<(Range<u64>, Asked)> {
        let before = self.gaps.range(..range.end).rev();
        let all = before.take_while(|(_, (end, _))| *end > range.start);
        let cut =
            all.map(|(&first, &(end, asked))| (first.max(range.start)..end.min(range.end), asked));
        let mut gaps: Vec<_> = cut.filter(|(gap, _)| !gap.is_empty()).collect();
        gaps.reverse();
        gaps
    }

    /// Changes a part of one gap. With `None`, it is here.
    fn set(&mut self, part: &Range<u64>, new: Option<Asked>) {
        let Some((&first, &(end, old))) = self.gaps.range(..=part.start).next_back() else {
            return;
        };
        self.gaps.remove(&first);
        let parts =
            [(first..part.start, Some(old)), (part.clone(), new), (part.end..end, Some(old))];
        let gaps = parts.into_iter().filter(|(gap, _)| !gap.is_empty());
        self.gaps.extend(gaps.filter_map(|(gap, asked)| Some((gap.start, (gap.end, asked?)))));
    }

    /// The blocks to copy after these: twice as many as lead up to their end without a gap. So any
    /// number of programs can go through the file, also across holes and blocks that are here.
    fn after(&self, needed: &Range<u64>) -> Range<u64> {
        let mut before = self.gaps.range(..needed.start).rev().map(|(_, gap)| *gap);
        let run = match before.find(|(_, asked)| *asked == Asked::No) {
            Some((end, _)) if end >= needed.start => 0,
            Some((end, _)) => needed.end - end,
            None => needed.end,
        };
        needed.end..needed.end.saturating_add(run.saturating_mul(2).min(AHEAD_BLOCKS_MAX))
    }

    /// At most so many bytes are in these blocks.
    fn bytes_of(&self, blocks: u64) -> u64 {
        blocks.saturating_mul(BLOCK_BYTES as u64).min(self.bytes)
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Absent {
    files: BTreeMap<Ino, File>,
    /// The sum of their bytes.
    bytes: u64,
    /// Whether an operation has needed contents before.
    has_missed: bool,
    /// For the files that are copied beside one that is needed.
    pub(super) allowance: Allowance,
    /// The directory of the last lookup. A file does not know its own.
    pub(super) directory: Option<Ino>,
}

impl Absent {
    /// A file of this size has so many bytes in blocks and attributes.
    pub(super) fn add(&mut self, ino: Ino, size: u64, bytes: u64) {
        if size > 0 && bytes > 0 {
            let gaps = [(0, (size.div_ceil(BLOCK_BYTES as u64), Asked::No))].into();
            self.files.insert(ino, File { bytes, gaps, ..File::default() });
            self.bytes += bytes;
        }
    }

    /// A block with so many bytes is no longer here.
    pub(super) fn dropped(&mut self, ino: Ino, index: u64, bytes: u64) {
        let new = || File { is_marked: true, ..File::default() };
        let file = self.files.entry(ino).or_insert_with(new);
        let before = file.gaps.range(..index).next_back().filter(|it| *it.1 == (index, Asked::No));
        let (first, mut end) = (before.map_or(index, |(first, _)| *first), index + 1);
        if let Some(&(further, Asked::No)) = file.gaps.get(&end) {
            file.gaps.remove(&end);
            end = further;
        }
        file.gaps.insert(first, (end, Asked::No));
        (file.bytes, self.bytes) = (file.bytes + bytes, self.bytes + bytes);
    }

    pub(super) fn is_marked(&self, ino: Ino) -> bool {
        self.files.get(&ino).is_some_and(|file| file.is_marked)
    }

    pub(super) fn remove(&mut self, ino: Ino) {
        self.bytes -= self.files.remove(&ino).map_or(0, |file| file.bytes);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes that a file lacks, if it lacks any block.
    pub(super) fn bytes_of(&self, ino: Ino) -> Option<u64> {
        self.files.get(&ino).map(|file| file.bytes)
    }

    fn gaps(&self, ino: Ino, blocks: &Range<u64>) -> Vec<(Range<u64>, Asked)> {
        self.files.get(&ino).map(|file| file.within(blocks)).unwrap_or_default()
    }

    /// Whether any of these blocks is not here.
    pub(super) fn lacks(&self, ino: Ino, blocks: &Range<u64>) -> bool {
        !self.gaps(ino, blocks).is_empty()
    }

    /// At most so many bytes of these blocks have still to be asked for.
    pub(super) fn unasked_bytes(&self, ino: Ino, blocks: &Range<u64>) -> u64 {
        let gaps = self.gaps(ino, blocks).into_iter().filter(|(_, asked)| *asked == Asked::No);
        let count = gaps.map(|(gap, _)| gap.end - gap.start).sum();
        self.files.get(&ino).map_or(0, |file| file.bytes_of(count))
    }

    /// Notes that these blocks are wanted. Returns the requests to send for them.
    pub(super) fn ask(&mut self, ino: Ino, blocks: &Range<u64>, why: Asked) -> Vec<Range<u64>> {
        let Some(file) = self.files.get_mut(&ino) else { return Vec::new() };
        let mut requests = Vec::new();
        for (gap, asked) in file.within(blocks) {
            file.set(&gap, Some(asked.max(why)));
            let step = (gap.end - gap.start).div_ceil(PARTS_MAX).max(ANSWER_BLOCKS);
            let firsts = core::iter::successors(Some(gap.start), |first| Some(first + step));
            let new = firsts.take_while(|first| *first < gap.end && asked == Asked::No);
            requests.extend(new.map(|first| first..gap.end.min(first + step)));
        }
        requests
    }

    /// A program has listed these entries, and may read them next.
    pub(super) fn listed(&mut self, entries: &[DirectoryEntry]) {
        let absent = entries.iter().filter(|entry| self.files.contains_key(&entry.ino));
        self.allowance.listed(entries, absent.count());
    }

    /// An operation needs these blocks, of which some were not asked for. Returns others that
    /// programs will probably need: the rest of a small file, and from the second time on the small
    /// files after it while that pays; or ever more of a large one that is used in sequence.
    pub(super) fn guess(&mut self, ino: Ino, needed: &Range<u64>) -> Vec<(Ino, Range<u64>)> {
        let has_missed = core::mem::replace(&mut self.has_missed, true);
        let Some(file) = self.files.get_mut(&ino) else { return Vec::new() };
        if file.is_marked {
            return [(ino, file.after(needed))].into();
        }
        if file.bytes > SMALL_BYTES {
            let goes_on = (needed.start..=needed.end).contains(&file.reached);
            file.ahead = if goes_on { (2 * file.ahead).clamp(2, AHEAD_BLOCKS_MAX) } else { 0 };
            file.reached = needed.end.saturating_add(file.ahead);
            return [(ino, needed.end..file.reached)].into();
        }
        self.allowance.missed(self.directory.unwrap_or(ROOT));
        let is_new = |file: &File| file.gaps.values().all(|(_, asked)| *asked == Asked::No);
        let others = self.files.range(ino..).skip(1).chain(self.files.range(..ino));
        let near = others.take(if has_missed { 4 * GUESSES_MAX } else { 0 });
        let small = near.filter(|(_, file)| file.bytes <= SMALL_BYTES && is_new(file));
        let mut left = GUESSES_BYTES_MAX;
        let fits = |(ino, file): (&Ino, &File)| {
            left = left.checked_sub(file.bytes)?;
            Some(*ino)
        };
        let most = GUESSES_MAX.min(self.allowance.left());
        let others: Vec<Ino> = small.map_while(fits).take(most).collect();
        others.iter().for_each(|ino| self.allowance.spend(Some(*ino)));
        [ino].into_iter().chain(others).map(|ino| (ino, ALL)).collect()
    }

    /// These blocks have arrived, with so many bytes that were not here.
    pub(super) fn arrived(&mut self, ino: Ino, blocks: &Range<u64>, bytes: u64) {
        let Some(file) = self.files.get_mut(&ino) else { return };
        file.within(blocks).iter().for_each(|(gap, _)| file.set(gap, None));
        let bytes = bytes.min(file.bytes);
        (file.bytes, self.bytes) = (file.bytes - bytes, self.bytes - bytes);
        if file.gaps.is_empty() {
            self.remove(ino);
        }
    }

    /// These blocks will not arrive. Returns whether an operation needs any.
    pub(super) fn failed(&mut self, ino: Ino, blocks: &Range<u64>) -> bool {
        let Some(file) = self.files.get_mut(&ino) else { return false };
        let gaps = file.within(blocks);
        gaps.iter().for_each(|(gap, _)| file.set(gap, Some(Asked::No)));
        gaps.iter().any(|(_, asked)| *asked == Asked::Needed)
    }
}
