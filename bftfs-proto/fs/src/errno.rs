//! Errors of operations.

use serde::{Deserialize, Serialize};

macro_rules! errno {
    ($($(#[$doc:meta])* $name:ident = $code:literal, $text:literal;)*) => {
        /// The reason why an operation was refused, named and numbered as on Linux (errno(3)).
        #[derive(
            Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize,
            thiserror::Error,
        )]
        pub enum Errno {
            $($(#[$doc])* #[error($text)] $name,)*
        }

        impl Errno {
            /// The error number on most Linux machines (asm-generic/errno.h).
            #[must_use]
            pub const fn code(self) -> i32 {
                match self {
                    $(Self::$name => $code,)*
                }
            }
        }
    };
}

errno! {
    /// Only the owner or the superuser may do that.
    EPERM = 1, "operation not permitted";
    /// There is no such name, or the directory itself was removed.
    ENOENT = 2, "no such file or directory";
    /// The permission bits forbid it.
    EACCES = 13, "permission denied";
    /// The name exists.
    EEXIST = 17, "file exists";
    /// A directory was needed.
    ENOTDIR = 20, "not a directory";
    /// Directories are not allowed here.
    EISDIR = 21, "is a directory";
    /// An argument is invalid, or the request is malformed.
    EINVAL = 22, "invalid argument";
    /// The offset or size exceeds the maximum file size.
    EFBIG = 27, "file too large";
    /// The agreed quota of bytes or inodes is used up, or the replicas lack memory or disk space.
    ENOSPC = 28, "no space left";
    /// The file has the maximum number of links.
    EMLINK = 31, "too many links";
    /// A name or the target of a symbolic link is too long.
    ENAMETOOLONG = 36, "file name too long";
    /// The directory is not empty.
    ENOTEMPTY = 39, "directory not empty";
    /// Directories are nested too deeply.
    ELOOP = 40, "too many levels";
    /// The inode no longer exists.
    ESTALE = 116, "stale file handle";
    /// A value or an access control list is too long.
    E2BIG = 7, "argument list too long";
    /// The name of an extended attribute is empty or too long.
    ERANGE = 34, "numerical result out of range";
    /// The file has no such extended attribute.
    ENODATA = 61, "no data available";
    /// The namespace of extended attributes is unknown, or files of this type cannot have the
    /// attribute.
    EOPNOTSUPP = 95, "operation not supported";
    /// There is no data between the offset and the end of the file, or the offset is beyond the
    /// end.
    ENXIO = 6, "no such device or address";
    /// A conflicting lock is held by another owner.
    EAGAIN = 11, "locked by another";
    /// Waiting for the lock would close a cycle of owners that wait for each other.
    EDEADLK = 35, "deadlock avoided";
    /// The file, the session or the user has the maximum number of locks.
    ENOLCK = 37, "too many locks";
    /// The client may not change anything.
    EROFS = 30, "read-only file system";
    /// Another mount still uses the file alone, or the index of names is being built. Try again.
    EBUSY = 16, "not ready yet";
    /// A part of the state is damaged on this replica, and no other replica has it.
    EIO = 5, "input/output error";
}

/// A replica discards this answer, and executes the operation again when the value is repaired.
/// The answer stands if the value is marked as lost.
impl From<bftfs_state::MissingValue> for Errno {
    fn from(_: bftfs_state::MissingValue) -> Self {
        Self::EIO
    }
}
