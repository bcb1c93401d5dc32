//! Reading ahead. With a request for each block, a server 30 ms away would give 1 MiB a second.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

/// A read continues an earlier one if it skips at most so many bytes.
const GAP_BYTES_MAX: u64 = 64 << 10;
pub(super) const PIECE_BYTES_MAX: u64 = 8 << 20;
const KEPT_BYTES_MAX: usize = 64 << 20;
/// After many backups, the blocks of a tree take turns among many packs.
const PIECES_MAX: usize = 1024;

#[derive(Debug)]
struct Piece {
    name: String,
    range: Range<u64>,
    bytes: Bytes,
}

/// Parts of objects, the last used first.
#[derive(Debug, Default)]
pub(super) struct Ahead(VecDeque<Piece>);

impl Ahead {
    pub(super) fn get(&mut self, name: &str, wanted: &Range<u64>) -> Option<Bytes> {
        let has = |it: &Piece| it.range.start <= wanted.start && wanted.end <= it.range.end;
        let piece = self.0.remove(self.0.iter().position(|it| has(it) && it.name == name)?)?;
        let offset = |at| usize::try_from(at - piece.range.start).ok();
        // A slice would keep the whole piece in memory.
        let bytes =
            Bytes::copy_from_slice(&piece.bytes[offset(wanted.start)?..offset(wanted.end)?]);
        self.0.push_front(piece);
        Some(bytes)
    }

    /// What to fetch of an object of this size: twice the piece that `wanted` continues, if any.
    pub(super) fn widen(&self, name: &str, wanted: &Range<u64>, size: u64) -> Range<u64> {
        let follows = |it: &Range<u64>| {
            it.start <= wanted.start && wanted.start.saturating_sub(it.end) <= GAP_BYTES_MAX
        };
        let before = self.0.iter().find(|it| follows(&it.range) && it.name == name);
        let len = before.map_or(0, |it| PIECE_BYTES_MAX.min(2 * it.bytes.len() as u64));
        wanted.start..wanted.start.saturating_add(len).min(size).max(wanted.end)
    }

    pub(super) fn keep(&mut self, name: &str, range: Range<u64>, bytes: Bytes) {
        let mut kept = bytes.len();
        self.0.truncate(PIECES_MAX - 1);
        self.0.retain(|piece| {
            kept += piece.bytes.len();
            kept <= KEPT_BYTES_MAX
        });
        self.0.push_front(Piece { name: name.to_owned(), range, bytes });
    }

    pub(super) fn forget(&mut self, name: &str) {
        self.0.retain(|piece| piece.name != name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_and_pieces_are_bounded() {
        for (len, pieces) in [(1, PIECES_MAX), (1 << 20, KEPT_BYTES_MAX >> 20)] {
            let (mut ahead, bytes) = (Ahead::default(), Bytes::from(vec![0; len]));
            (0..1100).for_each(|n| ahead.keep(&n.to_string(), 0..len as u64, bytes.clone()));
            assert_eq!(ahead.0.len(), pieces);
        }
    }
}
