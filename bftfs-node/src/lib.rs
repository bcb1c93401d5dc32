//! The inside of a program, not a library: any release may change it.
//!
//! A replica: the protocol of `bftfs-proto` over the links of `bftfs-net`, with a disk.
//!
//! [`data::open`] opens the replica's data directory, which holds the journal of its votes and the
//! store of its checkpoints; `docs/on-disk.md` specifies both formats. [`startup`] recovers the
//! replica from them and [`driver`] runs it.

mod admin;
mod archive;
mod backup;
#[cfg_attr(not(feature = "cold"), path = "bucket/absent.rs")]
pub mod bucket;
#[cfg(feature = "byzantine")]
mod byzantine;
mod certified;
mod checked;
pub mod cli;
pub mod data;
mod disk;
pub mod disk_space;
pub mod driver;
mod evidence;
pub mod export;
mod history;
pub mod journal;
mod last_run;
mod level;
mod members;
mod migrate;
pub mod ops;
mod parting;
mod period;
mod relaunch;
mod reopen;
mod runs;
mod scratch;
pub mod startup;
pub mod storage;
pub mod store;
pub mod tools;
mod used_ids;
mod writer;
