//! Has the space of removed files freed when no client orders anything.
//!
//! Only operations remove the blocks of a large file, and only stable checkpoints take removed
//! blocks off the disk: two, because the store keeps the one before the last.

use bftfs_proto::types::Seq;

/// So many removed bytes are worth the batches up to those checkpoints.
const WORTH_BYTES: u64 = 16 << 20;
const CHECKPOINTS: u8 = 2;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Freeing {
    /// The most bytes that were in use since the last removal that counted.
    most_bytes: u64,
    /// So many checkpoints should become stable, the next one with this batch or a later one.
    checkpoints: u8,
    goal: Seq,
    /// Any removal counts then: a lost block stays damage until those checkpoints.
    pub(super) has_damage: bool,
}

impl Freeing {
    /// Follows the state, in which so many bytes are in use and there may be garbage.
    pub(super) fn watch(&mut self, used_bytes: u64, has_garbage: bool, executed: Seq, stable: Seq) {
        let worth_bytes = if self.has_damage { 1 } else { WORTH_BYTES };
        if has_garbage || self.most_bytes.saturating_sub(used_bytes) >= worth_bytes {
            (self.checkpoints, self.goal, self.most_bytes) = (CHECKPOINTS, executed.next(), 0);
        } else if stable >= self.goal {
            (self.checkpoints, self.goal) = (self.checkpoints.saturating_sub(1), stable.next());
        }
        self.most_bytes = self.most_bytes.max(used_bytes);
    }

    pub(super) fn needs_batch(&self) -> bool {
        self.checkpoints > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_needed_until_two_checkpoints_follow_the_removal_of_much() {
        let mut freeing = Freeing::default();
        let mut needs = |mebibytes: u64, has_garbage, executed, stable| {
            freeing.watch(mebibytes << 20, has_garbage, Seq(executed), Seq(stable));
            freeing.needs_batch()
        };
        assert!(!needs(100, false, 5, 0) && !needs(90, false, 6, 0), "little was removed");
        assert!(needs(84, false, 7, 0) && needs(84, false, 130, 0));
        assert!(needs(84, false, 131, 128) && needs(84, false, 132, 128));
        assert!(!needs(84, false, 256, 256));
        assert!(needs(84, true, 256, 256) && needs(84, false, 384, 384), "garbage was left");
        assert!(!needs(84, false, 512, 512));
    }

    #[test]
    fn any_removal_counts_while_blocks_are_damaged() {
        let mut freeing = Freeing { has_damage: true, ..Freeing::default() };
        let needs = [9, 9, 8].map(|used_bytes| {
            freeing.watch(used_bytes, false, Seq(5), Seq(0));
            freeing.needs_batch()
        });
        assert_eq!(needs, [false, false, true]);
    }
}
