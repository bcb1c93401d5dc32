//! Whether a home has too many files for the mount that wants to copy their records.
//!
//! The state has no count of them, and the client chooses the limit. So only the first files are
//! counted. The others have to fit into a few *spans* of numbers, each number of which stands for a
//! file. That never counts too few. It counts too many if files are scattered among removed ones.

use crate::attributes::Ino;
use crate::layout::{self, one, table};
use crate::level::{Feature, has};
use crate::operation::OPERATION_STEPS_MAX;
use crate::sessions::ranges::Ranges;
use crate::state::Reader;

use super::{NUMBERS, SIBLINGS_MAX};

/// Files that are counted one by one.
const COUNTED_MAX: u64 = 32 << 10;
/// Spans for the others. Each may need a page from the disk.
const SPANS_MAX: u64 = 1 << 10;

const _: () = assert!(COUNTED_MAX + SPANS_MAX + SIBLINGS_MAX as u64 <= OPERATION_STEPS_MAX * 3 / 4);

impl Reader<'_> {
    /// Whether a home is known to have no more files than this.
    pub(super) fn has_at_most(&self, ranges: &Ranges, next: u64, files_max: u64) -> bool {
        let used: u64 = ranges.0.iter().map(|(first, last)| next.min(last.0) - first.0).sum();
        let file_after = |most: u64| {
            let counted = usize::try_from(files_max.min(most)).expect("it is small");
            ranges.records(self.tree, table::INODE).nth(counted).map(|(key, _)| number(key))
        };
        if used <= files_max {
            true
        } else if has(self.tree, Feature::BoundedGrants) {
            let left = files_max.saturating_sub(COUNTED_MAX);
            file_after(COUNTED_MAX).is_none_or(|file| self.fit_into_spans(ranges, file, left))
        } else if has(self.tree, Feature::LaterRanges) {
            self.tree.uncounted(|| file_after(NUMBERS)).is_none()
        } else {
            file_after(COUNTED_MAX).is_none()
        }
    }

    /// Whether this file and the later ones lie in spans that have `left` numbers together.
    fn fit_into_spans(&self, ranges: &Ranges, mut file: u64, mut left: u64) -> bool {
        for spans in (1..=SPANS_MAX.min(left)).rev() {
            let length = left / spans;
            let Some(next) = self.file_from(ranges, file + length) else { return true };
            (file, left) = (next, left - length);
        }
        false
    }

    /// The first file of a home that has at least this number.
    fn file_from(&self, ranges: &Ranges, least: u64) -> Option<u64> {
        let mut later = ranges.0.iter().filter(|(_, last)| last.0 >= least);
        later.find_map(|&(Ino(first), Ino(last))| {
            let [from, below] = [first.max(least), last + 1].map(|ino| one(table::INODE, ino));
            self.tree.range(&from, &below).next().map(|(key, _)| number(key))
        })
    }
}

fn number(key: &[u8]) -> u64 {
    layout::number_of(key).expect("an inode's key has a number")
}
