//! Appending blocks to the current pack.
//!
//! Packs are written through the page cache. The agreement's thread reads them, and would wait for
//! the disk after a direct write.

use std::io;
use std::sync::Arc;

use bftfs_proto::contents::PIECE_BYTES;
use bftfs_state::Digest;
use bytes::Bytes;
use tracing::warn;

use super::index::{Pack, PackHome, PackSizes};
use super::pack::{self, BlockPlace};
use super::queue::QueuedWrite;
use super::room;
use super::shared::Shared;
use crate::disk::DiskFile;

/// Size at which the write buffer is written, in bytes.
const BUFFER: u64 = 1 << 20;
/// A pack is synced each time that queued blocks have added so many bytes to it.
const SYNC_BYTES: u64 = 4 << 20;
/// Maximum number of blocks in one background write.
pub(super) const EARLY_MAX: usize = 256;

/// The end of the log. Its lock serializes all writers of blocks and of the index.
#[derive(Debug, Default)]
pub(super) struct Appender {
    /// The second pack has the whole blocks of contents, if packs go cold.
    current: [Option<Current>; 2],
    next_id: u32,
    /// Files written since their last sync.
    dirty: Vec<Arc<DiskFile>>,
    /// Files were created since their names were last synced.
    new_names: bool,
}

/// The pack that is being filled.
#[derive(Debug)]
pub(super) struct Current {
    pub(super) id: u32,
    pub(super) file: Arc<DiskFile>,
    /// Size of the file and the buffer, in bytes.
    pub(super) len: u64,
    /// All of its blocks.
    pub(super) blocks: Vec<BlockPlace>,
    /// Size of those that are in the file, in bytes.
    written: u64,
    /// The others, each with its header.
    buffer: Vec<([u8; pack::HEADER], Bytes)>,
    /// Its size when it was found or last [synced early](Appender::sync_early).
    synced: u64,
    /// Found at startup and not written since.
    found: bool,
}

impl Current {
    /// A new pack.
    fn new(id: u32, file: Arc<DiskFile>) -> Self {
        let (len, blocks, written, buffer) = (0, Vec::new(), 0, Vec::new());
        Self { id, file, len, blocks, written, buffer, synced: 0, found: false }
    }

    /// A pack that was found with these blocks in its first `len` bytes.
    pub(super) fn resume(id: u32, file: Arc<DiskFile>, len: u64, blocks: Vec<BlockPlace>) -> Self {
        Self { len, written: len, synced: len, blocks, found: true, ..Self::new(id, file) }
    }

    /// Removes what was written behind the last superblock before a crash.
    fn clear(&mut self, shared: &Shared, len: u64) -> io::Result<()> {
        let (disk, list) = (&shared.disk, pack::list_name(self.id));
        if self.file.len()? > len {
            disk.truncate(&self.file, len)?;
        }
        // Such a list describes contents that were just truncated.
        if disk.path(&list).try_exists()? {
            disk.remove(&list)?;
            disk.sync_names()?;
        }
        self.found = false;
        Ok(())
    }
}

/// What must be synced before a superblock refers to it.
pub(super) struct Unsynced {
    pub(super) files: Vec<Arc<DiskFile>>,
    pub(super) new_names: bool,
    /// Each pack with its length.
    pub(super) packs: Vec<(u32, u64)>,
}

impl Appender {
    pub(super) fn new(current: Option<Current>, next_id: u32) -> Self {
        Self { current: [current, None], next_id, ..Self::default() }
    }

    /// The blocks of a pack that is being filled, if one has this number.
    pub(super) fn blocks_of(&self, id: u32) -> Option<Vec<BlockPlace>> {
        let current = self.current.iter().flatten().find(|current| current.id == id);
        current.map(|current| current.blocks.clone())
    }

    /// Does up to `most` of the jobs that are queued now.
    pub(super) fn write_queued(&mut self, shared: &Shared, most: usize) -> io::Result<()> {
        let (queued, mut subtrees) = (shared.index().queue.jobs.len(), Vec::new());
        for _ in 0..most.min(queued) {
            let job = shared.index().queue.jobs.pop_front();
            match job.expect("only the holder of the appender takes jobs") {
                QueuedWrite::Block(digest) => self.write_if_new(shared, digest)?,
                QueuedWrite::Subtree(page, removals) => subtrees.push((page, removals)),
            }
        }
        self.flush(shared)?;
        subtrees.into_iter().try_for_each(|(page, removals)| {
            shared.update(self, page, |entry, _| entry.complete_at = removals)
        })
    }

    fn write_if_new(&mut self, shared: &Shared, digest: Digest) -> io::Result<()> {
        let entry = shared.entry(&digest)?;
        let mut index = shared.index();
        let Some((bytes, replaces)) = index.queue.get(&digest).cloned() else { return Ok(()) };
        // A copy that has been dead for longer has not been scrubbed.
        let is_recent = index.is_live(&entry) || index.may_be_read(&entry);
        if !replaces && is_recent && index.is_placed(&digest, &entry) {
            index.queue.remove(&digest);
            return Ok(());
        }
        // It saves a second look at the disk.
        index.changed.insert(digest, entry);
        drop(index);
        self.append(shared, &digest, bytes)?;
        self.sync_early(shared)
    }

    /// Syncs in small steps what the checkpoint would sync at once. The journal shares the disk,
    /// and behind a whole checkpoint its votes would wait for longer than the view timeout.
    fn sync_early(&mut self, shared: &Shared) -> io::Result<()> {
        for current in self.current.iter_mut().flatten() {
            if current.written >= current.synced + SYNC_BYTES {
                // Linux reports a failed write once to each open file. The checkpoint must see it.
                shared.disk.sync(&shared.disk.reopen(&pack::name(current.id))?)?;
                current.synced = current.written;
            }
        }
        Ok(())
    }

    /// Appends a block. The index knows its place after [`Self::flush`].
    pub(super) fn append(
        &mut self,
        shared: &Shared,
        digest: &Digest,
        bytes: Bytes,
    ) -> io::Result<()> {
        let kind = usize::from(shared.options.cold && bytes.len() == PIECE_BYTES);
        let size = (pack::HEADER + bytes.len()) as u64;
        let most = shared.options.pack_bytes;
        if self.current[kind].as_ref().is_some_and(|current| current.len + size > most.max(size)) {
            self.finish_pack(shared, kind)?;
        }
        let current = match &mut self.current[kind] {
            Some(current) => current,
            None => self.start_pack(shared, kind)?,
        };
        let at = current.len + pack::HEADER as u64;
        let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        current.buffer.push((pack::encode(len, digest), bytes));
        current.blocks.push(BlockPlace { digest: *digest, at, len });
        current.len += size;
        if current.len - current.written >= BUFFER { self.flush(shared) } else { Ok(()) }
    }

    /// Writes the buffers and adds their blocks to the index.
    pub(super) fn flush(&mut self, shared: &Shared) -> io::Result<()> {
        (0..self.current.len()).try_for_each(|kind| self.flush_pack(shared, kind))
    }

    fn flush_pack(&mut self, shared: &Shared, kind: usize) -> io::Result<()> {
        let Some(current) = self.current[kind].as_mut().filter(|it| !it.buffer.is_empty()) else {
            return Ok(());
        };
        let (id, at) = (current.id, current.written);
        if current.found {
            current.clear(shared, at)?;
        }
        let parts = current.buffer.iter().flat_map(|(header, bytes)| [&header[..], &bytes[..]]);
        shared.disk.write_parts(&current.file, &parts.collect::<Vec<_>>(), at)?;
        let blocks = current.blocks[current.blocks.len() - current.buffer.len()..].to_vec();
        current.buffer.clear();
        current.written = current.len;
        if !self.dirty.iter().any(|file| Arc::ptr_eq(file, &current.file)) {
            self.dirty.push(current.file.clone());
        }
        let mut index = shared.index();
        let sizes = &mut index.pack_mut(id).expect("the current pack is in the index").sizes;
        sizes.len = current.len;
        sizes.contents += blocks.iter().map(BlockPlace::contents).sum::<u64>();
        drop(index);
        blocks.iter().try_for_each(|block| {
            shared.update(self, block.digest, |entry, index| {
                (entry.pack, entry.at, entry.len) = (id, block.at, block.len);
                index.queue.remove(&block.digest);
                index.damaged.mend(&block.digest);
            })
        })
    }

    /// Whether packs have changed since the last superblock.
    pub(super) fn is_unsynced(&self) -> bool {
        !self.dirty.is_empty() || self.new_names
    }

    /// Writes the buffers and returns what must be synced.
    pub(super) fn take_unsynced(&mut self, shared: &Shared) -> io::Result<Unsynced> {
        self.flush(shared)?;
        let packs = shared.index().packs.iter().map(|(id, pack)| (*id, pack.sizes.len)).collect();
        let (files, new_names) =
            (std::mem::take(&mut self.dirty), std::mem::take(&mut self.new_names));
        Ok(Unsynced { files, new_names, packs })
    }

    fn start_pack(&mut self, shared: &Shared, kind: usize) -> io::Result<&mut Current> {
        let id = self.next_id;
        self.next_id += 1;
        let file = Arc::new(shared.disk.create(&pack::name(id))?);
        self.new_names = true;
        let (home, sizes) = (PackHome::Local(file.clone()), PackSizes::default());
        shared.index().packs.insert(id, Pack { home, sizes, full: false, stored: 0 });
        Ok(self.current[kind].insert(Current::new(id, file)))
    }

    /// Closes a pack. Its list only saves reading all its headers.
    fn finish_pack(&mut self, shared: &Shared, kind: usize) -> io::Result<()> {
        self.flush(shared)?;
        let Some(Current { id, len, blocks, .. }) = self.current[kind].take() else {
            return Ok(());
        };
        write_list(shared, id, len, &blocks);
        if let Some(pack) = shared.index().packs.get_mut(&id) {
            pack.full = true;
        }
        Ok(())
    }
}

impl Shared {
    /// Writes blocks in the background, so that a checkpoint finds most of them written.
    pub(super) fn write_early(&self) -> io::Result<()> {
        loop {
            let mut index = self.index();
            while index.queue.jobs.is_empty() && !index.closing {
                self.work.wait(&mut index);
            }
            if index.closing {
                return Ok(());
            }
            drop(index);
            if self.is_full() {
                self.work.wait_while_for(&mut self.index(), |index| !index.closing, room::PAUSE);
                continue;
            }
            let mut appender = self.appender();
            // A checkpoint that gets the appender next must know that jobs were lost.
            appender.write_queued(self, EARLY_MAX).inspect_err(|error| self.fail(error))?;
        }
    }
}

/// Writes the list of a full pack again if it is damaged, and the headers are not. Returns the
/// blocks, if the pack is local, full and not truncated.
pub(super) fn mend_list(shared: &Shared, id: u32) -> Option<Vec<BlockPlace>> {
    let pack = shared.index().packs.get(&id).filter(|pack| pack.sizes.missing == 0).cloned();
    let Pack { home: PackHome::Local(file), sizes, full: true, .. } = pack? else { return None };
    let (scan, is_listed) = pack::blocks(&shared.disk, &file, id, sizes.len, &shared.seal);
    if !is_listed && scan.bad.is_empty() {
        write_list(shared, id, sizes.len, &scan.blocks);
    }
    Some(scan.blocks)
}

/// Writes the list of a full pack. If this fails, the pack is read instead.
fn write_list(shared: &Shared, id: u32, len: u64, blocks: &[BlockPlace]) {
    let write = || {
        let list = pack::encode_list(blocks, len, &shared.seal)?;
        let file = shared.disk.create(&pack::list_name(id))?;
        shared.disk.write(&file, &list, 0)
    };
    if let Err(error) = write() {
        warn!("cannot write the list of pack {id}, so reading it takes longer: {error}");
    }
}
