//! A list or register in a snapshot never changes, has all that was safe before the snapshot was
//! asked for and nothing that was begun after it was taken, and is gone after its removal.

use super::excuses::Excuses;
use super::{Breach, Verdict};
use crate::history::{Action, Call, Outcome};

/// Judges the `reads` of one path in one snapshot, by the `commands` for that snapshot and the
/// calls on the `live` path.
pub(super) fn check(
    reads: &[&Call],
    (commands, live): (&[&Call], &[&Call]),
    excuses: &Excuses<'_>,
    verdict: &mut Verdict,
) {
    let Some(take) = commands.iter().find(|call| call.id().is_some()) else { return };
    let removal = commands.iter().find(|call| call.op.action == Action::Remove);
    let is_late = |read: &&Call| removal.is_some_and(|it| it.effective() <= read.span.start);
    let (late, reads): (Vec<&Call>, _) =
        reads.iter().copied().filter(|read| read.succeeded()).partition(is_late);
    if let Some(read) = late.iter().find(|read| !ids(read).is_empty()) {
        verdict.add(Breach::NotLinearizable, read, format!("{read} succeeds after the removal"));
    }
    let Some(first) = reads.first() else { return };
    if let Some(other) = reads.iter().find(|read| read.outcome != first.outcome) {
        let text = format!("{first} has {:?}, and {other} {:?}", first.outcome, other.outcome);
        return verdict.add(Breach::Changed, first, text);
    }
    let earlier = live.iter().filter(|it| it.id().is_some() && it.span.start < take.effective());
    let change = |id: &u32| earlier.clone().find(|change| change.id() == Some(*id));
    let Some(shown) = ids(first).iter().map(change).collect::<Option<Vec<_>>>() else {
        let text = format!("{first} has {:?}, which was not written by then", first.outcome);
        return verdict.add(Breach::Garbled, first, text);
    };
    let is_list = |call: &Call| matches!(call.outcome, Outcome::List(_));
    for safe in earlier.clone().filter(|change| excuses.is_durable(change, take.span.start)) {
        let may_replace = |it: &Call| !is_list(first) && it.effective() >= safe.span.start;
        if !shown.iter().any(|it| it.id() == safe.id() || may_replace(it)) {
            return verdict.add(Breach::Lost, first, format!("{safe} is missing at the {first}"));
        }
    }
    let last = live.iter().rfind(|call| is_list(call) && call.span.start > take.effective());
    if let Some(last) = last.filter(|last| !ids(last).starts_with(ids(first))) {
        let text = format!("{first} has {:?}, with which the {last} does not begin", ids(first));
        verdict.add(Breach::NotLinearizable, first, text);
    }
}

fn ids(read: &Call) -> &[u32] {
    match &read.outcome {
        Outcome::List(ids) => ids,
        Outcome::Value(id) => id.as_slice(),
        _ => &[],
    }
}
