//! fallocate(2): checks for room, and holes.
//!
//! No room is reserved. Every write creates new blocks and counts them against the quota, so a
//! reservation would need a second quota. An allocation only tells whether there is room now.

use alloc::vec::Vec;

use crate::attributes::Ino;
use crate::errno::Errno;
use crate::files::inode::check_regular;
use crate::layout::{self, BLOCK_BYTES, FILE_BYTES_MAX, Inode};
use crate::operation::{Allocation, Outcome, Response};
use crate::state::Writer;

/// Zeroes the bytes from `start` to `end` of a block. Truncates the block if they are at its end.
pub(crate) fn erase(block: &mut Vec<u8>, start: usize, end: usize) {
    if end < block.len() {
        block[start..end].fill(0);
    } else {
        block.truncate(start);
    }
}

impl Writer<'_> {
    pub(crate) fn fallocate(
        &mut self,
        ino: Ino,
        offset: u64,
        length: u64,
        how: Allocation,
    ) -> Outcome {
        let mut inode = self.reader().inode(ino)?;
        check_regular(&inode)?;
        self.reader().check_write_open(ino, &inode)?;
        if length == 0 {
            return Err(Errno::EINVAL);
        }
        let end = offset.checked_add(length).filter(|&end| end <= FILE_BYTES_MAX);
        let end = end.ok_or(Errno::EFBIG)?;
        self.reader().check_append(ino, &inode, inode.size)?;
        if !matches!(how, Allocation::Reserve { .. }) {
            self.reader().check_hole(ino, &inode, (offset, end))?;
            self.reader().check_lost_edges(inode.fork, offset, end)?;
        }
        if how.extends() {
            self.reader().check_sparseness(ino, &inode, end, 0)?;
        }
        self.check_room_to_keep(ino, 0)?;
        if how != Allocation::Punch {
            let contents = inode.held - self.reader().held_by_xattrs(ino);
            self.reader().check_room(length.saturating_sub(contents), 0)?;
        }

        let reached = match how {
            Allocation::Reserve { .. } => end,
            Allocation::Punch | Allocation::Zero { .. } => {
                self.note_rewrite(ino, &inode, offset);
                self.punch(&mut inode, offset, end)
            }
        };
        if reached == end && how.extends() {
            self.grow(ino, &mut inode, end);
        }
        self.lose_privileges(ino, &mut inode);
        (inode.mtime, inode.ctime) = (self.now, self.now);
        self.save_contents(ino, &inode);
        Ok(if reached == end { Response::Done } else { Response::Reached(reached) })
    }

    /// Punches a hole from `offset` to `end`. Returns how far it came: an operation removes a
    /// limited number of blocks.
    fn punch(&mut self, inode: &mut Inode, offset: u64, end: u64) -> u64 {
        let (first, start) = layout::place(offset);
        let (last, rest) = layout::place(end);
        if first == last {
            self.erase_in_block(inode, first, start, rest);
            return end;
        }
        // The blocks from `whole` up to `last` lie completely within the range.
        let whole = if start == 0 { first } else { first + 1 };
        if start > 0 {
            self.erase_in_block(inode, first, start, BLOCK_BYTES);
        }
        if let Some(left) = self.remove_some_blocks(inode, whole, last) {
            return left * BLOCK_BYTES as u64;
        }
        if rest > 0 {
            self.erase_in_block(inode, last, 0, rest);
        }
        end
    }

    fn erase_in_block(&mut self, inode: &mut Inode, index: u64, start: usize, end: usize) {
        let key = layout::block_key(inode.fork, index);
        let len = self.reader().block_len(inode.fork, index);
        if len <= start {
            return;
        }
        // A missing block keeps its length, and the batch goes on before it is discarded.
        let mut is_erased = start == 0 && len <= end;
        if is_erased {
            self.unset(&key);
        } else {
            self.unshared(&key).update(&key, |block| {
                erase(block, start, end);
                is_erased = true;
            });
        }
        let removed = if is_erased && len <= end { len - start } else { 0 };
        self.resize_held(inode, 0, removed as u64);
    }

    /// Removes blocks from `first` up to `last`, within the limit of this operation. Returns the
    /// first one that is left.
    pub(crate) fn remove_some_blocks(
        &mut self,
        inode: &mut Inode,
        first: u64,
        last: u64,
    ) -> Option<u64> {
        let (from, below) =
            (layout::block_key(inode.fork, first), layout::block_key(inode.fork, last));
        let mut blocks = self.tree.range(&from, &below);
        let gone = blocks.by_ref().take(self.removals);
        let gone: Vec<_> = gone.map(|(key, block)| (Vec::from(key), block.len() as u64)).collect();
        let left = blocks.next().and_then(|(key, _)| layout::split_two(key));
        self.removals -= gone.len();
        for (key, _) in &gone {
            self.unset(key);
        }
        self.resize_held(inode, 0, gone.iter().map(|(_, len)| len).sum());
        left.map(|(_, index)| index)
    }
}
