//! The store: the blocks of the last two checkpoints, addressed by digest.
//!
//! Blocks are appended to packs, files of about 64 MiB. A checkpoint appends its missing blocks and
//! then overwrites the older of two superblocks, which records the valid length of each pack.
//! An index, which is derived from them, has the place of each block and counts its references. A
//! mostly dead pack is emptied by moving its live blocks to the last pack, and removed when no
//! superblock refers to it. Full packs of contents may move to a bucket.

mod append;
mod audit;
mod blocks;
mod bookmark;
mod clean;
mod cold;
mod count;
mod damaged;
mod hosted;
mod import;
mod index;
mod listing;
mod open;
mod pack;
mod pinned;
mod progress;
mod queue;
mod room;
mod scrub;
mod shared;
mod stamp;
mod superblock;
mod table;
#[cfg(test)]
pub(crate) mod tests;
mod verify;

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::{io, mem};

use bftfs_net::Durability;
use bftfs_state::{Block, Digest, Part, Snapshot};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::UnboundedReceiver;
use tracing::warn;

use self::append::Appender;
pub(crate) use self::blocks::Fatal;
pub use self::blocks::{HeldCheckpoint, Reader, StoreBlocks, StoreContents, StoreReport};
pub use self::cold::ColdReport;
pub(crate) use self::cold::remember_settings;
use self::count::Counting;
pub(crate) use self::import::remove_unfinished;
use self::index::{Obsolete, Tier};
pub(crate) use self::pinned::Pinned;
pub(crate) use self::room::FREE_BYTES_MIN;
pub use self::scrub::ScrubReport;
use self::shared::Shared;
use self::stamp::IndexStamp;
use self::superblock::Superblock;
pub(crate) use self::table::discard as discard_index;
pub use self::verify::Damage;
pub(crate) use self::verify::verify;
use crate::disk::{DataError, Disk, Lock, Seal};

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

/// The newest checkpoint in a store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadedCheckpoint {
    /// Its sequence number.
    pub seq: u64,
    /// The additional data that was stored with it.
    pub meta: Vec<u8>,
    /// The roots of its trees, in the original order.
    pub roots: Vec<Digest>,
}

fn roots_of(checkpoint: &Option<LoadedCheckpoint>) -> &[Digest] {
    checkpoint.as_ref().map_or(&[], |checkpoint| &checkpoint.roots)
}

/// The checkpoints of one replica on disk.
#[derive(Debug)]
pub struct Store {
    shared: Arc<Shared>,
    /// The threads for background writes, scrubbing and the bucket.
    threads: Vec<JoinHandle<()>>,
    newest: Option<LoadedCheckpoint>,
    before: Option<LoadedCheckpoint>,
    /// That of the index on disk.
    stamp: IndexStamp,
    /// Packs that the newest superblock does not refer to. They are removed after the next
    /// superblock is written: until then they may be needed, if the newest one is damaged.
    obsolete: Vec<Obsolete>,
    /// The damaged pages because of which references cannot be counted. Nothing is removed then.
    unreadable: HashSet<Digest>,
    failed: bool,
    damaged: Option<UnboundedReceiver<Digest>>,
    _lock: Lock,
}

/// Creates an empty store.
pub(crate) fn create(dir: &Path, seal: &Seal) -> Result<(), DataError> {
    std::fs::create_dir_all(dir).map_err(DataError::io("create the directory", dir))?;
    if !pack::files(dir)?.is_empty() {
        let reason = "it has checkpoints, but the file `identity` that belongs to it is missing";
        return Err(DataError::damaged(dir, reason));
    }
    let disk = Disk::new(dir, Durability::Sync);
    let make = || {
        for generation in [0, 1] {
            let superblock = Superblock { generation, ..Superblock::default() };
            superblock.create(&disk, seal)?;
        }
        disk.sync_names()
    };
    make().map_err(DataError::io("write a superblock in", dir))
}

/// Whether a store has a checkpoint. Only its superblocks are read.
pub(crate) fn has_checkpoint(dir: &Path, seal: &Seal) -> Result<bool, DataError> {
    Ok(Superblock::newest(&Disk::new(dir, Durability::Sync), seal)?.0.newest.is_some())
}

impl Store {
    /// Returns a handle with which other threads read blocks.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader(self.shared.clone())
    }

    /// Returns a handle for trees whose long values are stored here, and for repairs.
    #[must_use]
    pub fn blocks(&self) -> StoreBlocks {
        StoreBlocks(self.shared.clone())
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
        let shared = &*self.shared.clone();
        // It cleans, so it comes before the blocks that are not pinned.
        self.write_within_room()?;
        let roots: Vec<Digest> = checkpoint.trees.iter().map(Snapshot::root).collect();
        if checkpoint.rewrite {
            self.offer_unpaged(checkpoint.trees);
        }
        checkpoint.added.iter().for_each(|block| shared.index().offer(block));
        let mut appender = shared.appender();
        self.check_threads()?;
        // Repaired blocks become durable with this checkpoint, too.
        appender.write_queued(shared, usize::MAX)?;
        let live = shared.index().bytes(Tier::Local).1;
        shared.index().next_round();
        let died = live.saturating_sub(shared.index().bytes(Tier::Local).1);
        self.count(checkpoint, &roots, &appender)?;
        let (seq, meta) = (checkpoint.seq, checkpoint.meta.to_vec());
        self.before = self.newest.replace(LoadedCheckpoint { seq, meta, roots });
        shared.index().held_until.take_if(|until| *until <= seq);
        self.review(&appender)?;
        drop(appender);
        let added = checkpoint.added.iter().map(|block| block.bytes.len() as u64).sum::<u64>();
        clean::clean(shared, Tier::Local, shared.options.clean_bytes + 2 * (added + died))?;
        self.commit()?;
        self.failed = false;
        Ok(())
    }

    /// Marks the store as failed until the operation has succeeded.
    fn begin(&mut self) -> io::Result<()> {
        if mem::replace(&mut self.failed, true) {
            return Err(io::Error::other("the store has failed and accepts no more checkpoints"));
        }
        self.check_threads()
    }

    fn check_threads(&self) -> io::Result<()> {
        let failure = self.shared.index().failure.clone();
        failure.map_or(Ok(()), |failure| Err(io::Error::other(failure)))
    }

    /// Queues the blocks in memory of which the store has no intact copy.
    fn offer_unpaged(&self, trees: &[Snapshot]) {
        for part in trees.iter().filter(|it| !it.tree().is_paged()).flat_map(Snapshot::parts) {
            if let Part::Page(block) | Part::Value(block) = part {
                // Reading marks a damaged copy.
                drop(self.shared.read_with(&block.digest, shared::IfCold::Request, |_| {}));
                self.shared.index().offer(&block);
            }
        }
    }

    /// Brings the counts of references to a new checkpoint.
    fn count(
        &mut self,
        checkpoint: &NewCheckpoint<'_>,
        roots: &[Digest],
        writing: &Appender,
    ) -> io::Result<()> {
        let counting = Counting { shared: &self.shared, writing };
        if checkpoint.rewrite {
            // If this fails, the damaged page may be one that the new state does not have.
            counting.follow(roots)?;
            self.unreadable.clear();
            self.shared.index().lacks_page = false;
        } else if let Err(why) = counting.extend(checkpoint.added, checkpoint.freed, roots)? {
            // The next start must not meet the same counts.
            self.shared.write_entries(writing, &[])?;
            return Err(io::Error::other(why));
        }
        for digest in checkpoint.freed {
            self.unreadable.remove(digest);
        }
        Ok(())
    }

    /// Counts all references if they are unknown and no damaged page prevents it.
    fn review(&mut self, writing: &Appender) -> io::Result<()> {
        let shared = &*self.shared;
        self.unreadable
            .retain(|page| shared.index().damaged.contains(page) || shared.read(page).is_err());
        if shared.index().counted.is_none() && self.unreadable.is_empty() {
            let counting = Counting { shared, writing };
            self.unreadable = counting.recount(roots_of(&self.newest), roots_of(&self.before))?;
            // The stamp on disk may vouch for wrong counts.
            shared.index().spilled |= !self.stamp.packs.is_empty();
        }
        shared.review_damage(writing)
    }

    /// Does what checkpoints do, while there is none to write: frees disk space, and makes fetched
    /// blocks durable. Returns false if there was nothing to do.
    ///
    /// # Errors
    /// If the disk fails. The store then accepts no more checkpoints.
    pub fn reclaim(&mut self) -> io::Result<bool> {
        self.begin()?;
        let shared = &*self.shared.clone();
        self.write_within_room()?;
        self.review(&shared.appender())?;
        clean::clean(shared, Tier::Local, shared.options.clean_bytes)?;
        let has_news = shared.appender().is_unsynced();
        let busy = has_news || self.has_obsolete() || self.is_index_due();
        if busy {
            self.commit()?;
        }
        self.failed = false;
        Ok(busy)
    }

    /// Whether the disk takes a few more packs.
    fn has_room(&self) -> bool {
        self.shared.has_free(self.shared.headroom())
    }

    /// Drops what an interrupted state transfer has fetched, if the disk is full. Much of it may
    /// belong to states that others have replaced, and would stop every further run, too.
    fn give_up_transfer(&mut self) -> io::Result<()> {
        let shared = &*self.shared.clone();
        // Neither 0.2.0 nor a rebuilt index tells of one.
        let may_be_one = shared.options.others || shared.index().is_transferring();
        if !may_be_one || self.has_room() {
            return Ok(());
        }
        while self.has_obsolete() {
            self.commit()?;
        }
        let gets_room = shared.options.cold && shared.index().going_cold().next().is_some();
        if gets_room || self.has_room() {
            return Ok(());
        }
        if shared.index().held_until.take().is_some() {
            warn!("the disk is full, so the interrupted state transfer begins anew");
        }
        loop {
            clean::clean(shared, Tier::Local, 0)?;
            if !self.has_obsolete() {
                return Ok(());
            }
            self.commit()?;
        }
    }

    fn has_obsolete(&self) -> bool {
        !self.obsolete.is_empty() || !self.shared.index().leaving.is_empty()
    }

    /// Closes the store, so that the next start need not catch up.
    ///
    /// # Errors
    /// If the disk fails. No checkpoint is lost.
    pub fn close(mut self) -> io::Result<()> {
        self.begin()?;
        self.end_threads();
        let shared = &*self.shared.clone();
        if !shared.is_full() {
            shared.appender().write_queued(shared, usize::MAX)?;
        }
        if shared.appender().is_unsynced() || !shared.index().leaving.is_empty() {
            self.commit()?;
        }
        let is_written = shared.index().changed.is_empty();
        if is_written { Ok(()) } else { self.write_index(&shared.appender()) }
    }

    /// Whether the index must be written with the next superblock.
    fn is_index_due(&self) -> bool {
        let index = self.shared.index();
        // A start could not catch up without such a pack.
        let is_stamped = |id| self.stamp.packs.contains_key(&id) && index.pack(id).is_none();
        let loses_pack = self.obsolete.iter().any(|obsolete| match obsolete {
            Obsolete::File(id) => is_stamped(*id),
            Obsolete::Object(name) => is_stamped(name.id),
        });
        let lacks_hold = index.held_until > index.seq && self.stamp.held_until <= index.seq;
        index.changed.len() >= self.shared.options.changed_entries
            || index.counted.is_some() && (index.spilled || loses_pack || lacks_hold)
    }

    /// Nothing may have been appended since the newest superblock.
    fn write_index(&mut self, writing: &Appender) -> io::Result<()> {
        let stamp = IndexStamp::of(&self.shared.index());
        let encoded = stamp.as_ref().map(|stamp| stamp.encode(&self.shared.seal));
        self.stamp = stamp.unwrap_or_default();
        self.shared.write_entries(writing, &encoded.unwrap_or_default())
    }

    /// Syncs everything that was written, overwrites the older superblock, writes the index if that
    /// is due, and removes the packs to which neither superblock refers. In this order.
    fn commit(&mut self) -> io::Result<()> {
        let shared = &*self.shared.clone();
        let mut appender = shared.appender();
        let unsynced = appender.take_unsynced(shared)?;
        let leaving = mem::take(&mut shared.index().leaving);
        let writing = self.is_index_due().then_some(appender);
        for file in &unsynced.files {
            shared.disk.sync(file)?;
        }
        if unsynced.new_names {
            shared.disk.sync_names()?;
        }
        let generation = shared.index().generation + 1;
        let (newest, before) = (self.newest.clone(), self.before.clone());
        let superblock = Superblock { generation, newest, before, packs: unsynced.packs };
        superblock.write(&shared.disk, &shared.seal)?;
        let mut index = shared.index();
        (index.generation, index.seq) = (generation, superblock.newest.map(|it| it.seq));
        for (id, len) in superblock.packs {
            index.packs.entry(id).and_modify(|pack| pack.stored = len);
        }
        drop(index);
        if let Some(writing) = writing
            && self.write_index(&writing).is_err()
        {
            // On a full disk only this makes room. A crash in between costs a rebuild.
            mem::take(&mut self.obsolete).into_iter().try_for_each(|it| self.remove(it))?;
            self.write_index(&writing)?;
        }
        mem::replace(&mut self.obsolete, leaving).into_iter().try_for_each(|it| self.remove(it))
    }

    fn remove(&self, obsolete: Obsolete) -> io::Result<()> {
        let id = match obsolete {
            Obsolete::File(id) => id,
            Obsolete::Object(name) => return self.shared.cold().give_up(name),
        };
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

    fn end_threads(&mut self) {
        self.shared.close();
        for thread in self.threads.drain(..) {
            // A panic would have aborted the process.
            drop(thread.join());
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // The threads must not write after the directory is unlocked.
        self.end_threads();
        self.shared.close_table();
    }
}
