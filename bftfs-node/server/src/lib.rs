//! The inside of a program, not a library: any release may change it.
//!
//! A running replica, which joins `bftfs-host`, the links of `bftfs-net` and the disk of
//! `bftfs-store`. [`run`] is its entry: [`startup`] recovers it from its data directory, and
//! `driver` runs it. The other public modules have what the commands of `bftfs-node` share with it.

pub mod block_socket;
#[cfg_attr(not(feature = "cold"), path = "bucket/absent.rs")]
pub mod bucket;
#[cfg(feature = "byzantine")]
mod byzantine;
pub mod certified;
mod disk_space;
mod driver;
mod entry;
pub mod evidence;
pub mod history;
mod inquiries;
mod introductions;
pub mod level;
mod members;
pub mod ops;
mod parting;
pub mod period;
mod relaunch;
pub mod reservations;
pub mod site;
pub mod startup;
pub mod storage;
mod tracer;
mod writer;

pub use entry::{RunOptions, run};
