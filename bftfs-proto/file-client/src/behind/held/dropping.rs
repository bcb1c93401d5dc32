//! A holder drops blocks of large files that the replicas have confirmed (decision 0051).
//!
//! Such a block is absent again, but leaves a mark with its length in the tree, as a lost one does.
//! So it can be counted, replaced and removed without its bytes, and never passes for a hole.

use alloc::vec::Vec;
use core::ops::Range;

use bftfs_fs::internals::{BLOCK_BYTES, layout};
use bftfs_fs::{Ino, Operation, READ_BYTES_MAX};

use crate::behind::absent::ALL;
use crate::behind::recency::Usage;
use crate::behind::{BehindSettings, Request, WriteBehind};

use super::Held;

/// The most that a mount keeps of blocks that were only written, and their part of its memory.
const WRITTEN_BYTES_MAX: u64 = 64 << 20;
const WRITTEN_PART: u64 = 16;
/// Files up to this part of that stay whole, so that they can be rescued whole.
const SMALL_PART: u64 = 64;
const BLOCK: u64 = BLOCK_BYTES as u64;

/// A file, and the indexes of blocks.
type Blocks = (Ino, Range<u64>);

impl BehindSettings {
    fn written_bytes_max(&self) -> u64 {
        WRITTEN_BYTES_MAX.min(self.bytes_max / WRITTEN_PART)
    }

    /// No block of a file of this size is dropped.
    pub(in crate::behind) fn small_file_bytes(&self) -> u64 {
        self.written_bytes_max() / SMALL_PART
    }
}

impl WriteBehind {
    /// Drops what was only written beyond a little, and other blocks while memory is short.
    pub(in crate::behind) fn drop_blocks(&mut self) {
        let sum = |behind: &Self, bytes: fn(&Held) -> u64| -> u64 {
            behind.held.values().filter(|held| !held.is_returning).map(bytes).sum()
        };
        let written = sum(self, |held| held.recency.bytes(Usage::Written));
        self.drop_oldest(Usage::Written, written.saturating_sub(self.settings.written_bytes_max()));
        for usage in [Usage::Written, Usage::Needed] {
            while self
                .drop_oldest(usage, sum(self, Held::bytes).saturating_sub(self.settings.bytes_max))
            {
            }
        }
    }

    /// Drops about so many bytes, first in idle delegations. False if it found none.
    fn drop_oldest(&mut self, usage: Usage, bytes: u64) -> bool {
        if bytes == 0 {
            return false;
        }
        // An answer that is under way may be older than the last change of its blocks.
        let mut busy: Vec<Blocks> = Vec::new();
        for (_, request) in self.requests.values() {
            if let Request::Blocks(_, ino, blocks, _) = request {
                busy.push((*ino, blocks.clone()));
            }
        }
        let mut all: Vec<_> = self.held.values_mut().filter(|held| !held.is_returning).collect();
        all.sort_by_key(|held| held.used);
        let wanted = usize::try_from(bytes.div_ceil(BLOCK)).unwrap_or(usize::MAX);
        let mut left = wanted;
        for held in all {
            let waiting = held.waiting.iter().chain(&self.blocked);
            busy.extend(waiting.flat_map(|it| held.blocks_of(&it.call.operation)).flatten());
            let is_idle = |(ino, index): &(Ino, u64)| {
                !busy.iter().any(|(of, blocks)| of == ino && blocks.contains(index))
            };
            let confirmed = held.recency.confirmed(usage, self.log.first());
            let oldest: Vec<_> = confirmed.filter(is_idle).take(left).collect();
            left -= oldest.len();
            oldest.into_iter().for_each(|(ino, index)| held.drop_block(ino, index));
            held.weigh();
        }
        left < wanted
    }
}

impl Held {
    fn drop_block(&mut self, ino: Ino, index: u64) {
        self.recency.remove((ino, index));
        // If the link that names a file is lost, the replicas free what they have of it.
        let Some(inode) = self.inode(ino).filter(|inode| inode.nlink > 0) else { return };
        let key = layout::block_key(inode.fork, index);
        // A short block would free little, and cost a request of its own.
        if self.tree.entry(&key).is_some_and(|it| !it.is_lost() && it.len() == BLOCK_BYTES) {
            self.absent.dropped(ino, index, BLOCK);
            self.tree.mark_lost(&key);
        }
    }

    /// The indexes and lengths of the blocks of a file that are here, or else of its marks.
    fn lengths(&self, (ino, blocks): &Blocks, of_marks: bool) -> Vec<(u64, u64)> {
        let Some(inode) = self.inode(*ino) else { return Vec::new() };
        let [from, below] = [blocks.start, blocks.end].map(|at| layout::block_key(inode.fork, at));
        let all = self.tree.range(&from, &below).filter(|(_, block)| block.is_lost() == of_marks);
        all.filter_map(|(key, block)| Some((layout::split_two(key)?.1, block.len() as u64)))
            .collect()
    }

    fn marked_bytes(&self, blocks: &Blocks) -> u64 {
        self.lengths(blocks, true).iter().map(|(_, length)| length).sum()
    }

    /// Whether these blocks are known to be full, and fit into one answer.
    pub(in crate::behind) fn are_full(&self, blocks: &Blocks) -> bool {
        let bytes = (blocks.1.end - blocks.1.start).saturating_mul(BLOCK);
        bytes <= READ_BYTES_MAX.into() && self.marked_bytes(blocks) == bytes
    }

    /// Whether an operation needs only the lengths of those of its blocks that are absent, and
    /// marks tell these.
    pub(super) fn do_marks_suffice(&self, operation: &Operation, ino: Ino) -> bool {
        let needs_no_bytes = if let Operation::Write { offset, append: false, data, .. } = operation
        {
            let edges = [*offset, offset.saturating_add(data.len() as u64)].map(layout::place);
            edges.iter().all(|&(index, at)| at == 0 || !self.absent.lacks(ino, &(index..index + 1)))
        } else if let Operation::Setattr { set, .. } = operation {
            set.size == Some(0)
        } else {
            matches!(
                operation,
                Operation::Seek { .. } | Operation::Open { .. } | Operation::Create { .. }
            )
        };
        needs_no_bytes && self.absent.is_marked(ino)
    }

    /// What [`Self::note_edit`] must know from before a change.
    pub(super) fn edit_of(&self, operation: &Operation) -> Option<Edit> {
        let edit = |blocks: Blocks| {
            let size = self.inode(blocks.0)?.size;
            let replaces = blocks.1 != ALL && self.absent.lacks(blocks.0, &blocks.1);
            Some(Edit { size, replaced: replaces.then(|| self.marked_bytes(&blocks)), blocks })
        };
        // The name may be its first, and may still be lost.
        if let Operation::Link { ino, .. } = *operation {
            return edit((ino, ALL));
        }
        // The source of a copy does not change.
        let [used, target] = self.blocks_of(operation);
        edit(target.or(used)?)
    }

    /// A change has succeeded, and gets the position before `until` in the log.
    pub(super) fn note_edit(&mut self, edit: Edit, until: u64) {
        let Edit { blocks: (ino, blocks), size: before, replaced } = edit;
        let size = self.inode(ino).map_or(0, |inode| inode.size);
        if size == 0 {
            self.absent.remove(ino);
        } else if let Some(bytes) = replaced {
            self.absent.arrived(ino, &blocks, bytes);
        }
        if size <= self.small_file_bytes {
            self.recency.remove_file(ino);
        } else if blocks == ALL {
            self.recency.keep_whole(ino, until);
            self.recency.remove_from(ino, size.div_ceil(BLOCK));
        } else {
            let blocks = if before <= self.small_file_bytes { ALL } else { blocks };
            for (index, _) in self.lengths(&(ino, blocks), false) {
                self.recency.note((ino, index), Usage::Written, until);
            }
        }
    }
}

/// The blocks of one file that a change uses.
pub(super) struct Edit {
    blocks: Blocks,
    /// The size of the file before it.
    size: u64,
    /// The bytes of the dropped ones among them.
    replaced: Option<u64>,
}
