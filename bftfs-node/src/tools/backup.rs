//! Backups that need no trust and no stop (`docs/backups.md`; the format is in `docs/on-disk.md`).
//!
//! A backup is a stable checkpoint with the signatures of a quorum, and the blocks of its file
//! system. The backups in one directory share their blocks. Files there are written once, get their
//! name when they are durable, and are removed only by `prune`. The directory is `local`, or
//! `remote` in a bucket. With a `key`, its files are `encrypted`.

mod address;
mod calendar;
mod catalog;
mod changes;
mod command;
mod directory;
mod encrypted;
mod extract;
mod folder;
mod keeper;
mod key;
mod local;
mod packs;
mod prune;
mod records;
#[cfg_attr(not(feature = "cold"), path = "backup/remote/absent.rs")]
mod remote;
mod restore;
mod salvage;
mod series;
mod share;
mod summary;
mod take;
#[cfg(test)]
mod tests;
mod unchecked;
mod verify;

pub(crate) use command::{Backup, run, run_restore};
pub(crate) use restore::Restore;
