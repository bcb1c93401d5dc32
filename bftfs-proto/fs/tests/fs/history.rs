//! Snapshots and retained directories.

mod administration;
mod changes;
mod damage;
mod digests;
mod expiry;
mod ledger;
mod model;
mod overlaps;
mod reading;
mod retention;
mod rig;
mod room;
mod twin;
mod work;
