//! The store: the blocks of the last two checkpoints, addressed by digest.
//!
//! Blocks are appended to packs, files of about 64 MiB. A checkpoint appends its missing blocks and
//! then overwrites the older of two superblocks, which records the valid length of each pack.
//! An index, which is derived from them, has the place of each block and counts its references. A
//! mostly dead pack is emptied by moving its live blocks to the last pack, and removed when no
//! superblock refers to it. Full packs of contents may move to a bucket.

pub(crate) mod import;
mod open;
mod room;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod verify;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::{io, mem};

use bftfs_state::{Block, Digest, Part, Snapshot};
use bytes::Bytes;
use tokio::sync::mpsc::UnboundedReceiver;
use tracing::warn;

use crate::blocks::append::Shared;
use crate::blocks::entries::EntryWriter;
use crate::blocks::handles::{Reader, StoreBlocks, StoreContents};
use crate::blocks::stamp::IndexStamp;
use crate::cold::reads::IfCold;
use crate::cold::report::ColdEncryption;
use crate::device::{DirectoryLock, StoreDefect};
use crate::disk::{Disk, Seal};
use crate::error::DataError;
use crate::format::{COLD_FORMAT, ENCRYPTING_FORMAT};
use crate::index::packs::{Obsolete, Tier};
use crate::layout::pack;
use crate::layout::superblock::{LoadedCheckpoint, Superblock, roots_of};
use crate::runtime::Worker;
use crate::table::Entries;
use crate::tasks::clean::clean;

/// A checkpoint to be written.
#[derive(Debug)]
pub struct NewCheckpoint<'a> {
    /// Its sequence number.
    pub seq: u64,
    /// Additional data, opaque to the store; at most half a MiB.
    pub meta: &'a [u8],
    /// The blocks that the previous checkpoint did not have.
    pub added: &'a [Block],
    /// The blocks that it no longer has, as often as they were added.
    pub freed: &'a [Digest],
    /// All of its trees. Their roots are stored; the rest is read only for `rewrite`.
    pub trees: &'a [Snapshot],
    /// The checkpoint does not follow from the previous one. The store has the blocks of its paged
    /// trees already, and finds the difference itself.
    pub rewrite: bool,
}

/// The checkpoints of one replica on disk.
#[derive(Debug)]
pub struct Store {
    shared: Shared,
    mover: Option<Worker>,
    /// The other tasks.
    workers: Vec<Worker>,
    /// The generation of the newest superblock, and its two checkpoints.
    generation: u64,
    newest: Option<LoadedCheckpoint>,
    before: Option<LoadedCheckpoint>,
    /// The stamp of the index table.
    stamp: IndexStamp,
    /// Packs that the newest superblock does not refer to. They are removed after the next
    /// superblock is written: until then they may be needed, if the newest one is damaged.
    obsolete: Vec<Obsolete>,
    /// The damaged pages because of which references cannot be counted. Nothing is removed then.
    unreadable: BTreeSet<Digest>,
    /// Whether both superblocks were intact at the start.
    had_both_superblocks: bool,
    /// For how long the store has waited for room.
    steps_without_room: u64,
    failed: bool,
    damaged: Option<UnboundedReceiver<Digest>>,
    _lock: DirectoryLock,
}

/// Creates an empty store.
pub(crate) fn create(disk: &Disk, seal: &Seal) -> Result<(), DataError> {
    let dir = disk.dir();
    disk.make()?;
    if !pack::ids(disk)?.is_empty() {
        let reason = "it has checkpoints, but the file `identity` that belongs to it is missing";
        return Err(DataError::damaged(dir, reason));
    }
    let make = || {
        for generation in [0, 1] {
            let superblock = Superblock { generation, ..Superblock::default() };
            superblock.create(disk, seal)?;
        }
        disk.sync_names()
    };
    make().map_err(DataError::io("write a superblock in", dir))
}

impl Store {
    /// The format that its directory needs.
    pub(crate) fn format(&self) -> u32 {
        let encrypts = self.shared.seal.encrypts || self.shared.encryption() == ColdEncryption::On;
        if encrypts { ENCRYPTING_FORMAT } else { COLD_FORMAT }
    }

    /// Returns a handle with which other threads read blocks.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader(Arc::clone(&self.shared))
    }

    /// Returns a handle for trees whose long values are stored here, and for repairs.
    #[must_use]
    pub fn blocks(&self) -> StoreBlocks {
        StoreBlocks(Arc::clone(&self.shared))
    }

    /// Returns the receiver of the digests of damaged or lost blocks. `None` after the first call.
    pub fn take_damaged(&mut self) -> Option<UnboundedReceiver<Digest>> {
        self.damaged.take()
    }

    /// Returns the verified block with this digest; see [`Reader::get`].
    ///
    /// # Errors
    /// If the block is damaged or lost.
    pub fn get(&self, digest: &Digest) -> io::Result<Option<Bytes>> {
        self.reader().get(digest)
    }

    /// Total size of all packs, in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.contents().bytes
    }

    /// Size of all live blocks, in bytes.
    #[must_use]
    pub fn live(&self) -> u64 {
        self.contents().live_bytes
    }

    /// Returns statistics of the store.
    #[must_use]
    pub fn contents(&self) -> StoreContents {
        self.blocks().report().contents
    }

    /// The entries of the index, for checkers.
    pub fn entries(&self) -> io::Result<Entries> {
        self.shared.appender().entries()
    }

    /// A page of the newest checkpoint that was found damaged when the index was built.
    pub(crate) fn unreadable_page(&self) -> Option<Digest> {
        self.unreadable.iter().next().copied()
    }

    /// Writes a checkpoint. When this returns, `data::open` finds it as the newest one, and the
    /// previous one is still there. Slow: call it on a separate thread.
    ///
    /// # Errors
    /// If the disk fails or is full, or if `added` and `freed` do not lead from the previous
    /// checkpoint to this one. The store then accepts no more checkpoints.
    pub fn write_checkpoint(&mut self, checkpoint: &NewCheckpoint<'_>) -> io::Result<()> {
        self.begin()?;
        let shared = &self.shared.clone();
        let roots: Vec<Digest> = checkpoint.trees.iter().map(Snapshot::root).collect();
        // No cleaner may see a block between its offer and its count: it need not be pinned.
        let mut appender = shared.appender();
        if checkpoint.rewrite {
            self.offer_unpaged(checkpoint.trees);
        }
        if !shared.disk.has_defect(StoreDefect::OfferBeforeRoom) {
            checkpoint.added.iter().for_each(|block| shared.index().offer(block));
        }
        self.shared.check_tasks()?;
        // Repaired blocks become durable with this checkpoint, too.
        appender.write_queued(usize::MAX)?;
        let live = shared.index().packs.bytes(Tier::Local).1;
        shared.index().next_round();
        let died = live.saturating_sub(shared.index().packs.bytes(Tier::Local).1);
        self.count(checkpoint, &roots, &appender)?;
        let (seq, meta) = (checkpoint.seq, checkpoint.meta.to_vec());
        self.before = self.newest.replace(LoadedCheckpoint { seq, meta, roots });
        shared.index().holds.end_transfer(seq);
        self.review(&appender)?;
        drop(appender);
        let added = checkpoint.added.iter().map(|block| block.bytes.len() as u64).sum::<u64>();
        clean(shared, Tier::Local, shared.options.clean_bytes + 2 * (added + died))?;
        self.commit()?;
        self.failed = false;
        Ok(())
    }

    /// Marks the store as failed until the operation has succeeded.
    fn begin(&mut self) -> io::Result<()> {
        if mem::replace(&mut self.failed, true) {
            return Err(io::Error::other("the store has failed and accepts no more checkpoints"));
        }
        self.shared.check_tasks()
    }

    /// Only in tests: [`StoreDefect::OfferBeforeRoom`].
    pub(crate) fn offer_early(&self, added: &[Block]) {
        if self.steps_without_room == 0 {
            added.iter().for_each(|block| self.shared.index().offer(block));
        }
    }

    /// Queues the blocks in memory of which the store has no intact copy.
    fn offer_unpaged(&self, trees: &[Snapshot]) {
        for part in trees.iter().filter(|it| !it.tree().is_paged()).flat_map(Snapshot::parts) {
            if let Part::Page(block) | Part::Value(block) = part {
                // Reading marks a damaged copy.
                drop(self.shared.read_with(&block.digest, IfCold::Request, |_| {}));
                self.shared.index().offer(&block);
            }
        }
    }

    /// Brings the counts of references to a new checkpoint.
    fn count(
        &mut self,
        checkpoint: &NewCheckpoint<'_>,
        roots: &[Digest],
        writer: &EntryWriter,
    ) -> io::Result<()> {
        if checkpoint.rewrite {
            // If this fails, the damaged page may be one that the new state does not have.
            writer.follow(roots)?;
            self.unreadable.clear();
            self.shared.index().counts.set_lacks_page(false);
        } else if let Err(why) = writer.extend(checkpoint.added, checkpoint.freed, roots)? {
            // The next start must not meet the same counts.
            writer.write_entries(&[])?;
            return Err(io::Error::other(why));
        }
        for digest in checkpoint.freed {
            self.unreadable.remove(digest);
        }
        Ok(())
    }

    /// Counts all references if they are unknown and no damaged page prevents it.
    fn review(&mut self, writer: &EntryWriter) -> io::Result<()> {
        let shared = &self.shared;
        self.unreadable
            .retain(|page| shared.index().damaged.contains(page) || shared.read(page).is_err());
        if !shared.index().counts.are_known() && self.unreadable.is_empty() {
            self.unreadable = writer.recount(roots_of(&self.newest), roots_of(&self.before))?;
            if !self.stamp.packs.is_empty() {
                shared.index().changed.distrust_stamp();
            }
        }
        writer.review_damage()
    }

    /// Does what checkpoints do, while there is none to write: frees disk space, and makes fetched
    /// blocks durable. Returns false if there was nothing to do.
    ///
    /// # Errors
    /// If the disk fails. The store then accepts no more checkpoints.
    pub fn reclaim(&mut self) -> io::Result<bool> {
        self.begin()?;
        let shared = &self.shared.clone();
        self.review(&shared.appender())?;
        clean(shared, Tier::Local, shared.options.clean_bytes)?;
        let has_news = shared.appender().is_unsynced();
        let busy = has_news || self.has_obsolete() || self.is_index_due();
        if busy {
            self.commit()?;
        }
        self.failed = false;
        Ok(busy)
    }

    fn has_obsolete(&self) -> bool {
        !self.obsolete.is_empty() || self.shared.index().packs.has_leaving()
    }

    /// Closes the store, so that the next start need not catch up.
    ///
    /// # Errors
    /// If the disk fails. No checkpoint is lost.
    pub fn close(mut self) -> io::Result<()> {
        self.begin()?;
        self.end_tasks();
        let shared = &self.shared.clone();
        if !shared.is_full() {
            shared.appender().write_queued(usize::MAX)?;
        }
        if shared.appender().is_unsynced() || shared.index().packs.has_leaving() {
            self.commit()?;
        }
        let is_written = shared.index().changed.len() == 0;
        if is_written { Ok(()) } else { self.write_index(&shared.appender()) }
    }

    /// Whether the index must be written with the next superblock.
    fn is_index_due(&self) -> bool {
        let seq = *self.shared.stored_seq();
        let index = self.shared.index();
        // A start could not catch up without such a pack.
        let is_stamped = |id| self.stamp.packs.contains_key(&id) && index.packs.get(id).is_none();
        let loses_pack = self.obsolete.iter().any(|obsolete| match obsolete {
            Obsolete::File(id) => is_stamped(*id),
            Obsolete::Object(name) => is_stamped(name.id),
        });
        let lacks_hold = index.holds.transfer() > seq && self.stamp.held_until <= seq;
        index.changed.len() >= self.shared.options.changed_entries
            || index.counts.are_known() && (index.changed.needs_stamp() || loses_pack || lacks_hold)
    }

    /// Nothing may have been appended since the newest superblock.
    fn write_index(&mut self, writer: &EntryWriter) -> io::Result<()> {
        let stamp = IndexStamp::of(&self.shared.index(), self.generation);
        let encoded = stamp.as_ref().map(|stamp| stamp.encode(&self.shared.seal));
        self.stamp = stamp.unwrap_or_default();
        writer.write_entries(&encoded.unwrap_or_default())
    }

    /// Syncs everything that was written, overwrites the older superblock, writes the index if that
    /// is due, and removes the packs to which neither superblock refers. In this order.
    fn commit(&mut self) -> io::Result<()> {
        let shared = &self.shared.clone();
        let mut appender = shared.appender();
        let unsynced = appender.take_unsynced()?;
        let leaving = shared.index().packs.take_leaving();
        let writer = self.is_index_due().then_some(appender);
        for file in &unsynced.files {
            shared.disk.sync(file)?;
        }
        if unsynced.new_names {
            shared.disk.sync_names()?;
        }
        let generation = self.generation + 1;
        let (newest, before) = (self.newest.clone(), self.before.clone());
        let mut packs = [&unsynced.packs[..], &shared.index().absent].concat();
        packs.sort_unstable();
        let superblock = Superblock { generation, newest, before, packs };
        superblock.write(&shared.disk, &shared.seal)?;
        self.generation = generation;
        *shared.stored_seq() = superblock.newest.map(|checkpoint| checkpoint.seq);
        let mut index = shared.index();
        superblock.packs.into_iter().for_each(|(id, len)| index.packs.mark_stored(id, len));
        drop(index);
        if let Some(writer) = writer
            && let Err(error) = self.write_index(&writer)
        {
            if shared.disk.has_defect(StoreDefect::IndexBeforeRoom) {
                return Err(error);
            }
            // On a full disk only this makes room. A crash in between costs a rebuild.
            mem::take(&mut self.obsolete).into_iter().try_for_each(|it| self.remove(it))?;
            self.write_index(&writer)?;
        }
        mem::replace(&mut self.obsolete, leaving).into_iter().try_for_each(|it| self.remove(it))
    }

    fn remove(&self, obsolete: Obsolete) -> io::Result<()> {
        let id = match obsolete {
            Obsolete::File(id) => id,
            Obsolete::Object(name) => return self.shared.cold().give_up(name),
        };
        assert!(
            !self.shared.index().packs.of(Tier::Local).contains_key(&id),
            "pack {id} is in use"
        );
        for name in [pack::name(id), pack::list_name(id)] {
            match self.shared.disk.remove(&name) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    warn!("cannot remove an obsolete file: {error}");
                }
                Ok(()) | Err(_) => {}
            }
        }
        Ok(())
    }

    fn end_tasks(&mut self) {
        // No step must wait for the bucket now.
        self.shared.cold.iter().for_each(|cold| cold.close());
        self.mover = None;
        self.workers.clear();
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // The tasks must not write after the directory is unlocked.
        self.end_tasks();
        self.shared.close_table();
    }
}
