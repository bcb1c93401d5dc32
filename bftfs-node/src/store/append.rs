//! Appending blocks to the current pack.
//!
//! Packs are written through the page cache. The agreement's thread reads them, and would wait for
//! the disk after a direct write.

use std::io;
use std::sync::Arc;

use bftfs_state::Digest;
use bytes::Bytes;
use tracing::warn;

use super::blocks::Shared;
use super::index::Pack;
use super::pack::{self, BlockPlace};
use crate::disk::DiskFile;

/// Size at which the write buffer is written, in bytes.
const BUFFER: u64 = 1 << 20;

/// The end of the log. Its lock serializes all writers of blocks.
#[derive(Debug)]
pub(super) struct Appender {
    current: Option<Current>,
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
    /// Found at startup and not written since.
    found: bool,
}

impl Current {
    /// A new pack.
    fn new(id: u32, file: Arc<DiskFile>) -> Self {
        let (len, blocks, written, buffer) = (0, Vec::new(), 0, Vec::new());
        Self { id, file, len, blocks, written, buffer, found: false }
    }

    /// A pack that was found with these blocks in its first `len` bytes.
    pub(super) fn resume(id: u32, file: Arc<DiskFile>, len: u64, blocks: Vec<BlockPlace>) -> Self {
        Self { len, written: len, blocks, found: true, ..Self::new(id, file) }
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
        let new_names = false;
        Self { current, next_id, dirty: Vec::new(), new_names }
    }

    /// The blocks of the pack that is being filled, if it has this number.
    pub(super) fn blocks_of(&self, id: u32) -> Option<Vec<BlockPlace>> {
        let current = self.current.as_ref().filter(|current| current.id == id);
        current.map(|current| current.blocks.clone())
    }

    /// Appends a block. The index knows its place after [`Self::flush`].
    pub(super) fn append(
        &mut self,
        shared: &Shared,
        digest: &Digest,
        bytes: Bytes,
    ) -> io::Result<()> {
        let size = (pack::HEADER + bytes.len()) as u64;
        let most = shared.options.pack_bytes;
        if self.current.as_ref().is_some_and(|current| current.len + size > most.max(size)) {
            self.finish_pack(shared)?;
        }
        let current = match &mut self.current {
            Some(current) => current,
            None => self.start_pack(shared)?,
        };
        let at = current.len + pack::HEADER as u64;
        let len = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        current.buffer.push((pack::encode(len, digest), bytes));
        current.blocks.push(BlockPlace { digest: *digest, at, len });
        current.len += size;
        if current.len - current.written >= BUFFER { self.flush(shared) } else { Ok(()) }
    }

    /// Writes the buffer and adds its blocks to the index.
    pub(super) fn flush(&mut self, shared: &Shared) -> io::Result<()> {
        let Some(current) = self.current.as_mut().filter(|current| !current.buffer.is_empty())
        else {
            return Ok(());
        };
        let at = current.written;
        if current.found {
            current.clear(shared, at)?;
        }
        let parts = current.buffer.iter().flat_map(|(header, bytes)| [&header[..], &bytes[..]]);
        shared.disk.write_parts(&current.file, &parts.collect::<Vec<_>>(), at)?;
        let first = current.blocks.len() - current.buffer.len();
        current.buffer.clear();
        if !self.dirty.iter().any(|file| Arc::ptr_eq(file, &current.file)) {
            self.dirty.push(current.file.clone());
        }
        let mut index = shared.index();
        let pack = index.packs.get_mut(&current.id).expect("the current pack is in the index");
        pack.len = current.len;
        for block in &current.blocks[first..] {
            index.place(block.digest, current.id, block.at, block.len);
        }
        current.written = current.len;
        Ok(())
    }

    /// Writes the buffer and returns what must be synced.
    pub(super) fn take_unsynced(&mut self, shared: &Shared) -> io::Result<Unsynced> {
        self.flush(shared)?;
        let packs = shared.index().packs.iter().map(|(id, pack)| (*id, pack.len)).collect();
        let (files, new_names) =
            (std::mem::take(&mut self.dirty), std::mem::take(&mut self.new_names));
        Ok(Unsynced { files, new_names, packs })
    }

    fn start_pack(&mut self, shared: &Shared) -> io::Result<&mut Current> {
        let id = self.next_id;
        self.next_id += 1;
        let file = Arc::new(shared.disk.create(&pack::name(id))?);
        self.new_names = true;
        let pack = Pack { file: file.clone(), len: 0, live: 0, full: false };
        shared.index().packs.insert(id, pack);
        Ok(self.current.insert(Current::new(id, file)))
    }

    /// Closes the current pack. Its list only saves reading the pack at the next start.
    fn finish_pack(&mut self, shared: &Shared) -> io::Result<()> {
        self.flush(shared)?;
        let Some(Current { id, len, blocks, .. }) = self.current.take() else { return Ok(()) };
        write_list(shared, id, len, &blocks);
        if let Some(pack) = shared.index().packs.get_mut(&id) {
            pack.full = true;
        }
        Ok(())
    }
}

/// Writes the list of a full pack. If this fails, the next start reads the pack instead.
pub(super) fn write_list(shared: &Shared, id: u32, len: u64, blocks: &[BlockPlace]) {
    let write = || {
        let list = pack::encode_list(blocks, len, &shared.seal)?;
        let file = shared.disk.create(&pack::list_name(id))?;
        shared.disk.write(&file, &list, 0)
    };
    if let Err(error) = write() {
        warn!("cannot write the list of pack {id}, so the next start takes longer: {error}");
    }
}
