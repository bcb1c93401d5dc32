//! copy_file_range(2): copies contents on the replicas, without sending them to the client.

use alloc::vec::Vec;

use bftfs_state::TreeEntry;

use crate::attributes::Ino;
use crate::errno::Errno;
use crate::files::allocate::erase;
use crate::files::data::{Piece, pieces};
use crate::files::inode::check_regular;
use crate::layout::{self, FILE_BYTES_MAX, Inode};
use crate::level::Feature;
use crate::operation::{COPY_BYTES_MAX, Outcome, Response, Touch};
use crate::state::{Reader, Writer};

/// A file and an offset, of the source or the target.
pub(crate) type Place = (Ino, u64);

impl Reader<'_> {
    /// The number of bytes that this operation copies, at most up to the end of the source.
    fn copy_length(
        &self,
        from: Place,
        to: Place,
        length: u64,
        (source, target): (&Inode, &Inode),
    ) -> Result<usize, Errno> {
        for inode in [source, target] {
            check_regular(inode)?;
        }
        self.check_read_open(from.0, source)?;
        self.check_write_open(to.0, target)?;
        let length = length.min(source.size.saturating_sub(from.1));
        if from.0 == to.0 && length > 0 && from.1.abs_diff(to.1) < length {
            return Err(Errno::EINVAL);
        }
        let room = FILE_BYTES_MAX.saturating_sub(to.1);
        if length > 0 && room == 0 {
            return Err(Errno::EFBIG);
        }
        let length = length.min(room).min(COPY_BYTES_MAX);
        Ok(usize::try_from(length).expect("at most what one operation copies"))
    }

    /// The block of `target` that contains the piece, after copying from `source` at `offset` into
    /// it. Holes of the source become holes here.
    fn copied_into(
        &self,
        piece: Piece,
        target: &Inode,
        source: &Inode,
        offset: u64,
    ) -> Result<Vec<u8>, Errno> {
        let key = layout::block_key(target.fork, piece.index);
        // It goes on after a missing block, so that all cold ones are read together.
        let mut missing = None;
        let old = self.tree.entry(&key).filter(|old| !(old.is_lost() && piece.covers(old.len())));
        let mut read = |block: Option<_>| {
            TreeEntry::try_read(block?).inspect_err(|it| missing = Some(*it)).ok()
        };
        let mut block = read(old).map_or_else(Vec::new, |block| Vec::from(&*block));
        erase(&mut block, piece.start, piece.end());
        let mut at = piece.start;
        for part in pieces(offset, piece.length) {
            if let Some(bytes) = read(self.tree.entry(&layout::block_key(source.fork, part.index)))
            {
                let there = part.start.min(bytes.len())..part.end().min(bytes.len());
                overlay(&mut block, at, &bytes[there]);
            }
            at += part.length;
        }
        missing.map_or(Ok(block), |missing| Err(missing.into()))
    }
}

fn overlay(block: &mut Vec<u8>, at: usize, bytes: &[u8]) {
    if bytes.is_empty() {
        return;
    }
    block.resize(block.len().max(at + bytes.len()), 0);
    block[at..at + bytes.len()].copy_from_slice(bytes);
}

impl Writer<'_> {
    pub(crate) fn copy(&mut self, from: Place, to: Place, length: u64, touch: Touch) -> Outcome {
        let (source, mut target) = (self.reader().inode(from.0)?, self.reader().inode(to.0)?);
        let length = self.reader().copy_length(from, to, length, (&source, &target))?;
        if length > 0 {
            self.reader().check_append(to.0, &target, to.1)?;
            self.check_room_to_write((to.0, target.fork), pieces(to.1, length), length as u64)?;
        }
        let mut blocks = Vec::new();
        let (mut offset, mut added, mut removed) = (from.1, 0, 0);
        let mut read = Ok(());
        for piece in pieces(to.1, length) {
            let block = self.reader().copied_into(piece, &target, &source, offset);
            let mut block = block.inspect_err(|errno| read = Err(*errno)).unwrap_or_default();
            let stored = self.reader().block_len(target.fork, piece.index);
            // Or a hole of the source would give up room that an allocation holds.
            if block.len() < stored && self.has_outside_logs(Feature::StoredZeros) {
                block.resize(stored, 0);
            }
            added += block.len() as u64;
            removed += stored as u64;
            blocks.push((layout::block_key(target.fork, piece.index), block));
            offset += piece.length as u64;
        }
        read?;
        self.reader().check_room(added.saturating_sub(removed), 0)?;

        if length > 0 {
            let (end, stored) = (to.1 + length as u64, added.saturating_sub(removed));
            self.reader().check_sparseness(to.0, &target, end, stored)?;
            self.note_rewrite(to.0, &target, to.1);
            for (key, block) in blocks {
                if block.is_empty() {
                    self.unset(&key);
                } else {
                    self.set_value(&key, block);
                }
            }
            self.resize_held(&mut target, added, removed);
            self.grow(to.0, &mut target, end);
            self.lose_privileges(to.0, &mut target);
            (target.mtime, target.ctime) = (self.now, self.now);
            self.save_contents(to.0, &target);
            if self.reader().is_due(from.0, touch, self.now) {
                self.touch(from.0);
            }
        }
        let count = u32::try_from(length).expect("at most what one operation copies");
        let attributes = self.reader().inode(to.0)?.attributes(to.0);
        Ok(Response::Written { count, attributes })
    }
}
