//! The operator's commands.

pub(crate) mod admin;
pub(crate) mod archive;
pub(crate) mod backup;
mod checked;
pub(crate) mod copy_pack;
mod erased;
pub(crate) mod evidence;
pub mod export;
pub(crate) mod first_state;
pub mod format;
pub mod inspect;
mod metrics;
mod migrate;
mod owner;
mod progress;
pub(crate) mod purge;
pub(crate) mod salvage;
mod scratch;
pub(crate) mod scrub;
pub(crate) mod status;
mod unwind;
mod used_ids;

use bftfs_config::text;
