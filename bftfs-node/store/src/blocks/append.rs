//! Appending blocks to the current pack.
//!
//! The contents of large writes bypass the page cache (decision 0052). Other blocks go through it:
//! the agreement's thread reads them again soon, and would wait for the disk.

use std::io;
use std::ops::Deref;
use std::sync::Arc;

use bftfs_proto::contents::PIECE_BYTES;
use bftfs_state::Digest;
use bytes::Bytes;
use parking_lot::{FairMutex, FairMutexGuard};

use super::entries::EntryWriter;
use super::listing::write_list;
use super::map::BlockMap;
use crate::disk::{AlignedBuffer, Direct, Disk, DiskFile};
use crate::index::packs::{Pack, PackHome, PackSizes, Tier};
use crate::index::queue::QueuedWrite;
use crate::layout::pack::{self, BlockPlace};
use crate::table::IndexEntry;

/// Size at which the write buffer is written, in bytes.
const BUFFER: u64 = 1 << 20;
/// A pack is synced each time that queued blocks have added so many bytes to it.
const SYNC_BYTES: u64 = 4 << 20;

/// What the tasks of a store share. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Shared {
    map: Arc<BlockMap>,
    /// Fair, because tasks that have more to write take it again at once.
    appender: Arc<FairMutex<Appender>>,
}

impl Deref for Shared {
    type Target = Arc<BlockMap>;

    fn deref(&self) -> &Self::Target {
        &self.map
    }
}

impl Shared {
    pub(crate) fn new(map: Arc<BlockMap>) -> Self {
        let (writer, dirty) = (EntryWriter::new(map.clone()), Vec::new());
        let appender = Appender {
            writer,
            current: [None, None],
            next_id: 0,
            dirty,
            new_names: false,
            aligned: AlignedBuffer::default(),
        };
        Self { map, appender: Arc::new(FairMutex::new(appender)) }
    }

    /// Locked before the index, never after it.
    pub(crate) fn appender(&self) -> FairMutexGuard<'_, Appender> {
        self.appender.lock()
    }

    /// If a pack has lost its list and some headers, only the index knows all its blocks.
    pub(crate) fn with_unlisted(
        &self,
        id: u32,
        pack: &Pack,
        mut blocks: Vec<BlockPlace>,
    ) -> io::Result<Vec<BlockPlace>> {
        if pack.full && blocks.iter().map(|it| pack::size(it.len)).sum::<u64>() < pack.sizes.len {
            blocks.clear();
            let entries = self.appender().entries()?;
            for found in entries {
                let (digest, IndexEntry { pack, at, len, .. }) = found?;
                blocks.extend((pack == id).then_some(BlockPlace { digest, at, len }));
            }
            blocks.sort_unstable_by_key(|block| block.at);
        }
        Ok(blocks)
    }
}

/// The ends of the open packs. Its lock serializes all writers of blocks and of entries.
#[derive(Debug)]
pub(crate) struct Appender {
    writer: EntryWriter,
    /// The second pack has the whole blocks of contents, if packs go cold.
    current: [Option<OpenPack>; 2],
    next_id: u32,
    /// Files written since their last sync.
    dirty: Vec<Arc<DiskFile>>,
    /// Files were created since their names were last synced.
    new_names: bool,
    /// The memory for direct writes.
    aligned: AlignedBuffer,
}

/// The pack that is being filled.
#[derive(Debug)]
pub(crate) struct OpenPack {
    id: u32,
    file: Arc<DiskFile>,
    /// The descriptor for direct writes, from the first one on.
    direct: Option<Direct>,
    /// Size of the file and the buffer, in bytes.
    len: u64,
    /// All of its blocks.
    blocks: Vec<BlockPlace>,
    /// Size of those that are in the file, in bytes.
    written: u64,
    /// The others, each with its header.
    buffer: Vec<([u8; pack::HEADER], Bytes)>,
    /// Its size when it was found or last [synced early](Appender::sync_early).
    synced: u64,
    /// Found at startup and not written since.
    found: bool,
}

impl OpenPack {
    /// A new pack.
    fn new(id: u32, file: Arc<DiskFile>) -> Self {
        let (len, blocks, written, buffer) = (0, Vec::new(), 0, Vec::new());
        Self { id, file, direct: None, len, blocks, written, buffer, synced: 0, found: false }
    }

    /// A pack that was found with these blocks in its first `len` bytes.
    pub(crate) fn resume(id: u32, file: Arc<DiskFile>, len: u64, blocks: Vec<BlockPlace>) -> Self {
        Self { len, written: len, synced: len, blocks, found: true, ..Self::new(id, file) }
    }

    /// Removes what was written behind the last superblock before a crash.
    fn clear(&mut self, disk: &Disk, len: u64) -> io::Result<()> {
        let list = pack::list_name(self.id);
        if self.file.size()? > len {
            self.file.truncate(len)?;
        }
        // Such a list describes contents that were just truncated.
        if disk.exists(&list)? {
            disk.remove(&list)?;
            disk.sync_names()?;
        }
        self.found = false;
        Ok(())
    }
}

/// What must be synced before a superblock refers to it.
pub(crate) struct Unsynced {
    pub(crate) files: Vec<Arc<DiskFile>>,
    pub(crate) new_names: bool,
    /// Each pack with its length.
    pub(crate) packs: Vec<(u32, u64)>,
}

impl Deref for Appender {
    type Target = EntryWriter;

    fn deref(&self) -> &EntryWriter {
        &self.writer
    }
}

impl Appender {
    /// Goes on with the last pack of the last run, if any, and then with a new one.
    pub(crate) fn resume(&mut self, current: Option<OpenPack>, next_id: u32) {
        (self.current[0], self.next_id) = (current, next_id);
    }

    /// The blocks of a pack that is being filled, if one has this number.
    pub(crate) fn blocks_of(&self, id: u32) -> Option<Vec<BlockPlace>> {
        let current = self.current.iter().flatten().find(|current| current.id == id);
        current.map(|current| current.blocks.clone())
    }

    /// Does up to `most` of the jobs that are queued now.
    pub(crate) fn write_queued(&mut self, most: usize) -> io::Result<()> {
        let (queued, mut subtrees) = (self.writer.map().index().queue.jobs(), Vec::new());
        for _ in 0..most.min(queued) {
            let job = self.writer.map().index().queue.take_job();
            match job.expect("only the holder of the appender takes jobs") {
                QueuedWrite::Block(digest) => self.write_if_new(digest)?,
                QueuedWrite::Subtree(page, removals) => subtrees.push((page, removals)),
            }
        }
        self.flush()?;
        subtrees.into_iter().try_for_each(|(page, removals)| {
            self.update(page, |entry, _| entry.complete_at = removals)
        })
    }

    fn write_if_new(&mut self, digest: Digest) -> io::Result<()> {
        let entry = self.writer.map().entry(&digest)?;
        let mut index = self.writer.map().index();
        let Some((bytes, replaces)) = index.queue.get(&digest).cloned() else { return Ok(()) };
        // A copy that has been dead for longer has not been scrubbed.
        let is_recent = index.is_live(&entry) || index.holds.may_be_read(&entry);
        // A bucket may have lost its copy years ago, unnoticed (C7). And holders of delegations
        // expect a block that they have written to stay local for a while.
        let stays = index.packs.of(Tier::Local).get(&entry.pack).is_some_and(|it| !it.uploaded);
        if !replaces && is_recent && stays && index.is_placed(&digest, &entry) {
            index.queue.remove(&digest);
            return Ok(());
        }
        // It saves a second look at the disk.
        index.changed.insert(digest, entry);
        drop(index);
        self.append(&digest, bytes)?;
        self.sync_early()
    }

    /// Syncs in small steps what the checkpoint would sync at once. The journal shares the disk,
    /// and behind a whole checkpoint its votes would wait for longer than the view timeout.
    fn sync_early(&mut self) -> io::Result<()> {
        for current in self.current.iter_mut().flatten() {
            if current.written >= current.synced + SYNC_BYTES {
                // Linux reports a failed write once to each open file. The checkpoint must see it.
                self.writer
                    .map()
                    .disk
                    .sync(&self.writer.map().disk.reopen(&pack::name(current.id))?)?;
                current.synced = current.written;
            }
        }
        Ok(())
    }

    /// Appends a block. The index knows its place after [`Self::flush`].
    pub(crate) fn append(&mut self, digest: &Digest, bytes: Bytes) -> io::Result<()> {
        let kind = usize::from(self.writer.map().options.cold && bytes.len() == PIECE_BYTES);
        let size = (pack::HEADER + bytes.len()) as u64;
        let most = self.writer.map().options.pack_bytes;
        if self.current[kind].as_ref().is_some_and(|current| current.len + size > most.max(size)) {
            self.finish_pack(kind)?;
        }
        let current = match &mut self.current[kind] {
            Some(current) => current,
            None => self.start_pack(kind)?,
        };
        let at = current.len + pack::HEADER as u64;
        let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        current.buffer.push((pack::encode(len, digest), bytes));
        current.blocks.push(BlockPlace { digest: *digest, at, len });
        current.len += size;
        if current.len - current.written >= BUFFER { self.flush() } else { Ok(()) }
    }

    /// Writes the buffers and adds their blocks to the index.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        (0..self.current.len()).try_for_each(|kind| self.flush_pack(kind))
    }

    fn flush_pack(&mut self, kind: usize) -> io::Result<()> {
        let Some(current) = self.current[kind].as_mut().filter(|it| !it.buffer.is_empty()) else {
            return Ok(());
        };
        let (id, at) = (current.id, current.written);
        if current.found {
            current.clear(&self.writer.map().disk, at)?;
        }
        let parts = current.buffer.iter().flat_map(|(header, bytes)| [&header[..], &bytes[..]]);
        let (parts, map) = (parts.collect::<Vec<_>>(), self.writer.map());
        let blocks = current.blocks[current.blocks.len() - current.buffer.len()..].to_vec();
        if map.index().queue.is_mostly_bulk(&blocks) {
            let direct = current.direct.get_or_insert_with(|| map.disk.direct(&current.file));
            map.disk.write_uncached(&current.file, direct, &mut self.aligned, &parts, at)?;
        } else {
            current.file.write_parts(&parts, at)?;
        }
        current.buffer.clear();
        current.written = current.len;
        if !self.dirty.iter().any(|file| Arc::ptr_eq(file, &current.file)) {
            self.dirty.push(current.file.clone());
        }
        let contents = blocks.iter().map(BlockPlace::contents).sum();
        self.writer.map().index().packs.grow(id, current.len, contents);
        blocks.iter().try_for_each(|block| {
            self.update(block.digest, |entry, index| {
                (entry.pack, entry.at, entry.len) = (id, block.at, block.len);
                index.queue.remove(&block.digest);
                index.damaged.mend(&block.digest);
            })
        })
    }

    /// Whether packs have changed since the last superblock.
    pub(crate) fn is_unsynced(&self) -> bool {
        !self.dirty.is_empty() || self.new_names
    }

    /// Writes the buffers and returns what must be synced.
    pub(crate) fn take_unsynced(&mut self) -> io::Result<Unsynced> {
        self.flush()?;
        let index = self.writer.map().index();
        let packs =
            index.packs.of(Tier::Local).iter().map(|(id, pack)| (*id, pack.sizes.len)).collect();
        let (files, new_names) =
            (std::mem::take(&mut self.dirty), std::mem::take(&mut self.new_names));
        Ok(Unsynced { files, new_names, packs })
    }

    fn start_pack(&mut self, kind: usize) -> io::Result<&mut OpenPack> {
        let id = self.next_id;
        assert!(id > 0 && self.map().index().packs.get(id).is_none(), "pack {id} is new");
        self.next_id += 1;
        let file = Arc::new(self.writer.map().disk.create(&pack::name(id))?);
        self.new_names = true;
        let (home, sizes) = (PackHome::Local(file.clone()), PackSizes::default());
        let pack = Pack { home, sizes, full: false, stored: 0, uploaded: false };
        self.writer.map().index().packs.insert(id, pack);
        Ok(self.current[kind].insert(OpenPack::new(id, file)))
    }

    /// Closes the open packs, so that they can be emptied.
    pub(crate) fn finish_packs(&mut self) -> io::Result<()> {
        (0..self.current.len()).try_for_each(|kind| self.finish_pack(kind))
    }

    /// Closes a pack. Its list only saves reading all its headers.
    fn finish_pack(&mut self, kind: usize) -> io::Result<()> {
        self.flush()?;
        let Some(OpenPack { id, len, blocks, .. }) = self.current[kind].take() else {
            return Ok(());
        };
        write_list(self.map(), id, len, &blocks);
        self.map().index().packs.mark_full(id);
        Ok(())
    }
}
