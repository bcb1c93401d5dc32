//! Judges the history of a round. It knows what programs saw and what the nemesis did, and nothing
//! that the file system says about itself.
//!
//! Every value is written once, so a read names its write and no search is needed. Rounds share no
//! files and have a bounded length: the cost of a run is linear in its length.

mod cases;
mod excuses;
mod lists;
mod registers;
mod snapshots;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::history::{Action, Call, Effect, Episode, Kind, MOUNTS, Outcome, Promises};
use excuses::Excuses;

/// The promise that is broken.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Breach {
    /// An acknowledged change is gone, and nothing excuses that.
    Lost,
    /// Something was read that never existed.
    Garbled,
    /// No order of the calls explains their results.
    NotLinearizable,
    /// Two programs had one lock.
    LockShared,
    /// A call failed on a healthy mount of a cluster with a quorum.
    Error,
    Hang,
    /// Files that nobody used, their backup, a snapshot or a retained log are not as they were.
    Changed,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Violation {
    pub(crate) breach: Breach,
    pub(crate) path: String,
    pub(crate) text: String,
}

#[derive(Debug, Default)]
pub(crate) struct Verdict {
    pub(crate) violations: Vec<Violation>,
    /// Acknowledged appends and trees that are gone with an excuse. A register does not show that.
    pub(crate) excused_losses: usize,
    pub(crate) excused_errors: usize,
}

impl Verdict {
    fn add(&mut self, breach: Breach, call: &Call, text: String) {
        self.violations.push(Violation { breach, path: call.op.path.clone(), text });
    }
}

/// Judges the calls of a round, in the order of their start. `episodes` are all of the run so far.
pub(crate) fn round(calls: &[Call], episodes: &[Episode], promises: Promises) -> Verdict {
    let excuses = Excuses::new(calls, episodes, promises);
    let mut verdict = Verdict::default();
    let mut objects: BTreeMap<(&str, Kind, Option<&str>), Vec<&Call>> = BTreeMap::new();
    for call in calls {
        objects
            .entry((&call.op.path, call.op.kind, call.op.snapshot.as_deref()))
            .or_default()
            .push(call);
        match &call.outcome {
            Outcome::Hung => verdict.add(Breach::Hang, call, format!("{call} did not return")),
            Outcome::Garbled(what) => verdict.add(Breach::Garbled, call, format!("{call}: {what}")),
            Outcome::Failed(failure) if excuses.may_fail(call, failure) => {
                verdict.excused_errors += 1;
            }
            Outcome::Failed(failure) => {
                let text = format!("{call}: {}: {}", failure.call, failure.text);
                verdict.add(Breach::Error, call, text);
            }
            Outcome::Done if matches!(call.op.action, Action::Attack(_) | Action::EraseHeld) => {
                verdict.add(Breach::Changed, call, format!("{call} was not refused"));
            }
            _ => {}
        }
    }
    let live = |path, kind| objects.get(&(path, kind, None)).map_or(&[][..], Vec::as_slice);
    for (&(path, kind, snapshot), calls) in &objects {
        if let Some(name) = snapshot {
            let context = (live(name, Kind::Snapshot), live(path, kind));
            snapshots::check(calls, context, &excuses, &mut verdict);
            continue;
        }
        match kind {
            Kind::Log | Kind::Names | Kind::Retained => {
                lists::check(calls, &excuses, &mut verdict);
            }
            Kind::Flocked | Kind::Locked | Kind::Database => {
                lists::check(calls, &excuses, &mut verdict);
                locks(calls, &excuses, &mut verdict);
            }
            Kind::Contents | Kind::Replaced | Kind::Symlink | Kind::Attribute | Kind::Size => {
                registers::check(calls, &excuses, &mut verdict);
            }
            Kind::Tree | Kind::Large => tree(calls, &excuses, &mut verdict),
            Kind::Receipt | Kind::Case => cases::check(calls, &mut verdict),
            Kind::Directory | Kind::Snapshot => {}
        }
    }
    verdict
}

fn locks(calls: &[&Call], excuses: &Excuses<'_>, verdict: &mut Verdict) {
    let mut holds = Vec::new();
    for call in calls.iter().filter(|call| !excuses.may_lose_locks(call)) {
        if let Outcome::Held(span) | Outcome::Committed { held: span, .. } = call.outcome {
            holds.push((span, *call));
        }
    }
    holds.sort_by_key(|(span, _)| span.start);
    for ((first, one), (second, other)) in holds.iter().zip(holds.iter().skip(1)) {
        if second.start < first.end {
            let text = format!("{one} had the lock from {first}, and {other} from {second}");
            verdict.add(Breach::LockShared, one, text);
        }
    }
}

/// A tree or a segment is whole once its copy has returned, or another mount has seen it whole.
fn tree(calls: &[&Call], excuses: &Excuses<'_>, verdict: &mut Verdict) {
    let Some(copy) = calls.iter().find(|call| call.id().is_some()) else { return };
    let seen = calls.iter().filter(|c| c.outcome == Outcome::Whole && c.mount != copy.mount);
    let seen = seen.map(|look| look.span.end).min();
    let mut excused = false;
    for look in calls {
        let Outcome::Partial(what) = &look.outcome else { continue };
        let was_seen = seen.is_some_and(|seen| seen < look.span.start);
        if was_seen || copy.effective() < look.span.start {
            if was_seen || !excuses.may_lose(copy, look.span.end) {
                let text = format!("the copy, {copy}, is not whole at the {look}: {what}");
                return verdict.add(Breach::Lost, copy, text);
            }
            excused = true;
        }
    }
    verdict.excused_losses += usize::from(excused);
}

/// The exit status of a mount tells of a loss, which needs an excuse in the life of its process.
pub(crate) fn exit(unmount: &Episode, episodes: &[Episode]) -> Option<Violation> {
    let Effect::Unmounted { mount, since, clean: false } = unmount.effect else { return None };
    let mut in_its_life =
        episodes.iter().filter(|episode| (since..unmount.span.end).contains(&episode.span.start));
    let excused = in_its_life.any(|episode| excuses::is_long_absence(episode, mount));
    let text = format!("the healthy mount ended with an error status ({})", unmount.span);
    (!excused).then(|| Violation { breach: Breach::Error, path: MOUNTS[mount].to_owned(), text })
}

/// Compares two descriptions of the files below `path`.
pub(crate) fn same_files(
    path: &str,
    before: &[String],
    after: &[String],
    when: &str,
) -> Option<Violation> {
    let (before, after) = (BTreeSet::from_iter(before), BTreeSet::from_iter(after));
    let (was, is) = (before.difference(&after).next(), after.difference(&before).next());
    let [was, is] = [was, is].map(|line| line.map_or("nothing", |line| line.as_str()));
    let text = format!("{when}, there is [{is}] in place of [{was}]");
    (before != after).then(|| Violation { breach: Breach::Changed, path: path.to_owned(), text })
}
