//! A set of bytes of several files.

use std::collections::BTreeMap;
use std::ops::Range;

/// The end of each range, by its file and start. No two ranges of a file touch.
#[derive(Debug, Default)]
pub(super) struct Ranges(BTreeMap<(u64, u64), u64>);

impl Ranges {
    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn insert(&mut self, file: u64, bytes: Range<u64>) {
        let Range { start, end } = self.take_touching(file, bytes);
        self.0.insert((file, start), end);
    }

    pub(super) fn remove(&mut self, file: u64, bytes: Range<u64>) {
        let all = self.take_touching(file, bytes.clone());
        for rest in [all.start..bytes.start, bytes.end..all.end] {
            if !rest.is_empty() {
                self.0.insert((file, rest.start), rest.end);
            }
        }
    }

    /// Takes out the first range, or its first `bytes_max`.
    pub(super) fn pop(&mut self, bytes_max: u64) -> Option<(u64, Range<u64>)> {
        let (&(file, start), &end) = self.0.first_key_value()?;
        let bytes = start..end.min(start.saturating_add(bytes_max));
        self.remove(file, bytes.clone());
        Some((file, bytes))
    }

    /// Removes the ranges that touch these bytes, and returns their union with them.
    fn take_touching(&mut self, file: u64, mut bytes: Range<u64>) -> Range<u64> {
        while let Some((&key, &end)) = self.0.range((file, 0)..=(file, bytes.end)).next_back()
            && end >= bytes.start
        {
            self.0.remove(&key);
            bytes = bytes.start.min(key.1)..bytes.end.max(end);
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_of_one_file_are_joined_and_split() {
        let mut ranges = Ranges::default();
        for (file, bytes) in [(1, 0..2), (1, 4..6), (2, 0..9), (1, 2..4), (1, 8..9), (3, 1..2)] {
            ranges.insert(file, bytes);
        }
        assert_eq!(ranges.len(), 4);
        for (file, bytes) in [(1, 1..2), (1, 5..8), (2, 9..10), (3, 0..5), (4, 0..5)] {
            ranges.remove(file, bytes);
        }
        let left: Vec<_> = std::iter::from_fn(|| ranges.pop(5)).collect();
        assert_eq!(left, [(1, 0..1), (1, 2..5), (1, 8..9), (2, 0..5), (2, 5..9)]);
    }
}
