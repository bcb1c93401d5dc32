//! The real machine behind the traits: the files of Linux, a fjall database, threads and clocks.

mod files;
mod op;
mod permissions;
#[cfg(any(test, feature = "faults"))]
#[expect(missing_docs, reason = "only tests use it")]
pub mod record;
pub mod reopen;
pub mod runs;
mod table;
pub mod temporary;
mod threads;

use std::path::Path;
use std::sync::{Arc, Once};

use crate::disk::Disk;
use crate::site::Site;

/// A directory of this machine, whose changes are synced.
#[must_use]
pub fn disk(dir: &Path) -> Disk {
    static LIMIT: Once = Once::new();
    LIMIT.call_once(files::raise_file_limit);
    Disk::new(Arc::new(files::LinuxFiles), dir)
}

/// A data directory of this machine, without a bucket.
#[must_use]
pub fn site(dir: &Path) -> Site {
    let (tables, runtime) = (Arc::new(table::Fjall), Arc::new(threads::Threads::new()));
    Site { disk: disk(dir), tables, buckets: None, runtime }
}
