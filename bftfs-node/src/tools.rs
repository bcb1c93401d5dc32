//! The operator's commands.

pub(crate) mod admin;
pub(crate) mod archive;
pub(crate) mod backup;
mod checked;
pub(crate) mod copy_pack;
pub(crate) mod evidence;
pub mod export;
pub mod format;
mod former_data;
pub mod inspect;
mod metrics;
mod migrate;
mod owner;
mod progress;
pub(crate) mod purge;
pub(crate) mod restore_mark;
pub(crate) mod salvage;
mod scratch;
pub(crate) mod scrub;
pub(crate) mod status;
mod succession;
mod unwind;
mod used_ids;

use bftfs_config::text;
