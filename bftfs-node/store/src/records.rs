//! The records of the agreement as entries of the journal.

use std::io;

use bftfs_proto::codec;
use bftfs_proto::config::RECORD_BYTES_MAX;
use bftfs_proto::engine::Record;

use crate::journal::{Encode, Entry, Journal, Keep};
use crate::options::SEGMENT_BYTES;

/// Number of kinds of records of which the latest is kept; see [`measure`].
const LATEST_KINDS: u64 = 6;
const _: () = assert!(
    (LATEST_KINDS + 1) * RECORD_BYTES_MAX as u64 <= SEGMENT_BYTES / 2,
    "half a segment must hold any record and the latest one of each kind"
);

/// Writes records as [`Journal::append`] does, but copies their bytes only once.
pub fn append(journal: &mut Journal, records: &[Record]) -> io::Result<()> {
    journal.append_encoded(&records.iter().map(measure).collect::<Vec<_>>())
}

/// Encodes a record.
pub fn entry(record: &Record) -> Entry {
    measure(record).to_entry()
}

/// A record with the size of its encoding.
struct Measured<'a> {
    record: &'a Record,
    keep: Keep,
    size: usize,
}

impl Encode for Measured<'_> {
    fn keep(&self) -> Keep {
        self.keep
    }

    fn size(&self) -> usize {
        self.size
    }

    fn encode(&self, bytes: &mut [u8]) {
        let written = postcard::to_slice(self.record, bytes).map(|written| written.len());
        assert_eq!(written, Ok(self.size), "the record was measured");
    }
}

fn measure(record: &Record) -> Measured<'_> {
    let keep = match record {
        Record::Accepted { seq, .. }
        | Record::Prepared { seq, .. }
        | Record::Learned { seq, .. } => Keep::Until(seq.0),
        Record::Reaccepted(vote) => Keep::Until(vote.seq.0),
        Record::Stable(..) => Keep::Latest(0),
        Record::View(_) => Keep::Latest(1),
        Record::NewView(_) => Keep::Latest(2),
        Record::Claimed(..) => Keep::Latest(3),
        Record::Recovery(_) => Keep::Latest(4),
        Record::Members(..) => Keep::Latest(5),
    };
    Measured { record, keep, size: codec::size(record) }
}
