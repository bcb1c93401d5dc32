//! Snapshots as whole copies of the files, and the age by which periods end.
//!
//! Snapshots take no room here, there are no schedules, and one administrator suffices.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bftfs_fs::history::HistoryChange;
use bftfs_fs::{Credentials, Errno, Ino, Operation, Outcome, Response, Time};
use bytes::Bytes;

use super::{File, Occasion, Reference, may, when};

#[derive(Clone, Debug)]
pub(crate) struct Snapshot {
    name: String,
    /// The age at which it was taken.
    since: u64,
    keep_secs: u64,
    pub(crate) files: Arc<BTreeMap<u64, File>>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    pub(crate) snapshots: BTreeMap<u64, Snapshot>,
    pub(crate) erased: BTreeSet<u64>,
    /// When a client last removed a name of a file, other than one of its own in its grace.
    pub(crate) unlinked: BTreeMap<u64, Time>,
    /// The ctime of a file before each one that an erasure gave it.
    pub(crate) former_ctimes: BTreeMap<(u64, Time), Time>,
    /// The periods of retained directories.
    pub(crate) periods: BTreeMap<u64, u64>,
    /// The age at the last report, and the time of that, in seconds.
    reported: (u64, i64),
}

impl History {
    /// The seconds that have passed, but at most 15 minutes from one report to the next.
    pub(crate) fn age(&self, now: Time) -> u64 {
        self.reported.0 + (now.sec - self.reported.1).clamp(0, 15 * 60).unsigned_abs()
    }
}

/// Whether a period, and 31 minutes more, lie between two ages.
pub(crate) fn has_passed(period_secs: u64, since: u64, age: u64) -> bool {
    age - since >= period_secs.saturating_add(31 * 60)
}

fn is_legal(name: &str) -> bool {
    let is_allowed =
        |(at, c): (_, char)| c.is_ascii_alphanumeric() || at > 0 && "-_.:+".contains(c);
    (1..=64).contains(&name.len())
        && name.char_indices().all(is_allowed)
        && !name.replace(|c: char| c.is_ascii_digit(), "0").ends_with("-0000-00-00T0000Z")
}

impl Reference {
    /// The numbers of all snapshots, the oldest first.
    #[must_use]
    pub fn snapshots(&self) -> Vec<u64> {
        self.history.snapshots.keys().copied().collect()
    }

    /// A file system with the files of a snapshot.
    #[must_use]
    pub fn snapshot(&self, number: u64) -> Option<Self> {
        let files = (*self.history.snapshots.get(&number)?.files).clone();
        Some(Self { files, ..Self::new(0, 0, 0) })
    }

    pub(crate) fn read_at(&self, at: Occasion<'_>, operation: &Operation) -> Outcome {
        let (number, read) = operation.split_at().ok_or(Errno::EROFS)?;
        let mut copy = self.snapshot(number).ok_or(Errno::ESTALE)?;
        let outcome = copy.perform(at, &read);
        self.without_erased(&copy, &read, outcome)
    }

    pub(crate) fn snapshots_of(
        &self,
        who: &Credentials,
        dir: Ino,
        only: Option<&Bytes>,
    ) -> Outcome {
        let mut found = Vec::new();
        for (number, Snapshot { name, files, .. }) in &self.history.snapshots {
            let way = may_reach(who, files, dir.0);
            if only.map_or_else(|| way.is_ok(), |only| only == name) {
                way?;
                found.push((*number, name.clone()));
            }
        }
        when(Errno::ENOENT, only.is_some() && found.is_empty())?;
        Ok(Response::Snapshots(found))
    }

    pub(crate) fn change_history(&mut self, at: Occasion<'_>, change: &HistoryChange) -> Outcome {
        if self.history.snapshots.is_empty() && self.history.periods.is_empty() {
            self.report_history(at.now);
        }
        match change {
            HistoryChange::Take { name, keep_secs } => self.take(at.now, name, *keep_secs)?,
            HistoryChange::Remove { numbers } => {
                let snapshots = &mut self.history.snapshots;
                when(Errno::ERANGE, numbers.len() > 64)?;
                when(Errno::EINVAL, numbers.is_empty() || !numbers.is_sorted_by(|a, b| a < b))?;
                when(Errno::ENOENT, !numbers.iter().all(|it| snapshots.contains_key(it)))?;
                snapshots.retain(|number, _| !numbers.contains(number));
            }
            HistoryChange::Retain { name, period_secs, owner } => {
                self.retain(at, name, *period_secs, *owner)?;
            }
            HistoryChange::RetainWith { name, period_secs, owner, is_append_only, grace_secs } => {
                when(Errno::EINVAL, *grace_secs > Some(30 * 86_400))?;
                let top = self.retain(at, name, *period_secs, *owner)?;
                self.set_options(top, (*is_append_only, *grace_secs), at.now);
            }
            HistoryChange::Hold { path } => self.set_hold(path, true)?,
            HistoryChange::Release { path } => self.set_hold(path, false)?,
            HistoryChange::Close { path } => self.close_path(path)?,
            HistoryChange::Erase { path, ino } => self.erase(at, path, *ino)?,
            HistoryChange::Admit(admission) => self.make_subtree(at, admission)?,
            HistoryChange::EraseAll { path, asked, is_forced } => {
                self.erase_all(at, path, (*asked, *is_forced))?;
            }
            HistoryChange::Reserve { name, client, balance } => {
                self.reserve(name, client.map(|id| id.0), *balance)?;
            }
            other => panic!("the model has no {other:?}"),
        }
        Ok(Response::Done)
    }

    fn take(&mut self, now: Time, name: &str, keep_secs: u64) -> Result<(), Errno> {
        when(Errno::EINVAL, !is_legal(name) || keep_secs == 0)?;
        when(Errno::EEXIST, self.history.snapshots.values().any(|old| old.name == name))?;
        when(Errno::ERANGE, self.history.snapshots.len() == 64)?;
        let mut files = self.files.clone();
        files.retain(|ino, _| self.stat(*ino).nlink > 0);
        files.values_mut().for_each(|file| file.stat.atime = now);
        let since = self.history.age(now);
        let snapshot = Snapshot { name: name.into(), since, keep_secs, files: files.into() };
        // No two operations have the same time.
        let number = now.sec.unsigned_abs() * 1_000_000_000 + u64::from(now.nsec);
        self.history.snapshots.insert(number, snapshot);
        Ok(())
    }

    pub(crate) fn report_history(&mut self, now: Time) -> Response {
        let age = self.history.age(now);
        self.history.reported = (age, now.sec);
        self.history.snapshots.retain(|_, it| !has_passed(it.keep_secs, it.since, age));
        Response::Done
    }
}

/// Whether this is a directory, and the user may search all above it.
fn may_reach(who: &Credentials, files: &BTreeMap<u64, File>, mut dir: u64) -> Result<(), Errno> {
    when(Errno::ENOENT, !files.get(&dir).is_some_and(File::is_dir))?;
    while dir != 1 {
        dir = files[&dir].parent;
        may(who, &files[&dir], 1)?;
    }
    Ok(())
}
