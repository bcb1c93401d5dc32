//! The inside of a program, not a library: any release may change it.
//!
//! A replica: the protocol of `bftfs-proto` over the links of `bftfs-net`, with a disk.
//!
//! [`startup`] recovers the replica from its data directory (`bftfs-store`), and [`driver`] runs it.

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
pub mod disk_space;
pub mod driver;
mod evidence;
pub mod export;
mod history;
mod level;
mod members;
mod migrate;
pub mod ops;
mod parting;
mod period;
mod relaunch;
mod scratch;
mod site;
pub mod startup;
pub mod storage;
pub mod tools;
mod used_ids;
mod writer;
