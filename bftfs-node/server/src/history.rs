//! Snapshots, schedules and retained directories, as the status and the lists of `admin` show them.

use std::ffi::OsStr;
use std::fmt;
use std::os::unix::ffi::OsStrExt as _;

use bftfs_config::text::plain;
use bftfs_fs::history::{FOR_EVER, History, RetainedDirectory, Schedule};
use bftfs_proto::types::Wall;
use serde::{Deserialize, Serialize};

use crate::period::{HistoryPeriod, date_at};

/// What [`HistoryReport::stops_delegations`] means.
pub const NO_DELEGATIONS: &str = "the disks have no room for a second copy of the files, so \
                                         nothing is delegated while there are snapshots, and \
                                         mounts wait for each change: enlarge the disks";

/// All but the list of snapshots, which may be long.
#[derive(Debug, Serialize, Deserialize)]
pub struct HistoryReport {
    /// How many there are.
    pub snapshots: usize,
    /// The name of the newest one.
    pub newest: Option<String>,
    /// What they take of the quota.
    pub bytes: u64,
    /// There are snapshots, and the disks are too small for delegations beside them.
    pub stops_delegations: bool,
    /// The schedules.
    pub schedules: Vec<ScheduleReport>,
    /// The retained directories.
    pub retained: Vec<RetainedReport>,
}

/// A schedule of snapshots.
#[derive(Debug, Serialize, Deserialize)]
pub struct ScheduleReport {
    pub(crate) name: String,
    every: String,
    every_secs: u64,
    keep: String,
    keep_secs: u64,
    /// The date of its next snapshot.
    due: String,
    pub(crate) late: bool,
}

/// A retained directory.
#[derive(Debug, Serialize, Deserialize)]
pub struct RetainedReport {
    /// With the escapes of [`plain`].
    name: String,
    period: String,
    /// `None` if it never ends.
    period_secs: Option<u64>,
}

impl HistoryReport {
    /// Judges the schedules by the clock of this machine: the agreed time may stand still.
    pub fn new(history: &History, now: Wall) -> Self {
        let schedule = |schedule: &Schedule| ScheduleReport {
            name: schedule.name.clone(),
            every: HistoryPeriod(schedule.every_secs).to_string(),
            every_secs: schedule.every_secs,
            keep: HistoryPeriod(schedule.keep_secs).to_string(),
            keep_secs: schedule.keep_secs,
            due: date_at(schedule.due_secs),
            late: schedule.is_late(now),
        };
        let retained = |directory: &RetainedDirectory| RetainedReport {
            name: plain(&directory.name),
            period: HistoryPeriod(directory.period_secs).to_string(),
            period_secs: Some(directory.period_secs).filter(|&secs| secs != FOR_EVER),
        };
        Self {
            snapshots: history.snapshots.len(),
            newest: history.snapshots.last().map(|newest| newest.name.clone()),
            bytes: history.bytes,
            stops_delegations: history.is_disk_short && !history.snapshots.is_empty(),
            schedules: history.schedules.iter().map(schedule).collect(),
            retained: history.retained.iter().map(retained).collect(),
        }
    }
}

impl fmt::Display for ScheduleReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, every, keep, due, .. } = self;
        let late = if self.late { ", LATE" } else { "" };
        write!(f, "{name}: every {every}, kept for {keep}, due at {due}{late}")
    }
}

impl fmt::Display for RetainedReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let period = HistoryPeriod(self.period_secs.unwrap_or(FOR_EVER));
        // The backslashes in the name begin escapes already.
        let path = quoted_path(self.name.as_bytes()).replace(r"\\", r"\");
        write!(f, "{path} {}", period.how_long())
    }
}

/// The path of a name in the root. It is escaped, so that no name can pass for more of a sentence.
pub fn quoted_path(name: &[u8]) -> String {
    format!("{:?}", OsStr::from_bytes(&[b"/", name].concat()))
}
