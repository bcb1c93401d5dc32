//! Long values in memory. Until the tree is sealed, one may be a slice of a larger buffer.
//!
//! The blocks of a large write are slices of the frame that brought its request. A slice keeps its
//! whole frame in memory, so none outlives the writing of the next checkpoint: answers and the
//! cache get copies. A mount's own tree has no checkpoints, and copies all blocks.

use alloc::sync::Arc;

use bytes::Bytes;

use super::node::value_digest;
use crate::Digest;

/// A value that is too long for its page.
#[derive(Clone)]
pub(super) struct Value {
    pub(super) bytes: Bytes,
    /// Set if it may keep more than its length in memory: see [`super::Tree::insert_slice`].
    pub(super) slice_digest: Option<Digest>,
}

impl Value {
    /// A value with a buffer of its own.
    pub(super) fn whole(bytes: Bytes) -> Arc<Self> {
        Arc::new(Self { bytes, slice_digest: None })
    }

    /// A slice of a larger buffer. It is hashed now: a replica that left all blocks of a large
    /// write to the next checkpoint would fall silent there for so long that it is suspected.
    pub(super) fn slice(bytes: Bytes) -> Arc<Self> {
        Arc::new(Self { slice_digest: Some(value_digest(&bytes)), bytes })
    }

    /// The bytes, for somebody who may keep them and counts only their length.
    pub(super) fn to_keep(&self) -> Bytes {
        if self.slice_digest.is_some() {
            Bytes::copy_from_slice(&self.bytes)
        } else {
            self.bytes.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::{Block, Source, Tree};

    const VALUE_BYTES: usize = 1000;

    /// Forgets all blocks.
    #[derive(Debug)]
    struct Sink {
        takes_slices: bool,
    }

    impl Source for Sink {
        fn get(&self, _: &Digest) -> Option<Bytes> {
            None
        }

        fn keep(&self, _: &Block) {}

        fn keep_slice(&self, _: &Block) -> bool {
            self.takes_slices
        }
    }

    fn tree(takes_slices: bool) -> Tree {
        Tree::over(Arc::new(Sink { takes_slices }))
    }

    fn buffer() -> Bytes {
        (0..=250).cycle().take(200 * VALUE_BYTES).collect()
    }

    #[test]
    fn slices_give_the_blocks_and_steps_of_copies() {
        let (buffer, mut sliced, mut copied) = (buffer(), tree(true), tree(true));
        for length in [VALUE_BYTES, 513, 512, VALUE_BYTES] {
            for (value, key) in buffer.chunks(length).zip(0..200_u8) {
                sliced.insert_slice(&[key], buffer.slice_ref(value));
                copied.insert(&[key], value);
            }
            let [sliced, copied] = [&mut sliced, &mut copied].map(|tree| {
                tree.upsert(&[7], |value| value[3] ^= 1);
                let sealed = tree.seal();
                (sealed.added, sealed.freed, tree.steps(), tree.memory())
            });
            assert_eq!(sliced, copied);
        }
    }

    #[test]
    fn the_last_slice_of_a_buffer_leaves_with_the_seal() {
        for takes_slices in [false, true] {
            let (buffer, mut tree) = (buffer(), tree(takes_slices));
            for (value, key) in buffer.chunks(VALUE_BYTES).zip(0..32_u8) {
                tree.insert_slice(&[key], buffer.slice_ref(value));
            }
            (1..32).for_each(|key| tree.insert(&[key], Vec::new()));
            let answer = tree.entry(&[0]).unwrap().share().unwrap();
            assert!(tree.rename(&[0], &[99]) && !buffer.is_unique());
            let sealed = tree.seal();
            assert_eq!(buffer.is_unique(), !takes_slices);
            drop(sealed);
            assert!(buffer.is_unique());
            assert_eq!(answer.bytes, buffer[..VALUE_BYTES]);
        }
    }

    #[test]
    fn a_value_that_stays_in_memory_is_copied() {
        let (buffer, mut resident) = (buffer(), tree(true));
        resident.keep_in_memory(|_| true).unwrap();
        for mut tree in [Tree::new(), resident] {
            tree.insert_slice(&[1], buffer.slice(..VALUE_BYTES));
            assert!(tree.contains(&[1]) && buffer.is_unique());
        }
    }
}
