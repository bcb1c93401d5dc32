//! The work of a store between checkpoints, in [steps](crate::runtime).

pub(crate) mod audit;
pub(crate) mod clean;
pub(crate) mod cold_reader;
pub(crate) mod early;
pub(crate) mod mover;
pub(crate) mod prober;
pub(crate) mod purge;
mod rewrite;
pub(crate) mod scrub;
mod unknown;
