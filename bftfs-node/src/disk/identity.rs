//! The file `identity`: the owner of a data directory, and the directory's secret.

use std::fmt;
use std::io;
use std::path::Path;

use bftfs_net::Durability;
use bftfs_proto::level::Feature;
use bftfs_state::Digest;
use serde::{Deserialize, Serialize};

use super::{Blob, DataError, Disk, Seal, sync_directory};

/// The newest format of a data directory. That of a directory is that of its `identity`.
pub const FORMAT: u32 = 5;
/// The format of a directory below level 3, and of each file whose encoding has not changed since.
pub(crate) const BASE_FORMAT: u32 = 4;
/// The format of release 0905bbe, which is only exported.
pub(crate) const FIRST_FORMAT: u32 = 2;

/// The format of a directory at this agreed level. All releases that know the level can open it.
pub(crate) const fn format_at(level: u32) -> u32 {
    if Feature::DiskFormat5.holds_at(level) { FORMAT } else { BASE_FORMAT }
}

/// The owner of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The id of the cluster.
    pub cluster: Digest,
    /// The id of the replica.
    pub replica: u32,
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "replica {} of cluster {:?}", self.replica, self.cluster)
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct IdentityFile {
    pub(crate) identity: Owner,
    pub(crate) secret: [u8; 32],
    /// It is in the frame of the file, not in the payload.
    #[serde(skip)]
    pub(crate) format: u32,
}

/// Becomes `identity` when the directory is complete. No replica has run where it exists.
pub(crate) const UNFINISHED: &str = "identity.new";
/// Replaces `identity` when the format rises.
const RAISED: &str = "identity.next";

const IDENTITY_MAGIC: [u8; 8] = *b"bftfs-ID";
/// Maximum size of the payload, in bytes.
const IDENTITY_MAX: usize = 1 << 10;

impl IdentityFile {
    /// Reads the identity of the data directory `path`, which must belong to `expected`.
    pub(crate) fn read(path: &Path, expected: &Owner) -> Result<Self, DataError> {
        // In this order, because a running replica may raise the format in between.
        match Self::read_as(BASE_FORMAT, path, expected) {
            Err(DataError::Format { found: FORMAT, .. }) => Self::read_as(FORMAT, path, expected),
            other => other,
        }
    }

    /// The same for a directory of this format.
    pub(crate) fn read_as(format: u32, path: &Path, expected: &Owner) -> Result<Self, DataError> {
        let (file, seal) = (path.join("identity"), Seal { format, ..Seal::OPEN });
        let payload = Blob::read(&file, &IDENTITY_MAGIC, &seal, IDENTITY_MAX)?;
        let kept: Self = postcard::from_bytes(&payload)
            .map_err(|_| DataError::damaged(&file, "its contents cannot be read"))?;
        if kept.identity != *expected {
            let (found, expected) = (kept.identity, *expected);
            return Err(DataError::Foreign { path: path.to_owned(), found, expected });
        }
        Ok(Self { format, ..kept })
    }

    /// Writes `identity` in the data directory `path` atomically.
    pub(crate) fn write(&self, path: &Path) -> Result<(), DataError> {
        self.write_through(UNFINISHED, path)
    }

    /// Gives the data directory `path` this format atomically, unless it has it or a later one.
    pub(crate) fn raise(path: &Path, owner: &Owner, format: u32) -> Result<(), DataError> {
        let kept = Self::read(path, owner)?;
        if kept.format < format {
            Self { format, ..kept }.write_through(RAISED, path)
        } else {
            // An earlier run may have ended between the rename and its sync.
            sync_directory(path)
        }
    }

    fn write_through(&self, temporary: &str, path: &Path) -> Result<(), DataError> {
        let payload = postcard::to_allocvec(self).expect("an identity can be encoded");
        let disk = Disk::new(path, Durability::Sync);
        let write = || -> io::Result<()> {
            let bytes =
                Blob::encode_as(self.format, &IDENTITY_MAGIC, &Seal::OPEN, &payload, IDENTITY_MAX)?;
            let file = disk.create(temporary)?;
            disk.write(&file, &bytes, 0)?;
            disk.sync(&file)?;
            disk.rename(temporary, "identity")?;
            disk.sync_names()
        };
        write().map_err(DataError::io("write `identity` in", path))
    }
}

/// Reads the payload of `identity` and derives the seal from it.
#[cfg(test)]
pub(crate) fn open_identity_for_tests(path: &Path) -> (Vec<u8>, Seal) {
    let file = path.join("identity");
    let payload = Blob::read(&file, &IDENTITY_MAGIC, &Seal::OPEN, IDENTITY_MAX).unwrap();
    let kept: IdentityFile = postcard::from_bytes(&payload).unwrap();
    (payload, Seal::new(&kept.secret))
}
