//! Outcomes: the results of operations, as data.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use bftfs_proto::contents::Contents;
use bftfs_proto::members::Members;
use bftfs_proto::types::{ClientId, ReplicaId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::attributes::{Attributes, FileType, Ino, Statistics, Time};
use crate::errno::Errno;

use super::{
    AuthorRun, EndedRequest, History, Lock, NameVersion, Operation, RegisteredClient, Reservation,
    Retention, Rule, Searched,
};

/// The result of a call.
pub type Outcome = Result<Response, Errno>;

/// The result of a call that succeeded.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// Success without further data.
    Done,
    /// The current attributes of the file.
    Attributes(Attributes),
    /// The data that was read.
    Data(#[serde(skip)] Contents),
    /// The target of a symbolic link.
    Target(Bytes),
    /// Entries of a directory.
    Entries {
        /// Sorted by cookie.
        entries: Vec<DirectoryEntry>,
        /// Whether these are the last entries.
        end: bool,
    },
    /// The quota and its use.
    Statistics(Statistics),
    /// The result of a write.
    Written {
        /// Number of bytes written: all, except for [`crate::Operation::Copy`].
        count: u32,
        /// The current attributes of the file.
        attributes: Attributes,
    },
    /// A name was removed or replaced.
    Removed {
        /// The file that has no name left and is kept for this session, which has to release it.
        kept: Option<Ino>,
    },
    /// The offset of the data or hole that was searched for.
    Found(u64),
    /// The offset that the operation reached. Repeat it from there.
    Reached(u64),
    /// The lock is held, or removed.
    Locked {
        /// Whether its owner still holds any lock of the file.
        any: bool,
    },
    /// The lock conflicts with others, and its owner waits for it.
    Waiting,
    /// The first conflicting lock, if there is one. Owner and process are 0 if another session
    /// holds it.
    Conflict(Option<Lock>),
    /// Clients and their records.
    Clients {
        /// Sorted by id, at most [`crate::registry::CLIENTS_PAGE`].
        clients: Vec<(ClientId, RegisteredClient)>,
        /// Whether these are the last clients.
        end: bool,
    },
    /// Files that lost their last name and that sessions may have open.
    Unlinked {
        /// The number to acknowledge next time, after holding the files that the session has open.
        seen: u64,
        /// In the order in which they lost it.
        inos: Vec<Ino>,
        /// Whether there are more files or unfinished removals: repeat the operation at once.
        more: bool,
    },
    /// The files that are now kept for this session.
    Held {
        /// In the order of the request.
        inos: Vec<Ino>,
    },
    /// The capacity of the file system.
    Capacity(Capacity),
    /// A directory that was created and delegated.
    Delegated {
        /// Its attributes.
        attributes: Attributes,
        /// The last number for files in it. The first one is that of the directory itself.
        last: Ino,
    },
    /// A directory that is delegated again.
    Granted {
        /// Its attributes.
        attributes: Attributes,
        /// The last number for files in it. The first one is that of the directory itself.
        last: Ino,
        /// The next number.
        next: u64,
        /// The directory that has it.
        parent: Ino,
        /// Its name there.
        name: Bytes,
        /// The agreed time.
        time: Time,
    },
    /// The result of a log.
    Replayed {
        /// Operations from logs of this session that were executed so far. If it is less than were
        /// sent, the rest must be sent again.
        executed: u64,
        /// How many of this log were refused. What they changed at the session is lost.
        refused: u32,
        /// There is hardly any room left: the session should return its delegations.
        is_short: bool,
    },
    /// The replicas that were changed since the cluster was made.
    Replicas {
        /// Their keys and addresses.
        members: Members,
        /// The one that was changed last, until it votes again.
        awaited: Option<ReplicaId>,
    },
    /// The change is made when more administrators ask for it.
    Requested {
        /// How many have asked.
        asked: u32,
        /// How many have to.
        needed: u32,
    },
    /// What administrators ask for.
    Requests {
        /// How many have to ask for the same.
        needed: u32,
        /// Sorted by time. Some may count no longer.
        requests: Vec<AdminRequest>,
    },
    /// The level that was asked for is reached.
    Level {
        /// The agreed level.
        agreed: u32,
        /// The replicas that are not known to run a program of that level.
        below: Vec<ReplicaId>,
    },
    /// What a holder may have acknowledged and not sent.
    Budget {
        /// The bytes that these changes may take.
        bytes: u64,
        /// Their number.
        changes: u64,
        /// The agreed time.
        time: Time,
    },
    /// What administrators have changed since the cluster was guarded or reached level 4.
    AdminLog {
        /// Whether it is guarded.
        guarded: bool,
        /// The oldest first, at most [`crate::ADMIN_LOG_ENTRIES_MAX`] beside those of snapshots.
        entries: Vec<AdminLogEntry>,
    },
    /// The attributes of a new file without a name, which this session keeps.
    Unnamed(Attributes),
    /// As [`Self::Granted`], with the rule that the holder has to apply.
    Regranted {
        /// The directory. Its number is the first of the range.
        top: Ino,
        /// The last number for files in it.
        last: Ino,
        /// The next number.
        next: u64,
        /// The directory that has it.
        parent: Ino,
        /// Its name there.
        name: Bytes,
        /// The agreed time.
        time: Time,
        /// The rule of the client.
        rule: Rule,
    },
    /// The locks in the way may belong to files that are closed, and the holder of one was asked.
    /// Nothing waits: repeat the operation after the [answer](crate::LockNudge::Answer).
    Asked {
        /// The number of the question.
        number: u64,
    },
    /// The numbers and names of snapshots, the oldest first.
    Snapshots(Vec<(u64, String)>),
    /// A number that stands for the retained directory, if there is one.
    RetainedTop(Option<u64>),
    /// All snapshots, schedules and retained directories.
    History(History),
    /// As [`Self::Regranted`], with several ranges.
    RegrantedRanges {
        /// The first and last number of each, in ascending order. The very first is the directory.
        ranges: Vec<(Ino, Ino)>,
        /// The next number, which is in the last range.
        next: u64,
        /// The directory that has it.
        parent: Ino,
        /// Its name there.
        name: Bytes,
        /// The agreed time.
        time: Time,
        /// The rule of the client.
        rule: Rule,
    },
    /// The terms of retained directories, and all holds.
    Retention(Retention),
    /// Runs in the order of their offsets, at most [`crate::history::AUTHOR_RUNS_PAGE`].
    Authors(Vec<AuthorRun>),
    /// All reservations.
    Reservations(Vec<Reservation>),
    /// As [`Self::Requests`], with those that have ended.
    AllRequests {
        /// How many administrators have to ask for a change.
        needed: u32,
        /// The oldest first. Some may have expired.
        requests: Vec<AdminRequest>,
        /// In the order in which they ended.
        ended: Vec<EndedRequest>,
    },
    /// The path of each directory without the first `/`, if it was found.
    Paths(Vec<Option<Bytes>>),
    /// A part of a search, depth first. Each name is followed by those below it, and then by
    /// `None`. So is the directory of the question. If a `None` is missing, ask again for the
    /// deepest name that lacks it.
    Expired(Vec<Option<Searched>>),
    /// As [`Self::Replayed`], of one lane.
    LaneReplayed {
        /// Operations of this lane that were executed so far.
        executed: u64,
        /// How many of this log were refused.
        refused: u32,
        /// There is hardly any room left.
        is_short: bool,
        /// The agreed time. No change of this log is later, and any by the next user of its files
        /// is.
        time: Time,
        /// If the log ends with a change of a new file that it returns: the attributes of that
        /// file, as a getattr by the user of the change gives them.
        closed: Option<Box<Attributes>>,
    },
    /// What is left of restores and imports.
    Succession {
        /// The number of the last snapshot that came from an archive.
        last_imported: Option<u64>,
        /// Sorted by id. If they are [`crate::registry::CLIENTS_PAGE`], more may follow.
        closed: Vec<(ClientId, super::ClosedClient)>,
    },
    /// A part of a list of names.
    Names {
        /// There may be none before the end.
        names: Vec<NameVersion>,
        /// The directory and the cookie after which the list goes on, unless this is its end.
        rest: Option<(Ino, u64)>,
    },
    /// How far erasures have come.
    Erasure {
        /// While any is under way, about how many names and blocks they have dealt with.
        progress: Option<u64>,
        /// Those files of the question that have a name.
        named: Vec<Ino>,
    },
    /// A file that was created and delegated.
    DelegatedFile(Box<FileGrant>),
}

impl Response {
    /// Whether its operation may have changed something that outlasts the session. No such
    /// response has contents or names of files.
    pub(crate) const fn is_lasting(&self) -> bool {
        match self {
            Self::Done
            | Self::Attributes(_)
            | Self::Written { .. }
            | Self::Removed { .. }
            | Self::Reached(_)
            | Self::Capacity(_)
            | Self::Delegated { .. }
            | Self::DelegatedFile(_)
            | Self::Replayed { .. }
            | Self::LaneReplayed { .. }
            | Self::Requested { .. }
            | Self::Level { .. }
            // Or its client would try to reclaim the lock that it has released.
            | Self::Locked { any: false } => true,
            // These end with the session.
            Self::Locked { any: true }
            | Self::Waiting
            | Self::Asked { .. }
            | Self::Unlinked { .. }
            | Self::Held { .. }
            | Self::Unnamed(_)
            | Self::Granted { .. }
            | Self::Regranted { .. }
            | Self::RegrantedRanges { .. }
            | Self::Budget { .. }
            // These only read, or hand over locks.
            | Self::Data(_)
            | Self::Target(_)
            | Self::Entries { .. }
            | Self::Statistics(_)
            | Self::Found(_)
            | Self::Conflict(_)
            | Self::Clients { .. }
            | Self::Replicas { .. }
            | Self::Requests { .. }
            | Self::AdminLog { .. }
            | Self::Snapshots(_)
            | Self::RetainedTop(_)
            | Self::History(_)
            | Self::Retention(_)
            | Self::Authors(_)
            | Self::Reservations(_)
            | Self::AllRequests { .. }
            | Self::Paths(_)
            | Self::Succession { .. }
            | Self::Names { .. }
            | Self::Erasure { .. }
            | Self::Expired(_) => false,
        }
    }
}

/// What the holder of a new file has to know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileGrant {
    /// The attributes of the file.
    pub attributes: Attributes,
    /// The ACL that it has inherited.
    pub acl: Option<Bytes>,
    /// The rule of the client.
    pub rule: Rule,
    /// Whether it lies below a retained directory.
    pub is_retained: bool,
    /// Whether that is append-only, so that a release finishes the file.
    pub is_append_only: bool,
}

/// A change that administrators have made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminLogEntry {
    /// Entries are counted from 1.
    pub number: u64,
    /// When the change was made.
    pub time: Time,
    /// The operation that makes it.
    pub change: Operation,
    /// The administrator whose request was the oldest.
    pub asked_by: ClientId,
    /// The others, in the order of their requests.
    pub approved_by: Vec<ClientId>,
}

/// A change that an administrator asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdminRequest {
    /// The administrator.
    pub administrator: ClientId,
    /// The operation that makes the change.
    pub change: Operation,
    /// The request counts before this time.
    pub until: Time,
}

/// An entry of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryEntry {
    /// The position of the entry: later ones are greater. 1 is `.`, 2 is `..`. Cookies are never
    /// reused.
    pub cookie: u64,
    /// The inode number.
    pub ino: Ino,
    /// The type of the file.
    pub kind: FileType,
    /// The name.
    pub name: Bytes,
    /// The attributes of the file, if requested. `.` always has them: its size is the number of
    /// names at the start of a listing.
    pub attributes: Option<Attributes>,
}

/// The capacity of a file system, and how much of it is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Capacity {
    /// Capacity for contents, names and attributes, in bytes.
    pub bytes: u64,
    /// Bytes in use.
    pub used_bytes: u64,
    /// Capacity in inodes.
    pub inodes: u64,
    /// Inodes in use.
    pub used_inodes: u64,
    /// Capacity for keys of the state in each replica's memory, in bytes.
    pub memory_bytes: u64,
    /// Memory in use, in bytes.
    pub used_memory_bytes: u64,
}
