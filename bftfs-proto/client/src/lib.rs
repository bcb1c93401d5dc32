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
//! A large write has up to eight parts under way within the file, and any of them may be written if
//! it fails. Parts that extend the file never leave a hole. They travel together, in a mount's
//! ordered log, if [`Files::write`] or an open for [large](OpenOptions::large) writes has created
//! the file, and otherwise one by one. So a large file is replaced faster by writing another and
//! renaming it. Large files are read ahead, and reads use a cache of 64 MiB. [`Files::append`]
//! takes one ordered operation if the file exists. A call in a directory that is delegated to a
//! mount waits until that mount has returned it. Special files give EINVAL.
//!
//! A call that fails at its deadline may still take effect. So do not repeat an append then, as a
//! `BufWriter` does. After a restore, `bftfs-certs follow` makes all calls fail with
//! [`Cause::NoAnswer`]: connect again.
//!
//! Below [`Files`], a [`ClientHandle`] runs a [`ClientHost`](bftfs_file_client::ClientHost) on the
//! links to the replicas, and its [`Connection`] takes calls from any thread. Mounts use these too.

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
