//! What programs ask of a file client, and what it tells its driver besides answers.

use alloc::string::String;
use alloc::vec::Vec;

use bftfs_fs::{Call, Credentials, Ino, Lock, LockClass, LockQuestion, Operation, Touch};
use bftfs_proto::client::How;

/// The most pieces of a file that are read ahead, on the fastest link.
pub(super) const PIECES_MAX: usize = 16;

/// The only supplementary group of a caller whose groups are unknown. No process can have it. A
/// [`FileCall`] of such a caller is refused if any group could take away a right that it needs.
pub const UNKNOWN_GROUPS: u32 = u32::MAX;

/// A handle: an open file or directory. The caller chooses the number, and uses none twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OpenId(pub u64);

/// How a call reads. By default with read-only requests, and no more than it asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadPolicy {
    /// Whether lookups and reads are ordered.
    pub is_strict: bool,
    /// Whether the client below has a cache. Then it is filled by prefetch, and atime is updated
    /// after a read instead of by it.
    pub caches: bool,
    /// The most pieces of a file that are read ahead, of up to 1 MiB each.
    pub pieces_ahead: usize,
}

impl Default for ReadPolicy {
    fn default() -> Self {
        Self { is_strict: false, caches: false, pieces_ahead: PIECES_MAX }
    }
}

impl ReadPolicy {
    /// How a read updates atime itself, and whether an update follows it.
    pub(super) fn split(self, touch: Touch) -> (Touch, bool) {
        if self.caches && touch != Touch::Never { (Touch::Never, true) } else { (touch, false) }
    }

    /// How an operation is sent. Replicas do not answer a read-only request that has to update
    /// atime; the client below then has it ordered.
    pub(super) fn how(self, operation: &Operation) -> How {
        let is_ordered_by_mode = self.is_strict && operation.reads_contents();
        if is_ordered_by_mode || !operation.effect().allows_fast_read() {
            How::Ordered
        } else {
            How::Read
        }
    }
}

/// A call of a program, for [`FileClient::start`](super::FileClient::start). It may take several
/// operations. One through a handle has the rights of the user who opened that, and gives EINVAL if
/// it is not open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileCall {
    /// An operation that none of the others covers, such as a lookup, a mkdir or a chmod.
    Plain(Call),
    /// stat(2): the attributes of a file, with the atime of this client's earlier reads.
    Stat {
        /// The user.
        who: Credentials,
        /// The file.
        ino: Ino,
    },
    /// Removes a name. A file that is open here lasts until its last close.
    Remove {
        /// [`Operation::Unlink`] or [`Operation::Rename`]. Its `keep` is set here if necessary.
        call: Call,
        /// A thread has just looked the name up: a file that is kept stays for a second more.
        is_sought: bool,
    },
    /// Opens a file, and answers with its attributes. If it succeeds, even after it was cancelled,
    /// [`FileClient::close`](super::FileClient::close) has to follow.
    Open {
        /// The new handle.
        open: OpenId,
        /// [`Operation::Open`], [`Operation::Create`] or [`Operation::Tmpfile`].
        call: Call,
        /// Whether it is opened for writing.
        writes: bool,
    },
    /// Opens a directory to list or sync it, even a removed one. Answers with `Done`.
    OpenDirectory {
        /// The new handle.
        open: OpenId,
        /// The user.
        who: Credentials,
        /// The directory.
        ino: Ino,
    },
    /// Reads a file. EIO if locks of it were lost with the session since it was opened.
    Read {
        /// The handle.
        open: OpenId,
        /// The first byte.
        offset: u64,
        /// The number of bytes. At most [`READ_BYTES_MAX`](bftfs_fs::READ_BYTES_MAX) are read.
        length: u32,
        /// Whether it updates atime.
        touch: Touch,
    },
    /// Lists a part of a directory.
    List {
        /// The handle.
        open: OpenId,
        /// That of the entry before the part; 0 for the first part.
        cookie: u64,
        /// Whether it updates atime.
        touch: Touch,
    },
    /// Changes a file. EIO as for a read, and for a change of contents after a write-back error
    /// that no [`Self::Sync`] through the handle has reported.
    ///
    /// The counts of the parts are added up, and a write is short if a later part fails. Pages of
    /// a mapping that meet a write-back error give `Done`: the next sync of each writer fails.
    Change {
        /// The handle.
        open: OpenId,
        /// `Write`, `WriteBack`, `Allocate`, `Copy` or `Setattr` of that file, sent in turn.
        parts: Vec<Operation>,
        /// Whether it ends only when a quorum has it (`O_DSYNC`).
        synced: bool,
    },
    /// fsync(2): answers with `Done` once a quorum has the writes to the file that have started,
    /// and all that this client has acknowledged. EIO reports a write-back error.
    Sync(OpenId),
    /// Takes, changes or releases a lock, and answers with `Done`. Taking one gives EIO as a read
    /// does. A release that fails is repeated until it succeeds.
    Lock {
        /// The handle.
        open: OpenId,
        /// The lock. Its owner's locks end with the last handle through which it asked for any.
        lock: Lock,
        /// The system call that it belongs to.
        class: LockClass,
        /// Whether it waits for conflicting locks, without a deadline. If it is cancelled it ends
        /// within a second: with EAGAIN, unless it has the lock.
        wait: bool,
    },
    /// close(2) of one descriptor: releases the locks of an owner, and answers with `Done` once a
    /// quorum has the writes to the file, unless it is delegated and all changes are
    /// [written behind](crate::BehindSettings::write_behind). EIO if the handle writes, and has a
    /// write-back error to report.
    Flush {
        /// The handle, which stays open.
        open: OpenId,
        /// The process that closes the descriptor.
        owner: u64,
    },
    /// Renews the session from now on, and answers with `Done` after the first time. Without this,
    /// open files end when other clients unlink them.
    Renew {
        /// The time between renewals, in nanoseconds.
        interval_nanos: u64,
    },
    /// Sends the atime updates that were put off, and answers with `Done`.
    UpdateAtimes,
    /// An [`Operation::Lookup`] on the way along a path. If it finds a directory, the times, the
    /// size and the link count may be old, so that changes of its entries cost no request. All else
    /// is as with [`Self::Plain`].
    Resolve(Call),
    /// A program gives attributes to the file that it has created. Until the first
    /// [`Self::Flush`] of that handle, the call may return before a quorum has it, as a write may.
    /// Otherwise it is like [`Self::Plain`].
    Initialize {
        /// The handle that the create has opened.
        open: OpenId,
        /// `Setattr` without a size, `Setxattr` or `Removexattr` of that file.
        call: Call,
    },
}

/// What a driver should know or do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Somebody asks whether a locked file is still open. Pass on all closes that programs have
    /// made so far, and then call [`FileClient::drained`](super::FileClient::drained).
    Drain(LockQuestion),
    /// The replicas closed the session, and the locks of so many open files are lost.
    LocksLost(usize),
    /// One of these locks was exclusive. Its user's changes fail until it is unlocked or closed.
    UserStopped {
        /// The file.
        ino: Ino,
        /// The user who opened it.
        uid: u32,
        /// The process that took the lock.
        pid: u32,
    },
    /// Work in the background has failed, and is tried again.
    Retrying {
        /// What could not be done.
        task: &'static str,
        /// Why.
        cause: String,
    },
}
