//! The file `identity`: the owner of a data directory, and the directory's secret.

use std::fmt;
use std::io;
use std::path::Path;

use bftfs_net::Durability;
use bftfs_state::Digest;
use serde::{Deserialize, Serialize};

use super::{Blob, DataError, Disk, Seal};

/// Version of everything in the data directory, including the journal's records.
pub const FORMAT: u32 = 4;
/// The format of release 0905bbe, which is only exported.
pub(crate) const FIRST_FORMAT: u32 = 2;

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
}

/// Becomes `identity` when the directory is complete. No replica has run where it exists.
pub(crate) const UNFINISHED: &str = "identity.new";

const IDENTITY_MAGIC: [u8; 8] = *b"bftfs-ID";
/// Maximum size of the payload, in bytes.
const IDENTITY_MAX: usize = 1 << 10;

impl IdentityFile {
    /// Reads the identity of the data directory `path`, which must belong to `expected`.
    pub(crate) fn read(path: &Path, expected: &Owner) -> Result<Self, DataError> {
        Self::read_as(FORMAT, path, expected)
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
        Ok(kept)
    }

    /// Writes `identity` in the data directory `path` atomically.
    pub(crate) fn write(&self, path: &Path) -> Result<(), DataError> {
        let payload = postcard::to_allocvec(self).expect("an identity can be encoded");
        let disk = Disk::new(path, Durability::Sync);
        let write = || -> io::Result<()> {
            let bytes = Blob::encode(&IDENTITY_MAGIC, &Seal::OPEN, &payload, IDENTITY_MAX)?;
            let file = disk.create(UNFINISHED)?;
            disk.write(&file, &bytes, 0)?;
            disk.sync(&file)?;
            disk.rename(UNFINISHED, "identity")?;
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
