//! Checks the counts of the index against the trees. No start counts anew, so nothing else would
//! heal a wrong count before it costs a block.

use std::io;

use bftfs_state::{Digest, Met};
use tracing::error;

use super::count::difference;
use super::shared::Shared;

/// Digests are uniformly distributed, so sums of different ones differ.
fn weight(digest: &Digest) -> u128 {
    u128::from_le_bytes(*digest.0.first_chunk().expect("a digest has 32 bytes"))
}

/// Compares the sum of all references in the trees with that in the index, and has them counted
/// again if they differ. `proceed` is told of the bytes that are read, and
/// ends the check by returning false. Returns the number of faults.
pub(super) fn audit(shared: &Shared, mut proceed: impl FnMut(u64) -> bool) -> io::Result<u64> {
    let writing = shared.appender();
    let entries = shared.entries(&writing)?;
    let roots = shared.index().counted.clone();
    shared.index().add_reader();
    drop(writing);
    let expected = roots.and_then(|roots| {
        difference(shared, &[], &roots).try_fold(0_u128, |sum, block| match block.met {
            Met::Page { bytes, .. } if !proceed(bytes.len() as u64) => None,
            Met::Page { .. } | Met::Value { .. } => Some(sum.wrapping_add(weight(&block.digest))),
            Met::Unreadable(_) => None,
        })
    });
    shared.index().readers -= 1;
    let mut sum = 0_u128;
    for found in entries {
        let (digest, entry) = found?;
        sum = sum.wrapping_add(weight(&digest).wrapping_mul(entry.references.into()));
        if !proceed(size_of::<Digest>() as u64) {
            return Ok(0);
        }
    }
    if expected.is_some_and(|expected| expected != sum) {
        error!("the index has wrong counts of references; they are counted again");
        let _writing = shared.appender();
        shared.index().counted = None;
        return Ok(1);
    }
    Ok(0)
}
