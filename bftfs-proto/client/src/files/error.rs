//! What can go wrong.

use std::io;
use std::path::{Path, PathBuf};

use crate::{ClientError, Readiness};
use bftfs_fs::Errno;
use bftfs_proto::client::Failure;

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConnectError {
    /// The cluster file, the certificate or the key cannot be used.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// Too few replicas answered.
    #[error("no quorum: {0}")]
    NoQuorum(Readiness),
    /// A quorum is connected, and gave no answer.
    #[error("cannot ask for the level of the cluster: {0}")]
    NoAnswer(#[from] Failure),
    /// The cluster is below this level.
    #[error(
        "the cluster is below level {0}: upgrade and start all of its replicas, or have its \
         administrators run `bftfs-node admin raise-level`"
    )]
    Level(u32),
}

/// Why a call failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Cause {
    /// The file system refused it.
    #[error(transparent)]
    Refused(#[from] Errno),
    /// The replicas gave no answer. A change may have been made, or may still be.
    #[error(transparent)]
    NoAnswer(#[from] Failure),
    /// A quorum gave an answer of the wrong kind.
    #[error("the replicas sent an unexpected answer; do they run another version?")]
    Unexpected,
    /// The file was opened without [`read`](super::OpenOptions::read). POSIX has EBADF for this.
    #[error("it is not open for reading")]
    NotOpenForReading,
    /// The file was opened without [`write`](super::OpenOptions::write) or `append`.
    #[error("it is not open for writing")]
    NotOpenForWriting,
}

/// A call that failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {path:?}: {cause}{advice}")]
#[non_exhaustive]
pub struct FileError {
    action: &'static str,
    /// The path that the call was given, or by which its file was opened.
    pub path: PathBuf,
    /// Why it failed.
    pub cause: Cause,
    advice: &'static str,
}

impl FileError {
    pub(super) fn about(action: &'static str, path: &Path) -> impl FnOnce(Cause) -> Self {
        move |cause| Self { action, path: path.to_owned(), cause, advice: "" }
    }

    pub(super) fn after_lost_locks(self) -> Self {
        let advice = "; its locks ended with the session, so others may have changed it: close it \
                      and open it again";
        Self { advice, ..self }
    }
}

impl From<FileError> for io::Error {
    fn from(error: FileError) -> Self {
        let kind = match error.cause {
            Cause::Refused(errno) => Self::from_raw_os_error(errno.code()).kind(),
            Cause::NoAnswer(Failure::Deadline) => io::ErrorKind::TimedOut,
            Cause::NotOpenForReading | Cause::NotOpenForWriting => io::ErrorKind::InvalidInput,
            Cause::NoAnswer(_) | Cause::Unexpected => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}
