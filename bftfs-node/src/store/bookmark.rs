//! Where and when scrubbing goes on after a restart.
//!
//! The file is not synced: without it, a whole pass follows after the usual pause.

use std::io;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};
use tracing::warn;

use super::index::Tier;
use super::shared::Shared;
use crate::disk::Blob;

pub(super) const NAME: &str = "scrub.bookmark";
const MAGIC: [u8; 8] = *b"bftfs-SC";
/// Maximum size of the payload, in bytes.
const MAX: usize = 64;
/// Time from the first start, or from the end of a pass, to the next automatic pass.
pub(super) const PAUSE: Duration = Duration::from_hours(6);

/// See the module.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Bookmark {
    /// The pause began so many seconds after 1970.
    PausedAt(u64),
    /// A pass has yet to read the packs from `next` to `last`.
    Reading { next: u32, last: u32 },
}

fn name(tier: Tier) -> &'static str {
    match tier {
        Tier::Local => NAME,
        Tier::Cold => "scrub-cold.bookmark",
    }
}

fn since_1970() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

impl Bookmark {
    /// A pause that begins now.
    pub(super) fn paused() -> Self {
        Self::PausedAt(since_1970().as_secs())
    }

    /// What is left of the pause. Nothing if the clock was set back: it may have been far ahead.
    pub(super) fn pause(self) -> Duration {
        let Self::PausedAt(at) = self else { return Duration::ZERO };
        PAUSE.saturating_sub(since_1970().checked_sub(Duration::from_secs(at)).unwrap_or(PAUSE))
    }

    /// That of the last run. Without one, a pause begins.
    pub(super) fn resume(shared: &Shared, tier: Tier) -> Self {
        Self::read(shared, tier).unwrap_or_else(|| {
            let paused = Self::paused();
            if shared.options.scrub_bytes_per_second > 0 {
                paused.write(shared, tier);
            }
            paused
        })
    }

    pub(super) fn read(shared: &Shared, tier: Tier) -> Option<Self> {
        let payload = Blob::read(&shared.disk.path(name(tier)), &MAGIC, &shared.seal, MAX).ok()?;
        postcard::from_bytes(&payload).ok()
    }

    /// Overwrites the file in place. It is smaller than a sector.
    pub(super) fn write(self, shared: &Shared, tier: Tier) {
        let write = || {
            let payload = postcard::to_allocvec(&self).map_err(io::Error::other)?;
            let file =
                shared.disk.reopen(name(tier)).or_else(|_| shared.disk.create(name(tier)))?;
            shared.disk.write(&file, &Blob::encode(&MAGIC, &shared.seal, &payload, MAX)?, 0)
        };
        if let Err(error) = write() {
            warn!("scrubbing will begin anew after a restart: {error}");
        }
    }
}
