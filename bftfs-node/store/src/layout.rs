//! The bytes and names of the store's files.

pub(crate) mod bookmark;
pub(crate) mod object;
pub(crate) mod pack;
pub(crate) mod superblock;
pub(crate) mod window;
