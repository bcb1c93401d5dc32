//! Snapshots and retention: what administrators ask for and are told.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bftfs_proto::Digest;
use bftfs_proto::types::ClientId;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Balance, RegisteredClient};
use crate::attributes::{FileType, Ino, Time};

/// A change of snapshots, schedules or retained directories. Each needs the approvals, except as
/// [`Self::Take`] says. A wrong name or period gives EINVAL, and a limit ERANGE.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// As [`Self::Retain`], and changes the [terms](RetentionTerms) that are given.
    RetainWith {
        /// Its name.
        name: Bytes,
        /// How long names stay.
        period_secs: u64,
        /// The user and group of a new one.
        owner: Option<(u32, u32)>,
        /// Whether it is append-only.
        is_append_only: Option<bool>,
        /// The grace of files that are made from now on, up to [`crate::history::GRACE_SECS_MAX`].
        grace_secs: Option<u64>,
    },
    /// Puts a file, or a directory with all below it, on hold. EBUSY while the index of names is
    /// built: repeat it.
    Hold {
        /// See [`HistoryQuestion::Find`].
        path: Bytes,
    },
    /// Ends a hold. ENODATA if this very file or directory has none.
    Release {
        /// See [`HistoryQuestion::Find`].
        path: Bytes,
    },
    /// Removes a name before its period has passed, and changes no snapshot. EPERM if the file is
    /// held, ENOTEMPTY if it is a directory with entries, and EISDIR if it is the retained
    /// directory itself. The log also has this for [`Self::EraseAll`], with 0 for a removed file.
    Erase {
        /// See [`HistoryQuestion::Find`].
        path: Bytes,
        /// The file that is meant. ESTALE if another one has the name by now.
        ino: Ino,
    },
    /// Sets what is left of a reservation. To raise it needs that much room: ENOSPC, or EBUSY to be
    /// repeated.
    Reserve {
        /// The name of a retained directory. ENOENT if there is none; from level 6 only for the
        /// last request.
        name: Bytes,
        /// `None` for all clients together that have no reservation of their own there.
        client: Option<ClientId>,
        /// Each part is from 0 to [`crate::history::BALANCE_MAX`]. `None` removes the reservation,
        /// or gives ENODATA.
        balance: Option<Balance>,
    },
    /// The cluster began again from a backup. Only the log has this, with the time of the backup
    /// and no meaningful administrator. Asking for it gives EINVAL.
    Restored {
        /// The [origin](crate::succession::Refoundation::origin) of the state. A second entry has
        /// [`RESUMED`](crate::succession::RESUMED), and the time at which the cluster began to run.
        backup: Digest,
    },
    /// Ends the grace of a file, or of all that is below a directory now. No hold changes, and the
    /// log gets no entry. EBUSY as for [`Self::Hold`].
    Close {
        /// See [`HistoryQuestion::Find`].
        path: Bytes,
    },
    /// Makes a directory with its missing parents, and confines a new client to it. It needs the
    /// approvals of a [`crate::Operation::SetClient`], is logged as one, and has its errors.
    ///
    /// The last request gives EEXIST if the path exists, unless it is a retained directory itself,
    /// and ENODATA unless [`SubtreeAdmission::is_retained`] is right. It gives EACCES for a parent
    /// that belongs to neither root nor the new owner, except for a retained directory itself.
    Admit(Box<SubtreeAdmission>),
    /// Gives all clients that wait [for that](crate::Readmission::WithAll) since a restore their
    /// rules back. ENOENT if there is none.
    Readmit {
        /// Empty in a request, or it gives EINVAL. The log has them, in several entries if need be.
        clients: Vec<ClientId>,
    },
    /// Begins to remove the names at and below a path, except held ones. Each file that has or had
    /// such a name, and then has none, loses its contents in all snapshots. EPERM if the path
    /// itself is held, EISDIR if it is the retained directory, and ESTALE if its parent was made or
    /// moved after the request.
    EraseAll {
        /// See [`HistoryQuestion::Find`]. Only snapshots need have its last name, or ENOENT.
        path: Bytes,
        /// An agreed time that has passed, or EINVAL. A file stays if its [`NameVersion::made`] is
        /// later.
        asked: Time,
        /// Otherwise a file also stays if its [`NameVersion::changed`] is later.
        is_forced: bool,
    },
}

/// A new client, and its new subtree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SubtreeAdmission {
    /// ESTALE if it has a record.
    pub client: ClientId,
    /// EINVAL unless it has the rule of an ordinary client, without a subtree.
    pub record: RegisteredClient,
    /// At most [`crate::registry::SUBTREE_NAMES_MAX`] names, with one `/` between them.
    pub path: Bytes,
    /// The user and group of the subtree, if it is made. New parents belong to root.
    pub owner: (u32, u32),
    /// Whether the subtree is a retained directory, or lies below one.
    pub is_retained: bool,
}

/// What administrators can ask beyond [`History`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HistoryQuestion {
    /// Returns [`crate::Response::Retention`].
    Retention,
    /// Returns [`crate::Response::Attributes`] of a retained file, or the errors of a lookup.
    /// EINVAL if the path does not begin with a retained directory.
    Find {
        /// Names from the root on, with one `/` between them. No symbolic link is followed.
        path: Bytes,
    },
    /// Returns [`crate::Response::Snapshots`] with those in which a file has any name.
    Keepers {
        /// The file, which may be gone.
        ino: Ino,
    },
    /// Returns [`crate::Response::Found`] with the number of holders that have not answered the
    /// last [`crate::Operation::Gather`].
    Awaited,
    /// Returns [`crate::Response::Authors`], which is empty if a file has no recorded author.
    /// ESTALE if the file or the snapshot does not exist.
    Authors {
        /// The file.
        ino: Ino,
        /// The number of a snapshot, or `None` for the live file.
        snapshot: Option<u64>,
        /// How many runs to leave out.
        skip: u64,
    },
    /// Returns [`crate::Response::Reservations`].
    Reservations,
    /// Returns [`crate::Response::AllRequests`], without changes that level 4 lacks.
    Requests,
    /// Returns [`crate::Response::Paths`]. No delegation is recalled, and the search is bounded.
    Paths {
        /// At most [`crate::registry::PATHS_MAX`], or EINVAL.
        directories: Vec<Ino>,
    },
    /// As [`Self::Requests`], with the changes that a program of this level can decode.
    RequestsUpTo(u32),
    /// Returns [`crate::Response::Expired`]. EACCES unless the client may act as root.
    Expired {
        /// Where the search begins and ends.
        directory: Ino,
        /// The cookie of its last name that was dealt with, or 0.
        after: u64,
        /// A period that must have passed too, beside that of the retained directory.
        older_than_secs: u64,
    },
    /// Returns [`crate::Response::Succession`].
    Succession {
        /// The last client of the previous answer.
        after: Option<ClientId>,
    },
    /// Returns [`crate::Response::Names`], by directories and cookies.
    Names {
        /// The directory and the cookie after which they begin.
        after: (Ino, u64),
        /// The last directory.
        last: Ino,
        /// If given, only those that the first directory had got when this snapshot was taken.
        until: Option<u64>,
        /// Otherwise only those that were removed.
        with_live: bool,
        /// The one name that is shown to a client that may not read all files.
        known: Bytes,
    },
    /// Returns [`crate::Response::Erasure`].
    Erasure {
        /// At most [`crate::RELEASES_MAX`], or EINVAL.
        files: Vec<Ino>,
    },
}

/// A name that a directory has, or that it has in a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameVersion {
    /// The directory, which may be gone.
    pub directory: Ino,
    /// Its position there.
    pub cookie: u64,
    /// The name, if the client may see it.
    pub name: Option<Bytes>,
    /// If it was removed, the number of the last snapshot that has it.
    pub last_snapshot: Option<u64>,
    /// Its file.
    pub ino: Ino,
    /// The type of that.
    pub kind: FileType,
    /// When the file was made.
    pub born: Time,
    /// The same, or when it was last rewritten, renamed or linked within its grace, or when a
    /// client last removed one of its names. That does not count for a file in its grace.
    pub made: Time,
    /// Its ctime, apart from what erasures have done.
    pub changed: Time,
    /// The number of names that the file has now.
    pub links: u32,
    /// Snapshots no longer have its contents.
    pub is_erased: bool,
}

/// A name that the search for expired files has met.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Searched {
    /// Its position in its directory.
    pub cookie: u64,
    /// Its file.
    pub ino: Ino,
    /// The name.
    pub name: Bytes,
    /// It is old enough, not held, and in nobody's grace. That says nothing of the names below it.
    pub is_expired: bool,
}

/// What holds in retained directories beside their periods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The terms of each directory.
    pub terms: Vec<(Ino, RetentionTerms)>,
    /// At most [`crate::history::HOLDS_MAX`].
    pub holds: Vec<LegalHold>,
}

/// The options of a retained directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionTerms {
    /// Files cannot be opened with `O_RDWR`, those without write bits grow only until their maker
    /// closes them, and holes are bounded.
    pub is_append_only: bool,
    /// How long the client that has made a file may still change, rename and remove it.
    pub grace_secs: u64,
}

/// A file or directory that keeps its names until it is released.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LegalHold {
    /// Its retained directory.
    pub top: Ino,
    /// Its inode.
    pub ino: Ino,
    /// Its path. A very long one has `...` for its middle.
    pub path: Bytes,
    /// When it was put on hold.
    pub since: Time,
}

/// All snapshots, schedules and retained directories.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
pub struct RetainedDirectory {
    /// Its inode.
    pub ino: Ino,
    /// Its name.
    pub name: Bytes,
    /// How long a name stays after its file has last grown.
    pub period_secs: u64,
}
