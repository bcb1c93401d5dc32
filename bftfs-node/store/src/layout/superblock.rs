//! Superblocks: the valid checkpoints, and the valid length of each pack.

use std::io::ErrorKind;

use bftfs_state::Digest;
use serde::{Deserialize, Serialize};
use tracing::warn;

use crate::device::StoreDefect;
use crate::disk::{Blob, Disk, DiskFile, Seal};
use crate::error::DataError;

const MAGIC: [u8; 8] = *b"bftfs-SB";
pub(crate) const SLOTS: [&str; 2] = ["superblock.0", "superblock.1"];
/// Maximum size of the payload, in bytes: two checkpoints of half a MiB, and a quarter of a million
/// packs.
const MAX: usize = 4 << 20;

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

pub(crate) fn roots_of(checkpoint: &Option<LoadedCheckpoint>) -> &[Digest] {
    checkpoint.as_ref().map_or(&[], |checkpoint| &checkpoint.roots)
}

/// The contents of a superblock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Superblock {
    /// One more than that of the previous superblock.
    pub(crate) generation: u64,
    pub(crate) newest: Option<LoadedCheckpoint>,
    /// The previous checkpoint.
    pub(crate) before: Option<LoadedCheckpoint>,
    /// The packs in ascending order, each with its valid length in bytes.
    pub(crate) packs: Vec<(u32, u64)>,
}

impl Superblock {
    /// Overwrites the older slot and syncs it.
    pub(crate) fn write(&self, disk: &Disk, seal: &Seal) -> std::io::Result<()> {
        match disk.reopen(self.slot()) {
            Ok(file) => self.write_to(&file, disk, seal),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // The file was removed. This store was opened from the other slot.
                self.create(disk, seal)?;
                disk.sync_names()
            }
            Err(error) => Err(error),
        }
    }

    /// Creates the file of this superblock's slot.
    pub(crate) fn create(&self, disk: &Disk, seal: &Seal) -> std::io::Result<()> {
        let file = disk.create(self.slot())?;
        self.write_to(&file, disk, seal)
    }

    fn write_to(&self, file: &DiskFile, disk: &Disk, seal: &Seal) -> std::io::Result<()> {
        assert!(self.is_ordered(), "a start would refuse these packs: {:?}", self.packs);
        let payload = postcard::to_vec(self).map_err(std::io::Error::other)?;
        file.write(&Blob::encode(&MAGIC, seal, &payload, MAX)?, 0)?;
        disk.sync(file)
    }

    fn slot(&self) -> &'static str {
        Self::slot_of(self.generation)
    }

    /// The file for the superblock of a generation.
    pub(crate) fn slot_of(generation: u64) -> &'static str {
        SLOTS[usize::from(generation % 2 == 1)]
    }

    /// Reads a slot.
    pub(crate) fn read(disk: &Disk, slot: &str, seal: &Seal) -> Result<Self, DataError> {
        let payload = Blob::read(disk, slot, &MAGIC, seal, MAX)?;
        let superblock = postcard::from_bytes(&payload).ok().filter(Self::is_ordered);
        superblock
            .ok_or_else(|| DataError::damaged(&disk.path(slot), "its contents cannot be read"))
    }

    fn is_ordered(&self) -> bool {
        self.packs.is_sorted_by(|(a, _), (b, _)| a < b)
            && self.packs.first().is_none_or(|(id, _)| *id > 0)
    }

    /// Returns the newest superblock, and the other one unless it is damaged or missing.
    ///
    /// A superblock that cannot be read or has another format may be intact and the newest, so the
    /// store must not be used.
    pub(crate) fn newest(disk: &Disk, seal: &Seal) -> Result<(Self, Option<Self>), DataError> {
        let mut found = Vec::new();
        let mut damaged = None;
        for slot in SLOTS {
            match Self::read(disk, slot, seal) {
                Ok(superblock) => found.push(superblock),
                Err(error) if error.is_loss() || disk.has_defect(StoreDefect::AnyFallback) => {
                    damaged = Some(error);
                }
                Err(error) => return Err(error),
            }
        }
        found.sort_by_key(|superblock| superblock.generation);
        match (found.pop(), damaged) {
            (Some(newest), None) => Ok((newest, found.pop())),
            // A crash during its write, or damage. The intact one is at most one checkpoint older.
            (Some(newest), Some(error)) => {
                let generation = newest.generation;
                warn!("continuing from the other superblock, of generation {generation}: {error}");
                Ok((newest, None))
            }
            (None, Some(error)) => Err(error),
            (None, None) => unreachable!("a slot is found or damaged"),
        }
    }

    pub(crate) fn mentions(&self, pack: u32) -> bool {
        self.packs.binary_search_by_key(&pack, |(id, _)| *id).is_ok()
    }
}
