//! The inside of a program, not a library: any release may change it.
//!
//! A replica's data directory; `docs/on-disk.md` specifies its formats. Each layer uses only those
//! above it in this table, and only [`system`] touches the machine.
//!
//! | modules | job |
//! |---|---|
//! | [`device`], [`table`], [`bucket`], [`runtime`] | the traits for the ways out, and for time |
//! | [`disk`], [`journal`] | files and their frames; the records of votes |
//! | `layout`, [`encryption`] | the bytes of packs, lists and superblocks; encrypted objects |
//! | `index`, `cold` | what is known of packs and blocks, and when a pack is deleted; the objects |
//! | `blocks` | reading, appending and counting blocks by digest |
//! | `tasks` | the steps of cleaner, scrubber, mover, prober and cold readers |
//! | `store`, [`writer`], [`data`] | checkpoints; the step that writes them; the whole directory |
//! | [`system`] | Linux, fjall and threads behind the traits |

mod blocks;
pub mod bucket;
mod cold;
pub mod data;
pub mod device;
pub mod disk;
pub mod encryption;
mod error;
mod format;
mod index;
pub mod journal;
mod layout;
mod options;
pub mod records;
pub mod runtime;
mod site;
mod store;
pub mod system;
pub mod table;
mod tasks;
pub mod writer;

pub use blocks::handles::{HeldCheckpoint, Reader, StoreBlocks, StoreContents, StoreReport};
pub use blocks::map::Fatal;
pub use blocks::passes::ScrubReport;
pub use blocks::purge::{Leftover, PurgeReport};
pub use cold::copy::copy_pack;
pub use cold::objects::remember_settings;
pub use cold::report::{ColdEncryption, ColdReport, UnknownReport};
pub use error::{DataError, is_rot};
pub use format::{FIRST_FORMAT, FORMAT, Owner};
pub use layout::superblock::LoadedCheckpoint;
pub use options::{DataOptions, SyncPolicy};
pub use site::Site;
pub use store::verify::Damage;
pub use store::{NewCheckpoint, Store};
