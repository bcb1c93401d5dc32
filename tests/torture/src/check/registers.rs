//! Registers whose values are written once (Gibbons & Korach, Testing Shared Memories, 1997). A
//! write and its reads are adjacent in any valid order, so the history is linearizable unless a
//! read ends before its write begins, or each of two such groups has to precede the other.

use std::collections::BTreeMap;

use super::excuses::Excuses;
use super::{Breach, Verdict};
use crate::history::{Call, Micros, Outcome};

/// Of a write and its reads, the call that ends first and the one that starts last.
struct Group<'a> {
    id: u32,
    first: &'a Call,
    last: &'a Call,
}

pub(super) fn check(calls: &[&Call], excuses: &Excuses<'_>, verdict: &mut Verdict) {
    let mut reads: BTreeMap<Option<u32>, Vec<&Call>> = BTreeMap::new();
    for call in calls {
        if let Outcome::Value(value) = call.outcome {
            reads.entry(value).or_default().push(call);
        }
    }
    let mut groups = Vec::new();
    for (id, write) in calls.iter().filter_map(|call| Some((call.id()?, *call))) {
        let reads = reads.remove(&Some(id)).unwrap_or_default();
        if let Some(early) = reads.iter().find(|read| read.span.end < write.span.start) {
            return verdict.add(Breach::Garbled, early, format!("{early} precedes its {write}"));
        }
        // What another mount has seen is at the replicas.
        if reads.iter().all(|read| read.mount == write.mount)
            && excuses.may_lose(write, Micros::MAX)
        {
            continue;
        }
        let first = reads.iter().copied().chain([write]).min_by_key(|call| call.effective());
        let last = reads.iter().copied().chain([write]).max_by_key(|call| call.span.start);
        groups.extend(first.zip(last).map(|(first, last)| Group { id, first, last }));
    }
    let empty = reads.remove(&None).and_then(|reads| reads.last().copied());
    if let Some((Some(id), reads)) = reads.first_key_value() {
        let text = format!("{} shows {id}, which nobody wrote", reads[0]);
        return verdict.add(Breach::Garbled, reads[0], text);
    }
    let precedes = |one: &Group<'_>, other: &Call| one.first.effective() < other.span.start;
    for (at, one) in groups.iter().enumerate() {
        if let Some(empty) = empty.filter(|empty| precedes(one, empty)) {
            let text = format!("{empty} finds nothing, after {} had {}", one.first, one.id);
            return verdict.add(Breach::NotLinearizable, empty, text);
        }
        let crosses = |other: &&Group<'_>| precedes(one, other.last) && precedes(other, one.last);
        if let Some(other) = groups[at + 1..].iter().find(crosses) {
            let text = format!(
                "{} has {} after {} had {}, but {} has {} after {} had {}",
                one.last, one.id, other.first, other.id, other.last, other.id, one.first, one.id
            );
            return verdict.add(Breach::NotLinearizable, one.last, text);
        }
    }
}
