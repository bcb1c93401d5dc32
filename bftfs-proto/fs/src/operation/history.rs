//! Snapshots and retention: what administrators ask for and are told.

use alloc::string::String;
use alloc::vec::Vec;

use bftfs_proto::types::ClientId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::attributes::{Ino, Time};

/// A change of snapshots, schedules or retained directories. Each needs the approvals, except as
/// [`Self::Take`] says. A wrong name or period gives EINVAL, and a limit ERANGE.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum HistoryChange {
    /// Takes a snapshot. EEXIST if the name is taken. EBUSY until the delegations are returned, if
    /// there is no room for their holders: repeat it.
    Take {
        /// See [`crate::history::is_snapshot_name`]. It must not look
        /// [scheduled](crate::history::is_scheduled_name).
        name: String,
        /// Its period, not 0. Up to [`crate::history::UNAPPROVED_SECS_MAX`], one
        /// administrator suffices.
        keep_secs: u64,
    },
    /// Removes snapshots before they expire: all, or with ENOENT none.
    Remove {
        /// Ascending, at most [`crate::history::REMOVED_MAX`].
        numbers: Vec<u64>,
    },
    /// Adds or changes a schedule. The snapshots that it has taken keep their periods.
    Schedule {
        /// As that of a snapshot, but at most [`crate::history::SCHEDULE_NAME_BYTES_MAX`] long.
        name: String,
        /// At least [`crate::history::EVERY_SECS_MIN`].
        every_secs: u64,
        /// The period of each snapshot, not 0.
        keep_secs: u64,
    },
    /// Ends a schedule, but leaves its snapshots. ENOENT if there is none.
    Unschedule {
        /// Its name.
        name: String,
    },
    /// Makes a retained directory in the root, or changes its period. EEXIST if another file has
    /// the name. It needs room like any directory: ENOSPC, or EBUSY to be repeated.
    Retain {
        /// Its name.
        name: Bytes,
        /// How long names stay. With 0 they can be removed at once, and the directory too.
        period_secs: u64,
        /// The user and group of a new one, by default root. EINVAL if it exists with others.
        owner: Option<(u32, u32)>,
    },
}

/// All snapshots, schedules and retained directories.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct History {
    /// The oldest first.
    pub snapshots: Vec<SnapshotInfo>,
    /// Sorted by name.
    pub schedules: Vec<Schedule>,
    /// The oldest first.
    pub retained: Vec<RetainedDirectory>,
    /// Bytes that snapshots take of the quota, with those that are being removed.
    pub bytes: u64,
    /// The disks have no room for a second copy of the files. While there are snapshots, nothing
    /// is delegated then.
    pub is_disk_short: bool,
}

/// A snapshot of the whole file system.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SnapshotInfo {
    /// Later snapshots have greater numbers, and none is used twice.
    pub number: u64,
    /// Its name.
    pub name: String,
    /// The agreed time at which it was taken.
    pub time: Time,
    /// When it expires unless the cluster is down in between; `None` for never.
    pub expires: Option<Time>,
    /// Bytes that it has and the next snapshot has not. Earlier ones may have them too.
    pub bytes: u64,
    /// The administrator who took it; `None` for a schedule.
    pub taken_by: Option<ClientId>,
}

/// Takes a snapshot when it is set, and then at each multiple of an interval since the epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Schedule {
    /// Its snapshots are called like `NAME-2027-01-31T1200Z`.
    pub name: String,
    /// The interval.
    pub every_secs: u64,
    /// The period of each snapshot.
    pub keep_secs: u64,
    /// When the next snapshot is due, in seconds since the epoch.
    pub due_secs: u64,
}

/// A directory in the root, below which files only grow and names stay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RetainedDirectory {
    /// Its inode.
    pub ino: Ino,
    /// Its name.
    pub name: Bytes,
    /// How long a name stays after its file has last grown.
    pub period_secs: u64,
}
