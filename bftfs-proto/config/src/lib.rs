//! What a member reads before it connects.
//!
//! [`ClusterFile`] lists the members, and [`Identity`] is the own certificate and key. [`input`]
//! decodes the files and values that people write.

pub mod cluster_file;
#[cfg(feature = "clap")]
pub mod dir_option;
#[cfg(feature = "clap")]
pub mod headings;
pub mod hosts;
pub mod identity;
pub mod input;
pub mod nofollow;
pub mod reread;
pub mod text;

pub use cluster_file::{ClusterFile, Durability};
pub use identity::Identity;

/// What `--version` prints after the name of a program: the release, and the newest formats and
/// level that it knows.
pub const VERSION: &str =
    concat!(env!("CARGO_PKG_VERSION"), " (disk 6, archive 2, wire bftfs/8, level 6)");
