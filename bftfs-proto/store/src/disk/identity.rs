//! The file `identity`: the owner of a data directory, and the directory's secret.

use std::io;

use serde::{Deserialize, Serialize};

use super::blob::Blob;
use super::files::Disk;
use super::seal::Seal;
use crate::error::DataError;
use crate::format::{BASE_FORMAT, FORMAT, Owner};

/// The contents of `identity`.
#[derive(Debug, Serialize, Deserialize)]
pub struct IdentityFile {
    pub(crate) identity: Owner,
    /// The [`Seal`] is derived from it.
    pub secret: [u8; 32],
    /// The format of the directory. It is in the frame of the file, not in the payload.
    #[serde(skip)]
    pub format: u32,
}

/// Becomes `identity` when the directory is complete. No replica has run where it exists.
pub(crate) const UNFINISHED: &str = "identity.new";
/// Replaces `identity` when the format rises.
const RAISED: &str = "identity.next";

const IDENTITY_MAGIC: [u8; 8] = *b"bftfs-ID";
/// Maximum size of the payload, in bytes.
const IDENTITY_MAX: usize = 1 << 10;

impl IdentityFile {
    /// Reads the identity of the data directory, which must belong to `expected`.
    pub fn read(disk: &Disk, expected: &Owner) -> Result<Self, DataError> {
        // In this order, because a running replica may raise the format in between.
        match Self::read_as(BASE_FORMAT, disk, expected) {
            Err(DataError::Format { found: FORMAT, .. }) => Self::read_as(FORMAT, disk, expected),
            other => other,
        }
    }

    /// The same for a directory of this format.
    pub fn read_as(format: u32, disk: &Disk, expected: &Owner) -> Result<Self, DataError> {
        let (file, seal) = (disk.path("identity"), Seal { format, ..Seal::OPEN });
        let payload = Blob::read(disk, "identity", &IDENTITY_MAGIC, &seal, IDENTITY_MAX)?;
        let found: Self = postcard::from_bytes(&payload)
            .map_err(|_| DataError::damaged(&file, "its contents cannot be read"))?;
        if found.identity != *expected {
            let (found, expected) = (found.identity, *expected);
            return Err(DataError::Foreign { path: disk.dir().to_owned(), found, expected });
        }
        Ok(Self { format, ..found })
    }

    /// Writes `identity` in the data directory atomically.
    pub(crate) fn write(&self, disk: &Disk) -> Result<(), DataError> {
        self.write_through(UNFINISHED, disk)
    }

    /// Gives the data directory this format atomically, unless it has it or a later one.
    pub fn raise(disk: &Disk, owner: &Owner, format: u32) -> Result<(), DataError> {
        let found = Self::read(disk, owner)?;
        if found.format < format {
            Self { format, ..found }.write_through(RAISED, disk)
        } else {
            // An earlier run may have ended between the rename and its sync.
            disk.sync_names().map_err(DataError::io("write `identity` in", disk.dir()))
        }
    }

    fn write_through(&self, temporary: &str, disk: &Disk) -> Result<(), DataError> {
        let payload = postcard::to_allocvec(self).expect("an identity can be encoded");
        let write = || -> io::Result<()> {
            let bytes =
                Blob::encode_as(self.format, &IDENTITY_MAGIC, &Seal::OPEN, &payload, IDENTITY_MAX)?;
            let file = disk.create(temporary)?;
            file.write(&bytes, 0)?;
            disk.sync(&file)?;
            disk.rename(temporary, "identity")?;
            disk.sync_names()
        };
        write().map_err(DataError::io("write `identity` in", disk.dir()))
    }
}
