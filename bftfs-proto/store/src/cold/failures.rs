//! Tells a bad object from an outage (C5).
//!
//! Servers report rot as they report an outage: with a status of 500, or an answer that breaks off.
//! So a read that has failed is repeated in rounds. Its object is *bad* if it fails in many rounds
//! in a row, while the bucket answers another request in each.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bftfs_proto::types::Mono;

use crate::layout::object::ObjectName;
use crate::options::DataOptions;
use crate::runtime::SECOND;

/// The least time from one round to the next.
const ROUND_NANOS: u64 = 2 * SECOND;
/// The rounds after which an object is bad. A mistake costs the fetching of one pack.
const ROUNDS: u32 = 8;
/// Maximum number of reads that are repeated. Others are noted when they fail again.
const READS_MAX: usize = 16;

#[derive(Debug)]
struct FailedRead {
    range: Range<u64>,
    why: String,
    rounds: u32,
}

#[derive(Debug, Default)]
pub(super) struct FailedReads {
    reads: BTreeMap<ObjectName, FailedRead>,
    bad: BTreeSet<ObjectName>,
    /// A single replica finds no object bad. It has nobody to fetch from, and a call that failed
    /// for an outage would succeed when its batch is replayed.
    is_alone: bool,
    next_round: Mono,
}

impl FailedReads {
    pub(super) fn new(options: &DataOptions) -> Self {
        Self { is_alone: !options.others && !options.read_only, ..Self::default() }
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.reads.values().next().map(|read| read.why.clone())
    }

    pub(super) fn bad(&self) -> &BTreeSet<ObjectName> {
        &self.bad
    }

    /// Whether the object of this pack would be bad, if the replica were not alone.
    pub(super) fn keeps_failing(&self, id: u32) -> bool {
        self.reads.iter().any(|(name, read)| name.id == id && read.rounds >= ROUNDS)
    }

    pub(super) fn note_failure(&mut self, name: ObjectName, range: Range<u64>, why: String) {
        if self.reads.len() == READS_MAX && !self.reads.contains_key(&name) {
            // Those of a single replica would stay for ever.
            let judged = self.reads.iter().filter(|(_, read)| read.rounds >= ROUNDS);
            if let Some((&oldest, _)) = judged.max_by_key(|(_, read)| read.rounds) {
                self.reads.remove(&oldest);
            }
        }
        if self.reads.len() < READS_MAX {
            self.reads.entry(name).or_insert(FailedRead { range, why, rounds: 0 });
        }
    }

    /// The bucket has sent this range, or has said that it is lost.
    pub(super) fn note_answer(&mut self, name: ObjectName, range: &Range<u64>) {
        let covers = |it: &FailedRead| range.start <= it.range.start && it.range.end <= range.end;
        if self.reads.get(&name).is_some_and(covers) {
            self.reads.remove(&name);
        }
    }

    /// The reads to repeat, if a round is due.
    pub(super) fn begin_round(&mut self, now: Mono) -> Vec<(ObjectName, Range<u64>)> {
        if now < self.next_round {
            return Vec::new();
        }
        self.next_round = now.after(ROUND_NANOS);
        self.reads.iter().map(|(name, read)| (*name, read.range.clone())).collect()
    }

    /// A read has failed again while the bucket answers. Returns true if its object is bad now.
    pub(super) fn blame_object(&mut self, name: ObjectName) -> bool {
        let Some(read) = self.reads.get_mut(&name) else { return false };
        read.rounds += 1;
        let is_bad = read.rounds >= ROUNDS && !self.is_alone;
        if is_bad {
            self.reads.remove(&name);
            self.bad.insert(name);
        }
        is_bad
    }

    /// The bucket does not answer, so the failures so far say nothing about objects.
    pub(super) fn blame_bucket(&mut self) {
        self.reads.values_mut().for_each(|read| read.rounds = 0);
    }

    /// The object was replaced or given up.
    pub(super) fn forget(&mut self, name: ObjectName) {
        self.reads.remove(&name);
        self.bad.remove(&name);
    }
}
