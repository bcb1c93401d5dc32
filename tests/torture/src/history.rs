//! What programs did and saw, and what the nemesis did meanwhile: all that the checker knows.

use std::fmt;

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// The mounts, named after their hosts and clients. The last one is confined to a subtree.
pub(crate) const MOUNTS: [&str; 3] = ["alice", "bob", "carol"];

/// What a mount promises, by its release, its options and the level of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Promise {
    /// The default: what has returned is safe, calls wait, and unsent writes are sent again.
    Safe,
    /// The same at level 5, where only appends are sent again.
    SafeAtLevel5,
    /// `-o write_behind,soft`, and the last release: what was synced is safe, and calls time out.
    Synced,
}

/// That of each mount.
pub(crate) type Promises = [Promise; MOUNTS.len()];

/// Microseconds since the run began.
pub(crate) type Micros = u64;
pub(crate) const SECOND: Micros = 1_000_000;

/// The machine's monotonic clock, which all processes of a run share.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    pub(crate) origin: u64,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self { origin: Self { origin: 0 }.now() }
    }

    pub(crate) fn now(self) -> Micros {
        let time = clock_gettime(ClockId::Monotonic);
        time.tv_sec.unsigned_abs() * SECOND + time.tv_nsec.unsigned_abs() / 1000 - self.origin
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    pub(crate) start: Micros,
    pub(crate) end: Micros,
}

impl Span {
    pub(crate) fn overlaps(self, other: Self) -> bool {
        self.start <= other.end && other.start <= self.end
    }

    pub(crate) fn length(self) -> Micros {
        self.end - self.start
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = |time| time as f64 / SECOND as f64;
        write!(f, "{:.3} to {:.3} s", seconds(self.start), seconds(self.end))
    }
}

/// What is at a path, and so by which system calls it is changed and read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    /// A list: a file that is appended to.
    Log,
    /// The same under flock(2).
    Flocked,
    /// The same under a lock of fcntl(2).
    Locked,
    /// A list: a directory in which directories are made.
    Names,
    /// A list: a table of SQLite.
    Database,
    /// A register: a file that is overwritten in place.
    Contents,
    /// A register: a file that is replaced by rename(2).
    Replaced,
    /// A register: a symbolic link that is replaced by rename(2).
    Symlink,
    /// A register: an extended attribute.
    Attribute,
    /// A register: the size of a file.
    Size,
    /// A tree of files that is copied in once.
    Tree,
    /// A segment of a large file, which is written once. The path is `DIRECTORY/NUMBER`.
    Large,
    /// A directory that contains the others.
    Directory,
    /// A list: a log in a retained directory.
    Retained,
    /// A snapshot, whose name is the path. A change takes it.
    Snapshot,
    /// A read-only file in an append-only directory, which is written once, in many appends.
    Receipt,
    /// The same in a new directory, after a draft that needs a grace.
    Case,
}

/// What root tries with a retained file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Attack {
    Overwrite,
    Truncate,
    Recreate,
    Punch,
    Rename,
    Unlink,
    /// Opens it as a shared mapping needs it.
    Map,
    /// Makes it too long to hash.
    Inflate,
    Extend,
}

/// What a finished file refuses.
pub(crate) const ATTACKS: [Attack; 9] = {
    use Attack::{Extend, Inflate, Map, Overwrite, Punch, Recreate, Rename, Truncate, Unlink};
    [Overwrite, Truncate, Recreate, Punch, Rename, Unlink, Map, Inflate, Extend]
};

/// Those that a log refuses.
pub(crate) const ATTACKS_ON_LOG: &[Attack] = ATTACKS.split_at(8).0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Action {
    /// Makes an empty directory or database.
    Make,
    /// Appends or stores a value that is used once in a round. `wait`: for the lock, if it has one.
    Change { id: u32, sync: bool, wait: bool },
    /// Reads a list or a register, or the names and sizes in a tree.
    Read,
    /// Reads thoroughly: every byte of a tree, or a copy of a database with its integrity check.
    Inspect,
    /// An fsync of a directory, which covers all that its mount has acknowledged.
    Sync,
    /// Waits for the lock of a file, and changes nothing.
    Lock,
    /// Removes a tree or a snapshot, or erases a case.
    Remove,
    /// Describes all files below a directory.
    Describe,
    /// The same, with their inode numbers.
    Identify,
    /// Administrators put a path on hold.
    Hold,
    /// They release it.
    Release,
    /// They try to erase a held file. Has to be refused.
    EraseHeld,
    /// Has to be refused.
    Attack(Attack),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Op {
    pub(crate) kind: Kind,
    /// Relative to the directory that all mounts see.
    pub(crate) path: String,
    pub(crate) action: Action,
    /// The snapshot in which the path is read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) snapshot: Option<String>,
}

impl Op {
    pub(crate) fn new(kind: Kind, path: &str, action: Action) -> Self {
        Self { kind, path: path.to_owned(), action, snapshot: None }
    }

    pub(crate) fn at(self, snapshot: &str) -> Self {
        Self { snapshot: Some(snapshot.to_owned()), ..self }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Failure {
    /// The system call or program.
    pub(crate) call: String,
    /// `None` if a program does not tell it.
    pub(crate) errno: Option<i32>,
    pub(crate) text: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    Done,
    /// Done, under a lock that was held at least for this time.
    Held(Span),
    /// The same for a transaction, with the time that it took to get the lock.
    Committed {
        waited: Micros,
        held: Span,
    },
    /// Another has the lock.
    Busy,
    /// An attack got EPERM.
    Refused,
    List(Vec<u32>),
    Value(Option<u32>),
    /// A tree or a segment is as its source.
    Whole,
    /// Files of a tree, their ends, or the end of a segment are missing.
    Partial(String),
    /// A line for each file.
    Files(Vec<String>),
    /// What was read is nothing that was ever written.
    Garbled(String),
    Failed(Failure),
    Hung,
}

/// An operation of a program, which may be several system calls. It closes the files that it opens,
/// and fails if a close does.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Call {
    /// Index into [`MOUNTS`].
    pub(crate) mount: usize,
    pub(crate) op: Op,
    pub(crate) span: Span,
    pub(crate) outcome: Outcome,
}

impl Call {
    pub(crate) fn succeeded(&self) -> bool {
        use Outcome::{Busy, Failed, Garbled, Hung};
        !matches!(self.outcome, Busy | Garbled(_) | Failed(_) | Hung)
    }

    /// The value that it tried to append or store.
    pub(crate) fn id(&self) -> Option<u32> {
        if let Action::Change { id, .. } = self.op.action { Some(id) } else { None }
    }

    /// Whether it ended with an fsync that succeeded.
    pub(crate) fn synced(&self) -> bool {
        self.succeeded()
            && matches!(self.op.action, Action::Sync | Action::Change { sync: true, .. })
    }

    /// When it had taken effect at the latest. A call that failed may do so at any later time.
    pub(crate) fn effective(&self) -> Micros {
        if self.succeeded() { self.span.end } else { Micros::MAX }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.op.action {
            Action::Change { id, sync: true, .. } => write!(f, "synced change {id}")?,
            Action::Change { id, .. } => write!(f, "change {id}")?,
            other => write!(f, "{}", format!("{other:?}").to_lowercase())?,
        }
        if let Some(snapshot) = &self.op.snapshot {
            write!(f, " in snapshot {snapshot}")?;
        }
        write!(f, " by {} ({})", MOUNTS[self.mount], self.span)
    }
}

/// What a fault means for the promises of the file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Effect {
    /// Nothing: all promises hold.
    None,
    /// The cluster had no quorum.
    Outage,
    /// This mount was stopped or cut off.
    Away(usize),
    /// This mount was killed, and mounted again.
    Killed(usize),
    /// This mount was unmounted. Its process had run `since` then, and ended with status 0 or not.
    Unmounted { mount: usize, since: Micros, clean: bool },
}

/// A fault as it happened. The span is measured, and includes making and mending it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Episode {
    pub(crate) kind: &'static str,
    pub(crate) detail: String,
    pub(crate) span: Span,
    pub(crate) effect: Effect,
}
