//! Filling an empty store from an archive or a backup.

use std::path::Path;
use std::{fs, io};

use bftfs_state::Block;
use tracing::warn;

use super::count::Counting;
use super::{LoadedCheckpoint, Store, cold};
use crate::disk::DataError;

/// Removes the store of an import that has failed or was interrupted, with its cold packs.
pub(crate) fn remove_unfinished(store: &Path) -> Result<(), DataError> {
    if let Err(why) = cold::delete_objects(store) {
        warn!("the cold packs of the unfinished store stay in their bucket: {why:#}");
    }
    fs::remove_dir_all(store).map_err(DataError::io("remove", store))
}

impl Store {
    /// Ends the uploads. One that is merely cancelled may arrive after its object was deleted.
    pub(crate) fn finish_upload(&mut self) {
        self.shared.cold.iter().for_each(|cold| cold.stop_mover());
        for mover in self.threads.extract_if(.., |it| it.thread().name() == Some(cold::MOVER)) {
            // A panic would have aborted the process.
            drop(mover.join());
        }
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
        let shared = &*self.shared.clone();
        shared.index().held_until = Some(checkpoint.seq);
        let mut unstored = 0;
        for block in blocks {
            let Block { digest, bytes } = block?;
            unstored += bytes.len() as u64;
            shared.appender().append(shared, &digest, bytes)?;
            shared.spill(&shared.appender())?;
            if shared.options.cold && unstored >= shared.options.pack_bytes {
                // Only the packs of a superblock go cold.
                self.commit()?;
                self.await_room(shared.headroom())?;
                unstored = 0;
            }
        }
        let mut appender = shared.appender();
        appender.flush(shared)?;
        let refuse = |reason| Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        let unreadable = Counting { shared, writing: &appender }.follow(&checkpoint.roots)?;
        if let Some(page) = unreadable.iter().next() {
            return refuse(format!("page {page} is missing or malformed"));
        }
        if let Some(lost) = shared.index().damaged.digests.first() {
            return refuse(format!("block {lost} is missing"));
        }
        for found in shared.entries(&appender)? {
            let (digest, entry) = found?;
            if entry.references == 0 {
                return refuse(format!("block {digest} is not part of it"));
            }
        }
        drop(appender);
        shared.index().held_until = None;
        self.newest = Some(checkpoint);
        self.commit()?;
        self.failed = false;
        Ok(())
    }
}
