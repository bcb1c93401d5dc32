//! What the store knows in memory. Each part has one owner, and `rules` joins them.

pub(crate) mod changes;
pub(crate) mod counts;
pub(crate) mod damaged;
pub(crate) mod holds;
pub(crate) mod packs;
pub(crate) mod queue;
pub(crate) mod rules;
pub(crate) mod space;
