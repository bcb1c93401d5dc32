//! Access to the files of a bftfs cluster from a program.
//!
//! A [`Connection`] takes calls from any thread. It drives a
//! [`FileClient`](bftfs_fs::client::FileClient), which tries delegation, cache and replicas in
//! turn.

mod backend;
mod connection;
#[doc(hidden)]
pub mod timer;
mod unnested;

pub use backend::{Backend, Done, Replicas};
pub use connection::{Connection, EventListener, undelegated};
