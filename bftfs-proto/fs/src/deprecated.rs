//! Names of earlier releases (`docs/upgrading.md`).

use crate::{Effect, FileSystem, Ino, Operation, Touch, nudged_owner};

/// The former name of [`Response`](crate::Response).
#[deprecated(note = "use `Response`")]
pub type Reply = crate::Response;

/// The former name of [`DirectoryEntry`](crate::DirectoryEntry).
#[deprecated(note = "use `DirectoryEntry`")]
pub type Entry = crate::DirectoryEntry;

/// The former name of [`Inconsistency`](crate::Inconsistency).
#[deprecated(note = "use `Inconsistency`")]
pub type Damage = crate::Inconsistency;

/// The former name of [`BadEncoding`](crate::BadEncoding).
#[deprecated(note = "use `BadEncoding`")]
pub type Malformed = crate::BadEncoding;

/// The former name of the value [`BadEncoding`](crate::BadEncoding).
#[deprecated(note = "use `BadEncoding`")]
#[expect(non_upper_case_globals, reason = "it was a unit struct")]
pub const Malformed: crate::BadEncoding = crate::BadEncoding;

pub(crate) mod clients {
    /// The former name of [`RegisteredClient`](crate::RegisteredClient).
    #[deprecated(note = "use `RegisteredClient`")]
    pub type Client = crate::RegisteredClient;
}

/// The file that a nudge of the file service is about.
#[deprecated(note = "use `nudged_owner`")]
#[must_use]
pub fn nudged_file(about: &[u8]) -> Option<Ino> {
    nudged_owner(about).map(|(ino, _)| ino)
}

impl Operation {
    /// Whether the operation changes nothing, whatever the state is.
    #[deprecated(note = "use `effect`")]
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.effect() == Effect::Reads
    }

    /// What the operation does about the time of last access.
    #[deprecated(note = "use `effect`")]
    #[must_use]
    pub const fn touch(&self) -> Touch {
        if let Self::Readlink { touch, .. }
        | Self::Read { touch, .. }
        | Self::Readdir { touch, .. } = self
        {
            return *touch;
        }
        Touch::Never
    }
}

/// Compares the parameters. Functions cannot be compared, so `level_of` is left out.
impl PartialEq for FileSystem {
    fn eq(&self, other: &Self) -> bool {
        let limits = |of: &Self| (of.capacity_bytes, of.capacity_inodes, of.memory_bytes);
        let start = |of: &Self| (of.root_uid, of.root_gid, of.root_mode, of.founders);
        (limits(self), start(self), &self.administrators)
            == (limits(other), start(other), &other.administrators)
    }
}

impl Eq for FileSystem {}
