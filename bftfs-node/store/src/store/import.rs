//! Filling an empty store from an archive or a backup.

use std::io;

use bftfs_state::Block;
use tracing::warn;

use super::Store;
use crate::cold::objects::delete_objects;
use crate::error::DataError;
use crate::layout::superblock::LoadedCheckpoint;
use crate::site::Site;

/// Removes the store of an import that has failed or was interrupted, with its cold packs.
pub(crate) fn remove_unfinished(store: &Site) -> Result<(), DataError> {
    if let Err(why) = delete_objects(store) {
        warn!("the cold packs of the unfinished store stay in their bucket: {why:#}");
    }
    let dir = store.disk.dir();
    store.disk.device().remove_directory(dir).map_err(DataError::io("remove", dir))
}

impl Store {
    /// Ends the uploads. One that is merely cancelled may arrive after its object was deleted.
    pub(crate) fn finish_upload(&mut self) {
        self.mover = None;
    }

    /// Closes a store that was filled, with its checkpoint in both superblocks. No journal leads
    /// there, so a start from the older superblock would have an empty file system.
    pub(crate) fn close_filled(mut self) -> io::Result<()> {
        self.commit()?;
        self.close()
    }

    /// Writes the first checkpoint from `blocks` of another source, in any order.
    ///
    /// # Errors
    /// If the disk fails, if a block cannot be read, or if a block is missing or superfluous. The
    /// store then accepts no more checkpoints.
    pub fn import(
        &mut self,
        checkpoint: LoadedCheckpoint,
        blocks: impl Iterator<Item = io::Result<Block>>,
    ) -> io::Result<()> {
        self.begin()?;
        let shared = &self.shared.clone();
        shared.index().holds.begin_transfer(checkpoint.seq);
        let mut unstored = 0;
        for block in blocks {
            let Block { digest, bytes } = block?;
            unstored += bytes.len() as u64;
            shared.appender().append(&digest, bytes)?;
            shared.appender().spill()?;
            if shared.options.cold && unstored >= shared.options.pack_bytes {
                // Only the packs of a superblock go cold.
                self.commit()?;
                self.await_room(shared.options.headroom())?;
                unstored = 0;
            }
        }
        let mut appender = shared.appender();
        appender.flush()?;
        let refuse = |reason| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        let unreadable = appender.follow(&checkpoint.roots)?;
        if let Some(page) = unreadable.iter().next() {
            return refuse(format!("page {page} is missing or malformed"));
        }
        if let Some(lost) = shared.index().damaged.digests().first() {
            return refuse(format!("block {lost} is missing"));
        }
        for found in appender.entries()? {
            let (digest, entry) = found?;
            if entry.references == 0 {
                return refuse(format!("block {digest} is not part of it"));
            }
        }
        drop(appender);
        shared.index().holds.end_transfer(checkpoint.seq);
        self.newest = Some(checkpoint);
        self.commit()?;
        self.failed = false;
        Ok(())
    }
}
