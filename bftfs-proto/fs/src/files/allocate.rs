//! fallocate(2): room, and holes.
//!
//! An allocation stores zeros, because a write that replaces stored bytes takes nothing of the
//! quota (decision 0067). Below level 6 and in a log, it only tells whether there is room now.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::attributes::Ino;
use crate::errno::Errno;
use crate::files::data::{Piece, overwrite, pieces};
use crate::files::inode::check_regular;
use crate::files::seek::SOUGHT_BLOCKS_MAX;
use crate::layout::{self, BLOCK_BYTES, FILE_BYTES_MAX, Inode};
use crate::level::Feature;
use crate::operation::{Allocation, Outcome, Response, WRITE_BYTES_MAX};
use crate::state::Writer;

/// All whole blocks of zeros share this until they are stored.
static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// What one operation does for an allocation.
#[derive(Default)]
struct Fill {
    /// Where it stores zeros.
    pieces: Vec<Piece>,
    /// The bytes by which their blocks grow, and those that they had.
    grown: u64,
    replaced: u64,
    /// Where the next operation goes on.
    reached: u64,
}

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
        let reached = if how != Allocation::Punch && self.has_outside_logs(Feature::StoredZeros) {
            self.store_zeros(ino, &mut inode, (offset, end), how)?
        } else {
            self.leave_hole(ino, &mut inode, (offset, end), how)?
        };
        self.lose_privileges(ino, &mut inode);
        (inode.mtime, inode.ctime) = (self.now, self.now);
        self.save_contents(ino, &inode);
        Ok(if reached == end { Response::Done } else { Response::Reached(reached) })
    }

    /// Stores zeros in a range, or only in its holes. Returns how far it came.
    fn store_zeros(
        &mut self,
        ino: Ino,
        inode: &mut Inode,
        (offset, end): (u64, u64),
        how: Allocation,
    ) -> Result<u64, Errno> {
        // No block lies beyond the size, so nothing could hold that room.
        if end > inode.size && !how.extends() {
            return Err(Errno::EOPNOTSUPP);
        }
        let erases = matches!(how, Allocation::Zero { .. });
        let fill = self.plan_fill(inode, (offset, end), erases)?;
        self.reader().check_sparseness(ino, inode, fill.reached, fill.grown)?;
        self.check_room_to_write((ino, inode.fork), fill.pieces.iter().copied(), fill.replaced)?;
        // An allocation that cannot fit should not fill the file system first.
        let beyond = end.saturating_sub(inode.size.max(offset));
        let contents = inode.held - self.reader().held_by_xattrs(ino);
        let least = beyond + (end - offset - beyond).saturating_sub(contents);
        self.reader().check_room(least.max(fill.grown), 0)?;

        if erases {
            self.note_rewrite(ino, inode, offset);
        }
        for piece in fill.pieces {
            let (key, zeros) = (layout::block_key(inode.fork, piece.index), &ZEROS[..piece.length]);
            if piece.covers(self.reader().block_len(inode.fork, piece.index)) {
                self.set_slice(&key, Bytes::from_static(zeros));
            } else {
                self.unshared(&key).upsert(&key, |block| overwrite(block, piece.start, zeros));
            }
        }
        self.resize_held(inode, fill.grown, 0);
        self.grow(ino, inode, fill.reached);
        Ok(fill.reached)
    }

    /// An operation stores about as much as a write, and passes as many blocks as a search. EIO if
    /// it would change a part of a lost block.
    fn plan_fill(
        &self,
        inode: &Inode,
        (offset, end): (u64, u64),
        erases: bool,
    ) -> Result<Fill, Errno> {
        let length = (end - offset).min(SOUGHT_BLOCKS_MAX * BLOCK_BYTES as u64);
        let (mut fill, mut written) = (Fill { reached: offset, ..Fill::default() }, 0);
        for piece in pieces(offset, usize::try_from(length).expect("it was bounded")) {
            if written >= WRITE_BYTES_MAX {
                break;
            }
            fill.reached += piece.length as u64;
            let block = self.tree.entry(&layout::block_key(inode.fork, piece.index));
            let len = block.map_or(0, |block| block.len());
            let start = if erases { piece.start } else { piece.start.max(len) };
            if start >= piece.end() {
                continue;
            }
            let zeros = Piece { start, length: piece.end() - start, ..piece };
            if block.is_some_and(|block| block.is_lost()) && !zeros.covers(len) {
                return Err(Errno::EIO);
            }
            written += piece.length;
            fill.grown += piece.end().saturating_sub(len) as u64;
            fill.replaced += len as u64;
            fill.pieces.push(zeros);
        }
        Ok(fill)
    }

    /// Punches a hole, or allocates without storing anything. Returns how far it came.
    fn leave_hole(
        &mut self,
        ino: Ino,
        inode: &mut Inode,
        (offset, end): (u64, u64),
        how: Allocation,
    ) -> Result<u64, Errno> {
        if how.extends() {
            self.reader().check_sparseness(ino, inode, end, 0)?;
        }
        self.check_room_to_keep(ino, 0)?;
        if how != Allocation::Punch {
            let contents = inode.held - self.reader().held_by_xattrs(ino);
            self.reader().check_room((end - offset).saturating_sub(contents), 0)?;
        }
        let reached = match how {
            Allocation::Reserve { .. } => end,
            Allocation::Punch | Allocation::Zero { .. } => {
                self.note_rewrite(ino, inode, offset);
                self.punch(inode, offset, end)
            }
        };
        if reached == end && how.extends() {
            self.grow(ino, inode, end);
        }
        Ok(reached)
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
