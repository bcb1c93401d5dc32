//! Which contents are fetched for a read, if answers are cached.
//!
//! Programs read in steps of a few kilobytes. So a small read fetches an aligned piece, in which
//! the next ones find their bytes. A program that reads a large file at random places gets just
//! what it asks for.

use std::sync::atomic::{AtomicU64, Ordering};

use bftfs_fs::READ_BYTES_MAX;

/// The size of the pieces of the first mebibyte of a file, in bytes.
const SMALL_PIECE: u32 = 64 << 10;
/// The size of all others. Fewer questions make a large file much faster to read.
const LARGE_PIECE: u32 = READ_BYTES_MAX;
/// Where these begin. Files up to this size are always read in pieces.
const LARGE_FROM: u64 = 1 << 20;
/// How many pieces are fetched before a program asks for them.
const AHEAD: usize = 2;

/// How an open file is read.
#[derive(Debug, Default)]
pub(super) struct Reading {
    /// Its size when it was opened, in bytes.
    size: u64,
    /// Where the last read ended.
    end: AtomicU64,
}

/// The offset and length of the piece with the byte at `offset`.
fn piece(offset: u64) -> (u64, u32) {
    let length = if offset < LARGE_FROM { SMALL_PIECE } else { LARGE_PIECE };
    (offset - offset % u64::from(length), length)
}

impl Reading {
    pub(super) fn new(size: u64) -> Self {
        Self { size, end: AtomicU64::new(0) }
    }

    /// Whether a read continues the last one.
    fn continues(&self, offset: u64) -> bool {
        self.end.load(Ordering::Relaxed) == offset
    }

    /// The offset and length to fetch for a read.
    pub(super) fn wanted(&self, offset: u64, length: u32) -> (u64, u32) {
        let (start, size) = piece(offset);
        let fits = offset - start + u64::from(length) <= u64::from(size);
        let is_shared = self.size <= LARGE_FROM || self.continues(offset);
        if fits && is_shared { (start, size) } else { (offset, length) }
    }

    /// Notes a read, and returns what to fetch for the following ones: pieces, when the program
    /// begins one.
    pub(super) fn ahead(&self, offset: u64, length: u32) -> Vec<(u64, u32)> {
        let continues = self.continues(offset);
        let end = offset.saturating_add(length.into());
        self.end.store(end, Ordering::Relaxed);
        let begins = piece(offset).0 == offset || piece(offset) != piece(end);
        if !continues || !begins || length == 0 {
            return Vec::new();
        }
        let next = |&(start, length): &(u64, u32)| start.checked_add(length.into()).map(piece);
        let pieces = std::iter::successors(Some(piece(end.saturating_sub(1))), next);
        pieces.skip(1).take(AHEAD).take_while(|(start, _)| *start < self.size).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: u64 = SMALL_PIECE as u64;

    #[test]
    fn small_reads_share_pieces() {
        let file = Reading::new(10);
        assert_eq!(file.wanted(7, 3), (0, SMALL_PIECE));
        assert_eq!(file.wanted(SMALL + 7, 3), (SMALL, SMALL_PIECE));
        assert_eq!(file.wanted(SMALL - 1, 2), (SMALL - 1, 2), "one answer, so it is not torn");
        let large = Reading::new(LARGE_FROM + 1);
        assert_eq!(large.wanted(4096, 4096), (4096, 4096), "at random");
        assert_eq!(large.wanted(0, 4096), (0, SMALL_PIECE), "from the start");
    }

    #[test]
    fn a_program_that_reads_on_finds_its_contents_there() {
        let file = Reading::new(2 * LARGE_FROM);
        let small = |k: u64| (k * SMALL, SMALL_PIECE);
        assert_eq!(file.ahead(0, 4096), [small(1), small(2)]);
        assert_eq!(file.ahead(4096, 4096), [], "within a piece");
        assert_eq!(file.ahead(0, 4096), [], "it went back");
        let almost = u32::try_from(LARGE_FROM - SMALL - 4096).expect("it is small");
        assert_eq!(file.ahead(4096, almost), [small(15), (LARGE_FROM, LARGE_PIECE)]);
        assert_eq!(file.ahead(LARGE_FROM - SMALL, SMALL_PIECE), [(LARGE_FROM, LARGE_PIECE)]);
        assert_eq!(file.ahead(0, 0), []);
    }
}
