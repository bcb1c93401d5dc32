//! The volume and the mount over a double of the replicas, with and without a kernel.

mod acl;
mod costs;
mod double;
mod kernel;
mod killed;
mod listings;
mod locker;
mod locks;
mod losses;
mod mappings;
mod mounted;
mod others;
mod moved;
mod page_cache;
mod races;
mod ranges;
mod rights;
mod script;
mod setting;
mod steps;
mod submounts;
mod syncs;
mod temporary;
mod times;
mod unlinked;
mod volume;
