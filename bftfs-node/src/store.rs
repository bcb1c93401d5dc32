//! The store: the blocks of the last two checkpoints, addressed by digest.
//!
//! Blocks are appended to packs, files of about 64 MiB. A checkpoint appends its missing blocks and
//! then overwrites the older of two superblocks, which records the valid length of each pack.
//! References to blocks are counted in memory; at startup they are counted from the pages of the
//! trees. A mostly dead pack is emptied by moving its live blocks to the last pack, and removed
//! when no superblock refers to it.

mod append;
mod blocks;
mod bookmark;
mod clean;
mod index;
mod open;
mod pack;
mod pinned;
mod scrub;
mod superblock;
#[cfg(test)]
pub(crate) mod tests;
mod verify;
mod walk;

use std::collections::HashMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use bftfs_net::Durability;
use bftfs_state::{Block, Digest, Part, Snapshot};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::UnboundedReceiver;
use tracing::warn;

use self::blocks::Shared;
pub use self::blocks::{Reader, StoreBlocks, StoreContents, StoreReport};
use self::pack::BlockPlace;
pub(crate) use self::pinned::{Pinned, PinnedBlocks};
pub use self::scrub::ScrubReport;
use self::superblock::Superblock;
pub use self::verify::Damage;
pub(crate) use self::verify::verify;
use self::walk::walk;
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
    /// The checkpoint does not follow from the previous one. All of its missing blocks are written
    /// and all references are counted again.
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

/// The checkpoints whose references to blocks are unknown, because pages are damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnknownReferences {
    Nothing,
    /// The previous checkpoint.
    Before,
    /// Both checkpoints.
    Newest,
}

/// The checkpoints of one replica on disk.
#[derive(Debug)]
pub struct Store {
    shared: Arc<Shared>,
    /// The threads for background writes and for scrubbing.
    threads: Vec<JoinHandle<()>>,
    newest: Option<LoadedCheckpoint>,
    before: Option<LoadedCheckpoint>,
    /// Blocks that only the previous checkpoint needs.
    retiring: Vec<Digest>,
    /// Bytes that have become dead since the newest checkpoint was written.
    dead_since_checkpoint: u64,
    /// Packs that the newest superblock does not refer to. They are removed after the next
    /// superblock is written: until then they may be needed, if the newest one is damaged.
    obsolete: Vec<u32>,
    /// Full packs without a list, each with its length and blocks.
    unlisted: Vec<(u32, u64, Vec<BlockPlace>)>,
    unknown: UnknownReferences,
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

    /// Returns the receiver of the digests of damaged or lost blocks. Each is sent once until the
    /// block is repaired. `None` after the first call.
    pub fn take_damaged(&mut self) -> Option<UnboundedReceiver<Digest>> {
        self.damaged.take()
    }

    /// Returns the verified block with this digest; see [`Reader::get`].
    ///
    /// # Errors
    /// If the block is damaged or lost.
    pub fn get(&self, digest: &Digest) -> io::Result<Option<Bytes>> {
        self.shared.read(digest)
    }

    /// Total size of all packs, in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.shared.index().bytes().0
    }

    /// Size of all live blocks, in bytes.
    #[must_use]
    pub fn live(&self) -> u64 {
        self.shared.index().bytes().1
    }

    /// Returns statistics of the store.
    #[must_use]
    pub fn contents(&self) -> StoreContents {
        self.shared.contents()
    }

    /// Counts the references to all blocks from the pages of both checkpoints. Done at startup, and
    /// useful again after damaged pages were repaired. Returns whether the newest checkpoint is
    /// complete. Until both checkpoints can be read, nothing is removed.
    pub fn recount(&mut self) -> bool {
        let shared = &self.shared;
        shared.index().forget_references();
        let roots = |checkpoint: &Option<LoadedCheckpoint>| {
            checkpoint.as_ref().map_or_else(Vec::new, |found| found.roots.clone())
        };
        let unreadable = walk(shared, &roots(&self.newest), &mut |digest| {
            shared.index().refer(*digest);
            true
        });
        let mut retiring = Vec::new();
        let unreadable_before = walk(shared, &roots(&self.before), &mut |digest| {
            let mut index = shared.index();
            let news = !index.is_referred_to(digest) && index.retire(*digest);
            if news {
                retiring.push(*digest);
            }
            news
        });
        self.retiring = retiring;
        self.unknown = match (unreadable.is_empty(), unreadable_before.is_empty()) {
            (true, true) => UnknownReferences::Nothing,
            (true, false) => UnknownReferences::Before,
            (false, _) => UnknownReferences::Newest,
        };
        if self.unknown == UnknownReferences::Nothing {
            self.shared.index().sweep();
        }
        let lost = self.mark_lost();
        lost == 0 && unreadable.is_empty()
    }

    /// Requests the repair of blocks that the newest checkpoint needs and that are in no pack.
    fn mark_lost(&self) -> usize {
        let lost = self.shared.index().lost();
        for digest in &lost {
            self.shared.mark_damaged(*digest, &format!("block {digest} is lost"));
        }
        lost.len()
    }

    /// Writes a checkpoint. When this returns, `data::open` finds it as the newest one, and the
    /// previous one is still there. Slow: call it on a separate thread.
    ///
    /// # Errors
    /// If the disk fails or is full, or if `added` and `freed` do not lead from the previous
    /// checkpoint to this one. The store then accepts no more checkpoints.
    pub fn write_checkpoint(&mut self, checkpoint: &NewCheckpoint<'_>) -> io::Result<()> {
        self.begin()?;
        // Repaired blocks become durable with this checkpoint.
        let queued = self.shared.index().queued();
        self.shared.write_queued(queued)?;
        let roots: Vec<Digest> = checkpoint.trees.iter().map(Snapshot::root).collect();
        let retired = if checkpoint.rewrite {
            self.rewrite(checkpoint.trees, &roots)?
        } else {
            self.extend(checkpoint)?
        };
        let added = checkpoint.added.iter().map(|block| block.bytes.len() as u64).sum::<u64>();
        let budget = self.shared.options.clean_bytes + 2 * (added + self.dead_since_checkpoint);
        let (seq, meta) = (checkpoint.seq, checkpoint.meta.to_vec());
        let loaded = LoadedCheckpoint { seq, meta, roots };
        self.complete(loaded, retired, budget, checkpoint.rewrite)
    }

    /// Writes the first checkpoint from `blocks` of another source, in any order.
    ///
    /// # Errors
    /// If the disk fails, if a block cannot be read, or if a block is missing or superfluous. The
    /// store then accepts no more checkpoints.
    pub(crate) fn import(
        &mut self,
        checkpoint: LoadedCheckpoint,
        blocks: impl Iterator<Item = io::Result<Block>>,
    ) -> io::Result<()> {
        self.begin()?;
        let mut appender = self.shared.appender();
        for block in blocks {
            let Block { digest, bytes } = block?;
            appender.append(&self.shared, &digest, bytes)?;
        }
        appender.flush(&self.shared)?;
        drop(appender);
        let refuse = |reason| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        let retired = match self.count_whole(&checkpoint.roots) {
            Ok(retired) => retired,
            Err(page) => return refuse(format!("page {page} is missing or malformed")),
        };
        let index = self.shared.index();
        let (lost, idle) = (index.lost(), index.unreferenced());
        drop(index);
        if let Some(lost) = lost.first() {
            return refuse(format!("block {lost} is missing"));
        }
        if let Some(idle) = idle.first() {
            return refuse(format!("block {idle} is not part of it"));
        }
        self.complete(checkpoint, retired, 0, true)
    }

    /// Marks the store as failed until the operation has succeeded.
    fn begin(&mut self) -> io::Result<()> {
        if self.failed {
            return Err(io::Error::other("the store has failed and accepts no more checkpoints"));
        }
        self.failed = true;
        let failure = self.shared.index().failure.clone();
        failure.map_or(Ok(()), |failure| Err(io::Error::other(failure)))
    }

    /// Cleans packs, makes the checkpoint the newest, and releases the blocks that became dead.
    fn complete(
        &mut self,
        checkpoint: LoadedCheckpoint,
        retired: Vec<Digest>,
        budget: u64,
        rewritten: bool,
    ) -> io::Result<()> {
        let mut roots = checkpoint.roots.iter();
        if let Some(root) = roots.find(|root| !self.shared.index().is_referred_to(root)) {
            return Err(io::Error::other(format!("the checkpoint's root {root} was not added")));
        }
        let emptied = match self.unknown {
            UnknownReferences::Nothing => clean::clean(&self.shared, budget)?,
            UnknownReferences::Before | UnknownReferences::Newest => Vec::new(),
        };
        let before = self.newest.take();
        self.commit(checkpoint, before, emptied)?;
        self.release_retired(retired, rewritten);
        self.failed = false;
        Ok(())
    }

    /// Appends the missing blocks of `added`. Returns the blocks that this checkpoint no longer
    /// refers to.
    fn extend(&self, checkpoint: &NewCheckpoint<'_>) -> io::Result<Vec<Digest>> {
        let shared = &self.shared;
        self.append_missing(checkpoint.added.iter())?;
        for block in checkpoint.added {
            let mut index = shared.index();
            index.refer(block.digest);
            index.unpin(&block.digest);
        }
        let mut retired = Vec::new();
        for digest in checkpoint.freed {
            match shared.index().drop_reference(digest) {
                Some(true) => retired.push(*digest),
                Some(false) => {}
                None if self.unknown == UnknownReferences::Newest => {}
                None => {
                    let error = format!("block {digest} is freed more often than added");
                    return Err(io::Error::other(error));
                }
            }
        }
        Ok(retired)
    }

    /// Appends the missing blocks of the trees and counts all references again. Returns the blocks
    /// that the previous checkpoint had and this one has not.
    fn rewrite(&mut self, trees: &[Snapshot], roots: &[Digest]) -> io::Result<Vec<Digest>> {
        // A page that seemed present may turn out to be damaged. The second round then writes it.
        for _ in 0..2 {
            for tree in trees {
                self.append_missing(tree.parts().filter_map(|part| match part {
                    Part::Page(block) => Some(block),
                    Part::Value(block) => {
                        // Reading marks a damaged copy, so that it counts as missing. Pages are
                        // read in any case.
                        drop(self.shared.read(&block.digest));
                        Some(block)
                    }
                    // It is already in the store.
                    Part::Away(..) => None,
                }))?;
            }
            if let Ok(retired) = self.count_whole(roots) {
                self.mark_lost();
                return Ok(retired);
            }
        }
        Err(io::Error::other("pages of the checkpoint cannot be read back from the disk"))
    }

    /// Counts all references again, from the pages below `roots`. Returns the blocks that lost
    /// their last reference, or a page that cannot be read.
    fn count_whole(&mut self, roots: &[Digest]) -> Result<Vec<Digest>, Digest> {
        let mut counts: HashMap<Digest, u32> = HashMap::new();
        let unreadable = walk(&self.shared, roots, &mut |digest| {
            let count = counts.entry(*digest).or_insert(0);
            *count = count.saturating_add(1);
            true
        });
        if let Some(page) = unreadable.first() {
            return Err(*page);
        }
        let mut index = self.shared.index();
        counts.keys().for_each(|digest| index.unpin(digest));
        let retired = index.recount(counts);
        // The references of the previous checkpoint are still unknown.
        if self.unknown == UnknownReferences::Newest {
            self.unknown = UnknownReferences::Before;
        }
        Ok(retired)
    }

    fn append_missing<B: std::borrow::Borrow<Block>>(
        &self,
        blocks: impl Iterator<Item = B>,
    ) -> io::Result<()> {
        let mut appender = self.shared.appender();
        let mut seen = std::collections::HashSet::new();
        for block in blocks {
            let block = block.borrow();
            if !self.shared.index().is_placed(&block.digest) && seen.insert(block.digest) {
                appender.append(&self.shared, &block.digest, block.bytes.clone())?;
            }
        }
        appender.flush(&self.shared)
    }

    /// Frees disk space as checkpoints do, while there is none to write. Returns false if nothing
    /// is left to do before the next checkpoint.
    ///
    /// # Errors
    /// If the disk fails. The store then accepts no more checkpoints.
    pub fn reclaim(&mut self) -> io::Result<bool> {
        let Some(newest) =
            self.newest.clone().filter(|_| self.unknown == UnknownReferences::Nothing)
        else {
            return Ok(false);
        };
        self.begin()?;
        let moved = self.shared.index().moved;
        let emptied = clean::clean(&self.shared, self.shared.options.clean_bytes)?;
        let moved = self.shared.index().moved > moved;
        let busy = moved || !emptied.is_empty() || !self.obsolete.is_empty();
        if busy {
            let before = self.before.take();
            self.commit(newest, before, emptied)?;
        }
        self.failed = false;
        Ok(busy)
    }

    /// Syncs everything that was written and then overwrites the older superblock with these two
    /// checkpoints. Afterwards removes the packs to which neither superblock refers. The other
    /// superblock still refers to those in `emptied`.
    fn commit(
        &mut self,
        newest: LoadedCheckpoint,
        before: Option<LoadedCheckpoint>,
        emptied: Vec<u32>,
    ) -> io::Result<()> {
        let shared = &self.shared;
        let unsynced = shared.appender().take_unsynced(shared)?;
        for file in &unsynced.files {
            shared.disk.sync(file)?;
        }
        if unsynced.new_names {
            shared.disk.sync_names()?;
        }
        let generation = shared.index().generation + 1;
        let superblock =
            Superblock { generation, newest: Some(newest), before, packs: unsynced.packs };
        superblock.write(&shared.disk, &shared.seal)?;
        shared.index().generation = generation;
        (self.newest, self.before) = (superblock.newest, superblock.before);
        for id in std::mem::replace(&mut self.obsolete, emptied) {
            self.remove_pack(id);
        }
        Ok(())
    }

    /// Releases the blocks that neither of the two checkpoints needs.
    fn release_retired(&mut self, retired: Vec<Digest>, rewritten: bool) {
        let mut index = self.shared.index();
        if self.unknown == UnknownReferences::Newest {
            for digest in retired {
                index.retire(digest);
                self.retiring.push(digest);
            }
            return;
        }
        let old = std::mem::replace(&mut self.retiring, retired);
        old.iter().for_each(|digest| index.unretire(digest));
        for digest in &self.retiring {
            index.retire(*digest);
        }
        self.dead_since_checkpoint = old.iter().map(|digest| index.release(digest)).sum();
        index.expire_pins();
        if self.unknown == UnknownReferences::Before && !rewritten {
            self.unknown = UnknownReferences::Nothing;
            index.sweep();
        }
    }

    /// Removes a pack to which no superblock refers.
    fn remove_pack(&self, id: u32) {
        for name in [pack::name(id), pack::list_name(id)] {
            match self.shared.disk.remove(&name) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    warn!("cannot remove an obsolete file: {error}");
                }
                Ok(()) | Err(_) => {}
            }
        }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // The threads must not write after the directory is unlocked.
        self.shared.close();
        for thread in self.threads.drain(..) {
            // A panic would have aborted the process.
            drop(thread.join());
        }
    }
}
