//! Results of operations, which may contain large parts of the state.
//!
//! A result is hashed in pieces like the values of the tree, so replicas reuse the digests that the
//! tree has. If a fast read ends at the end of a block, only the replica that sends the result
//! reads its whole blocks. Damage on the others is left to their scrubs.

use alloc::vec::Vec;

use bftfs_state::{Digest, Shared, value_digest};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The length of the pieces in which long results are hashed, in bytes.
pub const PIECE_BYTES: usize = 32 << 10;

/// Bytes that may end with whole blocks of the state. A replica shares these with the tree instead
/// of copying them, and hashes only those that have changed since the last checkpoint. Who receives
/// the bytes has them in one piece, and computes the same digests.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    start: Bytes,
    /// Each of [`PIECE_BYTES`].
    blocks: Vec<WholePiece>,
}

/// A part of [`Contents`] that has [`PIECE_BYTES`].
#[derive(Clone, Debug)]
pub enum WholePiece {
    /// A block of the state.
    Shared(Shared),
    /// Other bytes.
    Made(Bytes),
    /// The digest of a block that was not read. Only for the result of
    /// [`Service::query_digest`](crate::service::Service::query_digest): such contents have a
    /// length and a digest, and panic if they are read, compared or encoded.
    Unread(Digest),
}

impl WholePiece {
    fn bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Shared(Shared { bytes, .. }) | Self::Made(bytes) => Some(bytes),
            Self::Unread(_) => None,
        }
    }

    fn digest(&self) -> Digest {
        match self {
            Self::Shared(block) => block.digest(),
            Self::Made(bytes) => value_digest(bytes),
            Self::Unread(digest) => *digest,
        }
    }
}

impl Contents {
    /// These bytes, and after them these blocks.
    ///
    /// # Panics
    /// If a block does not have [`PIECE_BYTES`].
    #[must_use]
    pub fn new(start: impl Into<Bytes>, blocks: Vec<Shared>) -> Self {
        Self::with_pieces(start, blocks.into_iter().map(WholePiece::Shared).collect())
    }

    /// These bytes, and after them these pieces.
    ///
    /// # Panics
    /// If a piece does not have [`PIECE_BYTES`].
    #[must_use]
    pub fn with_pieces(start: impl Into<Bytes>, pieces: Vec<WholePiece>) -> Self {
        let mut read = pieces.iter().filter_map(WholePiece::bytes);
        assert!(read.all(|bytes| bytes.len() == PIECE_BYTES), "pieces are whole");
        Self { start: start.into(), blocks: pieces }
    }

    /// The same with `before` in front.
    #[must_use]
    pub fn after(&self, mut before: Vec<u8>) -> Self {
        before.extend_from_slice(&self.start);
        Self { start: before.into(), blocks: self.blocks.clone() }
    }

    /// The number of bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.start.len() + PIECE_BYTES * self.blocks.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All bytes in one piece. They are copied if there are blocks.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        if self.blocks.is_empty() {
            return self.start.clone();
        }
        let mut bytes = Vec::with_capacity(self.len());
        self.append_to(&mut bytes);
        bytes.into()
    }

    pub(crate) fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(&self.start);
        for block in &self.blocks {
            #[expect(clippy::expect_used, reason = "the replica chose not to read it")]
            let block = block.bytes().expect("of unread contents only the digest is used");
            bytes.extend_from_slice(block);
        }
    }

    /// What a digest of these bytes covers: the digests of their pieces, counted from the end, and
    /// the bytes before the first whole piece.
    pub(crate) fn hashed(&self) -> (&[u8], Vec<u8>) {
        let (rest, pieces) = self.start.split_at(self.start.len() % PIECE_BYTES);
        let pieces = pieces.chunks(PIECE_BYTES).map(value_digest);
        let digests = pieces.chain(self.blocks.iter().map(WholePiece::digest));
        (rest, digests.flat_map(|Digest(digest)| digest).collect())
    }
}

impl<T: Into<Bytes>> From<T> for Contents {
    fn from(bytes: T) -> Self {
        Self { start: bytes.into(), blocks: Vec::new() }
    }
}

impl PartialEq for Contents {
    fn eq(&self, other: &Self) -> bool {
        self.to_bytes() == other.to_bytes()
    }
}

impl Eq for Contents {}

impl Serialize for Contents {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_bytes().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Contents {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Bytes::deserialize(deserializer).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use bftfs_state::{Tree, TreeEntry};

    use super::*;

    /// Whole blocks of a tree, of which the first half was sealed.
    fn blocks(count: u8) -> Vec<Shared> {
        let mut tree = Tree::new();
        for key in 0..count {
            tree.insert(&[key], alloc::vec![key; PIECE_BYTES]);
            if key == count / 2 {
                tree.seal();
            }
        }
        let share = |key: u8| tree.entry(&[key]).and_then(TreeEntry::share).expect("it is long");
        (0..count).map(share).collect()
    }

    #[test]
    fn who_receives_the_bytes_hashes_the_same() {
        for start in [0, 1, PIECE_BYTES - 1, PIECE_BYTES, 2 * PIECE_BYTES + 7] {
            for count in 0..4 {
                let start = alloc::vec![9; start];
                let sent = Contents::new(start, blocks(count));
                let received = Contents::from(sent.to_bytes());
                assert_eq!((sent.len(), &sent), (received.len(), &received));
                assert_eq!(sent.hashed(), received.hashed());
                assert_eq!(sent.hashed().0.len(), sent.len() % PIECE_BYTES);
                assert_eq!(sent.hashed().1.len(), 32 * (sent.len() / PIECE_BYTES));
            }
        }
    }
}
