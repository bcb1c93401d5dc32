//! The part of a pack that one read of its object has given.

use std::ops::Range;

use bytes::Bytes;

use super::object::{ObjectName, STRIDE};
use crate::encryption::{MasterKey, Plaintext, STORED_UNIT_BYTES, UNIT_BYTES};

/// Size of the units of one block with its header, in bytes.
const STORED_STRIDE: usize = STRIDE / UNIT_BYTES * STORED_UNIT_BYTES;
// No unit has bytes of two blocks.
const _: () = assert!(STRIDE.is_multiple_of(UNIT_BYTES));

#[derive(Clone, Debug)]
pub(crate) enum PackWindow {
    Plain(Plaintext),
    /// The number of the first block, and each in a buffer of its own. So decryption takes the
    /// place of the copy that a reader makes of a plain block.
    Decrypted(u64, Vec<Plaintext>),
}

impl ObjectName {
    /// What the object's bytes have of the pack. They are from `at` on, where a block begins.
    pub(crate) fn decode(self, tag: &str, key: &MasterKey, at: u64, stored: Bytes) -> PackWindow {
        if !self.is_encrypted {
            return PackWindow::Plain(Plaintext::whole(at, stored));
        }
        let key = key.object(&self.key(tag));
        let blocks = (at..).step_by(STORED_STRIDE).zip(stored.chunks(STORED_STRIDE));
        let blocks = blocks.map(|(at, units)| key.decrypt(at, units));
        PackWindow::Decrypted(at / STORED_STRIDE as u64, blocks.collect())
    }
}

impl PackWindow {
    /// This range of the pack, within one block and its header, unless it has not decrypted.
    pub(crate) fn get(&self, range: Range<u64>) -> Option<Bytes> {
        match self {
            Self::Plain(all) => all.get(range),
            Self::Decrypted(first, blocks) => {
                let index = (range.start / STRIDE as u64).checked_sub(*first)?;
                blocks.get(usize::try_from(index).ok()?)?.get(range)
            }
        }
    }

    /// The same in a buffer that does not keep the whole window in memory.
    pub(crate) fn detach(&self, range: Range<u64>) -> Option<Bytes> {
        let is_shared = matches!(self, Self::Plain(_));
        self.get(range).map(|it| if is_shared { Bytes::copy_from_slice(&it) } else { it })
    }

    /// Whether all its units have opened, and it has these bytes from `start` on.
    pub(crate) fn equals(&self, start: u64, expected: &[u8]) -> bool {
        let mut blocks = (start..).step_by(STRIDE).zip(expected.chunks(STRIDE));
        !matches!(self, Self::Decrypted(_, all) if !all.iter().all(Plaintext::is_intact))
            && blocks
                .all(|(at, it)| self.get(at..at + it.len() as u64).is_some_and(|got| got == it))
    }
}
