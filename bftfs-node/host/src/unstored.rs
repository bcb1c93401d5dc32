//! Counts the bytes that the store must still write. The journal alone does not tell: a copy, or a
//! write of one byte, makes whole blocks.

use alloc::collections::VecDeque;

use bftfs_proto::Tree;
use bftfs_proto::engine::Record;

/// After this fraction of a journal segment in new bytes, the disk is measured at once. Copying is
/// much faster than writing over the network, for which the usual interval is made.
const UNMEASURED_PART: u64 = 8;
/// With this fraction of a segment since the last checkpoint, the journal is long.
const LONG_JOURNAL_PART: u64 = 4;

/// The bytes of the requests in the journal, and [`Tree::written_bytes`], up to some point.
#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    journalled: u64,
    written: u64,
}

/// What was journalled and executed since the last stored checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Unstored {
    segment_bytes: u64,
    journalled: u64,
    /// At each checkpoint that is being stored, and at the last one that is stored.
    storing: VecDeque<Totals>,
    stored: Totals,
    /// [`Tree::written_bytes`] at the last measurement.
    measured: u64,
}

impl Unstored {
    pub(crate) fn new(segment_bytes: u64) -> Self {
        Self { segment_bytes, ..Self::default() }
    }

    pub(crate) fn add_records(&mut self, records: &[Record]) {
        for record in records {
            if let Record::Accepted { requests, .. } | Record::Learned { requests, .. } = record {
                self.journalled += requests.iter().map(|it| it.bytes() as u64).sum::<u64>();
            }
        }
    }

    /// The store gets a checkpoint with this tree of files.
    pub(crate) fn begin_checkpoint(&mut self, tree: &Tree) {
        let written = tree.written_bytes();
        self.storing.push_back(Totals { journalled: self.journalled, written });
        // The count of a fetched state begins anew.
        self.stored.written = self.stored.written.min(written);
    }

    /// The store has written the oldest checkpoint.
    pub(crate) fn end_checkpoint(&mut self) {
        self.stored = self.storing.pop_front().unwrap_or(self.stored);
    }

    /// The number of checkpoints that the store has yet to write.
    pub(crate) fn checkpoints(&self) -> usize {
        self.storing.len()
    }

    /// Whether the journal has grown much since the last checkpoint.
    pub(crate) fn has_long_journal(&self) -> bool {
        self.journalled - self.storing.back().unwrap_or(&self.stored).journalled
            > self.segment_bytes / LONG_JOURNAL_PART
    }

    pub(crate) fn needs_measuring(&self, tree: &Tree) -> bool {
        tree.written_bytes().abs_diff(self.measured) >= self.segment_bytes / UNMEASURED_PART
    }

    /// The bytes for a measurement of the disk. Both counts have those of plain writes.
    pub(crate) fn measure(&mut self, tree: &Tree) -> u64 {
        self.measured = tree.written_bytes();
        self.block_bytes().max(self.journalled - self.stored.journalled)
    }

    /// The new blocks at the last measurement. A write that was refused has made none.
    pub(crate) fn block_bytes(&self) -> u64 {
        self.measured.saturating_sub(self.stored.written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_block_counts_once_for_each_checkpoint_that_is_not_stored() {
        let (mut unstored, mut tree) = (Unstored::default(), Tree::new());
        for key in [b"a", b"b", b"a", b"c"] {
            tree.insert(key, alloc::vec![0; 1000]);
        }
        assert!(tree.remove(b"c") && tree.rename(b"b", b"d"));
        assert_eq!(unstored.measure(&tree), 2000);
        tree.seal();
        unstored.begin_checkpoint(&tree);
        (0..3).for_each(|at| tree.upsert(b"a", |block| block[at] = 1));
        assert!(tree.rename(b"d", b"e") && tree.remove(b"e"));
        unstored.journalled += 300;
        assert_eq!(unstored.measure(&tree), 3000);
        unstored.end_checkpoint();
        assert_eq!(unstored.measure(&tree), 1000);
        unstored.journalled += 1200;
        assert_eq!((unstored.measure(&tree), unstored.block_bytes()), (1500, 1000));
    }
}
