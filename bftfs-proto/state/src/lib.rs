//! The replicated state: a copy-on-write Merkle tree of keys and values.
//!
//! Everything that replicas must agree on is in such a tree. Its root digest is therefore the
//! digest of a checkpoint, and an old root is a snapshot. The blocks below a root, each named by
//! its hash, are what the store writes to disk and what state transfer fetches.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod digest;
mod source;
mod tree;

pub use digest::Digest;
pub use source::{Found, MissingValue, Source};
pub use tree::{
    Block, Blocks, Children, Difference, Differing, MAX_KEY, MAX_VALUE, Met, Objects, OpenError,
    Part, Parts, Range, Sealed, Seen, Shared, Side, Snapshot, Touched, Tree, TreeEntry,
    block_children, is_block, keyed_children, keys_of_child, lost_mark, page_digest, value_digest,
};
