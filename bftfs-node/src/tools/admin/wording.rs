//! Text about what has been read. Nothing here asks the cluster or prints.

pub(super) mod history;
pub(super) mod review;
pub(super) mod runs;
pub(super) mod slips;
