//! Contents of regular files: write and truncate.

use alloc::vec::Vec;
use core::cmp::Ordering;

use bftfs_state::{Range, TreeEntry};
use bytes::Bytes;

use crate::attributes::Ino;
use crate::errno::Errno;
use crate::files::inode::check_regular;
use crate::layout::{self, BLOCK_BYTES, FILE_BYTES_MAX, Garbage, Inode, REMOVED_BLOCKS_MAX};
use crate::level::{Feature, has};
use crate::operation::{Outcome, RUNS_MAX, Response, WRITE_BYTES_MAX};
use crate::state::Writer;

/// The whole blocks of a write of this size share the memory of its request, which a replica keeps
/// until the next checkpoint anyway. Those of smaller writes are copied.
const SHARED_WRITE_BYTES_MIN: usize = 128 << 10;

/// The part of a byte range that lies in one block.
#[derive(Clone, Copy, Debug)]
pub struct Piece {
    /// The number of the block.
    pub index: u64,
    /// The offset within the block.
    pub start: usize,
    /// In bytes.
    pub length: usize,
}

impl Piece {
    pub(crate) fn end(self) -> usize {
        self.start + self.length
    }

    /// Whether it replaces all of a block of this length.
    pub(crate) fn covers(self, block_len: usize) -> bool {
        self.start == 0 && self.length >= block_len
    }
}

/// Splits a byte range at block boundaries.
pub fn pieces(mut offset: u64, mut length: usize) -> impl Iterator<Item = Piece> {
    core::iter::from_fn(move || {
        let (index, start) = layout::place(offset);
        let piece = Piece { index, start, length: length.min(BLOCK_BYTES - start) };
        offset += piece.length as u64;
        length -= piece.length;
        (piece.length > 0).then_some(piece)
    })
}

/// Splits runs at block boundaries.
pub fn parts<'a>(runs: &[(u64, &'a [u8])]) -> impl Iterator<Item = (Piece, &'a [u8])> {
    runs.iter().flat_map(|&(offset, mut data)| {
        pieces(offset, data.len()).map(move |piece| {
            (piece, data.split_off(..piece.length).expect("the pieces add up to the run"))
        })
    })
}

/// The offset and data of each run, cut off at `end`. `None` if the runs do not account for all of
/// `data`, or exceed the largest offset.
pub fn place_runs<'a>(
    mut offset: u64,
    runs: &[(u32, u32)],
    mut data: &'a [u8],
    end: u64,
) -> Option<Vec<(u64, &'a [u8])>> {
    let mut placed = Vec::new();
    for &(before, length) in runs {
        let (run, rest) = data.split_at_checked(length as usize)?;
        offset = offset.checked_add(before.into())?;
        let within = usize::try_from(end.saturating_sub(offset)).unwrap_or(usize::MAX);
        let run = &run[..run.len().min(within)];
        if !run.is_empty() {
            placed.push((offset, run));
        }
        offset = offset.checked_add(length.into())?;
        data = rest;
    }
    data.is_empty().then_some(placed)
}

/// Writes into a block, which grows as far as that needs.
pub(super) fn overwrite(block: &mut Vec<u8>, start: usize, data: &[u8]) {
    if block.len() < start {
        block.resize(start, 0);
    }
    let (over, beyond) = data.split_at(data.len().min(block.len() - start));
    block[start..start + over.len()].copy_from_slice(over);
    block.extend_from_slice(beyond);
}

/// The size of the blocks that sorted runs lie in.
fn bytes_of_blocks(runs: &[(u64, &[u8])]) -> u64 {
    let mut last = None;
    let all = runs.iter().flat_map(|(offset, run)| pieces(*offset, run.len()));
    let blocks = all.filter(|piece| last.replace(piece.index) != Some(piece.index)).count();
    blocks as u64 * BLOCK_BYTES as u64
}

impl Writer<'_> {
    /// Checks that these sorted runs can be written, and removes the lost blocks that they replace.
    /// Returns the number of bytes by which the blocks of the file grow.
    fn prepare(&mut self, ino: Ino, inode: &Inode, runs: &[(u64, &[u8])]) -> Result<u64, Errno> {
        let (mut grown, mut last, mut replaced) = (0, None, Vec::new());
        for piece in runs.iter().flat_map(|(offset, run)| pieces(*offset, run.len())) {
            let length = match last {
                Some((index, length)) if index == piece.index => length,
                _ => {
                    let key = layout::block_key(inode.fork, piece.index);
                    let block = self.tree.entry(&key);
                    if let Some(lost) = block.filter(TreeEntry::is_lost) {
                        replaced.push(piece.covers(lost.len()).then_some(key).ok_or(Errno::EIO)?);
                    }
                    block.map_or(0, |block| block.len())
                }
            };
            grown += piece.end().saturating_sub(length) as u64;
            last = Some((piece.index, length.max(piece.end())));
        }
        let end = runs.last().map_or(0, |(offset, run)| offset + run.len() as u64);
        self.reader().check_sparseness(ino, inode, end, grown)?;
        self.reader().check_room(grown, 0)?;
        replaced.iter().for_each(|key| self.unset(key));
        self.note_rewrite(ino, inode, runs.first().map_or(inode.size, |(offset, _)| *offset));
        Ok(grown)
    }

    pub(crate) fn write(&mut self, ino: Ino, offset: u64, append: bool, data: &Bytes) -> Outcome {
        let mut inode = self.reader().inode(ino)?;
        check_regular(&inode)?;
        self.reader().check_write_open(ino, &inode)?;
        if data.len() > WRITE_BYTES_MAX {
            return Err(Errno::EINVAL);
        }
        let offset = if append { inode.size } else { offset };
        let end = offset.checked_add(data.len() as u64).filter(|&end| end <= FILE_BYTES_MAX);
        let end = end.ok_or(Errno::EFBIG)?;
        if !data.is_empty() {
            self.reader().check_append(ino, &inode, offset)?;
            let written = pieces(offset, data.len());
            self.check_room_to_write((ino, inode.fork), written, data.len() as u64)?;
            let grown = self.prepare(ino, &inode, &[(offset, data)])?;
            self.put(inode.fork, data, &[(offset, data)]);
            self.resize_held(&mut inode, grown, 0);
            self.grow(ino, &mut inode, end);
            self.lose_privileges(ino, &mut inode);
            (inode.mtime, inode.ctime) = (self.now, self.now);
            self.save_contents(ino, &inode);
        }
        let count = u32::try_from(data.len()).expect("its length was checked");
        Ok(Response::Written { count, attributes: inode.attributes(ino) })
    }

    /// Writes what changed in a shared mapping. That never extends a file, as on a local file
    /// system.
    pub(crate) fn write_back(
        &mut self,
        ino: Ino,
        offset: u64,
        runs: &[(u32, u32)],
        data: &Bytes,
    ) -> Outcome {
        let mut inode = self.reader().inode(ino)?;
        check_regular(&inode)?;
        self.reader().check_write_open(ino, &inode)?;
        if data.len() > WRITE_BYTES_MAX || runs.len() > RUNS_MAX {
            return Err(Errno::EINVAL);
        }
        let runs = place_runs(offset, runs, data, inode.size).ok_or(Errno::EINVAL)?;
        if let Some(&(first, _)) = runs.first() {
            self.reader().check_append(ino, &inode, first)?;
        }
        let (written, bytes) = (parts(&runs).map(|(piece, _)| piece), bytes_of_blocks(&runs));
        self.check_room_to_write((ino, inode.fork), written, bytes.min(inode.held))?;
        let grown = self.prepare(ino, &inode, &runs)?;
        if has(self.tree, Feature::BlockEdits) {
            self.put(inode.fork, data, &runs);
        } else {
            // Each edit is a step, and may change the shape of the tree.
            runs.chunks(1).for_each(|run| self.put(inode.fork, data, run));
        }
        self.resize_held(&mut inode, grown, 0);
        self.lose_privileges(ino, &mut inode);
        (inode.mtime, inode.ctime) = (self.now, self.now);
        self.save_contents(ino, &inode);
        let count = u32::try_from(data.len()).expect("its length was checked");
        Ok(Response::Written { count, attributes: inode.attributes(ino) })
    }

    /// Writes sorted runs, which are parts of `all`, with one edit for each block.
    fn put(&mut self, fork: u64, all: &Bytes, runs: &[(u64, &[u8])]) {
        for parts in parts(runs).collect::<Vec<_>>().chunk_by(|(a, _), (b, _)| a.index == b.index) {
            let (first, data) = parts[0];
            let key = layout::block_key(fork, first.index);
            if data.len() == BLOCK_BYTES {
                // What was there before need not be read.
                if all.len() >= SHARED_WRITE_BYTES_MIN {
                    self.set_slice(&key, all.slice_ref(data));
                } else {
                    self.set_value(&key, data);
                }
                continue;
            }
            self.unshared(&key).upsert(&key, |block| {
                parts.iter().for_each(|(piece, data)| overwrite(block, piece.start, data));
            });
        }
    }

    /// Updates the bytes that an inode takes, in the inode and in the quota.
    pub(crate) fn resize_held(&mut self, inode: &mut Inode, added: u64, removed: u64) {
        inode.held = inode.held + added - removed;
        if added != removed {
            self.edit_superblock(|superblock| {
                superblock.used_bytes = superblock.used_bytes + added - removed;
            });
        }
    }

    /// Changes the size of a file. New bytes are zeros.
    ///
    /// Removes as many blocks as an operation may. If more than that stay and more than that go,
    /// the file loses only its last blocks, and the client repeats the operation. Below level 6 and
    /// in a log it keeps its size instead, with a hole where blocks were removed.
    pub(crate) fn cut(&mut self, ino: Ino, inode: &mut Inode, size: u64) {
        self.note_rewrite(ino, inode, size);
        if size < inode.size && inode.held > 0 {
            let first = size.div_ceil(BLOCK_BYTES as u64);
            if self.has_outside_logs(Feature::CutsFromEnd)
                && self.has_many_from(inode, first)
                && !self.can_move_below(ino, inode, first)
            {
                let tail = self.tail(inode, first);
                self.remove_some_blocks(inode, tail, u64::MAX);
                inode.size = tail * BLOCK_BYTES as u64;
                return;
            }
            let (index, end) = layout::place(size);
            let removed = self.shorten_block(inode.fork, index, end);
            self.resize_held(inode, 0, removed);
            if !self.drop_blocks(ino, inode, first) {
                return;
            }
        }
        self.grow(ino, inode, size);
        inode.size = size;
    }

    /// Truncates a block that stays, if `end` is not 0. Returns the number of bytes removed.
    fn shorten_block(&mut self, fork: u64, index: u64, end: usize) -> u64 {
        let len = self.reader().block_len(fork, index);
        if end == 0 || len <= end {
            return 0;
        }
        // A missing block keeps its length, and the batch goes on before it is discarded.
        let mut removed = 0;
        let key = layout::block_key(fork, index);
        self.unshared(&key).update(&key, |block| {
            block.truncate(end);
            removed = len - end;
        });
        removed as u64
    }

    /// The blocks of a file from `first` on.
    fn blocks_from(&self, inode: &Inode, first: u64) -> Range<'_> {
        let [from, below] = [first, u64::MAX].map(|index| layout::block_key(inode.fork, index));
        self.tree.range(&from, &below)
    }

    /// Whether these are more than this operation may remove.
    fn has_many_from(&self, inode: &Inode, first: u64) -> bool {
        self.blocks_from(inode, first).nth(self.removals).is_some()
    }

    /// Where the last blocks begin that this operation may remove. There are more from `first` on.
    /// The tree is read only forwards, so a file with holes is bisected.
    fn tail(&self, inode: &Inode, first: u64) -> u64 {
        let (mut many, mut few) = (first, inode.size.div_ceil(BLOCK_BYTES as u64));
        let mut guess = few.saturating_sub(self.removals as u64);
        while many < guess && guess < few {
            match self.blocks_from(inode, guess).take(self.removals + 1).count().cmp(&self.removals)
            {
                Ordering::Equal => return guess,
                Ordering::Less => few = guess,
                Ordering::Greater => many = guess,
            }
            guess = many.midpoint(few);
        }
        few
    }

    /// Whether the blocks below `first` can move to a new fork.
    fn can_move_below(&self, ino: Ino, inode: &Inode, first: u64) -> bool {
        let [start, below] = [0, first].map(|index| layout::block_key(inode.fork, index));
        let can_move =
            |(at, (_, block)): (_, (_, TreeEntry<'_>))| at < REMOVED_BLOCKS_MAX && !block.is_lost();
        // A snapshot would keep a copy of the moved blocks, and a payer's charge would miss that.
        let is_unpaid = first > 0
            && self.balance.is_some()
            && self.keeper_of(&layout::inode_key(ino)).is_some();
        !is_unpaid && self.tree.range(&start, &below).enumerate().all(can_move)
    }

    /// Removes the blocks of a file from `first` on. False if some are left.
    fn drop_blocks(&mut self, ino: Ino, inode: &mut Inode, first: u64) -> bool {
        if self.has_many_from(inode, first) && self.can_move_below(ino, inode, first) {
            self.replace_fork(ino, inode, first);
            return true;
        }
        self.remove_some_blocks(inode, first, u64::MAX).is_none()
    }

    /// Moves the few blocks below `first` to a new fork, and discards the old one.
    fn replace_fork(&mut self, ino: Ino, inode: &mut Inode, first: u64) {
        let (old, new) = (inode.fork, self.reader().superblock().next_number);
        self.edit_superblock(|superblock| superblock.next_number += 1);
        let mut held = self.reader().held_by_xattrs(ino);
        let kept = self.tree.range(&layout::block_key(old, 0), &layout::block_key(old, first));
        let kept = kept.map(|(key, block)| Ok((Vec::from(key), Vec::from(&*block.try_read()?))));
        // The replica discards an operation that misses blocks. It should learn of all at once.
        let kept: Vec<Result<_, Errno>> = kept.collect();
        let Ok(kept) = Result::<Vec<_>, _>::from_iter(kept) else { return };
        for (key, block) in kept {
            let (_, index) = layout::split_two(&key).expect("a block's key has two numbers");
            held += block.len() as u64;
            self.unset(&key);
            self.set_value(&layout::block_key(new, index), block);
        }
        inode.fork = new;
        let removed = inode.held - held;
        self.resize_held(inode, 0, removed);
        self.discard(Garbage::Fork(old));
    }
}
