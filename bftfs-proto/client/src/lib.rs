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
//! Below them, a [`Connection`] takes calls from any thread. It drives a
//! [`FileClient`](bftfs_file_client::FileClient), which tries delegation, cache and replicas in
//! turn.

mod backend;
mod connection;
mod files;
mod level;
pub mod timer;
mod unnested;

pub use bftfs_fs::{Attributes, Credentials, DirectoryEntry, Errno, FileType, Operation, Response};

pub use backend::{Backend, Done, Replicas};
pub use connection::{Connection, EventListener, undelegated};
pub use files::{Cause, ConnectError, File, FileError, Files, LockMode, OpenOptions};
pub use level::await_level;
