//! The file service: POSIX operations as a deterministic function over the replicated state.
//!
//! Clients encode a [`Call`] and get back an [`Outcome`]. Calls that only read may be answered
//! without ordering. [`FileSystem`] executes and answers them.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod acl;
mod allocate;
mod apply;
pub mod approvals;
mod attributes;
pub mod behind;
mod budget;
mod caching;
mod call;
mod capacity;
mod check;
mod copy;
mod data;
mod delegation;
mod deprecated;
mod directory;
mod errno;
mod execute;
mod garbage;
mod home;
mod index;
mod inode;
mod layout;
mod level;
mod limbo;
mod locks;
mod names;
mod objects;
mod operation;
mod permissions;
pub mod policy;
mod raise;
pub mod registry;
mod rename;
mod replay;
mod replicas;
mod rules;
mod seek;
mod service;
mod state;
mod xattr;

pub use attributes::{Attributes, FileType, Ino, ROOT, SetTime, Statistics, Time};
pub use call::{BadEncoding, Call, Credentials, GROUPS_MAX, decode_outcome, encode_outcome};
pub use capacity::reported_disk;
pub use check::{Inconsistency, check, open_checked};
pub use delegation::{
    RETURN_NANOS_MAX, WANTED_NANOS_MAX, nudged_delegation, unsent_bytes, wanted_delegations,
};
pub use deprecated::clients::*;
pub use deprecated::*;
pub use errno::Errno;
pub use execute::Effect;
pub use level::{LEVEL, LevelOf, agreed_level, highest_level, level_report};
pub use locks::{FILE_LOCKS_MAX, SESSION_LOCKS_MAX, SESSION_WAITS_MAX, nudged_owner};
pub use operation::{
    AdminRequest, Allocation, COPY_BYTES_MAX, Capacity, DirectoryEntry, DiskSpace, IdRange, Lock,
    LockKind, Logged, OPERATION_STEPS_MAX, Operation, Outcome, RANGES_MAX, READ_BYTES_MAX,
    READDIR_BYTES_MAX, RELEASES_MAX, RUNS_MAX, RegisteredClient, RenameMode, Response, Rule,
    SetAttributes, Sought, Touch, WRITE_BYTES_MAX, XattrMode, access, masked,
};
pub use raise::{approved_level, level_approval, replicas_below};
pub use replicas::voting_report;
pub use service::FileSystem;
