//! What the threads of a store share: looking up, changing and reading blocks by digest.
//!
//! Any thread looks entries up. Only the holder of the appender changes them.

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};

use bftfs_state::Digest;
use bytes::Bytes;
use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::mpsc::UnboundedSender;
use tracing::warn;

use super::append::Appender;
use super::blocks::{BlockCache, Fatal, new_cache};
use super::cold::ColdStore;
use super::index::{Index, PackHome};
use super::pack::{self, BlockPlace};
use super::scrub::Scrub;
use super::table::{IndexEntry, IndexTable};
use crate::disk::{DataOptions, Disk, Seal};
use crate::scratch::ScratchError;

/// See the module.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) disk: Disk,
    pub(super) seal: Seal,
    pub(super) options: DataOptions,
    index: Mutex<Index>,
    /// `None` once the store is closed: handles may outlive it, and fjall locks its directory.
    table: Mutex<Option<Arc<IndexTable>>>,
    /// Locked before the index, never after it.
    appender: Mutex<Appender>,
    /// Signals that a block is queued for a background write, or that the store is closing.
    pub(super) work: Condvar,
    pub(super) cache: BlockCache,
    pub(super) read_bytes: AtomicU64,
    pub(super) scrub: Scrub,
    pub(super) repairs: UnboundedSender<Digest>,
    pub(super) cold: Option<Arc<ColdStore>>,
    /// Set in a running replica.
    pub(super) on_fatal: OnceLock<fn(&Fatal) -> !>,
    /// Reads wait for the bucket all the same.
    pub(super) is_replaying: AtomicBool,
    pub(super) is_stopping: AtomicBool,
}

/// What a read of a block in the bucket does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IfCold {
    Wait,
    /// It fails with [`io::ErrorKind::WouldBlock`], and the block's arrival is reported.
    Request,
}

impl Shared {
    pub(super) fn new(
        (disk, seal, options): (Disk, Seal, DataOptions),
        index: Index,
        table: IndexTable,
        repairs: UnboundedSender<Digest>,
        cold: Option<Arc<ColdStore>>,
    ) -> Self {
        Self {
            disk,
            seal,
            options,
            index: Mutex::new(index),
            table: Mutex::new(Some(Arc::new(table))),
            appender: Mutex::default(),
            work: Condvar::new(),
            cache: new_cache(options.cache_bytes),
            read_bytes: AtomicU64::new(0),
            scrub: Scrub::default(),
            repairs,
            cold,
            on_fatal: OnceLock::new(),
            is_replaying: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
        }
    }

    pub(super) fn index(&self) -> MutexGuard<'_, Index> {
        self.index.lock()
    }

    pub(super) fn appender(&self) -> MutexGuard<'_, Appender> {
        self.appender.lock()
    }

    fn with_table<T>(&self, act: impl FnOnce(&IndexTable) -> io::Result<T>) -> io::Result<T> {
        let table = self.table.lock().clone();
        let table = table.ok_or_else(|| io::Error::other("the store is closed"))?;
        act(&table).inspect_err(|error| {
            use io::ErrorKind::{QuotaExceeded, StorageFull};
            if !matches!(error.kind(), StorageFull | QuotaExceeded) {
                let is_discarded = table.condemn().is_ok();
                if let Some(end) = self.on_fatal.get() {
                    end(&Fatal::Index { why: error.to_string(), is_discarded });
                }
            }
        })
    }

    pub(super) fn entry(&self, digest: &Digest) -> io::Result<IndexEntry> {
        let changed = self.index().changed.get(digest).copied();
        changed.map_or_else(|| self.with_table(|table| table.get(digest)), Ok)
    }

    /// The entry of a block, if this copy is the current one.
    pub(super) fn entry_at(&self, id: u32, block: &BlockPlace) -> io::Result<Option<IndexEntry>> {
        Ok(Some(self.entry(&block.digest)?).filter(|it| (it.pack, it.at) == (id, block.at)))
    }

    /// Whether this copy is the current one, of a block that is needed.
    pub(super) fn is_in_use(&self, id: u32, block: &BlockPlace) -> io::Result<bool> {
        Ok(self.entry_at(id, block)?.is_some_and(|it| self.index().is_needed(&block.digest, &it)))
    }

    /// Changes an entry under the lock of the index.
    pub(super) fn update<T>(
        &self,
        _writing: &Appender,
        digest: Digest,
        change: impl FnOnce(&mut IndexEntry, &mut Index) -> T,
    ) -> io::Result<T> {
        let old = self.entry(&digest)?;
        let (mut new, mut index) = (old, self.index());
        let result = change(&mut new, &mut index);
        if new != old {
            index.replace(digest, &old, new);
        }
        Ok(result)
    }

    /// All entries as they are now, in no order.
    pub(super) fn entries<'a>(
        &'a self,
        _writing: &Appender,
    ) -> io::Result<impl Iterator<Item = io::Result<(Digest, IndexEntry)>> + use<'a>> {
        let changed = self.index().changed.clone();
        let recent = changed.clone().into_iter().filter(|(_, it)| *it != IndexEntry::default());
        let written = self
            .with_table(|table| Ok(table.scan()))?
            .filter(move |found| !found.as_ref().is_ok_and(|(it, _)| changed.contains_key(it)))
            .map(|found| found.or_else(|error| self.with_table(|_| Err(error))));
        Ok(recent.map(Ok).chain(written))
    }

    /// Moves the changed entries to the disk. With an empty stamp, a start rebuilds the index.
    pub(super) fn write_entries(&self, _writing: &Appender, stamp: &[u8]) -> io::Result<()> {
        let entries = self.index().changed.iter().map(|(digest, it)| (*digest, *it)).collect();
        self.with_table(|table| table.write(entries, stamp))?;
        let mut index = self.index();
        index.changed.clear();
        index.changed.shrink_to(self.options.changed_entries);
        index.spilled = stamp.is_empty();
        Ok(())
    }

    /// Bounds the memory of a change that may concern all blocks. A tool goes on without that if it
    /// cannot write its index: it may run on a rescue system, or beside a full disk.
    pub(super) fn spill(&self, writing: &Appender) -> io::Result<()> {
        let index = self.index();
        if index.stays_in_memory || index.changed.len() < 3 * self.options.changed_entries {
            return Ok(());
        }
        drop(index);
        match self.write_entries(writing, &[]) {
            Err(error) if self.with_table(|table| Ok(table.is_temporary()))? => {
                warn!("using more memory: {}", ScratchError::of_temporary(error));
                self.index().stays_in_memory = true;
                Ok(())
            }
            written => written,
        }
    }

    /// Reads and verifies a block; `None` if it is not here and no checkpoint needs it.
    ///
    /// # Errors
    /// With [`io::ErrorKind::InvalidData`] if the block should be there but is lost or damaged. Its
    /// repair is then requested.
    pub(super) fn read(&self, digest: &Digest) -> io::Result<Option<Bytes>> {
        self.read_with(digest, IfCold::Wait, |_| {})
    }

    /// Like [`Self::read`], and shows the block to `loaded` if it came from a pack.
    pub(super) fn read_with(
        &self,
        digest: &Digest,
        if_cold: IfCold,
        loaded: impl Fn(&Bytes),
    ) -> io::Result<Option<Bytes>> {
        loop {
            let queued = self.index().queue.get(digest).cloned();
            if let Some((bytes, _)) = queued {
                // It may be a slice of a frame, which an answer that is kept must not hold on to.
                return Ok(Some(Bytes::copy_from_slice(&bytes)));
            }
            let entry @ IndexEntry { pack: id, at, len, .. } = self.entry(digest)?;
            if entry == IndexEntry::default() {
                return Ok(None);
            }
            let block = BlockPlace { digest: *digest, at, len };
            let home = self.index().pack(id).map(|pack| pack.home.clone());
            let read = match home {
                Some(PackHome::Local(file)) => {
                    pack::read_block(&file, at, len, digest).map(Bytes::from)
                }
                Some(PackHome::Cold(name)) => self.read_cold(name, &block, if_cold),
                None => {
                    let lost = format!("block {digest} is lost");
                    Err(io::Error::new(io::ErrorKind::InvalidData, lost))
                }
            };
            match read.inspect(&loaded) {
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    // It may have been moved or repaired in the meantime.
                    let Some(entry) = self.entry_at(id, &block)? else { continue };
                    if !self.index().is_needed(digest, &entry) {
                        return Ok(None);
                    }
                    self.mark_damaged(*digest, &error.to_string());
                    return Err(error);
                }
                read => return read.map(Some),
            }
        }
    }

    /// A thread in the background cannot go on. The store's own thread reports it.
    pub(super) fn fail(&self, error: &io::Error) {
        self.index().failure = Some(error.to_string());
    }

    /// Tells all threads to end.
    pub(super) fn close(&self) {
        self.index().closing = true;
        self.work.notify_all();
        self.scrub.close();
        self.cold.iter().for_each(|cold| cold.close());
    }

    pub(super) fn close_table(&self) {
        let table = self.table.lock().take();
        drop(table);
    }
}
