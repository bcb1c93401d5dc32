//! Contents of regular files: read.

use alloc::vec::Vec;

use bftfs_proto::contents::{Contents, PIECE_BYTES, WholePiece};
use bftfs_state::{MissingValue, TreeEntry, value_digest};

use crate::attributes::Ino;
use crate::errno::Errno;
use crate::files::data::{Piece, pieces};
use crate::files::inode::check_regular;
use crate::layout::{self, BLOCK_BYTES};
use crate::operation::{Outcome, READ_BYTES_MAX, Response};
use crate::state::Reader;

const _: () = assert!(BLOCK_BYTES == PIECE_BYTES, "whole blocks are not hashed again");

impl Reader<'_> {
    pub(crate) fn read(&self, ino: Ino, offset: u64, length: u32) -> Outcome {
        let inode = self.inode(ino)?;
        check_regular(&inode)?;
        self.check_read_open(ino, &inode)?;
        self.check_not_erased(ino, &inode)?;
        let wanted = u64::from(length.min(READ_BYTES_MAX));
        let length = usize::try_from(wanted.min(inode.size.saturating_sub(offset)));
        self.read_fork(inode.fork, offset, length.expect("at most what is wanted"))
    }

    pub(crate) fn read_fork(&self, fork: u64, offset: u64, length: usize) -> Outcome {
        // An answer is hashed in pieces from its end. They are blocks only if it ends with one.
        let is_aligned = layout::place(offset + length as u64).1 == 0;
        let mut start = Vec::with_capacity(if is_aligned { length % BLOCK_BYTES } else { length });
        let mut whole = Vec::new();
        // It goes on after a missing block, so that all cold ones are read together.
        let mut read = Ok(());
        for piece in pieces(offset, length) {
            let block = self.entry(&layout::block_key(fork, piece.index));
            if !is_aligned || piece.length < BLOCK_BYTES {
                read = append(&mut start, block, piece).and(read);
            } else if let Some(block) = block.and_then(|block| self.as_piece(block)) {
                whole.push(block);
            } else {
                let mut bytes = Vec::with_capacity(BLOCK_BYTES);
                read = append(&mut bytes, block, piece).and(read);
                whole.push(WholePiece::Made(bytes.into()));
            }
        }
        read?;
        Ok(Response::Data(Contents::with_pieces(start, whole)))
    }

    /// A block as it is in the tree. `None` if it is short, lost, or needed and missing.
    fn as_piece(&self, block: TreeEntry<'_>) -> Option<WholePiece> {
        if block.len() != BLOCK_BYTES || block.is_lost() {
            return None;
        }
        if !self.is_for_digest {
            return block.share().map(WholePiece::Shared);
        }
        // A block in memory has changed since the last checkpoint, and has no digest yet.
        let digest = block.away().or_else(|| Some(value_digest(&block.try_read().ok()?)));
        digest.map(WholePiece::Unread)
    }

    /// Refuses to remove the bytes from `start` to `end` if that leaves a part of a lost block.
    pub(crate) fn check_lost_edges(&self, fork: u64, start: u64, end: u64) -> Result<(), Errno> {
        let splits_lost = |(index, at)| {
            let block = || self.entry(&layout::block_key(fork, index));
            at > 0 && self.tree.uncounted(block).is_some_and(|it| it.is_lost() && at < it.len())
        };
        let mut edges = [start, end].into_iter().map(layout::place);
        if edges.any(splits_lost) { Err(Errno::EIO) } else { Ok(()) }
    }

    /// The length of a block; 0 if it is missing.
    pub(crate) fn block_len(&self, fork: u64, index: u64) -> usize {
        self.entry(&layout::block_key(fork, index)).map_or(0, |block| block.len())
    }
}

/// Appends a piece of a block, with zeros for what the block does not have.
fn append(
    bytes: &mut Vec<u8>,
    block: Option<TreeEntry<'_>>,
    piece: Piece,
) -> Result<(), MissingValue> {
    let end = bytes.len() + piece.length;
    if let Some(block) = block.map(TreeEntry::try_read).transpose()? {
        bytes.extend_from_slice(&block[piece.start.min(block.len())..piece.end().min(block.len())]);
    }
    bytes.resize(end, 0);
    Ok(())
}
