//! What the journal and the store share: access to files, and the frame of small ones.

mod blob;
mod direct;
mod files;
mod identity;
mod seal;
#[cfg(test)]
mod tests;

pub(crate) use self::blob::Blob;
pub(crate) use self::direct::{ALIGNMENT, AlignedBuffer, Direct};
pub use self::files::{Disk, DiskFile, SECTOR};
pub use self::identity::IdentityFile;
pub(crate) use self::identity::UNFINISHED;
pub use self::seal::Seal;
pub(crate) use self::seal::tag_name;
#[cfg(test)]
pub(crate) use self::tests::open_identity_for_tests;
