//! Access to the files of a bftfs cluster from a program.
//!
//! [`Files`] reads and writes by path, without FUSE and without root:
//!
//! ```no_run
#![doc = include_str!("../examples/journal.rs")]
//! ```
//!
//! [`Files::open`] gives a [`File`], whose locks exclude other programs and users of mounts:
//!
//! ```no_run
#![doc = include_str!("../examples/shared_log.rs")]
//! ```
//!
//! Below them, a [`ClientHandle`] runs a [`ClientHost`](bftfs_file_client::ClientHost) on the links
//! to the replicas, and its [`Connection`] takes calls from any thread. Mounts use these too.

mod connection;
mod driver;
mod files;
mod handle;
mod level;
mod readiness;
mod unnested;

pub use bftfs_fs::{Attributes, Credentials, DirectoryEntry, Errno, FileType, Operation, Response};

pub use connection::{AnyClient, Connection};
pub use files::{Cause, ConnectError, File, FileError, Files, LockMode, OpenOptions};
pub use handle::{ClientError, ClientHandle, ClientReport, ClientSettings};
pub use level::{LAST_RELEASED_LEVEL, LEVEL_PROBE, await_level};
pub use readiness::Readiness;
