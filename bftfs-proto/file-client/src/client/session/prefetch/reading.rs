//! Which contents are fetched for a read, if answers are cached.
//!
//! Programs read in steps of a few kilobytes. So a small read fetches an aligned piece, in which
//! the next ones find their bytes. Pieces grow with what the program has read in sequence. One that
//! reads a large file at random places, or follows a growing one, gets just what it asks for.
//!
//! A change voids all that is cached of its file. So after one by this client, no more is fetched
//! in advance than the reads since then justify.

use alloc::vec::Vec;

use bftfs_fs::READ_BYTES_MAX;

use super::PIECES_MIN;

/// The size of the first pieces of a sequence of reads, in bytes.
const SMALL_PIECE: u32 = 64 << 10;
/// The size of later ones. Fewer questions make a large file much faster to read.
const LARGE_PIECE: u32 = READ_BYTES_MAX;
/// Files up to this size are always read in pieces.
const SMALL_FILE: u64 = 1 << 20;
/// How much of a larger file is read in sequence before pieces are fetched, and before it is read
/// ahead. From its start, both happen at once.
const PIECES_AFTER: u64 = 8 << 10;
const AHEAD_AFTER: u64 = 64 << 10;
/// After a change, at most this part of what was read since is fetched ahead.
const CALM_PART: u64 = 2;

/// How an open file is read.
#[derive(Debug)]
pub(in super::super) struct Reading {
    /// Its size when it was opened, in bytes.
    size: u64,
    /// Where the last sequence of reads began, and where it ended.
    start: u64,
    end: u64,
    /// The offset of the last piece that a read did not find in the cache.
    missed: u64,
    /// Whether all pieces are small, because the link is slow.
    is_slow: bool,
    /// How often this client had changed the file at the last read.
    changes: Option<u64>,
    /// The bytes that were read since it last changed between two reads, or the largest number.
    calm_bytes: u64,
    /// The reads before that change, and after it.
    reads: [u64; 2],
}

impl Reading {
    pub(in super::super) fn new(size: u64) -> Self {
        Self {
            size,
            start: 0,
            end: 0,
            missed: u64::MAX,
            is_slow: false,
            changes: None,
            calm_bytes: u64::MAX,
            reads: [0; 2],
        }
    }

    pub(super) fn follow_changes(&mut self, changes: u64) {
        if self.changes.replace(changes).is_some_and(|before| before != changes) {
            (self.calm_bytes, self.reads) = (0, [self.reads[1], 0]);
        }
    }

    pub(super) fn follow_link(&mut self, is_slow: bool) {
        self.is_slow = is_slow;
    }

    /// The offset and length of the piece with the byte at `offset`, in a sequence from `start` on.
    fn piece(&self, start: u64, offset: u64) -> (u64, u32) {
        let large = offset - offset % u64::from(LARGE_PIECE);
        let is_long = large >= start.saturating_add((LARGE_PIECE / 4).into());
        if is_long && !self.is_slow && self.calm_bytes / CALM_PART >= LARGE_PIECE.into() {
            (large, LARGE_PIECE)
        } else {
            (offset - offset % u64::from(SMALL_PIECE), SMALL_PIECE)
        }
    }

    /// Where the sequence began that a read at `offset` belongs to. In a long one, reads may
    /// overtake each other.
    fn start(&self, offset: u64) -> u64 {
        let (start, end) = (self.start, self.end);
        let slack = if end.saturating_sub(start) >= SMALL_FILE { SMALL_FILE / 4 } else { 0 };
        if end.abs_diff(offset) <= slack { start.min(offset) } else { offset }
    }

    /// Whether a read continues a sequence of so many bytes, or one from the start of the file.
    fn continues(&self, offset: u64, bytes: u64) -> bool {
        let start = self.start(offset);
        self.end == offset && (start == 0 || offset - start >= bytes)
    }

    /// The offset and length to fetch for a read that is not cached.
    pub(super) fn wanted(&mut self, offset: u64, length: u32) -> (u64, u32) {
        let (from, size) = self.piece(self.start(offset), offset);
        let fits = offset - from + u64::from(length) <= u64::from(size);
        let is_shared = self.size <= SMALL_FILE || self.continues(offset, PIECES_AFTER);
        let is_again = core::mem::replace(&mut self.missed, from) == from;
        let follows = is_again && offset >= self.size;
        let alternates = self.reads == [1, 0];
        if fits && is_shared && !follows && !alternates { (from, size) } else { (offset, length) }
    }

    /// The second small piece of this range, if the file has it. In the cache, the first would
    /// replace the whole.
    pub(super) fn probe(&self, offset: u64, length: u32) -> Option<(u64, u32)> {
        let answer = self.size.saturating_sub(offset).min(length.into());
        (answer >= u64::from(2 * SMALL_PIECE))
            .then(|| (offset + u64::from(SMALL_PIECE), SMALL_PIECE))
    }

    /// Notes a read, and returns what to fetch for the following ones: so many pieces, when the
    /// program begins one.
    pub(super) fn ahead(&mut self, offset: u64, length: u32, count: usize) -> Vec<(u64, u32)> {
        let (start, end) = (self.start(offset), offset.saturating_add(length.into()));
        let is_long = self.continues(offset, AHEAD_AFTER);
        self.start = start;
        self.end = end;
        let mut left = self.calm_bytes / CALM_PART;
        self.calm_bytes = self.calm_bytes.saturating_add(length.into());
        self.reads[1] += 1;
        let piece = |offset| self.piece(start, offset);
        let begins = piece(offset).0 == offset || piece(offset) != piece(end);
        if !is_long || !begins || length == 0 {
            return Vec::new();
        }
        let next = |&(from, length): &(u64, u32)| from.checked_add(length.into()).map(piece);
        let present = piece(end.saturating_sub(1));
        let count = if present.1 == LARGE_PIECE { count } else { count.min(PIECES_MIN) };
        let pieces = core::iter::successors(Some(present), next);
        let fits = |(from, length): (u64, u32)| {
            left = left.checked_sub(length.into())?;
            (from < self.size).then_some((from, length))
        };
        pieces.skip(1).take(count).map_while(fits).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: u64 = SMALL_PIECE as u64;

    #[test]
    fn small_reads_share_pieces() {
        let mut file = Reading::new(10);
        assert_eq!(file.wanted(7, 3), (0, SMALL_PIECE));
        assert_eq!(file.wanted(SMALL + 7, 3), (SMALL, SMALL_PIECE));
        assert_eq!(file.wanted(SMALL - 1, 2), (SMALL - 1, 2), "one answer, so it is not torn");
        let mut large = Reading::new(SMALL_FILE + 1);
        assert_eq!(large.wanted(4096, 4096), (4096, 4096), "at random");
        assert_eq!(large.wanted(0, 4096), (0, SMALL_PIECE), "from the start");
    }

    #[test]
    fn on_a_slow_link_pieces_stay_small() {
        let next_after_a_mebibyte = |is_slow| {
            let mut file = Reading::new(4 * SMALL_FILE);
            file.follow_link(is_slow);
            file.ahead(0, LARGE_PIECE, 2)[0]
        };
        let next = [false, true].map(next_after_a_mebibyte);
        assert_eq!(next, [(SMALL_FILE, LARGE_PIECE), (SMALL_FILE, SMALL_PIECE)]);
    }

    #[test]
    fn a_program_that_reads_on_finds_its_contents_there() {
        let mut file = Reading::new(2 * SMALL_FILE);
        let small = |k: u64| (k * SMALL, SMALL_PIECE);
        assert_eq!(file.ahead(0, 4096, 2), [small(1), small(2)]);
        assert_eq!(file.ahead(4096, 4096, 2), [], "within a piece");
        assert_eq!(file.ahead(0, 4096, 2), [], "it went back");
        let almost = u32::try_from(SMALL_FILE - SMALL - 4096).expect("it is small");
        assert_eq!(file.ahead(4096, almost, 2), [small(15), (SMALL_FILE, LARGE_PIECE)]);
        assert_eq!(file.ahead(SMALL_FILE - SMALL, SMALL_PIECE, 2), [(SMALL_FILE, LARGE_PIECE)]);
        assert_eq!(file.ahead(0, 0, 2), []);
    }

    /// The bytes that are fetched for reads that are never cached.
    fn fetched(file: &mut Reading, reads: &[(u64, u32)]) -> u32 {
        let fetch = |&(offset, length): &(u64, u32)| {
            let wanted = file.wanted(offset, length).1;
            wanted + file.ahead(offset, length, 2).iter().map(|(_, length)| length).sum::<u32>()
        };
        reads.iter().map(fetch).sum()
    }

    #[test]
    fn records_at_random_places_take_no_pieces() {
        let mut file = Reading::new(64 * SMALL_FILE);
        for at in [9 * SMALL_FILE - 16, 5 * SMALL_FILE, 7 * SMALL] {
            assert_eq!(fetched(&mut file, &[(at, 16), (at + 16, 4096)]), 4112);
        }
    }

    #[test]
    fn pieces_grow_with_a_sequence_that_begins_anywhere() {
        let (mut file, start) = (Reading::new(64 * SMALL_FILE), 5 * SMALL_FILE + 100);
        let mut wanted = |step: u64| {
            let wanted = file.wanted(start + step * 100, 100);
            file.ahead(start + step * 100, 100, 2);
            wanted.1
        };
        let sizes: Vec<u32> = (0..12_000).map(&mut wanted).collect();
        assert_eq!([1, 100, 11_999].map(|step| sizes[step]), [100, SMALL_PIECE, LARGE_PIECE]);
        assert_eq!([12_001, 12_000, 12_002, 12_003].map(wanted)[3], LARGE_PIECE, "overtaken");
    }

    #[test]
    fn who_follows_a_log_fetches_what_is_new() {
        for size in [1000, 7 * SMALL_FILE - 500_000] {
            let lines: Vec<_> = (0..300).map(|line| (size + line * 100, 100)).collect();
            assert!(fetched(&mut Reading::new(size), &lines) <= 30_000 + 2 * SMALL_PIECE);
        }
    }
}
