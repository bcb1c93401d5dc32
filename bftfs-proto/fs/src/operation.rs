//! Operations: the requests of clients, as data.
//!
//! A new operation goes at the end. Search for `if let` and `matches!` above all in
//! `fs/src/call.rs`, `fs/src/budget.rs` and `file-client/src/behind`. The main places are:
//!
//! - `fs/src/execute.rs`: whether it reads or changes, and the code that does it;
//! - `fs/src/operation/traits.rs`: a row with its name, contents, inodes and level, and whether it
//!   `may_be_logged`;
//! - `file-client/src/behind/route.rs`: a mount executes an operation on delegated files itself if
//!   its level is at most `HOLDER_LEVEL`, and a change only if it may be logged. Otherwise it
//!   returns the delegation first, which is safe but slow. The tests in `route/tests.rs` find a new
//!   operation by themselves. A change returns when a quorum has it, unless `behind/change.rs` says
//!   otherwise;
//! - `fs/src/caching.rs`: which cached answers it changes;
//! - `fs/src/rules.rs`: which clients may use it;
//! - `fs/src/history`: a change asks `retention.rs` and `room.rs` first, and writes through
//!   `past.rs`; `view.rs` says whether a snapshot can answer a read;
//! - `fs/reference/src/perform.rs`: what the reference model does.
//!
//! Start it from `bftfs-mount/src/calls` as a `FileCall::Plain`, or through a handle as a `Change`.
//! In `file-client/src/client/session`, name its waits (`jobs.rs`), file (`writes.rs`) and
//! permissions (`groups.rs`).
//!
//! A new variant within a call, such as a `HistoryChange`, needs the open level in
//! `Operation::level`.

mod arguments;
mod authors;
mod clients;
mod history;
mod reply;
mod requests;
mod reservations;
mod traits;

use alloc::vec::Vec;
use core::net::SocketAddr;

use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::{ClientId, ReplicaId, SessionId};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::attributes::{FileType, Ino, Time};

pub(crate) use arguments::unmasked;
pub use arguments::{
    Allocation, DiskSpace, Lane, Lock, LockClass, LockKind, LockQuestion, Logged, RenameMode,
    SetAttributes, Sought, Touch, XattrMode, masked,
};
pub use authors::AuthorRun;
pub use clients::{ClosedClient, IdRange, RANGES_MAX, Readmission, RegisteredClient, Rule};
pub use history::{
    History, HistoryChange, HistoryQuestion, LegalHold, NameVersion, RetainedDirectory, Retention,
    RetentionTerms, Schedule, Searched, SnapshotInfo, SubtreeAdmission,
};
pub use reply::{
    AdminLogEntry, AdminRequest, Capacity, DirectoryEntry, FileGrant, Outcome, Response,
};
pub use requests::{EndedRequest, Ending};
pub use reservations::{Balance, Reservation};

/// Maximum number of bytes of one [`Operation::Read`]. A longer read returns this many.
pub const READ_BYTES_MAX: u32 = 1 << 20;
/// Maximum number of bytes of one [`Operation::Write`]. A longer write is refused.
pub const WRITE_BYTES_MAX: usize = 1 << 20;
/// Maximum number of runs of one [`Operation::WriteBack`]. With more it is refused.
pub const RUNS_MAX: usize = 16 << 10;
/// Maximum number of bytes of one [`Operation::Readdir`]. A longer listing returns this many.
pub const READDIR_BYTES_MAX: u32 = 1 << 20;
/// Maximum number of bytes of one [`Operation::Copy`]. A longer copy stops after this many.
pub const COPY_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of inodes in one [`Operation::Release`] or [`Operation::Hold`]. With more it is
/// refused.
pub const RELEASES_MAX: usize = 1024;

/// Maximum number of steps of any operation in any state, counted by [`bftfs_state::Tree::steps`].
/// They take some milliseconds. Listings of short names take the most. Only a list of extended
/// attributes in a snapshot can take more: 512 for each other snapshot in which all differ.
pub const OPERATION_STEPS_MAX: u64 = 1 << 16;

/// Bits of an access mask, as in access(2).
pub mod access {
    /// Execute a file, or search a directory.
    pub const EXECUTE: u8 = 1;
    /// Write.
    pub const WRITE: u8 = 2;
    /// Read.
    pub const READ: u8 = 4;
}

/// A file-system call. POSIX and `docs/semantics.md` define the results and errors. Any operation
/// can fail with [`crate::Errno::EINVAL`] and [`crate::Errno::ESTALE`].
///
/// Updating the time of last access is a change; the operations that may do so have a [`Touch`].
/// The umask is already applied to the permission bits in `mode`, see [`masked`].
///
/// The encoding depends on the order of the variants, so new ones are added at the end. The
/// compiler then lists the places that must know the operation: its effect in `execute.rs`, its
/// properties and its level in `operation/traits.rs`, its admission in `rules.rs`, and the
/// reference model.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Does nothing, but in the agreed order. Returns [`Response::Done`].
    Null,
    /// Looks up a name in a directory. Returns [`Response::Attributes`].
    Lookup {
        /// The directory.
        parent: Ino,
        /// The name; neither `.` nor `..`.
        name: Bytes,
    },
    /// Reads the attributes of a file. Returns [`Response::Attributes`].
    Getattr {
        /// The file.
        ino: Ino,
    },
    /// Checks permissions as access(2) does. Returns [`Response::Done`].
    Access {
        /// The file.
        ino: Ino,
        /// Bits of [`access`]. 0 checks whether the file exists.
        mask: u8,
    },
    /// Reads the target of a symbolic link. Returns [`Response::Target`].
    Readlink {
        /// The symbolic link.
        ino: Ino,
        /// Whether to update its atime.
        touch: Touch,
    },
    /// Reads an open file. Returns [`Response::Data`], which is short only at the end of the file.
    Read {
        /// The file.
        ino: Ino,
        /// The offset.
        offset: u64,
        /// Number of bytes, see [`READ_BYTES_MAX`].
        length: u32,
        /// Whether to update its atime, if `length` is not 0.
        touch: Touch,
    },
    /// Lists a directory. Returns [`Response::Entries`].
    Readdir {
        /// The directory.
        ino: Ino,
        /// The cookie of the last entry already read, or 0.
        cookie: u64,
        /// Number of bytes, in the format of FUSE; see [`READDIR_BYTES_MAX`].
        bytes_max: u32,
        /// Whether to return attributes (`READDIRPLUS`).
        plus: bool,
        /// Whether to update its atime.
        touch: Touch,
    },
    /// Reads the quota and its use. Returns [`Response::Statistics`].
    Statfs,
    /// Checks permissions for open(2). Returns [`Response::Attributes`].
    ///
    /// Replicas do not record open files: see `keep` in [`Self::Unlink`].
    Open {
        /// The file or directory.
        ino: Ino,
        /// Bits of [`access`].
        mask: u8,
        /// Whether to truncate the file to 0 bytes (`O_TRUNC`). That needs write permission.
        truncate: bool,
    },
    /// Changes all given attributes, or none. Returns [`Response::Attributes`]. If their size is
    /// greater than requested, truncating takes more than one operation: repeat it.
    Setattr {
        /// The file.
        ino: Ino,
        /// The attributes to change.
        set: SetAttributes,
        /// Whether the file is open for writing, as for ftruncate(2). Its owner may then change the
        /// size whatever the mode is.
        open: bool,
    },
    /// Opens a regular file, and creates it if the name is free. Returns [`Response::Attributes`].
    ///
    /// Opens an existing file as [`Self::Open`] does. If the name belongs to a file that is neither
    /// regular nor a directory, the result is [`crate::Errno::ESTALE`]: look it up again.
    Create {
        /// The directory.
        parent: Ino,
        /// The name.
        name: Bytes,
        /// Permission bits of a new file.
        mode: u32,
        /// Whether to fail if the file exists (`O_EXCL`).
        exclusive: bool,
        /// Bits of [`access`] to check on an existing file.
        mask: u8,
        /// Whether to truncate an existing file to 0 bytes (`O_TRUNC`).
        truncate: bool,
    },
    /// Creates a file that is neither a directory nor a symbolic link. Returns
    /// [`Response::Attributes`].
    Mknod {
        /// The directory.
        parent: Ino,
        /// The name.
        name: Bytes,
        /// The type of the file.
        kind: FileType,
        /// Permission bits.
        mode: u32,
        /// The device number of a device.
        rdev: u32,
    },
    /// Creates a directory. Returns [`Response::Attributes`].
    Mkdir {
        /// The parent directory.
        parent: Ino,
        /// The name.
        name: Bytes,
        /// Permission bits.
        mode: u32,
    },
    /// Creates a symbolic link. Returns [`Response::Attributes`].
    Symlink {
        /// The directory.
        parent: Ino,
        /// The name.
        name: Bytes,
        /// The target: 1 to 4095 bytes without NUL.
        target: Bytes,
    },
    /// Adds a name to a file. Returns [`Response::Attributes`].
    Link {
        /// The file. Not a directory.
        ino: Ino,
        /// The directory.
        parent: Ino,
        /// The name.
        name: Bytes,
    },
    /// Removes a name of a file that is not a directory. Returns [`Response::Removed`].
    Unlink {
        /// The directory.
        parent: Ino,
        /// The name.
        name: Bytes,
        /// If this is the last name of the file: whether to keep the file until the session
        /// releases it or ends. For files that are open.
        keep: bool,
    },
    /// Removes an empty directory. Returns [`Response::Removed`].
    Rmdir {
        /// The parent directory.
        parent: Ino,
        /// The name.
        name: Bytes,
        /// As in [`Self::Unlink`].
        keep: bool,
    },
    /// Renames a file. Returns [`Response::Removed`].
    Rename {
        /// The directory.
        parent: Ino,
        /// The name.
        name: Bytes,
        /// The new directory.
        new_parent: Ino,
        /// The new name.
        new_name: Bytes,
        /// What to do if the new name exists.
        mode: RenameMode,
        /// As in [`Self::Unlink`], for a file that is replaced.
        keep: bool,
    },
    /// Writes all of the data to an open file, or nothing. Returns [`Response::Written`].
    Write {
        /// The file.
        ino: Ino,
        /// The offset.
        offset: u64,
        /// Whether to write at the end of the file instead (`O_APPEND`).
        append: bool,
        /// At most [`WRITE_BYTES_MAX`] bytes.
        #[serde(skip)]
        data: Bytes,
    },
    /// Releases files without names that this session kept. It also finishes those that it made in
    /// an append-only directory, and ignores others. Returns [`Response::Done`].
    Release {
        /// At most [`RELEASES_MAX`].
        inos: Vec<Ino>,
    },
    /// Sets an extended attribute. Returns [`Response::Done`].
    Setxattr {
        /// The file.
        ino: Ino,
        /// The name with its namespace: 1 to 255 bytes without NUL.
        name: Bytes,
        /// At most 64 KiB.
        value: Bytes,
        /// What to do if the attribute exists.
        mode: XattrMode,
    },
    /// Reads an extended attribute. Returns [`Response::Data`].
    Getxattr {
        /// The file.
        ino: Ino,
        /// The name of the attribute.
        name: Bytes,
    },
    /// Lists the names of all extended attributes that the caller may see, each followed by a NUL.
    /// Returns [`Response::Data`].
    Listxattr {
        /// The file.
        ino: Ino,
    },
    /// Removes an extended attribute. Returns [`Response::Done`].
    Removexattr {
        /// The file.
        ino: Ino,
        /// The name of the attribute.
        name: Bytes,
    },
    /// Searches an open file for data or a hole (lseek(2)). Returns [`Response::Found`];
    /// [`Response::Reached`] if the search has to continue from there; or [`crate::Errno::ENXIO`]
    /// if there is none.
    Seek {
        /// The file.
        ino: Ino,
        /// The offset to start from.
        offset: u64,
        /// Whether to search for data or a hole.
        sought: Sought,
    },
    /// Allocates, zeroes or punches a range of an open file (fallocate(2)). Returns
    /// [`Response::Done`], or [`Response::Reached`] if the operation has to continue from there.
    Allocate {
        /// The file.
        ino: Ino,
        /// The offset.
        offset: u64,
        /// Number of bytes, not 0.
        length: u64,
        /// What to do with the range.
        how: Allocation,
    },
    /// Copies a range between open files, or within one (copy_file_range(2)). Holes stay holes.
    /// Returns [`Response::Written`] with the number of bytes copied: fewer than requested at the
    /// end of the file, and at the limit of one operation.
    Copy {
        /// The file to read.
        ino: Ino,
        /// The offset to read from.
        offset: u64,
        /// The file to write.
        target: Ino,
        /// The offset to write to.
        target_offset: u64,
        /// Number of bytes, see [`COPY_BYTES_MAX`].
        length: u64,
        /// Whether to update the atime of the file that is read, if any bytes are copied.
        touch: Touch,
    },
    /// Sets, changes or removes a lock of a regular file. Returns [`Response::Locked`], or
    /// [`Response::Waiting`] if its owner now waits for it. Repeat the operation to learn whether
    /// the lock was granted.
    SetLock {
        /// The file.
        ino: Ino,
        /// The lock that the owner gets in this range.
        lock: Lock,
        /// Whether to wait for conflicting locks. Otherwise they are an error.
        wait: bool,
    },
    /// Tests for a lock of another owner that conflicts with this one. Returns
    /// [`Response::Conflict`].
    GetLock {
        /// The file.
        ino: Ino,
        /// The lock to test. For [`LockKind::Unlock`], returns the first lock that it would remove.
        lock: Lock,
    },
    /// Stops waiting for a lock. Returns [`Response::Done`], or [`Response::Locked`] if it was
    /// granted.
    CancelLock {
        /// The file.
        ino: Ino,
        /// The lock that was requested.
        lock: Lock,
    },
    /// Removes all locks and waits of an owner on a file. Returns [`Response::Done`].
    ReleaseLocks {
        /// The file.
        ino: Ino,
        /// The owner, in this session.
        owner: u64,
    },
    /// Registers a client, or changes its key and rule. For administrators. Returns
    /// [`Response::Done`], or [`crate::Errno::EBUSY`] while the index of names is being built:
    /// repeat the operation.
    SetClient {
        /// The client. It need not have a record.
        client: ClientId,
        /// The new record.
        record: RegisteredClient,
    },
    /// Revokes all access of a client at once. For administrators. Returns [`Response::Done`].
    RevokeClient {
        /// The client.
        client: ClientId,
    },
    /// Lists the clients that have a record. For administrators. Returns [`Response::Clients`].
    ListClients {
        /// The last client already listed.
        after: Option<ClientId>,
    },
    /// Subscribes this session to the files that lose their last name, or renews its subscription.
    /// Mounts do so regularly. Such a file exists at least until all subscribers have acknowledged
    /// it, but not longer than a session may be idle. Returns [`Response::Unlinked`].
    Subscribe {
        /// Acknowledges the files up to this number. The session holds those that it has open.
        seen: u64,
    },
    /// Keeps files without names until this session releases them or ends. Returns
    /// [`Response::Held`].
    Hold {
        /// At most [`RELEASES_MAX`].
        inos: Vec<Ino>,
    },
    /// Writes what changed in a shared mapping of an open file (mmap(2)), but nothing beyond its
    /// end. Returns [`Response::Written`].
    WriteBack {
        /// The file.
        ino: Ino,
        /// The offset.
        offset: u64,
        /// For each run of changed bytes, the number of unchanged bytes before it, and its length.
        /// At most [`RUNS_MAX`].
        runs: Vec<(u32, u32)>,
        /// The bytes of all runs, at most [`WRITE_BYTES_MAX`].
        #[serde(skip)]
        data: Bytes,
    },
    /// Changes the capacity of the file system. For administrators. `None` leaves a bound
    /// unchanged, and no bound becomes lower than what is in use. Returns [`Response::Capacity`].
    SetCapacity {
        /// Bytes of contents, names and attributes.
        bytes: Option<u64>,
        /// Inodes.
        inodes: Option<u64>,
        /// Bytes of the state in each replica's memory.
        memory_bytes: Option<u64>,
    },
    /// Reports how much room the disk of a replica has. For replicas, each as a client of its own.
    /// The report is valid until the session ends. From level 3 on, that of a nearly full disk is
    /// valid until the next one. Returns [`Response::Done`].
    ReportDisk {
        /// The room.
        space: DiskSpace,
    },
    /// Creates a directory as [`Self::Mkdir`] does, and delegates it to this session with all that
    /// is made in it. Returns [`Response::Delegated`], or [`Response::Attributes`] if it was only
    /// created.
    MkdirDelegated {
        /// The parent directory.
        parent: Ino,
        /// The name.
        name: Bytes,
        /// Permission bits.
        mode: u32,
    },
    /// Executes operations that this session has executed itself on delegated files, each once.
    /// Returns [`Response::Replayed`], or [`crate::Errno::ESTALE`] if it holds no delegation.
    Log {
        /// The number of the first operation, counted from 0 in each session.
        first: u64,
        /// The operations, in order.
        entries: Vec<Logged>,
        /// Directories whose delegations the session returns after that. From level 2 on, the
        /// number after that of a directory returns it with files that are lost, and more than
        /// 1024 are refused.
        returned: Vec<Ino>,
        /// The encoded calls, one after the other.
        #[serde(skip)]
        data: Bytes,
    },
    /// Whether this session holds the delegation of a directory. Returns [`Response::Done`] or
    /// [`crate::Errno::ESTALE`].
    Holds {
        /// The directory.
        ino: Ino,
    },
    /// Reports that a session does not return a delegation that others want. For replicas. When a
    /// quorum of them reports it, all delegations of that session end. Returns [`Response::Done`].
    Reclaim {
        /// The directory.
        ino: Ino,
    },
    /// Delegates a directory again that was delegated before. Returns [`Response::Granted`], or
    /// [`crate::Errno::EAGAIN`] if that is not possible now.
    Delegate {
        /// Any file in it.
        ino: Ino,
    },
    /// Copies records of files that this session holds. Returns [`Response::Data`] with records
    /// until there are no more.
    Records {
        /// The directory of the delegation.
        top: Ino,
        /// The file whose contents to copy. Without, everything else of all files.
        of: Option<Ino>,
        /// The key of the last record that is known.
        after: Bytes,
    },
    /// Reports the level of a replica's program: which operations it knows. For replicas. Returns
    /// [`Response::Done`].
    ReportLevel {
        /// [`crate::LEVEL`] of that program.
        level: u32,
    },
    /// Gives a replica another key or address: it moves, or another machine takes its place. Or
    /// adds one after the last, or removes the last one. For administrators. Returns
    /// [`Response::Done`], or [`crate::Errno::EAGAIN`] until the replica that was changed before
    /// votes again.
    SetReplica {
        /// The replica.
        replica: ReplicaId,
        /// Its key from now on. `None` to remove it.
        key: Option<PublicKey>,
        /// Its address from now on.
        address: SocketAddr,
        /// Its present key, `None` to add it. With another one, the operation is refused.
        former: Option<PublicKey>,
    },
    /// Lists the replicas that were changed. For administrators. Returns [`Response::Replicas`].
    ListReplicas,
    /// Reports that a replica votes again after it was changed. For replicas. Returns
    /// [`Response::Done`].
    ReportVoting,
    /// Sets how many administrators have to ask for a change of the replicas, of an administrator,
    /// or of this number. For administrators. Returns [`Response::Done`]. Until enough have asked
    /// for the same, this and the other changes return [`Response::Requested`].
    SetApprovals {
        /// The number. Not more than there are administrators.
        needed: u32,
    },
    /// Lists the changes that administrators ask for. For them. Returns [`Response::Requests`].
    /// From level 4 the newest comes first, and changes that release 0.3.0 cannot decode are left
    /// out: [`HistoryQuestion::Requests`] has all.
    ListRequests,
    /// Ends the last request of the administrator who sends this. Returns [`Response::Done`], or
    /// [`crate::Errno::ENOENT`] if there is none.
    Withdraw,
    /// Raises the agreed level once all but f replicas have reported it, and enough administrators
    /// approve ([`crate::level_approval`]). For administrators. Returns [`Response::Level`]. Until
    /// then it changes nothing, and returns [`crate::Errno::EOPNOTSUPP`] at level 1 and
    /// [`crate::Errno::EAGAIN`] above.
    RaiseLevel {
        /// The level.
        level: u32,
    },
    /// Asks how much a holder may acknowledge before it is sent, and for the agreed time. Returns
    /// [`Response::Budget`]. Replicas that execute this refuse no change within that budget, and
    /// wait for a holder while it makes progress.
    Budget,
    /// As [`Self::SetLock`], for a lock of one class, and also for a file that is delegated to this
    /// session.
    SetLockOf {
        /// The file.
        ino: Ino,
        /// The lock that the owner gets in this range.
        lock: Lock,
        /// Whether to wait for conflicting locks.
        wait: bool,
        /// Its class.
        class: LockClass,
    },
    /// The same for [`Self::GetLock`].
    GetLockOf {
        /// The file.
        ino: Ino,
        /// The lock to test.
        lock: Lock,
        /// Its class.
        class: LockClass,
    },
    /// As [`Self::Reclaim`], but only of one grant: the report may be executed much later.
    ReclaimGrant {
        /// The directory.
        ino: Ino,
        /// When it was delegated.
        since: Time,
    },
    /// The file was read earlier: updates its time of last access as [`Touch::Relative`] does.
    /// Returns [`Response::Attributes`], or [`crate::Errno::ESTALE`] if the file has changed since.
    Accessed {
        /// The file.
        ino: Ino,
        /// Its time of last change when it was read. With `None`, any.
        ctime: Option<Time>,
    },
    /// From now on approvals also cover the access of clients and the capacity, and changes are
    /// logged. For administrators. Returns [`Response::Done`].
    Guard,
    /// Lists the changes that administrators have made. For them. Returns [`Response::AdminLog`].
    AdminLog {
        /// The number of the last entry that is known, or 0.
        after: u64,
    },
    /// As [`Self::CancelLock`], for a lock of one class.
    CancelLockOf {
        /// The file.
        ino: Ino,
        /// The lock that was requested.
        lock: Lock,
        /// Its class.
        class: LockClass,
    },
    /// Creates a regular file without a name (`O_TMPFILE`). This session keeps it until it releases
    /// it, or gives it a name with [`Self::Link`]. Returns [`Response::Unnamed`].
    Tmpfile {
        /// The directory whose group and default ACL it gets.
        parent: Ino,
        /// Permission bits.
        mode: u32,
    },
    /// As [`Self::Delegate`], also if some files have no name, this session has locks, or its
    /// client has a rule. The holder has to leave files without a name to the replicas, which may
    /// free them at any time. Returns [`Response::Regranted`].
    Redelegate {
        /// Any file in it.
        ino: Ino,
        /// With more files, the result is [`crate::Errno::EFBIG`]. In a large directory, removed
        /// files may count too.
        files_max: u64,
    },
    /// As [`Self::Records`], for some of the blocks of a file.
    Blocks {
        /// The directory of the delegation.
        top: Ino,
        /// The file.
        of: Ino,
        /// The index of the first block.
        first: u64,
        /// The index after the last one.
        end: u64,
    },
    /// A descriptor is closed through which an owner took locks, perhaps the last one. From now on
    /// this session is asked before anybody is refused because of them ([`Response::Asked`]).
    /// Returns [`Response::Done`].
    DoubtLocks {
        /// The file.
        ino: Ino,
        /// The owner.
        owner: u64,
    },
    /// This session has released what was closed before it was asked. The one who asked is told
    /// whether locks are left ([`crate::LockNudge::Answer`]). Returns [`Response::Done`].
    ConfirmLocks {
        /// The question, as it came.
        question: LockQuestion,
    },
    /// Reads in a snapshot; [`Self::at`] makes it. Returns what the read returns, but a listing may
    /// also return [`Response::Reached`] with a cookie. [`crate::Errno::ESTALE`] if the snapshot is
    /// removed, and [`crate::Errno::EROFS`] if this is no such read.
    At {
        /// The number of the snapshot.
        snapshot: u64,
        /// The encoded read. A nested operation could be nested without end.
        read: Bytes,
    },
    /// Lists the snapshots in which the caller can get to a directory. Returns
    /// [`Response::Snapshots`].
    Snapshots {
        /// The directory.
        ino: Ino,
        /// Only this one, or else [`crate::Errno::ENOENT`] or [`crate::Errno::EACCES`].
        name: Option<Bytes>,
    },
    /// Asks which retained directory a file is or lies below. Returns [`Response::RetainedTop`].
    RetainedTop {
        /// The file.
        ino: Ino,
    },
    /// For administrators. Returns [`Response::History`].
    ListHistory,
    /// For administrators. Returns [`Response::Done`] or [`Response::Requested`].
    ChangeHistory(HistoryChange),
    /// Takes and removes the snapshots that are due. For replicas. Returns [`Response::Done`].
    ReportHistory {
        /// The disk of this replica has no room for a second copy of the files.
        is_disk_short: bool,
    },
    /// From now on this session keeps the locks of a range of files that is delegated to it, also
    /// after the delegation. Operations on them give [`crate::Errno::EBUSY`]. Returns
    /// [`Response::Data`] with the range and its locks, or [`crate::Errno::EAGAIN`]. From level 6
    /// on, the number of locks that it may hand back follows.
    TakeCustody {
        /// Any of the files.
        ino: Ino,
    },
    /// Ends such a custody, if this session has it. Returns [`Response::Done`].
    ReturnCustody {
        /// Any of its files.
        ino: Ino,
        /// All their locks, encoded.
        locks: Bytes,
    },
    /// As [`Self::Redelegate`], which gives [`crate::Errno::ERANGE`] for a directory with several
    /// ranges of numbers. Returns [`Response::RegrantedRanges`].
    RedelegateRanges {
        /// Any file in it.
        ino: Ino,
        /// With more files, the result is [`crate::Errno::EFBIG`]. In a large directory, removed
        /// files may count too.
        files_max: u64,
    },
    /// For administrators. Each question says what it returns.
    AskHistory(HistoryQuestion),
    /// Asks all holders of delegations to send their changes; see [`HistoryQuestion::Awaited`]. For
    /// administrators. Returns [`Response::Done`].
    Gather,
    /// This session has sent all that it had when it was asked. Returns [`Response::Done`].
    Gathered {
        /// The number in the nudge.
        round: u64,
    },
    /// As [`Self::Blocks`], for a holder that knows their lengths. Returns [`Response::Data`] with
    /// 32 KiB for each index, or [`crate::Errno::EINVAL`] for more than [`READ_BYTES_MAX`].
    FullBlocks {
        /// The delegated directory.
        top: Ino,
        /// The file.
        of: Ino,
        /// The index of the first block.
        first: u64,
        /// The index after the last.
        end: u64,
    },
    /// Removes one request of the administrator who sends this, also one that has ended. Returns
    /// [`Response::Done`], or [`crate::Errno::ENOENT`].
    WithdrawRequest {
        /// See [`AdminRequest::digest`].
        change: Digest,
    },
    /// As [`Self::Log`], in one of two sequences that may overtake each other. Returns
    /// [`Response::LaneReplayed`].
    LaneLog {
        /// The sequence. [`Self::Log`] continues the main one.
        lane: Lane,
        /// The number of the first operation, counted from 0 in each lane of a session.
        first: u64,
        /// The operations, in order.
        entries: Vec<Logged>,
        /// The delegations that the session returns after that. Here and in the calls, the number
        /// of a file that is delegated by itself has the highest bit set.
        returned: Vec<Ino>,
        /// The encoded calls, one after the other.
        #[serde(skip)]
        data: Bytes,
    },
    /// Executes a write or a change of attributes, unless its file has changed since some time.
    /// Returns [`Response::Attributes`] with the new ones, or [`crate::Errno::ESTALE`].
    /// [`crate::Errno::EINVAL`] if it is no such change.
    IfUnchanged {
        /// The latest ctime that the file may have.
        since: Time,
        /// The encoded call. A nested operation could be nested without end.
        #[serde(skip)]
        data: Bytes,
    },
    /// Gives this session the locks of a file that its client's expired sessions held, unless
    /// anybody has asked for a conflicting one. Returns [`Response::Locked`], with whether this
    /// session has any now. So it can be repeated. ENOENT if the file has ceased to exist instead.
    ReclaimLocks {
        /// The file.
        ino: Ino,
        /// The sessions, at most [`bftfs_proto::expired::EXPIRED_SESSIONS_MAX`].
        sessions: Vec<SessionId>,
        /// Whether it reclaims the [custody](Self::TakeCustody) that has the file instead.
        is_custody: bool,
    },
    /// As [`Self::Create`], and delegates a new file to this session. Returns
    /// [`Response::DelegatedFile`], or [`Response::Attributes`] if it was only created or opened.
    CreateDelegated {
        /// The directory.
        parent: Ino,
        /// The name.
        name: Bytes,
        /// Permission bits of a new file.
        mode: u32,
        /// Whether to fail if the file exists.
        exclusive: bool,
        /// Bits of [`access`] to check on an existing file.
        mask: u8,
        /// Whether to truncate an existing file to 0 bytes.
        truncate: bool,
    },
}
