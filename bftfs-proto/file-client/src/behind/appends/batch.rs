//! Writes to a new file that are joined before any of them is sent.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bftfs_proto::types::Mono;

use crate::behind::write_bytes_max;

use super::run::{RUN_BYTES, Run};

/// Written bytes by their offsets. No two parts touch.
#[derive(Clone, Debug, Default)]
pub(super) struct Parts {
    pub(super) all: BTreeMap<u64, Vec<u8>>,
    /// The memory that they take.
    pub(super) bytes: u64,
}

/// Writes into a buffer, which grows if it has to.
fn place(buffer: &mut Vec<u8>, at: u64, data: &[u8]) {
    let at = usize::try_from(at).expect("it is within a read or a part");
    buffer.resize(buffer.len().max(at + data.len()), 0);
    buffer[at..at + data.len()].copy_from_slice(data);
}

impl Parts {
    /// Where the last one ends.
    pub(super) fn end(&self) -> u64 {
        self.all.last_key_value().map_or(0, |(at, part)| at + part.len() as u64)
    }

    /// The start of the part that has all bytes from `offset` to `end`.
    pub(super) fn covering(&self, offset: u64, end: u64) -> Option<u64> {
        let (at, part) = self.all.range(..=offset).next_back()?;
        (at + part.len() as u64 >= end).then_some(*at)
    }

    pub(super) fn write(&mut self, offset: u64, data: &[u8]) {
        let (start, mut joined) = (self.covering(offset, offset).unwrap_or(offset), Vec::new());
        for (at, part) in self.all.extract_if(start..=offset + data.len() as u64, |_, _| true) {
            self.bytes -= RUN_BYTES + part.len() as u64;
            if at == start { joined = part } else { place(&mut joined, at - start, &part) }
        }
        place(&mut joined, offset - start, data);
        self.bytes += RUN_BYTES + joined.len() as u64;
        self.all.insert(start, joined);
    }

    /// Makes what the replicas have from `offset` to `end` into what they will have.
    pub(super) fn cover(&self, offset: u64, end: u64, mut data: Vec<u8>) -> Vec<u8> {
        place(&mut data, self.end().clamp(offset, end) - offset, &[]);
        for (at, part) in self.all.range(self.covering(offset, offset).unwrap_or(offset)..end) {
            let index = |of: u64| usize::try_from(of.saturating_sub(*at)).unwrap_or(usize::MAX);
            let within = &part[index(offset)..index(end).min(part.len())];
            place(&mut data, at.saturating_sub(offset), within);
        }
        data
    }
}

/// The last writes of a queue. They are of one user, and so close together that one write could
/// cover them all.
#[derive(Clone, Debug)]
pub(super) struct Batch {
    /// The first of them, without its data.
    pub(super) first: Run,
    pub(super) parts: Parts,
    /// When it is sent, unless something waits for it before.
    pub(super) due: Mono,
    /// Until then, the file counts as empty at the replicas.
    pub(super) blank_until: Mono,
}

impl Batch {
    pub(super) fn has_room_for(&self, run: &Run) -> bool {
        let start = self.parts.all.keys().next().map_or(run.offset, |at| run.offset.min(*at));
        let span = self.parts.end().max(run.offset + run.data.len() as u64) - start;
        let bytes = span.max(self.parts.bytes + run.bytes());
        self.first.who == run.who && bytes <= write_bytes_max(&run.who) as u64
    }

    /// At most two runs. Only a plain write extends a file, so the last part goes first.
    pub(super) fn into_runs(mut self) -> impl Iterator<Item = Run> {
        let run = |(offset, data)| Run { offset, data, ..self.first.clone() };
        let short = |bytes| u32::try_from(bytes).expect("a batch is no longer than a write");
        let last = self.parts.all.pop_last().map(run);
        let (mut rest, mut end) = (run((0, Vec::new())), None);
        for (at, part) in self.parts.all {
            rest.offset = end.map_or(at, |_| rest.offset);
            let gap = at - end.replace(at + part.len() as u64).unwrap_or(at);
            rest.scattered.push((short(gap), short(part.len() as u64)));
            rest.data.extend(part);
        }
        last.into_iter().chain(end.map(|_| rest))
    }
}
