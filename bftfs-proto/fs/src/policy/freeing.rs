//! Has the space of removed files freed when no client orders anything.
//!
//! Only operations remove the blocks of a large file, and only a stable checkpoint takes removed
//! blocks off the disk.

use bftfs_proto::types::Seq;

/// So many removed bytes are worth the batches up to the next checkpoint.
const WORTH_BYTES: u64 = 16 << 20;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Freeing {
    /// The most bytes that were in use since `goal` was set.
    most_bytes: u64,
    /// A checkpoint should become stable that contains this batch.
    goal: Seq,
}

impl Freeing {
    /// Follows the state, in which so many bytes are in use and there may be garbage.
    pub(super) fn watch(&mut self, used_bytes: u64, has_garbage: bool, executed: Seq) {
        if has_garbage || self.most_bytes.saturating_sub(used_bytes) >= WORTH_BYTES {
            (self.goal, self.most_bytes) = (executed.next(), 0);
        }
        self.most_bytes = self.most_bytes.max(used_bytes);
    }

    /// Whether more batches are needed while this checkpoint is the last stable one.
    pub(super) fn needs_batch(&self, stable: Seq) -> bool {
        stable < self.goal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_needed_until_a_checkpoint_covers_the_removal_of_much() {
        let mut freeing = Freeing::default();
        let mut needs = |mebibytes: u64, has_garbage, executed, stable| {
            freeing.watch(mebibytes << 20, has_garbage, Seq(executed));
            freeing.needs_batch(Seq(stable))
        };
        assert!(!needs(100, false, 5, 0) && !needs(90, false, 6, 0), "little was removed");
        assert!(needs(84, false, 7, 0) && needs(84, false, 130, 0));
        assert!(!needs(84, false, 131, 128));
        assert!(needs(84, true, 256, 256) && !needs(84, false, 384, 384), "garbage was left");
    }
}
