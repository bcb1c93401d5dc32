//! Counts the blocks that were copied for snapshots until the store has them. A request of one byte
//! can copy a whole block, so the journal does not tell how much the store must write.

use std::collections::BTreeMap;

use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;
use bftfs_proto::types::Seq;

/// After so many copied bytes the disk is measured at once. Copying is much faster than writing
/// over the network, for which the usual interval is made.
const UNMEASURED_BYTES_MAX: u64 = 4 << 20;

/// Follows [`bftfs_fs::history::copied_bytes`] in the decided state, which is never undone.
#[derive(Debug)]
pub(crate) struct Copies {
    /// The last batch that was seen, and the count after it.
    seen: (Seq, u64),
    /// Bytes by the checkpoint that stores them at the latest.
    unstored: BTreeMap<Seq, u64>,
    unmeasured_bytes: u64,
}

impl Copies {
    /// Begins at a checkpoint whose blocks are in the store, and which has this count.
    pub(crate) fn new(count: u64) -> Self {
        Self { seen: (Seq(0), count), unstored: BTreeMap::new(), unmeasured_bytes: 0 }
    }

    /// Notes the count after the batch `executed`, unless that was seen.
    pub(crate) fn watch(&mut self, executed: Seq, count: impl FnOnce() -> u64) {
        if executed == self.seen.0 {
            return;
        }
        let count = count();
        // A count that has fallen has begun anew.
        let grown = count.checked_sub(self.seen.1).unwrap_or(count);
        self.seen = (executed, count);
        let checkpoint = Seq(executed.0.next_multiple_of(CHECKPOINT_INTERVAL_SEQS));
        for sum in [self.unstored.entry(checkpoint).or_default(), &mut self.unmeasured_bytes] {
            *sum = sum.saturating_add(grown);
        }
    }

    /// The store has written this checkpoint.
    pub(crate) fn stored(&mut self, checkpoint: Seq) {
        self.unstored.retain(|seq, _| *seq > checkpoint);
    }

    pub(crate) fn needs_measuring(&self) -> bool {
        self.unmeasured_bytes >= UNMEASURED_BYTES_MAX
    }

    /// The bytes that the store must still write, for a measurement of the disk.
    pub(crate) fn measure(&mut self) -> u64 {
        self.unmeasured_bytes = 0;
        self.unstored.values().copied().fold(0, u64::saturating_add)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_count_until_their_checkpoint_is_stored_although_the_count_begins_anew() {
        let mut copies = Copies::new(1000);
        for (executed, count) in [(256, 1100), (257, 1120), (258, 0), (259, 3), (260, 1)] {
            copies.watch(Seq(executed), || count);
        }
        assert_eq!(copies.measure(), 124);
        copies.stored(Seq(256));
        assert_eq!(copies.measure(), 24);
        copies.stored(Seq(384));
        assert_eq!(copies.measure(), 0);
    }
}
