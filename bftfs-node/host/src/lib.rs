//! The inside of a program, not a library: any release may change it.
//!
//! Every decision between a replica and its machine, without I/O. The node, the simulator, the
//! scripted tests and the fuzzers are *drivers*: each brings a clock, links and a disk, reads
//! [`Remains`] from that disk, and runs a [`ReplicaHost`].

#![no_std]

extern crate alloc;

mod certifier;
mod host;
mod origin;
mod parting;
mod recovery;
mod service;
mod store;
mod unstored;

pub use certifier::{Certifier, CheckpointRequests};
pub use host::{HostSetup, ReplicaHost};
pub use origin::Origins;
pub use parting::{Departure, Parting};
pub use recovery::{Injected, RecoveryError, Remains};
pub use service::HostedService;
pub use store::{HostStore, UnlimitedStore};
