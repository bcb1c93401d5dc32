//! Tells an erased file from a lost one. In a snapshot, both give EIO.

use bftfs_fs::history::{ERASED_AT, RETENTION_XATTR};
use bftfs_fs::{Ino, Operation, Response};

/// The contents of a file in a snapshot are gone on purpose, since this date.
#[derive(Debug, thiserror::Error)]
#[error("it was erased at {0}")]
pub(crate) struct Erased(String);

impl Erased {
    /// `ask` answers a read in the snapshot.
    pub(crate) fn of(ask: impl FnOnce(Operation) -> Option<Response>, ino: Ino) -> Option<Self> {
        let read = Operation::Getxattr { ino, name: RETENTION_XATTR.into() };
        let Response::Data(text) = ask(read)? else { return None };
        Some(Self(str::from_utf8(&text.to_bytes()).ok()?.strip_prefix(ERASED_AT)?.into()))
    }
}
