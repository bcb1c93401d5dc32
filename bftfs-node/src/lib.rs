//! The inside of a program, not a library: any release may change it.
//!
//! `bftfs-node` has two jobs: the [`server`], which drives `bftfs-host` with the links of
//! `bftfs-net` and the disk of `bftfs-store`, and the operator's [`tools`]. Both use the other
//! modules.

#[cfg_attr(not(feature = "cold"), path = "bucket/absent.rs")]
pub mod bucket;
mod certified;
pub mod cli;
mod history;
mod level;
mod period;
mod reservations;
pub mod server;
pub mod site;
pub mod tools;
