//! Checks the counts of the index against the trees. No start counts anew, so nothing else would
//! heal a wrong count before it costs a block.

use std::io;

use bftfs_state::{Differing, Digest, Met};
use tracing::error;

use crate::blocks::append::Shared;
use crate::blocks::count::difference;
use crate::blocks::map::ReadHold;
use crate::table::Entries;

/// Digests are uniformly distributed, so sums of different ones differ.
fn weight(digest: &Digest) -> u128 {
    u128::from_le_bytes(*digest.0.first_chunk().expect("a digest has 32 bytes"))
}

/// Adds up all references in the trees, and subtracts those in the index.
pub(crate) struct Audit {
    /// The blocks of the trees that are still to be visited.
    blocks: Option<(Box<dyn Iterator<Item = Differing> + Send>, ReadHold)>,
    entries: Entries,
    /// `None` if the counts are unknown, or a page cannot be read.
    sum: Option<u128>,
}

impl Audit {
    pub(crate) fn new(shared: &Shared) -> io::Result<Self> {
        let writer = shared.appender();
        let (entries, roots) = (writer.entries()?, shared.index().counts.roots());
        let blocks = Box::new(difference(writer.map(), &[], roots.as_deref().unwrap_or(&[])));
        Ok(Self {
            blocks: Some((blocks, ReadHold::new(writer.map()))),
            entries,
            sum: roots.and(Some(0)),
        })
    }

    /// Visits one block or entry. Returns the bytes that were read, or `None` at the end.
    pub(crate) fn advance(&mut self) -> io::Result<Option<u64>> {
        let blocks = self.blocks.as_mut().filter(|_| self.sum.is_some());
        if let Some(Differing { digest, met, .. }) = blocks.and_then(|(blocks, _)| blocks.next()) {
            let sum = self.sum.filter(|_| !matches!(met, Met::Unreadable(_)));
            self.sum = sum.map(|sum| sum.wrapping_add(weight(&digest)));
            return Ok(Some(if let Met::Page { bytes, .. } = met {
                bytes.len() as u64
            } else {
                0
            }));
        }
        self.blocks = None;
        let Some((digest, entry)) = self.entries.next().transpose()? else { return Ok(None) };
        let counted = weight(&digest).wrapping_mul(entry.references.into());
        self.sum = self.sum.map(|sum| sum.wrapping_sub(counted));
        Ok(Some(size_of::<Digest>() as u64))
    }

    /// Has all references counted again if the sums differ. Returns whether they do.
    pub(crate) fn conclude(&self, shared: &Shared) -> bool {
        let is_wrong = self.sum.is_some_and(|sum| sum != 0);
        if is_wrong {
            error!("the index has wrong counts of references; they are counted again");
            let _no_count_is_under_way = shared.appender();
            shared.index().counts.set_roots(None);
        }
        is_wrong
    }
}
