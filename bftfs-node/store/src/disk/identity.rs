//! The file `identity`: the owner of a data directory, and the directory's secret.

use std::{fmt, io};

use serde::{Deserialize, Serialize};

use super::blob::Blob;
use super::files::Disk;
use super::seal::Seal;
use crate::error::DataError;
use crate::format::{BASE_FORMAT, COLD_FORMAT, ENCRYPTING_FORMAT, Owner};

/// The contents of `identity`.
#[derive(Serialize, Deserialize)]
pub struct IdentityFile {
    pub(crate) identity: Owner,
    /// The [`Seal`] is derived from it.
    pub secret: [u8; 32],
    /// The format of the directory. It is in the frame of the file, not in the payload.
    #[serde(skip)]
    pub format: u32,
}

impl fmt::Debug for IdentityFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the identity of {}, in format {}", self.identity, self.format)
    }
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
        Self::read_copy(disk, "identity")?.of(disk, expected)
    }

    /// The same for a directory of this format.
    pub fn read_as(format: u32, disk: &Disk, expected: &Owner) -> Result<Self, DataError> {
        Self::decode(format, disk, "identity")?.of(disk, expected)
    }

    /// Reads any replica's identity from a file of any name.
    pub fn read_copy(disk: &Disk, name: &str) -> Result<Self, DataError> {
        let mut format = BASE_FORMAT;
        // Upwards, because a running replica may raise the format in between.
        loop {
            format = match Self::decode(format, disk, name) {
                Err(DataError::Format {
                    found: next @ (COLD_FORMAT | ENCRYPTING_FORMAT), ..
                }) if next > format => next,
                other => return other,
            };
        }
    }

    fn decode(format: u32, disk: &Disk, name: &str) -> Result<Self, DataError> {
        let seal = Seal { format, ..Seal::OPEN };
        let payload = Blob::read(disk, name, &IDENTITY_MAGIC, &seal, IDENTITY_MAX)?;
        let found: Self = postcard::from_bytes(&payload)
            .map_err(|_| DataError::damaged(&disk.path(name), "its contents cannot be read"))?;
        Ok(Self { format, ..found })
    }

    fn of(self, disk: &Disk, expected: &Owner) -> Result<Self, DataError> {
        if self.identity != *expected {
            let (found, expected) = (self.identity, *expected);
            return Err(DataError::Foreign { path: disk.dir().to_owned(), found, expected });
        }
        Ok(self)
    }

    /// The keys of the directory.
    pub fn seal(&self) -> Seal {
        Seal { encrypts: self.format >= ENCRYPTING_FORMAT, ..Seal::new(&self.secret) }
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
        let payload = postcard::to_vec(self).expect("an identity can be encoded");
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
