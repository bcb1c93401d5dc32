//! The inside of tests, not a library: any release may change it.
//!
//! The simulator: the real core, codec, MACs and signatures, on virtual time.
//!
//! A seed determines everything: delays, losses, crashes, the operations of clients. Equal seeds
//! give equal runs, event for event. Simulated are the network ([`network`]), the disks ([`disk`]),
//! clocks and crashes ([`world`]), Byzantine replicas ([`cast`]) and clients ([`rogue`]).
//! [`invariants`] are checked after every step, the histories of the clients ([`workload`]) at the
//! end. [`scripted`] is a cluster without seeds, which a test or a fuzzer drives.

pub mod cast;
pub mod clock;
pub mod coverage;
mod dice;
pub mod disk;
pub mod faults;
mod handles;
pub mod invariants;
pub mod linear;
mod load;
pub mod network;
pub mod order;
mod organisation;
pub mod past;
pub mod register;
pub mod rogue;
pub mod scripted;
pub mod signatures;
mod sites;
mod storage;
pub mod trace;
pub mod workload;
pub mod world;

pub use cast::{Choices, Company};
pub use faults::FaultPlan;
pub use load::{Load, TIMED_SEEDS};
pub use world::{RunReport, World};
