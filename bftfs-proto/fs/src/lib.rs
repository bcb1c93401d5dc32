//! The file service: POSIX operations as a deterministic function over the replicated state.
//!
//! Clients encode a [`Call`] and get back an [`Outcome`]. Calls that only read may be answered
//! without ordering. [`FileSystem`] executes and answers them.
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod admin;
mod allowance;
mod apply;
mod attributes;
mod budget;
mod caching;
mod call;
mod check;
mod errno;
mod execute;
mod files;
mod garbage;
pub mod history;
mod inspect;
pub mod internals;
mod layout;
mod level;
mod level1;
mod objects;
mod operation;
pub mod policy;
mod replay;
mod rules;
pub mod salvage;
mod service;
mod sessions;
mod stall;
mod state;

pub use admin::approvals::{approved_level, level_approval};
pub use admin::capacity::{agreed_capacity, reported_disk};
pub use admin::guard::{ADMIN_LOG_ENTRIES_MAX, is_guarded};
pub use admin::raise::replicas_below;
pub use admin::replicas::voting_report;
pub use admin::{approvals, registry, succession};
pub use attributes::{Attributes, FileType, Ino, ROOT, SetTime, Statistics, Time};
pub use call::{
    BadEncoding, Call, Credentials, GROUPS_MAX, decode_outcome, encode_outcome, is_error, is_urgent,
};
pub use check::{CheckNotes, Inconsistency, check, check_with, open_checked};
pub use errno::Errno;
pub use execute::Effect;
pub use garbage::{GarbageRounds, REMOVED_FILES_MAX, removed_files};
pub use inspect::{inspect, statistics};
pub use level::{LEVEL, LevelOf, agreed_level, claimed_level, level_report};
pub use operation::{
    AdminLogEntry, AdminRequest, Allocation, COPY_BYTES_MAX, Capacity, ClosedClient,
    DirectoryEntry, DiskSpace, FileGrant, IdRange, Lane, Lock, LockClass, LockKind, LockQuestion,
    Logged, OPERATION_STEPS_MAX, Operation, Outcome, RANGES_MAX, READ_BYTES_MAX, READDIR_BYTES_MAX,
    RELEASES_MAX, RUNS_MAX, Readmission, RegisteredClient, RenameMode, Response, Rule,
    SetAttributes, Sought, Touch, WRITE_BYTES_MAX, XattrMode, access, masked,
};
pub use service::FileSystem;
pub use sessions::delegation::{
    RETURN_NANOS_MAX, WANTED_NANOS_MAX, nudged_delegation, unsent_bytes, wanted_delegations,
};
pub use sessions::locks::{
    FILE_LOCKS_MAX, LockNudge, SESSION_LOCKS_MAX, SESSION_WAITS_MAX, nudged_owner,
};
pub use stall::{AwaitedFiles, awaited_file};
