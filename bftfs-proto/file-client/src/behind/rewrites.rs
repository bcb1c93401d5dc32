//! How much the replicas must rewrite for a log.
//!
//! A replica keeps each changed block in memory until the next checkpoint, which comes after so
//! many batches, whatever they store. One byte can change a whole block, and a copy many. So logs
//! may change only so much more than they carry: a burst in each interval, and then a little each.

use alloc::collections::BTreeMap;

use bftfs_fs::internals::{BLOCK_BYTES, limit, pieces};
use bftfs_fs::{Allocation, Ino, Operation, Outcome, Response};
use bftfs_proto::config::CHECKPOINT_INTERVAL_SEQS;

/// Bytes that the logs of one interval may change beyond their own, as fast as they come.
const BURST_BYTES: u64 = limit(64 << 20, 256 << 10);
/// The same for each log after that. They go one at a time, so each is in a batch of its own.
const LOG_BYTES: u64 = limit(1 << 20, 64 << 10);

/// What the last logs have changed.
#[derive(Debug, Default)]
pub(super) struct Rewrites {
    /// The logs of this interval, and the bytes that they changed beyond their own.
    logs: u64,
    excess: u64,
    last_had_excess: bool,
    /// The lengths that were counted of blocks, by file and index. Changing those bytes again
    /// takes no memory.
    counted: BTreeMap<(Ino, u64), u64>,
}

impl Rewrites {
    /// The bytes of blocks that a change adds to those that the replicas keep.
    pub(super) fn count(&mut self, operation: &Operation, outcome: &Outcome) -> u64 {
        let (size, count) = match outcome {
            Ok(Response::Written { count, attributes }) => (attributes.size, *count),
            Ok(Response::Attributes(attributes)) => (attributes.size, 0),
            _ => (u64::MAX, 0),
        };
        if let Operation::Write { ino, offset, append, .. } = *operation {
            self.count_run(
                (ino, size),
                if append { size - u64::from(count) } else { offset },
                count,
            )
        } else if let Operation::Copy { target, target_offset, .. } = *operation {
            self.count_run((target, size), target_offset, count)
        } else if let Operation::WriteBack { ino, mut offset, ref runs, .. } = *operation {
            let count = |&(before, length): &(u32, u32)| {
                let start = offset + u64::from(before);
                offset = start + u64::from(length);
                self.count_run((ino, size), start, length)
            };
            runs.iter().map(count).sum()
        } else if let Operation::Setattr { ino, set, .. } = *operation {
            set.size.map_or(0, |end| self.count_run((ino, size), end, 1))
        } else if let Operation::Allocate { ino, offset, length, how: Allocation::Punch } =
            *operation
        {
            // The blocks in between are removed.
            let ends = [offset, offset + length];
            ends.into_iter().map(|end| self.count_run((ino, size), end, 1)).sum()
        } else {
            0
        }
    }

    fn count_run(&mut self, (ino, size): (Ino, u64), offset: u64, length: u32) -> u64 {
        let bytes = pieces(offset, length as usize).map(|piece| {
            let block = size.saturating_sub(piece.index * BLOCK_BYTES as u64);
            let block = block.min(BLOCK_BYTES as u64);
            // Not remembered: files that are written whole, small or large, would fill the table.
            if piece.length == BLOCK_BYTES || size <= piece.length as u64 {
                return block;
            }
            let counted = self.counted.entry((ino, piece.index)).or_default();
            let more = block.saturating_sub(*counted);
            *counted += more;
            more
        });
        bytes.sum()
    }

    /// The bytes that the next log may change beyond its own.
    pub(super) fn allowed(&self) -> u64 {
        BURST_BYTES.saturating_sub(self.excess).max(LOG_BYTES)
    }

    /// The same for all changes that are acknowledged and not confirmed. An unlock, an fsync or a
    /// return waits for them.
    pub(super) fn backlog(&self) -> u64 {
        self.allowed() + 2 * LOG_BYTES
    }

    /// Whether the next log must wait for the answer to the last one.
    pub(super) fn must_wait(&self) -> bool {
        self.excess >= BURST_BYTES && self.last_had_excess
    }

    /// A log is sent that changes so many bytes beyond its own.
    pub(super) fn sent(&mut self, excess: u64) {
        (self.logs, self.excess) = (self.logs + 1, self.excess + excess);
        self.last_had_excess = excess > 0;
        if self.logs == CHECKPOINT_INTERVAL_SEQS {
            *self = Self::default();
        }
    }
}
