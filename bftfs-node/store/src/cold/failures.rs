//! Tells a bad object from an outage (C5).
//!
//! Servers report rot as they report an outage: with a status of 500, or an answer that breaks off.
//! So a read that has failed is repeated in rounds. Its object is *bad* if it fails in many rounds
//! in a row, while the bucket answers another request in each. It is *damaged* only if the last
//! of those rounds all failed in these two ways. Otherwise it is *refused*, and may be intact. A
//! replica goes on with the rounds, so the verdict can change, and ends when the read succeeds.

use std::collections::BTreeMap;
use std::ops::Range;

use bftfs_proto::types::Mono;

use crate::bucket::BucketError;
use crate::layout::object::ObjectName;
use crate::options::DataOptions;
use crate::runtime::SECOND;

/// The least time from one round to the next.
const ROUND_NANOS: u64 = 2 * SECOND;
/// The rounds after which an object is bad. A mistake costs the fetching of one pack.
const ROUNDS: u32 = 8;
/// Maximum number of reads that are repeated. Others are noted when they fail again.
const READS_MAX: usize = 16;

/// Why an object is bad.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Damaged,
    Refused,
}

#[derive(Debug)]
struct FailedRead {
    range: Range<u64>,
    last: BucketError,
    rounds: u32,
    /// How many of the last rounds in a row were broken.
    broken: u32,
}

impl FailedRead {
    fn verdict(&self) -> Verdict {
        if self.broken >= ROUNDS { Verdict::Damaged } else { Verdict::Refused }
    }
}

#[derive(Debug, Default)]
pub(super) struct FailedReads {
    reads: BTreeMap<ObjectName, FailedRead>,
    bad: BTreeMap<ObjectName, Verdict>,
    /// A single replica finds no object bad. It has nobody to fetch from, and a call that failed
    /// for an outage would succeed when its batch is replayed.
    is_alone: bool,
    /// A tool takes a firm refusal at its word, and judges each object once. It may meet thousands,
    /// one after the other.
    is_of_tool: bool,
    next_round: Mono,
}

impl FailedReads {
    pub(super) fn new(options: &DataOptions) -> Self {
        let is_of_tool = options.read_only;
        Self { is_alone: !options.others && !is_of_tool, is_of_tool, ..Self::default() }
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.reads.values().next().map(|read| read.last.to_string())
    }

    pub(super) fn bad(&self) -> &BTreeMap<ObjectName, Verdict> {
        &self.bad
    }

    /// What the last rounds say of the object of this pack, also for a single replica.
    pub(super) fn keeps_failing(&self, id: u32) -> Option<Verdict> {
        let found = self.reads.iter().find(|(name, read)| name.id == id && read.rounds >= ROUNDS);
        found.map(|(_, read)| read.verdict())
    }

    pub(super) fn note_failure(&mut self, name: ObjectName, range: Range<u64>, last: BucketError) {
        if self.is_of_tool && self.bad.contains_key(&name) {
            return;
        }
        if self.reads.len() == READS_MAX && !self.reads.contains_key(&name) {
            // These may stay for ever.
            let judged = self.reads.iter().filter(|(_, read)| read.rounds >= ROUNDS);
            if let Some((&oldest, _)) = judged.max_by_key(|(_, read)| read.rounds) {
                self.reads.remove(&oldest);
            }
        }
        if let Some(read) = self.reads.get_mut(&name) {
            read.last = last;
        } else if self.reads.len() < READS_MAX {
            self.reads.insert(name, FailedRead { range, last, rounds: 0, broken: 0 });
        }
    }

    /// The bucket has sent this range, or has said that it is lost.
    pub(super) fn note_answer(&mut self, name: ObjectName, range: &Range<u64>) {
        let covers = |it: &FailedRead| range.start <= it.range.start && it.range.end <= range.end;
        if self.reads.get(&name).is_some_and(covers) {
            self.forget(name);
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

    /// A read has failed again while the bucket answers. Returns true for a new verdict.
    pub(super) fn blame_object(&mut self, name: ObjectName) -> bool {
        let Some(read) = self.reads.get_mut(&name) else { return false };
        read.rounds += 1;
        read.broken = if matches!(read.last, BucketError::Broken(_)) { read.broken + 1 } else { 0 };
        let is_firm = self.is_of_tool && matches!(read.last, BucketError::Refused(_));
        if !is_firm && (read.rounds < ROUNDS || self.is_alone) {
            return false;
        }
        let verdict = read.verdict();
        let is_new = self.bad.insert(name, verdict) != Some(verdict) || read.rounds == ROUNDS;
        if self.is_of_tool {
            self.reads.remove(&name);
        }
        is_new
    }

    /// The bucket does not answer, so the failures so far say nothing about objects.
    pub(super) fn blame_bucket(&mut self) {
        self.reads.values_mut().for_each(|read| (read.rounds, read.broken) = (0, 0));
    }

    /// The object was read, replaced or given up.
    pub(super) fn forget(&mut self, name: ObjectName) {
        self.reads.remove(&name);
        self.bad.remove(&name);
    }
}
