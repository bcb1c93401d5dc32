//! I62 to I65: the calls of a run, against what the cluster has in the end.
//!
//! An excuse follows from the calls, the outage and the level. What a mount says excuses nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bftfs_fs::{Errno, Ino};
use bytes::Bytes;

use crate::coverage::Case;
use crate::handles::kernel::Mounted;
use crate::handles::process::{Failed, Returns};
use crate::handles::troubles::{Outage, Troubles};
use crate::invariants::Violation;

/// Something that calls change. Each has the value 0 at first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    /// In this directory. Its value is an inode number.
    Name(Ino, Bytes),
    Mode(Ino),
    /// An extended attribute.
    Label(Ino),
    /// A range of bytes.
    Place(Ino, u32),
    /// The end of a log, which keeps all the values that it is given.
    End(Ino),
}

/// A part and its new value. That of a creation without an answer is unknown.
pub(super) type Effect = (Part, Option<u64>);

/// What a call promises if it succeeds. All but the first two wait for the earlier changes of their
/// file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// It may return unsent.
    Early,
    Locks,
    Unlocks,
    /// A quorum has it.
    Waits,
    /// It fails if an earlier change of its process was lost.
    Reports,
    /// It reports, and unlocks.
    Closes,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Instant {
    /// Its place among all instants, some of which have the same time.
    pub(super) order: u64,
    pub(super) at: u64,
}

/// A call that has ended. A process uses one file.
#[derive(Debug)]
pub(super) struct Deed {
    pub(super) what: &'static str,
    pub(super) mount: usize,
    pub(super) process: u64,
    pub(super) ino: Option<Ino>,
    pub(super) kind: Kind,
    pub(super) effects: Vec<Effect>,
    pub(super) began: Instant,
    pub(super) ended: Instant,
    pub(super) result: Returns,
}

impl fmt::Display for Deed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { what, mount, ino, effects, result, .. } = self;
        let [began, ended] = [self.began, self.ended].map(|instant| instant.at as f64 / 1e9);
        write!(f, "the {what} of {ino:?} on mount {mount} ({began:.6} to {ended:.6} s, ")?;
        write!(f, "{result:?}, {effects:x?})")
    }
}

impl Deed {
    fn precedes(&self, other: &Self) -> bool {
        self.ended.order < other.began.order
    }

    /// Whether it began when no request of its mount arrived any more.
    const fn is_unheard(&self, outage: &Outage) -> bool {
        outage.heard_until <= self.began.at && outage.last_before < self.began.order
    }

    fn is_append(&self) -> bool {
        matches!(self.effects[..], [(Part::End(_), _)])
    }

    fn sets(&self, part: &Part, value: u64) -> bool {
        self.effects.iter().any(|(of, new)| of == part && new.map_or(value > 0, |it| it == value))
    }

    fn changes(&self, part: &Part) -> bool {
        self.effects.iter().any(|(of, _)| of == part)
    }
}

/// What the cluster has. Files without a name are left out.
#[derive(Debug, Default)]
pub(super) struct Found {
    pub(super) values: BTreeMap<Part, u64>,
    pub(super) logs: BTreeMap<Ino, Vec<u64>>,
}

/// What the run has done to the mounts, and what they have saved.
pub(super) struct Circumstances<'a> {
    pub(super) troubles: &'a Troubles,
    pub(super) mounts: &'a [Mounted],
    /// Whether the cluster has level 6.
    pub(super) keeps_records: bool,
}

/// The calls of a run, in the order in which they ended.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) deeds: Vec<Deed>,
}

impl Ledger {
    pub(super) fn parts(&self) -> BTreeSet<Part> {
        self.deeds.iter().flat_map(|deed| &deed.effects).map(|(part, _)| part.clone()).collect()
    }

    /// Returns what there was to judge.
    pub(super) fn judge(
        &self,
        found: &Found,
        run: &Circumstances<'_>,
    ) -> Result<BTreeSet<Case>, Violation> {
        let mut judge = Judge { deeds: &self.deeds, run, cases: BTreeSet::new() };
        for (ino, records) in &found.logs {
            judge.log(*ino, records)?;
        }
        for (part, value) in &found.values {
            judge.part(part, *value)?;
        }
        self.deeds.iter().try_for_each(|deed| judge.result(deed))?;
        Ok(judge.cases)
    }
}

struct Judge<'a> {
    deeds: &'a [Deed],
    run: &'a Circumstances<'a>,
    cases: BTreeSet<Case>,
}

impl<'a> Judge<'a> {
    fn outage(&self, deed: &Deed) -> Option<&'a Outage> {
        self.run.troubles.outage_of(deed.mount)
    }

    fn is_of_dead_mount(&self, deed: &Deed) -> bool {
        self.run.mounts[deed.mount].is_dead
    }

    /// Whether its mount may have been without its delegations, or else its session, before this
    /// call was at the replicas.
    fn is_caught(&self, deed: &Deed, by_session: bool) -> bool {
        let troubles = self.run.troubles;
        let time = deed.began.at..if deed.kind == Kind::Early { u64::MAX } else { deed.ended.at };
        if by_session {
            troubles.may_have_lost_session(time, deed.mount)
        } else {
            troubles.may_have_lost_delegations(time, deed.mount)
        }
    }

    /// Nobody can know its outcome: its session has ended without a record.
    fn is_unknowable(&self, deed: &Deed) -> bool {
        !self.run.keeps_records && self.is_caught(deed, true)
    }

    /// Its mount had a lock, or was asking for one, when its session ended. For other mounts, a
    /// lock lasts until the replicas have all that was written before its release.
    fn has_lost_lock(&self, deed: &Deed) -> bool {
        let own = || self.deeds.iter().filter(|it| it.mount == deed.mount);
        let is_lost = |lock: &Deed| {
            let release = own().find(|it| {
                (it.process == lock.process && lock.precedes(it) && it.result.is_ok())
                    && matches!(it.kind, Kind::Unlocks | Kind::Closes)
            });
            let is_final = |it: &&Deed| !own().any(|w| w.precedes(it) && self.may_be_unsent(w));
            let end = release.filter(is_final).map_or(u64::MAX, |it| it.ended.at);
            self.run.troubles.may_have_lost_session(lock.began.at..end, lock.mount)
        };
        self.is_caught(deed, true) && own().any(|it| it.kind == Kind::Locks && is_lost(it))
    }

    /// Whether it may have been unsent when its delegation ended.
    fn may_be_unsent(&self, deed: &'a Deed) -> bool {
        let Some(outage) = self.outage(deed) else { return false };
        (deed.kind == Kind::Early && self.is_caught(deed, false))
            && self.covers(deed).all(|cover| cover.ended.at >= outage.time.end)
    }

    /// Whether a call that has failed may take effect all the same, at any later time.
    fn is_in_doubt(&self, deed: &Deed) -> bool {
        let has_deadline = self.run.mounts[deed.mount].plan.timeout_nanos < u64::MAX;
        let dies_at = self.outage(deed).and_then(|outage| outage.dies_at);
        match deed.result {
            Err(Failed::Unknown) if has_deadline => true,
            Err(Failed::Unknown) if dies_at.is_some_and(|at| at <= deed.ended.at) => true,
            Err(Failed::Unknown | Failed::With(Errno::EIO)) => self.is_unknowable(deed),
            Err(Failed::With(_)) | Ok(()) => false,
        }
    }

    fn may_take_effect(&self, deed: &Deed) -> bool {
        deed.result.is_ok() || self.is_in_doubt(deed)
    }

    /// The calls on the same file.
    fn beside(&self, deed: &'a Deed) -> impl Iterator<Item = &'a Deed> + use<'a> {
        self.deeds.iter().filter(move |other| other.ino == deed.ino)
    }

    /// The changes of its file by another mount that may have come after it.
    fn conflicts(&self, deed: &'a Deed) -> impl Iterator<Item = &'a Deed> {
        self.beside(deed).filter(move |other| {
            (other.mount != deed.mount && !other.effects.is_empty() && self.may_take_effect(other))
                && (!other.precedes(deed) || self.is_in_doubt(other))
        })
    }

    fn may_be_removed(&self, deed: &'a Deed) -> bool {
        self.beside(deed).any(|other| other.what == "unlink" && self.may_take_effect(other))
    }

    /// The first call of its process that has to tell of its loss.
    fn report(&self, deed: &'a Deed) -> Option<&'a Deed> {
        self.beside(deed).find(|other| {
            (other.process == deed.process && deed.precedes(other))
                && matches!(other.kind, Kind::Reports | Kind::Closes)
                && other.result != Err(Failed::Unknown)
        })
    }

    /// The calls that have waited for it, and succeeded.
    fn covers(&self, deed: &'a Deed) -> impl Iterator<Item = &'a Deed> + use<'a> {
        self.beside(deed).filter(move |other| {
            (other.mount == deed.mount && deed.precedes(other) && other.result.is_ok())
                && !matches!(other.kind, Kind::Early | Kind::Locks)
        })
    }

    /// Why a change that has returned unsent may be lost although its mount has come back.
    fn excuse(&self, deed: &'a Deed) -> Option<Case> {
        if !self.may_be_unsent(deed) {
            None
        } else if self.is_unknowable(deed) {
            Some(Case::LostInDoubt)
        } else if self.has_lost_lock(deed) {
            Some(Case::LostWithLock)
        } else if deed.is_append() {
            self.conflicts(deed).any(|it| it.what == "unlink").then_some(Case::LostInConflict)
        } else if self.run.keeps_records {
            self.conflicts(deed).next().map(|_| Case::LostInConflict)
        } else {
            // Below level 6, the replicas cannot check for conflicts.
            Some(Case::LostInDoubt)
        }
    }

    /// Whether it was unsent while another mount changed its file, so that it must not be applied.
    fn is_outdated(&self, deed: &'a Deed) -> bool {
        let Some(outage) = self.outage(deed) else { return false };
        let is_at_quorum = |other: &'a Deed| {
            let first =
                if other.kind == Kind::Early { self.covers(other).next() } else { Some(other) };
            other.result.is_ok() && first.is_some_and(|it| it.ended.at < outage.time.end)
        };
        (deed.kind == Kind::Early && deed.result.is_ok() && !deed.is_append())
            && deed.is_unheard(outage)
            && self.conflicts(deed).any(|other| deed.precedes(other) && is_at_quorum(other))
    }

    /// A change has succeeded, and the cluster does not have it.
    ///
    /// I62: it had returned unsent, and has an excuse, or its mount died before any call had waited
    /// for it. I65: with an excuse, the next close or fsync fails, and a copy is saved.
    fn missing(&mut self, deed: &'a Deed) -> Result<(), Violation> {
        let Some(excuse) = self.excuse(deed) else {
            let cover = self.covers(deed).next();
            if deed.kind == Kind::Early && self.is_of_dead_mount(deed) && cover.is_none() {
                self.cases.insert(Case::LostWithMount);
                return Ok(());
            }
            let cover = cover.map(|it| format!(", even after {it}")).unwrap_or_default();
            return Err(format!("I62: {deed} is lost{cover}"));
        };
        if let Some(report) = self.report(deed).filter(|report| report.result.is_ok()) {
            return Err(format!("I65: {deed} is lost, and {report} does not say so"));
        }
        if self.is_of_dead_mount(deed) {
            return Ok(());
        }
        let (rescued, (part, value)) = (&self.run.mounts[deed.mount].rescued, &deed.effects[0]);
        let replaces = |it: &Deed| it.mount == deed.mount && deed.precedes(it) && it.changes(part);
        let needs_bytes =
            deed.is_append() || matches!(part, Part::Place(..)) && !self.beside(deed).any(replaces);
        let saved = deed.ino.and_then(|ino| rescued.get(&ino));
        if !saved.is_some_and(|saved| !needs_bytes || value.is_some_and(|it| saved.contains(&it))) {
            return Err(format!("I65: {deed} is lost, and no copy is saved"));
        }
        self.cases.insert(excuse);
        Ok(())
    }

    /// A change is in the cluster. Notes what it has come through.
    fn kept(&mut self, deed: &'a Deed) {
        let Some(outage) = self.outage(deed).filter(|_| deed.result.is_ok()) else { return };
        let is_early = deed.kind == Kind::Early && deed.ended.at < outage.time.end;
        let is_unheard = deed.is_unheard(outage);
        let is_unanswered = (outage.time.start..outage.heard_until).contains(&deed.began.at);
        let cases = [
            (Case::SentAgain, is_early && is_unheard && self.is_caught(deed, true)),
            (Case::AnsweredByRecord, !is_early && is_unanswered && self.is_caught(deed, true)),
            (Case::OutlivedMount, is_early && self.is_of_dead_mount(deed)),
            (Case::OutlastedSleep, outage.sleeps && self.is_caught(deed, false)),
        ];
        self.cases.extend(cases.into_iter().filter_map(|(case, is_seen)| is_seen.then_some(case)));
    }

    /// I63: a log has each append at most once, none that has failed, and those of a process in
    /// their order.
    fn log(&mut self, ino: Ino, records: &[u64]) -> Result<(), Violation> {
        let (part, mut seen) = (Part::End(ino), Vec::<&Deed>::new());
        for &record in records {
            let Some(deed) = self.deeds.iter().find(|deed| deed.sets(&part, record)) else {
                return Err(format!("I63: nobody has appended {record:x} to file {ino}"));
            };
            if !self.may_take_effect(deed) {
                return Err(format!("I63: {deed} has failed, and has taken effect"));
            }
            if seen.iter().any(|earlier| earlier.sets(&part, record)) {
                return Err(format!("I63: {deed} has taken effect twice"));
            }
            let overtakes = |it: &&&Deed| it.process == deed.process && deed.precedes(it);
            if let Some(later) = seen.iter().find(overtakes).filter(|_| deed.result.is_ok()) {
                return Err(format!("I63: {later} has overtaken {deed}"));
            }
            seen.push(deed);
            self.kept(deed);
        }
        let appends = self.deeds.iter().filter(|deed| deed.changes(&part) && deed.result.is_ok());
        let mut missing = appends.filter(|deed| !records.iter().any(|it| deed.sets(&part, *it)));
        missing.try_for_each(|deed| self.missing(deed))
    }

    /// I63: a part has the value of a call that has not failed, and a name is created only once.
    /// I64: nothing that was unsent while another mount changed its file is applied afterwards.
    fn part(&mut self, part: &Part, value: u64) -> Result<(), Violation> {
        let changes = || self.deeds.iter().filter(|deed| deed.changes(part));
        let mut winners = changes().filter(|deed| deed.what == "create" && deed.result.is_ok());
        if let Some((one, other)) = winners.next().zip(winners.next()) {
            return Err(format!("I63: both {one} and {other} have succeeded"));
        }
        let setters = || changes().filter(|deed| deed.sets(part, value));
        let possible: Vec<&Deed> = setters().filter(|deed| self.may_take_effect(deed)).collect();
        if possible.is_empty() && value > 0 {
            let failed = setters().map(|it| format!(", but {it} has failed")).collect::<String>();
            return Err(format!("I63: {part:?} is {value:x}{failed}"));
        }
        if let [deed] = possible[..] {
            if self.is_outdated(deed) {
                return Err(format!("I64: {deed} is applied after another mount's change"));
            }
            self.kept(deed);
        }
        for deed in changes().filter(|deed| deed.result.is_ok()) {
            let is_newer = possible.iter().all(|it| it.result.is_ok() && it.precedes(deed));
            let is_undone = |it: &&&Deed| it.mount != deed.mount && it.kind == Kind::Early;
            if !is_newer {
                continue;
            }
            match (self.missing(deed), possible.iter().find(is_undone)) {
                (Err(_), Some(old)) if self.outage(deed).is_none() => {
                    return Err(format!("I64: {old} has overwritten {deed}"));
                }
                (judged, _) => judged?,
            }
        }
        Ok(())
    }

    /// I62: a mount that hears nothing cannot know that a quorum has a change. It could die now.
    fn has_waited(&self, deed: &'a Deed) -> Result<(), Violation> {
        let Some(outage) = self.outage(deed).filter(|_| !deed.effects.is_empty()) else {
            return Ok(());
        };
        let promise = if deed.kind == Kind::Early { self.covers(deed).next() } else { Some(deed) };
        match promise
            .filter(|it| outage.time.start < deed.began.at && it.ended.at < outage.time.end)
        {
            Some(promise) => Err(format!("I62: no quorum can have {deed} after {promise}")),
            None => Ok(()),
        }
    }

    /// I65: a call fails only for a cause, and the loss of a change that is outdated is reported.
    fn result(&mut self, deed: &'a Deed) -> Result<(), Violation> {
        let Err(failed) = deed.result else {
            self.has_waited(deed)?;
            return if self.is_outdated(deed) { self.missing(deed) } else { Ok(()) };
        };
        let others = || self.deeds.iter().filter(|it| it.began.order != deed.began.order);
        let is_first = |other: &Deed| !deed.precedes(other) && self.may_take_effect(other);
        let has_rival = |removes: bool| {
            let Some((part, _)) = deed.effects.first() else { return false };
            others().any(|it| it.changes(part) && it.sets(part, 0) == removes && is_first(it))
        };
        let is_true = match failed {
            Failed::With(Errno::EEXIST) => has_rival(false),
            Failed::With(Errno::ENOENT) => has_rival(true) || self.may_be_removed(deed),
            Failed::With(Errno::ESTALE) => self.may_be_removed(deed),
            Failed::With(Errno::EIO) | Failed::Unknown => {
                let is_lost = |it: &'a Deed| it.mount == deed.mount && self.excuse(it).is_some();
                // A handle whose lock was lost fails for good.
                let mut own = self.beside(deed).filter(|it| it.mount == deed.mount);
                self.is_in_doubt(deed)
                    || self.has_lost_lock(deed)
                    || deed.ino.is_some() && own.any(|it| is_lost(it) || self.has_lost_lock(it))
            }
            Failed::With(_) => false,
        };
        let is_foreign = |it: &Deed| it.mount != deed.mount && deed.changes(&it.effects[0].0);
        let has_lost_race = failed == Failed::With(Errno::EEXIST)
            && others().any(|it| it.what == "create" && it.result.is_ok() && is_foreign(it));
        self.cases.extend(has_lost_race.then_some(Case::RaceLost));
        if is_true { Ok(()) } else { Err(format!("I65: {deed} has no cause")) }
    }
}
