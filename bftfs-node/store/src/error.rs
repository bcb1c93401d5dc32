//! Errors of the data directory.

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::format::{BASE_FORMAT, FIRST_FORMAT, FORMAT, Owner};

/// The reason why a data directory cannot be used.
#[derive(Debug, Error)]
pub enum DataError {
    /// An operation of the operating system failed.
    #[error("cannot {action} {}: {source}", path.display())]
    Io {
        /// The operation.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// Another process has it open.
    #[error(
        "the data directory {} is in use by another process; stop that one first, or give each \
         replica a directory of its own", .0.display()
    )]
    Locked(PathBuf),
    /// No replica has written there, or all of its data is gone.
    #[error(
        "there is no data of {expected} in {}. If the cluster is new, create it with `bftfs-node \
         format`. If the replica lost its data, run `bftfs-node recover`: it must not start as a \
         new one, because it has forgotten its votes. If most replicas lost theirs, or a restore \
         has begun, do neither: see docs/restore.md", path.display()
    )]
    Missing {
        /// The directory.
        path: PathBuf,
        /// The expected owner.
        expected: Owner,
    },
    /// The directory already holds data.
    #[error(
        "{} already holds the data of a replica: to discard it, move it away first", .0.display()
    )]
    Taken(PathBuf),
    /// Written by another version of this program.
    #[error(
        "{} has format {found}, this program knows formats {BASE_FORMAT} to {FORMAT}: {}",
        path.display(), way_on(*found)
    )]
    Format {
        /// The file.
        path: PathBuf,
        /// Its format.
        found: u32,
    },
    /// Written by another replica.
    #[error(
        "the data directory {} belongs to {found}, not to {expected}; check the paths in the \
         configuration. During a restore, move that data away, and run `bftfs-node restore`",
        path.display()
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// Its owner.
        found: Owner,
        /// The expected owner.
        expected: Owner,
    },
    /// The contents are intact, but no replica of this version can run with them.
    #[error(
        "{what} in {} cannot be used: it was written by another version of this program, or is \
         damaged; move the directory away and run `bftfs-node recover`", path.display()
    )]
    Unusable {
        /// The journal or the checkpoint.
        what: &'static str,
        /// The directory.
        path: PathBuf,
    },
    /// The contents are not what was written.
    #[error(
        "{} is damaged: {reason}. The replica may have forgotten votes, so it must not continue \
         with this data: restore the file or, if there are other replicas, move the whole \
         directory away and run `bftfs-node recover`", path.display()
    )]
    Damaged {
        /// The file or directory.
        path: PathBuf,
        /// The kind of damage.
        reason: String,
    },
    /// The secret with which the store has encrypted its cold packs is not there.
    #[error(
        "{} is missing, or is that of another data directory, so the cold packs cannot be \
         decrypted. Nothing was changed: put the right file back or, if there are other replicas, \
         move the whole directory away and run `bftfs-node recover`", .0.display()
    )]
    Secret(PathBuf),
}

/// What to do with a directory of another format.
fn way_on(format: u32) -> &'static str {
    if format == FIRST_FORMAT {
        "it is of release 0905bbe. Write it to an archive with this program (`bftfs-node export`), \
         and start a new cluster from that, as docs/upgrading.md describes"
    } else {
        "use the program that wrote it. To upgrade, export an archive with that program \
         (`bftfs-node export`) and create a new cluster from it (`bftfs-node format --import`)"
    }
}

impl DataError {
    pub(crate) fn damaged(path: &Path, reason: impl Into<String>) -> Self {
        Self::Damaged { path: path.to_owned(), reason: reason.into() }
    }

    /// Whether a file is missing or damaged. Any other error may be temporary.
    pub(crate) fn is_loss(&self) -> bool {
        match self {
            Self::Damaged { .. } => true,
            Self::Io { source, .. } => source.kind() == io::ErrorKind::NotFound,
            _ => false,
        }
    }

    /// Adds the failed operation and its path to an I/O error.
    pub fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { action, path, source }
    }
}

/// Whether this is how a file system reports damage. Other errors, such as a missing permission or
/// a lack of descriptors, say nothing about a file.
pub fn is_rot(error: &io::Error) -> bool {
    // The numbers of Linux. None has a kind of its own.
    const EIO: i32 = 5;
    const EBADMSG: i32 = 74;
    const EUCLEAN: i32 = 117;
    matches!(error.raw_os_error(), Some(EIO | EBADMSG | EUCLEAN))
}
