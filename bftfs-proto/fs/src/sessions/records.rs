//! The records of delegated files, which their holder copies.

use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use crate::attributes::Ino;
use crate::errno::Errno;
use crate::layout::{self, BLOCK_BYTES, Inode, one, table};
use crate::level::{Feature, has};
use crate::objects;
use crate::operation::{Outcome, READ_BYTES_MAX, Response};
use crate::sessions::ranges::Ranges;
use crate::state::Reader;

/// Bytes of records in one answer. The largest record is a block.
const RECORDS_BYTES: usize = 900 << 10;
/// The blocks that never fill an answer.
pub const ANSWER_BLOCKS: u64 = 28;
/// Tables that a holder copies. Their keys begin with the number of a file.
const TABLES: [u8; 5] = [table::INODE, table::DENTRY, table::SLOT, table::TARGET, table::XATTR];

/// A record and its key.
pub type DelegatedRecord = (Vec<u8>, Vec<u8>);

fn record_bytes((key, value): &DelegatedRecord) -> usize {
    key.len() + value.len() + 8
}

/// The key after which to ask for more, unless these records are the last.
pub fn continuation(records: &[DelegatedRecord]) -> Option<Bytes> {
    let is_full = records.iter().map(record_bytes).sum::<usize>() >= RECORDS_BYTES;
    records.last().filter(|_| is_full).map(|(key, _)| Bytes::copy_from_slice(key))
}

/// Decodes what the replicas return for the records of a delegation.
pub fn decode_records(bytes: &[u8]) -> Option<Vec<DelegatedRecord>> {
    // Serde would fill a vector byte by byte.
    let records: Vec<(&[u8], &[u8])> = postcard::from_bytes(bytes).ok()?;
    Some(records.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
}

impl Reader<'_> {
    /// The records of all files that this session holds with `top`, or the contents of one, after
    /// the key `after`.
    pub(crate) fn records(&self, top: Ino, of: Option<Ino>, after: &[u8]) -> Outcome {
        let held = self.held_ranges(top)?;
        if let Some(ino) = of {
            let fork = self.fork_within(&held, ino)?;
            return self.collect(&[(one(table::BLOCK, fork), one(table::BLOCK, fork + 1))], after);
        }
        // A log changes them. All of them together have no version but the time of the state.
        if has(self.tree, Feature::VersionedRecords) {
            self.tree.note_version(u64::MAX);
        }
        let keys: Vec<_> = TABLES.into_iter().flat_map(|table| held.keys(table)).collect();
        self.collect(&keys, after)
    }

    /// The blocks of such a file that have these indexes.
    pub(crate) fn blocks(&self, top: Ino, of: Ino, indexes: Range<u64>) -> Outcome {
        let fork = self.fork_within(&self.held_ranges(top)?, of)?;
        if indexes.is_empty() {
            return Err(Errno::EINVAL);
        }
        let keys = (layout::block_key(fork, indexes.start), layout::block_key(fork, indexes.end));
        self.collect(&[keys], &[])
    }

    /// The same as a read gives them: without keys, and filled up with zeros.
    pub(crate) fn full_blocks(&self, top: Ino, of: Ino, indexes: Range<u64>) -> Outcome {
        let fork = self.fork_within(&self.held_ranges(top)?, of)?;
        let [start, end] =
            [indexes.start, indexes.end].map(|index| index.checked_mul(BLOCK_BYTES as u64));
        let (start, end) = start.zip(end).ok_or(Errno::EINVAL)?;
        match u32::try_from(end.saturating_sub(start)) {
            Ok(length @ 1..=READ_BYTES_MAX) => self.read_fork(fork, start, length as usize),
            _ => Err(Errno::EINVAL),
        }
    }

    /// The numbers that this session holds with `top`.
    fn held_ranges(&self, top: Ino) -> Result<Ranges, Errno> {
        self.holds(top)?;
        let (last, held) = self.delegation(top).ok_or(Errno::ESTALE)?;
        Ok(Ranges::of(self.tree, (top, last), held.next))
    }

    fn fork_within(&self, held: &Ranges, ino: Ino) -> Result<u64, Errno> {
        if has(self.tree, Feature::VersionedRecords) {
            self.tree.note_read(objects::file(ino).0);
        }
        let load = || -> Option<Inode> { layout::load(self.tree, &layout::inode_key(ino)) };
        Ok(held.contains(ino).then(load).flatten().ok_or(Errno::ESTALE)?.fork)
    }

    /// The records in these ranges of keys that follow `after` and fit into an answer.
    fn collect<const N: usize>(&self, ranges: &[([u8; N], [u8; N])], after: &[u8]) -> Outcome {
        let (mut records, mut bytes) = (Vec::<DelegatedRecord>::new(), 0);
        // It goes on after a missing block, so that all cold ones are read together.
        let mut read = Ok(());
        for (from, below) in ranges {
            let from = if after >= &from[..] { after } else { from };
            let rest = self.tree.range(from, below).skip_while(|(key, _)| *key == after);
            for (key, value) in rest {
                if bytes >= RECORDS_BYTES {
                    break;
                }
                let Ok(found) = value.try_read().inspect_err(|missing| read = Err(*missing)) else {
                    bytes += value.len();
                    continue;
                };
                let record = (Vec::from(key), Vec::from(&*found));
                bytes += record_bytes(&record);
                records.push(record);
            }
        }
        read?;
        // The encoding is that of vectors, which serde would write byte by byte.
        let records: Vec<(Bytes, Bytes)> =
            records.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        let encoded = postcard::serialize_with_flavor(&records, Vec::<u8>::with_capacity(bytes));
        Ok(Response::Data(encoded.expect("records serialise into memory").into()))
    }
}
