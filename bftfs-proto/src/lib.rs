//! The agreement core: everything that correct replicas and clients must do alike.
//!
//! Nothing in this crate uses a clock, randomness, a socket, a file or a task: time is an argument
//! and outputs are data. `no_std` enforces it. The same code runs under tokio and quinn
//! (`bftfs-net`) and in the simulator (`bftfs-sim`).
//!
//! Read in this order: [`types`], [`config`], [`message`], [`auth`], [`frame`], [`evidence`],
//! [`members`], [`epochs`], [`chain`], [`level`],
//! [`engine`], [`contents`], [`service`], [`replica`], [`client`], [`caching`].
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod auth;
pub mod caching;
pub mod chain;
pub mod client;
pub mod codec;
pub mod config;
pub mod contents;
pub mod engine;
pub mod epochs;
pub mod evidence;
pub mod expired;
pub mod frame;
pub mod level;
pub mod members;
pub mod message;
pub mod replica;
pub mod service;
pub mod types;

pub use bftfs_state::{Block, Digest, Snapshot, Tree};
