//! Snapshots and retained directories.

mod administration;
mod append_only;
mod authors;
mod changes;
mod closing;
mod damage;
mod digests;
mod expired;
mod expiry;
mod grace;
mod holds;
mod ledger;
mod makers;
mod model;
mod overlaps;
mod reading;
mod reservations;
mod retention;
mod rig;
mod room;
mod sizing;
mod times;
mod twin;
mod work;
mod years;
