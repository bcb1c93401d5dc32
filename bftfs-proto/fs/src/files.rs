//! POSIX: files, directories, names, attributes and permissions.
//!
//! Nothing here imports `sessions` or `admin`.

pub(crate) mod acl;
pub(crate) mod allocate;
pub(crate) mod copy;
pub(crate) mod data;
pub(crate) mod directory;
pub(crate) mod index;
pub(crate) mod inode;
pub(crate) mod names;
pub(crate) mod permissions;
pub(crate) mod read;
pub(crate) mod rename;
pub(crate) mod seek;
pub(crate) mod xattr;
