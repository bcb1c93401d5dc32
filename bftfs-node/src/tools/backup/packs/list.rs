//! The list at the end of a pack.
//!
//! ```text
//! blocks     one after the other
//! list       for each: digest 32, length 4
//! count   4  of the blocks
//! ```
//! A pack is named by the hash of its list and count, so no byte can change unnoticed. An
//! encrypted one has a random name, to which its key is bound, and ends with padding.

use anyhow::{Context as _, ensure};
use bftfs_fs::salvage::CONTENTS;
use bftfs_state::{Digest, MAX_VALUE, value_digest};
use bytes::{Buf as _, Bytes};
use serde::{Deserialize, Serialize};

use crate::tools::backup::folder::Folder;

/// Size of an entry, in bytes.
pub(super) const LISTED: usize = 36;
/// Maximum number of blocks in a pack.
pub(super) const BLOCKS_MAX: usize = 1 << 18;
/// Size at which a pack of metadata is full, in bytes. It is held in memory, and read at once.
pub(super) const METADATA_BYTES: u64 = 8 << 20;

/// The units of a pack's two lists need not begin at the same bytes, so this is less than one.
const JOINED_BYTES: usize = 512;
/// In place of a digest, marks an entry for zeros that are no block.
pub(super) const PADDING: Digest = Digest::ZERO;

pub(super) const DAMAGED: &str = "its list is damaged or was altered";

/// What a block is, or a pack has. Packs of earlier releases have both, and count as contents.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub(in crate::tools::backup) enum Kind {
    /// Of files.
    #[default]
    Contents,
    /// All else: pages, extended attributes, targets of links and other long records.
    Metadata,
}

impl Kind {
    /// That of the value with this key.
    pub(in crate::tools::backup) fn of_value(key: &[u8]) -> Self {
        let is_contents = CONTENTS.iter().any(|prefix| key.starts_with(prefix));
        if is_contents { Self::Contents } else { Self::Metadata }
    }
}

/// A block in a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::tools::backup) struct Place {
    pub(in crate::tools::backup) digest: Digest,
    /// The number that the command has given to the pack.
    pub(in crate::tools::backup) pack: usize,
    pub(in crate::tools::backup) at: u64,
    pub(in crate::tools::backup) len: u32,
}

/// A list and its count, which match the name of their pack.
#[derive(Debug)]
pub(in crate::tools::backup) struct List {
    pub(super) bytes: Bytes,
    /// The size of the blocks.
    pub(super) blocks_bytes: u64,
}

impl List {
    /// Reads a file that has only the list.
    pub(super) fn read_alone(folder: &Folder, file: &str) -> anyhow::Result<Self> {
        let len = usize::try_from(folder.size(file)?)?;
        ensure!(len <= BLOCKS_MAX * LISTED + 4, DAMAGED);
        Self::read(folder, file, 0, len)
    }

    /// Reads the end of a file that has the blocks too.
    pub(super) fn read_end(folder: &Folder, file: &str) -> anyhow::Result<Self> {
        let len = folder.size(file)?;
        let count = folder.read(file, len.checked_sub(4).context(DAMAGED)?, 4)?.get_u32_le();
        ensure!(count as usize <= BLOCKS_MAX, DAMAGED);
        let list_len = count as usize * LISTED + 4;
        let end = len.checked_sub(list_len as u64).context(DAMAGED)?;
        let list = Self::read(folder, file, end, list_len)?;
        ensure!(list.blocks_bytes == end, DAMAGED);
        Ok(list)
    }

    /// Takes each part of an encrypted list from a file in which its units open. The list is all of
    /// the file `alone`, and ends the others unless they were cut.
    pub(super) fn join(folder: &Folder, files: &[String], alone: &str) -> Option<Self> {
        let end = |file: &String| {
            let size = folder.size(file).ok()?;
            Some((size, folder.read(file, size.checked_sub(4)?, 4).ok()?.get_u32_le() as usize))
        };
        let count = files.iter().find_map(end).map(|(_, it)| it).filter(|it| *it <= BLOCKS_MAX)?;
        let len = count * LISTED + 4;
        let start =
            |file| if file == alone { Some(0) } else { end(file)?.0.checked_sub(len as u64) };
        let starts = Vec::from_iter(files.iter().filter_map(|file| Some((file, start(file)?))));
        let parts = (0..len).step_by(JOINED_BYTES).map(|at| {
            let read =
                |file, start| folder.read(file, start + at as u64, JOINED_BYTES.min(len - at));
            starts.iter().find_map(|(file, start)| read(file, start).ok())
        });
        Self::parse(parts.collect::<Option<Vec<_>>>()?.concat().into()).ok()
    }

    fn read(folder: &Folder, file: &str, at: u64, len: usize) -> anyhow::Result<Self> {
        let bytes = folder.read(file, at, len)?;
        let is_named = || file.starts_with(blake3::hash(&bytes).to_hex().as_str());
        ensure!(folder.key().is_some() || is_named(), DAMAGED);
        Self::parse(bytes)
    }

    fn parse(bytes: Bytes) -> anyhow::Result<Self> {
        let lengths = || bytes.as_chunks().0.iter().map(|entry| parse_entry(entry).1);
        ensure!(lengths().all(|len| len as usize <= MAX_VALUE), DAMAGED);
        Ok(Self { blocks_bytes: lengths().map(u64::from).sum(), bytes })
    }

    /// The size of the whole pack.
    pub(super) fn pack_bytes(&self) -> u64 {
        self.blocks_bytes + self.bytes.len() as u64
    }

    /// A pack of metadata begins with an empty block, which earlier releases leave alone.
    pub(in crate::tools::backup) fn kind(&self) -> Kind {
        let is_marked = self.bytes.first_chunk().map(parse_entry) == Some((value_digest(&[]), 0));
        let is_small = self.blocks_bytes <= METADATA_BYTES + MAX_VALUE as u64;
        if is_marked && is_small { Kind::Metadata } else { Kind::Contents }
    }

    /// The blocks in their order on the disk.
    pub(in crate::tools::backup) fn places(&self, pack: usize) -> impl Iterator<Item = Place> {
        let entries = self.bytes.as_chunks().0.iter().map(parse_entry);
        entries.take_while(|(digest, _)| *digest != PADDING).scan(0, move |end, (digest, len)| {
            let at = std::mem::replace(end, *end + u64::from(len));
            Some(Place { digest, pack, at, len })
        })
    }
}

pub(super) fn parse_entry([digest @ .., a, b, c, d]: &[u8; LISTED]) -> (Digest, u32) {
    (Digest(*digest), u32::from_le_bytes([*a, *b, *c, *d]))
}
