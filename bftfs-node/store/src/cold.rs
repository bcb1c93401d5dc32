//! Cold packs: full packs of contents in a bucket. `docs/on-disk.md` has the rules C1 to C9.

pub(crate) mod backoff;
pub(crate) mod copy;
pub(crate) mod failures;
pub(crate) mod health;
pub(crate) mod loose;
pub(crate) mod objects;
pub(crate) mod reads;
pub(crate) mod report;
