//! Where and when scrubbing goes on after a restart.
//!
//! The file is not synced: without it, a whole pass follows after the usual pause.

use std::io;

use bftfs_proto::types::Wall;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::disk::{Blob, Disk, Seal};
use crate::runtime::SECOND;

/// The bookmarks of the local packs and of the cold ones.
pub(crate) const NAMES: [&str; 2] = ["scrub.bookmark", "scrub-cold.bookmark"];
const MAGIC: [u8; 8] = *b"bftfs-SC";
/// Maximum size of the payload, in bytes.
const MAX: usize = 64;
/// Time from the first start, or from the end of a pass, to the next automatic pass over the local
/// packs, and over the cold ones. Some providers allow one download of a bucket in a month.
pub(crate) const PAUSE_SECONDS: [u64; 2] = [6 * 3600, 31 * 24 * 3600];

/// The state of scrubbing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Bookmark {
    /// The pause began so many seconds after 1970.
    PausedAt(u64),
    /// A pass has yet to read the packs from `next` to `last`.
    Reading { next: u32, last: u32 },
}

impl Bookmark {
    /// A pause that begins now.
    pub(crate) fn paused(now: Wall) -> Self {
        Self::PausedAt(now.0 / SECOND)
    }

    /// What is left of a pause of so many seconds. `None` if the clock was set back.
    pub(crate) fn pause_nanos(self, seconds: u64, now: Wall) -> Option<u64> {
        let Self::PausedAt(at) = self else { return Some(0) };
        (now.0 / SECOND).checked_sub(at).map(|past| seconds.saturating_sub(past) * SECOND)
    }

    pub(crate) fn read(disk: &Disk, name: &str, seal: &Seal) -> Option<Self> {
        postcard::from_bytes(&Blob::read(disk, name, &MAGIC, seal, MAX).ok()?).ok()
    }

    /// Overwrites the file in place. It is smaller than a sector.
    pub(crate) fn write(self, disk: &Disk, name: &str, seal: &Seal) {
        let write = || {
            let payload = postcard::to_vec(&self).map_err(io::Error::other)?;
            let file = disk.reopen(name).or_else(|_| disk.create(name))?;
            file.write(&Blob::encode(&MAGIC, seal, &payload, MAX)?, 0)
        };
        if let Err(error) = write() {
            warn!("scrubbing will begin anew after a restart: {error}");
        }
    }
}
