//! A store whose disk is full waits for its packs to go cold, instead of failing.
//!
//! Clients get ENOSPC only when f+1 disks are short, and one checkpoint can have more new blocks
//! than the disk has room for.

use std::io;

use tracing::warn;

use super::Store;
use crate::cold::report::ColdEncryption;
use crate::device::StoreDefect;
use crate::index::packs::Tier;
use crate::tasks::clean::clean;
use crate::tasks::early::FULL_PAUSE_NANOS;

impl Store {
    /// Writes the queued blocks of a store with a bucket, as there is room for them. Returns false
    /// if it must be called again after a pause.
    pub(crate) fn write_within_room(&mut self) -> io::Result<bool> {
        let shared = self.shared.clone();
        let (options, few_bytes) = (&shared.options, shared.options.write_bytes());
        let writes = 1 + shared.index().queue.jobs() / shared.jobs_per_write();
        for _ in (0..writes).take_while(|_| options.cold) {
            let index = shared.index();
            let is_little = index.space.demand().unstored_bytes.max(index.queue.bytes())
                < few_bytes
                && !shared.disk.has_defect(StoreDefect::NoRoomForRemovals);
            drop(index);
            if !self.make_room(if is_little { 2 * few_bytes } else { options.free_bytes_min() })? {
                return Ok(false);
            }
            shared.appender().write_queued(shared.jobs_per_write())?;
        }
        Ok(true)
    }

    /// One step of the wait for so many free bytes. Returns true when they are free, or no pack is
    /// left that can go.
    fn make_room(&mut self, bytes: u64) -> io::Result<bool> {
        let shared = self.shared.clone();
        if !shared.disk.has_free(bytes) {
            shared.index().space.set_awaited(true);
            shared.check_tasks()?;
            clean(&shared, Tier::Local, 0)?;
            if shared.appender().is_unsynced() || self.has_obsolete() {
                self.commit()?;
            }
            let waiting = if shared.options.cold { shared.waiting_bytes() } else { 0 };
            if waiting > 0 || self.has_obsolete() {
                self.steps_without_room += 1;
                if self.steps_without_room % 60 == 5 {
                    let why =
                        shared.cold().problem().map(|it| format!(": {it}")).unwrap_or_default();
                    warn!("the disk is full: waiting for {waiting} bytes to go cold{why}");
                }
                return Ok(false);
            }
        }
        shared.index().space.set_awaited(false);
        self.steps_without_room = 0;
        Ok(true)
    }

    /// The whole wait, for a start or an import.
    pub(super) fn await_room(&mut self, bytes: u64) -> io::Result<()> {
        while !self.make_room(bytes)? {
            self.shared.runtime.sleep(FULL_PAUSE_NANOS);
        }
        Ok(())
    }

    /// Frees what earlier runs have left on a full disk: the blocks of checkpoints that they could
    /// not finish, and if need be those of a state transfer. These would stop each further run too.
    pub(super) fn free_leftovers(&mut self) -> io::Result<()> {
        let shared = &self.shared.clone();
        let (disk, options) = (&shared.disk, &shared.options);
        // The only repair of a single replica is to put the damaged superblock back.
        let may_free = options.others || self.had_both_superblocks;
        if !may_free || disk.has_free(options.headroom().max(options.free_bytes_min())) {
            return Ok(());
        }
        while self.has_obsolete() {
            self.commit()?;
        }
        // No pack goes until the format has risen for encryption, which takes room itself.
        let may_upload = shared.seal.encrypts || shared.encryption() == ColdEncryption::Off;
        let gets_room = options.cold && may_upload && shared.index().going_cold().next().is_some();
        let has_room = gets_room || disk.has_free(options.headroom());
        if !has_room && shared.index().holds.end_transfer(u64::MAX) {
            warn!("the disk is full, so the interrupted state transfer begins anew");
        }
        loop {
            clean(shared, Tier::Local, 0)?;
            if !self.has_obsolete() {
                return Ok(());
            }
            self.commit()?;
        }
    }
}
