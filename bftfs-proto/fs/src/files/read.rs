//! Contents of regular files: read.

use alloc::vec::Vec;

use bftfs_proto::contents::{Contents, PIECE_BYTES};
use bftfs_state::{Shared, TreeEntry};

use crate::attributes::Ino;
use crate::files::data::pieces;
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
        let wanted = u64::from(length.min(READ_BYTES_MAX));
        let length = usize::try_from(wanted.min(inode.size.saturating_sub(offset)));
        let length = length.expect("at most what is wanted");
        let (mut data, mut blocks) = (Vec::new(), Vec::new());
        for piece in pieces(offset, length) {
            let block = self.entry(&layout::block_key(inode.fork, piece.index));
            let is_whole = piece.length == BLOCK_BYTES;
            let whole = block.filter(|block| is_whole && block.len() == BLOCK_BYTES);
            if let Some(block) = whole.and_then(TreeEntry::share) {
                blocks.push(block);
                continue;
            }
            // Blocks are shared with the tree only if nothing else follows.
            data.reserve(BLOCK_BYTES * blocks.len() + piece.length);
            blocks.drain(..).for_each(|block: Shared| data.extend_from_slice(&block.bytes));
            let end = data.len() + piece.length;
            if let Some(block) = block.map(TreeEntry::try_read).transpose()? {
                let there = piece.start.min(block.len())..piece.end().min(block.len());
                data.extend_from_slice(&block[there]);
            }
            data.resize(end, 0);
        }
        Ok(Response::Data(Contents::new(data, blocks)))
    }

    /// The length of a block; 0 if it is missing.
    pub(crate) fn block_len(&self, fork: u64, index: u64) -> usize {
        self.entry(&layout::block_key(fork, index)).map_or(0, |block| block.len())
    }
}
