//! A finished file has its contents until it is erased, and is gone afterwards. No fault excuses
//! anything else.

use super::{Breach, Verdict};
use crate::history::{Action, Call, Outcome};

pub(super) fn check(calls: &[&Call], verdict: &mut Verdict) {
    let Some(change) = calls.iter().find(|call| call.id().is_some()) else { return };
    let erasure = calls.iter().find(|call| call.op.action == Action::Remove);
    for read in calls.iter().filter(|read| change.effective() <= read.span.start) {
        let Outcome::Value(found) = read.outcome else { continue };
        let may_be_gone = erasure.is_some_and(|it| it.span.start < read.span.end);
        if found.is_some() && erasure.is_some_and(|it| it.effective() <= read.span.start) {
            verdict.add(
                Breach::NotLinearizable,
                read,
                format!("{read} succeeds after the erasure"),
            );
        } else if found != change.id() && (found.is_some() || !may_be_gone) {
            verdict.add(Breach::Changed, read, format!("{read} has {found:?} after {change}"));
        }
    }
}
