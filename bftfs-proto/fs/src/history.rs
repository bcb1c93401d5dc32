//! Snapshots and retained directories: the past that no client or administrator can erase alone
//! (decision 0035).
//!
//! - `past` keeps the old value of each record that changes after a snapshot, and `view` reads it.
//! - `snapshots` takes, finds and removes snapshots, and `schedules` takes them regularly.
//!   `gathering` has mounts send their changes first.
//! - `retention` refuses changes below retained directories. `terms` has their options, `making`
//!   the grace of new files, `holds` holds, and `questions` what others can ask.
//! - `erasure` takes retained files out of all snapshots, and `names` finds their former names.
//! - `seal` lets the owner of such a file make it final.
//! - `authors` records who has added each byte there, and `reservations` keeps room for them.
//! - `room` keeps snapshots within the quota, the memory and the disks.
//! - `age` is the clock by which periods end, and `expired` finds the files whose period has.
//!
//! Without any of these the state has no record of this module. Reading and writing its records
//! for an operation on files takes no steps, because holders of delegations know none of them.

pub(crate) mod age;
pub(crate) mod authors;
pub(crate) mod erasure;
mod expired;
pub(crate) mod gathering;
mod holds;
pub(crate) mod keys;
pub(crate) mod making;
pub(crate) mod names;
pub(crate) mod past;
mod questions;
pub(crate) mod reservations;
pub(crate) mod retention;
pub(crate) mod room;
pub(crate) mod schedules;
mod seal;
pub(crate) mod snapshots;
pub(crate) mod terms;
mod view;

use bftfs_proto::types::Wall;
use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use crate::attributes::Time;
use crate::errno::Errno;
use crate::layout::{self, Garbage, table};
use crate::operation::{Operation, Outcome, Response};
use crate::state::{Reader, Writer};

pub use self::age::{FOR_EVER, MARGIN_SECS};
pub use self::authors::AUTHOR_RUNS_PAGE;
pub use self::holds::{HOLDS_MAX, PATH_BYTES_MAX, PATH_NAMES_MAX, holds_taken};
pub use self::names::RemovedSearch;
pub use self::questions::ERASED_AT;
pub use self::reservations::{BALANCE_MAX, RESERVATIONS_MAX, reservations};
pub use self::retention::RETAINED_MAX;
pub use self::schedules::{
    EVERY_SECS_MAX, EVERY_SECS_MIN, LATE_SECS, PLACES_MAX, SCHEDULE_NAME_BYTES_MAX, SCHEDULED_MAX,
    is_scheduled_name, places,
};
pub use self::seal::seal_value;
pub use self::snapshots::{
    MANUAL_MAX, REMOVED_MAX, SNAPSHOT_NAME_BYTES_MAX, UNAPPROVED_SECS_MAX, is_snapshot_name,
};
pub use self::terms::{GRACE_SECS_MAX, HOLE_BYTES_MAX};
pub use crate::files::xattr::RETENTION_XATTR;
pub use crate::operation::{
    AuthorRun, Balance, History, HistoryChange, HistoryQuestion, LegalHold, NameVersion,
    Reservation, RetainedDirectory, Retention, RetentionTerms, Schedule, Searched, SnapshotInfo,
    SubtreeAdmission,
};

/// The record that exists while there is a snapshot, its garbage, a schedule or a retained
/// directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) age: age::Age,
    /// The number of the last snapshot that was taken.
    pub(crate) last: u64,
    /// When the list of snapshots last changed.
    listed: Time,
    /// Bytes that all past records take of the quota.
    pub(crate) bytes: u64,
    /// See [`copied_bytes`].
    copied: u64,
}

impl Head {
    pub(crate) fn of(tree: &Tree) -> Option<Self> {
        tree.uncounted(|| layout::load(tree, keys::HEAD))
    }

    fn edit(tree: &mut Tree, change: impl FnOnce(&mut Self)) {
        let mut head = Self::of(tree).expect("it is made first and removed last");
        change(&mut head);
        layout::store(tree, keys::HEAD, &head);
    }
}

/// All snapshots, schedules and retained directories.
#[must_use]
pub fn history(tree: &Tree) -> History {
    let head = Head::of(tree).unwrap_or_default();
    History {
        snapshots: snapshots::list(tree, head.age),
        schedules: schedules::all(tree).collect(),
        retained: retention::all(tree).collect(),
        bytes: head.bytes,
        is_disk_short: room::is_disk_short(tree),
    }
}

/// Bytes that snapshots take of the quota.
pub(crate) fn kept_bytes(tree: &Tree) -> u64 {
    Head::of(tree).map_or(0, |head| head.bytes)
}

/// A count of the bytes that were copied because a part of a snapshot's block was changed. They
/// take disk space, but were in no request. It may begin anew when there is no snapshot.
#[must_use]
pub fn copied_bytes(tree: &Tree) -> u64 {
    Head::of(tree).map_or(0, |head| head.copied)
}

impl Reader<'_> {
    pub(crate) fn kept_bytes(&self) -> u64 {
        kept_bytes(self.tree)
    }

    pub(crate) fn list_history(&self) -> Response {
        // Any change of a file may change the bytes.
        self.tree.note_version(u64::MAX);
        Response::History(history(self.tree))
    }
}

impl Writer<'_> {
    pub(crate) fn change_history(&mut self, change: &HistoryChange) -> Outcome {
        let request = &Operation::ChangeHistory(change.clone());
        match *change {
            HistoryChange::Take { ref name, keep_secs } => self.take(name, keep_secs, request),
            HistoryChange::Remove { ref numbers } => self.remove_snapshots(numbers, request),
            HistoryChange::Schedule { ref name, every_secs, keep_secs } => {
                self.schedule(name, (every_secs, keep_secs), request)
            }
            HistoryChange::Unschedule { ref name } => self.unschedule(name, request),
            HistoryChange::Retain { ref name, period_secs, owner } => {
                self.retain(name, period_secs, owner, (None, None), request)
            }
            HistoryChange::RetainWith {
                ref name,
                period_secs,
                owner,
                is_append_only,
                grace_secs,
            } => self.retain(name, period_secs, owner, (is_append_only, grace_secs), request),
            HistoryChange::Reserve { ref name, client, balance } => {
                self.reserve(name, client, balance, request)
            }
            HistoryChange::Restored { .. } => Err(Errno::EINVAL),
            HistoryChange::Readmit { ref clients } => self.readmit(clients),
            HistoryChange::Hold { ref path } => self.begin_hold(path),
            HistoryChange::Release { ref path } => self.end_hold(path),
            HistoryChange::Erase { ref path, ino } => self.erase(path, ino),
            HistoryChange::Close { ref path } => self.close_path(path, request),
            HistoryChange::Admit(ref admission) => self.admit(admission, request),
            HistoryChange::EraseAll { ref path, asked, is_forced } => {
                self.erase_all(path, asked, is_forced)
            }
        }
    }

    /// [`Operation::ReportHistory`]. A faulty replica gains nothing by sending it often.
    pub(crate) fn report_history(&mut self, is_disk_short: bool) -> Outcome {
        self.note_disk(self.reporter()?, is_disk_short);
        if self.tree.contains(keys::HEAD) {
            let now = self.now.to_wall();
            Head::edit(self.tree, |head| head.age.advance(now));
            self.expire_snapshots();
            self.take_scheduled()?;
        }
        Ok(Response::Done)
    }

    fn begin_history(&mut self) {
        if !self.tree.contains(keys::HEAD) {
            let (age, listed) = (age::Age::new(self.now.to_wall()), self.now);
            layout::store(self.tree, keys::HEAD, &Head { age, listed, ..Head::default() });
        }
    }

    /// Removes the head if nothing needs it.
    pub(crate) fn end_history(&mut self) {
        let removed = Garbage::Snapshot(0).key();
        let is_swept = self.tree.range(&removed, &[table::GARBAGE + 1]).next().is_none();
        if is_swept && self.tree.prefix(keys::HEAD).nth(1).is_none() {
            self.tree.remove(keys::HEAD);
        }
    }
}

/// Whether a report at this time would take or remove a snapshot.
pub(crate) fn is_due(tree: &Tree, now: Wall) -> bool {
    snapshots::expired(tree, now).next().is_some() || schedules::is_due(tree, now)
}
