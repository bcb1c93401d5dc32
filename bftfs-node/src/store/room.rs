//! A store whose disk is full waits for its packs to go cold, instead of failing.
//!
//! Clients get ENOSPC only when f+1 disks are short, and one checkpoint can have more new blocks
//! than the disk has room for.

use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{io, thread};

use tracing::warn;

use super::append::EARLY_MAX;
use super::clean::clean;
use super::index::Tier;
use super::shared::Shared;
use super::{Store, StoreBlocks};

/// With less, the disk is full. It is more than a segment of the journal and one write of the
/// store. A replica with cold packs reports a shortage earlier by so much.
pub(crate) const FREE_BYTES_MIN: u64 = 56 << 20;
/// Less than this is written even then, while twice as much is free: clients must be able to remove
/// files.
pub(super) const FEW_BYTES: u64 = 8 << 20;
/// The pause between two looks at a full disk.
pub(super) const PAUSE: Duration = Duration::from_secs(1);

impl Shared {
    /// Whether the disk has so many free bytes. If that is unknown, the next write tells.
    pub(super) fn has_free(&self, bytes: u64) -> bool {
        let disk = rustix::fs::statvfs(self.disk.dir());
        !disk.is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) < bytes)
    }

    /// The room for a few more packs.
    pub(super) fn headroom(&self) -> u64 {
        4 * self.options.pack_bytes
    }

    /// Whether only [`Store::write_within_room`] may write blocks.
    pub(super) fn is_full(&self) -> bool {
        self.options.cold && !self.has_free(FREE_BYTES_MIN)
    }
}

impl Store {
    /// Writes the queued blocks of a store with a bucket, as there is room for them.
    pub(super) fn write_within_room(&mut self) -> io::Result<()> {
        let shared = &*self.shared.clone();
        if shared.options.cold {
            let writes = shared.index().queue.jobs.len() / EARLY_MAX;
            for _ in 0..=writes {
                let index = shared.index();
                let is_little = index.unstored_bytes.max(index.queue.bytes as u64) < FEW_BYTES;
                drop(index);
                self.await_room(if is_little { 2 * FEW_BYTES } else { FREE_BYTES_MIN })?;
                shared.appender().write_queued(shared, EARLY_MAX)?;
            }
        }
        Ok(())
    }

    /// Waits until so many bytes are free, or no pack is left that can go cold.
    pub(super) fn await_room(&mut self, bytes: u64) -> io::Result<()> {
        let shared = &*self.shared.clone();
        for pauses in (1_u64..).take_while(|_| !shared.has_free(bytes)) {
            shared.index().awaits_room = true;
            self.check_threads()?;
            clean(shared, Tier::Local, 0)?;
            if shared.appender().is_unsynced() || self.has_obsolete() {
                self.commit()?;
            }
            let waiting = shared.waiting_bytes();
            if waiting == 0 && !self.has_obsolete() {
                break;
            }
            if shared.is_stopping.load(Ordering::Relaxed) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            if pauses % 60 == 5 {
                let problem = shared.cold_report().problem;
                let why = problem.map(|problem| format!(": {problem}")).unwrap_or_default();
                warn!("the disk is full: waiting for {waiting} bytes to go cold{why}");
            }
            thread::sleep(PAUSE);
        }
        shared.index().awaits_room = false;
        Ok(())
    }
}

impl StoreBlocks {
    /// The replica stops. What has no room is in its journal.
    pub(crate) fn stop_waiting(&self) {
        self.0.is_stopping.store(true, Ordering::Relaxed);
    }
}
