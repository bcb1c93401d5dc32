//! Administration: clients, replicas, capacity, raising the level, and approvals for these.

mod admission;
pub mod approvals;
pub(crate) mod capacity;
pub(crate) mod guard;
mod level_approvals;
mod paths;
pub(crate) mod raise;
pub mod registry;
pub(crate) mod replicas;
pub(crate) mod requests;
pub mod succession;
