//! The file client: what a mount or a program does with a call before the replicas see it.
//!
//! It has no socket, clock or thread, so mounts, programs and the simulator run the same code.
#![no_std]

extern crate alloc;
// The random calls of the unit tests must reach the limits.
#[cfg(test)]
extern crate bftfs_fs_small as bftfs_fs;
#[cfg(test)]
extern crate std;

mod behind;
mod cache;
mod client;
mod faults;
mod host;
mod rate;

pub use behind::output::FileOutput;
pub use behind::{BehindSettings, BehindStatus, CALL_BYTES_MAX, Rescue, write_bytes_max};
pub use cache::AnswerStore;
pub use client::{
    FileCall, FileClient, Notice, OpenId, ReadPolicy, UNKNOWN_GROUPS, is_of_snapshots,
    lists_snapshots,
};
#[cfg(feature = "faults")]
pub use faults::FileFault;
pub use host::{AgreementClient, ClientHost, FILE_TICKETS, HostOutput};
