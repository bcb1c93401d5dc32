//! The numbers of new files.

use std::collections::BTreeMap;

/// Numbers that are set aside for the files below a directory, and those left out after them.
const RANGE: u64 = 1 << 20;
const GAP: u64 = 40_503;

#[derive(Clone, Debug, Default)]
pub(crate) struct Numbers {
    /// The last one that was used or set aside.
    last: u64,
    /// The last one that was used of each range, by its first.
    ranges: BTreeMap<u64, u64>,
}

impl Numbers {
    /// The number of a new file in `dir`. It is from the range of `dir`, if that has one. Otherwise
    /// it may begin a range.
    pub(crate) fn take(&mut self, dir: u64, begins_range: bool) -> u64 {
        if let Some((first, used)) = self.ranges.range_mut(..=dir).next_back()
            && dir < first + RANGE
        {
            *used += 1;
            return *used;
        }
        self.last += 1;
        let number = self.last;
        if begins_range {
            self.ranges.insert(number, number);
            self.last += RANGE - 1 + GAP;
        }
        number
    }

    /// The last number that was taken begins no range after all.
    pub(crate) fn return_range(&mut self) {
        self.last = self.ranges.pop_last().unwrap().0;
    }
}
