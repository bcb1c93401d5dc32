//! lseek(2): finds data and holes.

use crate::attributes::Ino;
use crate::errno::Errno;
use crate::files::inode::check_regular;
use crate::layout::{self, BLOCK_BYTES, Inode};
use crate::operation::{Outcome, Response, Sought};
use crate::state::Reader;

/// Blocks that one search for a hole visits: 64 MiB of data. Their contents are not read.
pub(crate) const SOUGHT_BLOCKS_MAX: u64 = 2048;

impl Reader<'_> {
    pub(crate) fn seek(&self, ino: Ino, offset: u64, sought: Sought) -> Outcome {
        let inode = self.inode(ino)?;
        check_regular(&inode)?;
        // Files open for reading and files open for writing can both be searched.
        self.check_read_open(ino, &inode).or_else(|_| self.check_write_open(ino, &inode))?;
        self.check_not_erased(ino, &inode)?;
        if offset >= inode.size {
            return Err(Errno::ENXIO);
        }
        if self.at.is_some() {
            // How far it gets depends on later writes.
            self.tree.note_version(u64::MAX);
        }
        match sought {
            Sought::Data => self.seek_data(inode.fork, offset),
            Sought::Hole => Ok(self.seek_hole(&inode, offset)),
        }
    }

    /// The first offset from `offset` on that has data.
    pub(crate) fn seek_data(&self, fork: u64, offset: u64) -> Outcome {
        let (index, place) = layout::place(offset);
        if place < self.block_len(fork, index) {
            return Ok(Response::Found(offset));
        }
        let from = layout::block_key(fork, index + 1);
        let began = self.tree.steps();
        for (key, block) in self.scan(&from, &layout::block_key(fork, u64::MAX)) {
            let (_, index) = layout::split_two(key).expect("a block's key has two numbers");
            let start = index * BLOCK_BYTES as u64;
            if block.is_some() {
                return Ok(Response::Found(start));
            }
            if self.has_scanned_enough(began) {
                return Ok(Response::Reached(start));
            }
        }
        Err(Errno::ENXIO)
    }

    /// The first offset from `offset` on that has no data, if it is close. The end of the file is a
    /// hole: no block extends beyond it.
    fn seek_hole(&self, inode: &Inode, offset: u64) -> Response {
        let (first, place) = layout::place(offset);
        let end = first + SOUGHT_BLOCKS_MAX;
        let (from, below) =
            (layout::block_key(inode.fork, first), layout::block_key(inode.fork, end));
        let (began, mut blocks) = (self.tree.steps(), self.scan(&from, &below));
        for index in first..end {
            let start = index * BLOCK_BYTES as u64;
            let here = layout::block_key(inode.fork, index);
            let block = blocks.next().filter(|(key, _)| *key == here).and_then(|(_, block)| block);
            let len = block.map_or(0, |block| block.len());
            if len < BLOCK_BYTES {
                let len = if index == first { len.max(place) } else { len };
                return Response::Found(start + len as u64);
            }
            if index > first && self.has_scanned_enough(began) {
                return Response::Reached(start);
            }
        }
        let reached = end * BLOCK_BYTES as u64;
        if reached < inode.size { Response::Reached(reached) } else { Response::Found(inode.size) }
    }
}
