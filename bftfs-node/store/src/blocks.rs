//! Blocks by digest. Any thread reads them through `map`; one at a time changes them in `append`.

pub(crate) mod append;
mod condition;
pub(crate) mod count;
mod doubt;
pub(crate) mod entries;
pub(crate) mod handles;
pub(crate) mod hosted;
pub(crate) mod listing;
pub(crate) mod map;
pub(crate) mod passes;
pub(crate) mod progress;
pub(crate) mod purge;
pub(crate) mod stamp;
