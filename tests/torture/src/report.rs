//! What happened in a run, for people and as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use serde::Serialize;

use crate::check::{Breach, Verdict, Violation};
use crate::cluster::{BucketUse, GOOD_LINK};
use crate::history::{Action, Call, Kind, MOUNTS, Outcome, Promise, SECOND};
use crate::workload;

/// Violations of one kind that are printed. The kept directory has all.
const PRINTED_MAX: usize = 10;
/// A transaction begins with three locks. If the replicas grant them, that takes three round trips.
const ORDERED_LOCKS_MIN: Duration = GOOD_LINK.delay.saturating_mul(3 * 2);

/// Operations that succeeded while the nemesis was at work.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Work {
    changes: usize,
    reads: usize,
}

/// What administrators did to cases while the nemesis was at work.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct CaseWork {
    pub(crate) held: usize,
    pub(crate) erased: usize,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct Report {
    pub(crate) seed: u64,
    pub(crate) passed: bool,
    pub(crate) seconds: u64,
    /// When the run began, in UTC as in the logs. Times of calls and faults count from it.
    pub(crate) began: String,
    /// That of each mount.
    pub(crate) promises: Vec<Promise>,
    pub(crate) rounds: usize,
    pub(crate) calls: usize,
    pub(crate) syncs: usize,
    pub(crate) commits: usize,
    /// Those that got their lock faster than the links allow. A slow machine counts too few.
    pub(crate) local_commits: usize,
    /// Those of them after which another mount made the next commit.
    pub(crate) handovers: usize,
    pub(crate) cases: CaseWork,
    /// Whether large files are written.
    pub(crate) large: bool,
    /// Set if replicas have cold packs.
    pub(crate) cold: Option<BucketUse>,
    /// Both during the faults.
    pub(crate) removed_snapshots: usize,
    pub(crate) refused_attacks: usize,
    pub(crate) longest_call_seconds: u64,
    pub(crate) work: BTreeMap<Kind, Work>,
    pub(crate) faults: BTreeMap<&'static str, usize>,
    pub(crate) excused_losses: usize,
    pub(crate) excused_errors: usize,
    /// Files that were compared after the backup was restored.
    pub(crate) restored_files: usize,
    pub(crate) violations: Vec<Violation>,
    /// Why the run could not go on, or proves nothing.
    pub(crate) error: Option<String>,
    /// The directory with the history, the faults and the logs, if the run failed.
    pub(crate) kept: Option<PathBuf>,
}

impl Report {
    pub(crate) fn count_work(&mut self, calls: &[Call]) {
        for call in calls.iter().filter(|call| call.succeeded()) {
            match call.op.action {
                Action::Change { .. } => {
                    self.work.entry(call.op.kind).or_default().changes += 1;
                    self.commits += usize::from(call.op.kind == Kind::Database);
                }
                Action::Read => {
                    let kind = call.op.snapshot.as_ref().map_or(call.op.kind, |_| Kind::Snapshot);
                    self.work.entry(kind).or_default().reads += 1;
                }
                Action::Remove => {
                    self.removed_snapshots += usize::from(call.op.kind == Kind::Snapshot);
                }
                Action::Attack(_) => {
                    self.refused_attacks += usize::from(call.outcome == Outcome::Refused);
                }
                _ => {}
            }
            if call.op.kind == Kind::Case {
                self.cases.held += usize::from(call.op.action == Action::Hold);
                self.cases.erased += usize::from(call.op.action == Action::Remove);
            }
            self.syncs += usize::from(call.synced());
        }
    }

    pub(crate) fn add(&mut self, calls: &[Call], verdict: Verdict) {
        self.calls += calls.len();
        let seconds = calls.iter().map(|call| call.span.length() / SECOND);
        self.longest_call_seconds = seconds.fold(self.longest_call_seconds, u64::max);
        self.excused_losses += verdict.excused_losses;
        self.excused_errors += verdict.excused_errors;
        self.violations.extend(verdict.violations);
        self.count_local_commits(calls);
    }

    fn count_local_commits(&mut self, calls: &[Call]) {
        let mut holders = BTreeMap::new();
        for call in calls {
            let Outcome::Committed { waited, .. } = call.outcome else { continue };
            let is_local = Duration::from_micros(waited) < ORDERED_LOCKS_MIN;
            let before = holders.insert(&call.op.path, is_local.then_some(call.mount)).flatten();
            self.local_commits += usize::from(is_local);
            self.handovers += usize::from(before.is_some_and(|holder| holder != call.mount));
        }
    }

    /// The kinds that were never changed, or never read.
    pub(crate) fn idle(&self) -> Vec<Kind> {
        let idle = |work: &Work| work.changes == 0 || work.reads == 0;
        workload::kinds()
            .chain(self.large.then_some(Kind::Large))
            .filter(|kind| self.work.get(kind).is_none_or(idle))
            .collect()
    }

    pub(crate) fn progress(&self) -> String {
        format!(
            "{} calls, {} syncs, {} commits, {} faults, {} excused losses, {} excused errors",
            self.calls,
            self.syncs,
            self.commits,
            self.faults.values().sum::<usize>(),
            self.excused_losses,
            self.excused_errors
        )
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} rounds in {} s: {}", self.rounds, self.seconds, self.progress())?;
        for (mount, _) in MOUNTS.iter().zip(&self.promises).filter(|it| *it.1 == Promise::Synced) {
            writeln!(f, "{mount} writes behind, and may lose what was not synced")?;
        }
        writeln!(f, "{:<18}{:>8}{:>8}", "work", "changes", "reads")?;
        for (kind, Work { changes, reads }) in &self.work {
            writeln!(f, "  {:<16}{changes:>8}{reads:>8}", format!("{kind:?}").to_lowercase())?;
        }
        let (local, handovers) = (self.local_commits, self.handovers);
        writeln!(f, "{local} commits under local locks, {handovers} followed by another mount's")?;
        let (removed, refused) = (self.removed_snapshots, self.refused_attacks);
        writeln!(f, "{removed} snapshots removed, {refused} attacks on retained files refused")?;
        let CaseWork { held, erased } = self.cases;
        writeln!(f, "{held} cases held, {erased} erased")?;
        if let Some(cold) = self.cold {
            let (written, read) = (cold.written_bytes >> 20, cold.read_bytes >> 20);
            write!(f, "bucket: {:?} packs, {written} MiB written, {read} MiB read, ", cold.packs)?;
            writeln!(f, "{} requests disturbed", cold.disturbed_requests)?;
        }
        writeln!(f, "faults")?;
        for (kind, count) in &self.faults {
            writeln!(f, "  {kind:<36}{count:>4}")?;
        }
        writeln!(f, "longest call: {} s", self.longest_call_seconds)?;
        writeln!(f, "files compared after the restore: {}", self.restored_files)?;
        let mut breaches: BTreeMap<Breach, Vec<&Violation>> = BTreeMap::new();
        for violation in &self.violations {
            breaches.entry(violation.breach).or_default().push(violation);
        }
        for (breach, violations) in breaches {
            for Violation { path, text, .. } in violations.iter().take(PRINTED_MAX) {
                writeln!(f, "VIOLATION {breach:?}: {path}: {text}")?;
            }
            if violations.len() > PRINTED_MAX {
                writeln!(f, "and {} more of this kind", violations.len() - PRINTED_MAX)?;
            }
        }
        if let Some(error) = &self.error {
            writeln!(f, "ERROR: {error}")?;
        }
        if let Some(kept) = &self.kept {
            writeln!(f, "times count from {}", self.began)?;
            writeln!(f, "report, history, faults and logs are in {}", kept.display())?;
        }
        write!(f, "seed {}: {}", self.seed, if self.passed { "passed" } else { "FAILED" })
    }
}
