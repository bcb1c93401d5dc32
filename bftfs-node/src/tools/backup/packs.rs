//! The packs in which backups keep their blocks.
//!
//! ```text
//! blocks     one after the other
//! list       for each: digest 32, length 4
//! count   4  of the blocks
//! ```
//! A pack is named by the hash of its list and count, so no byte can change unnoticed.

mod rebuild;
mod remains;

use std::io;

use anyhow::{Context as _, anyhow, ensure};
use bftfs_state::{
    Block, Children, Digest, MAX_VALUE, OpenError, Source, block_children, is_block, value_digest,
};
use bytes::{Buf as _, Bytes};
use parking_lot::Mutex;
use tracing::warn;

use self::rebuild::Rebuilt;
use super::folder::{Folder, NewFile};
use crate::tools::scratch::{Scratch, ScratchError};
use crate::tools::unwind;

/// Size at which a pack is full, in bytes.
pub(super) const PACK_BYTES: u64 = 64 << 20;
const SUFFIX: &str = ".pack";
/// Size of an entry of the list, in bytes.
const LISTED: usize = 36;
/// Maximum number of blocks in a pack.
const BLOCKS_MAX: usize = 1 << 18;
/// Size at which the write buffer is written, in bytes.
const BUFFER_BYTES: usize = 1 << 20;

const DAMAGED: &str = "its list is damaged or was altered";

/// A copy of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) digest: Digest,
    /// An index into [`Packs::names`].
    pub(super) pack: usize,
    pub(super) at: u64,
    pub(super) len: u32,
}

/// The packs of a directory, as their lists describe them.
#[derive(Debug)]
pub(super) struct Packs {
    pub(super) folder: Folder,
    pub(super) names: Vec<String>,
    /// Pack, offset and length by [`key`]. The first copy of a block also has the number of copies.
    places: Scratch<((usize, u64, u32), u64)>,
    /// The size of all copies.
    pub(super) bytes: u64,
    /// Packs whose lists cannot be used, each with the reason.
    pub(super) unusable: Vec<(String, String)>,
    /// What was found in such packs, by their names. These are also in `names`.
    rebuilt: Scratch<Rebuilt>,
    /// A part of one of them could not be read, perhaps only for now.
    pub(super) has_holes: bool,
    /// The pages that were read from a bucket. A command goes through them several times.
    pages: Mutex<Scratch<Bytes>>,
}

fn key(digest: &Digest, copy: u64) -> Vec<u8> {
    [&digest.0[..], &copy.to_be_bytes()].concat()
}

impl Packs {
    pub(super) fn open(folder: &Folder) -> anyhow::Result<Self> {
        let (names, places, unusable) = (Vec::new(), Scratch::new(), Vec::new());
        let (rebuilt, pages) = (Scratch::new(), Mutex::new(Scratch::new()));
        let mut packs = Self {
            folder: folder.clone(),
            names,
            places,
            bytes: 0,
            unusable,
            rebuilt,
            has_holes: false,
            pages,
        };
        for name in pack_names(folder)? {
            match read_list(folder, &name, packs.names.len()) {
                Ok(list) => {
                    list.into_iter().try_for_each(|place| packs.add(place))?;
                    packs.names.push(name);
                }
                Err(why) => {
                    packs.add_rebuilt(&name)?;
                    packs.unusable.push((name, format!("{why:#}")));
                }
            }
        }
        folder.check_reachable()?;
        Ok(packs)
    }

    fn add_rebuilt(&mut self, name: &str) -> anyhow::Result<()> {
        self.folder.check_reachable()?;
        let (found, has_holes) = remains::find_blocks(&self.folder, name);
        if found.is_empty() {
            return Ok(());
        }
        self.has_holes |= has_holes;
        warn!(
            "the list of {} is damaged: using the blocks that were found",
            self.folder.shown(name)
        );
        self.rebuilt.set(name.as_bytes(), &found)?;
        self.names.push(name.to_owned());
        Ok(self.list(self.names.len() - 1)?.into_iter().try_for_each(|place| self.add(place))?)
    }

    pub(super) fn is_rebuilt(&self, name: &str) -> Result<bool, ScratchError> {
        Ok(self.rebuilt.get(name.as_bytes())?.is_some())
    }

    fn add(&mut self, Place { digest, pack, at, len }: Place) -> Result<(), ScratchError> {
        let place = (pack, at, len);
        let (first, copies) = self.places.get(&key(&digest, 0))?.unwrap_or((place, 0));
        if copies > 0 {
            self.places.set(&key(&digest, copies), &(place, 0))?;
        }
        self.bytes += u64::from(len);
        self.places.set(&key(&digest, 0), &(first, copies + 1))
    }

    /// The copies of a block. There are several after damage, or after a `prune` that was killed.
    pub(super) fn copies(&self, digest: &Digest) -> Result<Vec<Place>, ScratchError> {
        let (mut copies, mut count) = (Vec::new(), 1);
        while (copies.len() as u64) < count
            && let Some(((pack, at, len), all)) =
                self.places.get(&key(digest, copies.len() as u64))?
        {
            copies.push(Place { digest: *digest, pack, at, len });
            count = count.max(all);
        }
        Ok(copies)
    }

    /// The blocks of a pack, in their order on the disk.
    pub(super) fn list(&self, pack: usize) -> anyhow::Result<Vec<Place>> {
        let Some(found) = self.rebuilt.get(self.names[pack].as_bytes())? else {
            return read_list(&self.folder, &self.names[pack], pack);
        };
        let places = found.into_iter().map(|(digest, at)| {
            Ok(Place { digest, pack, at: at.start as u64, len: at.len().try_into()? })
        });
        places.collect()
    }

    /// Reads a copy and verifies it.
    pub(super) fn read_at(&self, place: &Place) -> anyhow::Result<Bytes> {
        read_block(&self.folder, &self.names[place.pack], place)
    }

    /// Reads an intact copy of a block.
    pub(super) fn read(&self, digest: &Digest) -> anyhow::Result<Bytes> {
        if let Some(page) = self.pages.lock().get(&digest.0)? {
            return Ok(page);
        }
        let bytes = self.read_any(digest)?;
        if self.folder.is_remote() && value_digest(&bytes) != *digest {
            self.pages.lock().set(&digest.0, &bytes)?;
        }
        Ok(bytes)
    }

    fn read_any(&self, digest: &Digest) -> anyhow::Result<Bytes> {
        let mut failure = None;
        for place in &self.copies(digest)? {
            match self.read_at(place) {
                Ok(bytes) => return Ok(bytes),
                Err(error) => failure = Some(error),
            }
        }
        Err(failure.unwrap_or_else(|| self.missing(digest)))
    }

    /// The error for a block of which there is no copy.
    pub(super) fn missing(&self, digest: &Digest) -> anyhow::Error {
        match self.unusable.first() {
            Some((_, why)) => anyhow!("block {digest} is missing, and {why}"),
            None => anyhow!("block {digest} is missing"),
        }
    }

    /// The blocks of a tree that are not in `seen`, in the order of the keys. Adds them to `seen`.
    /// Reads only pages.
    pub(super) fn blocks_of(
        &self,
        root: Digest,
        seen: &mut Scratch<()>,
    ) -> impl Iterator<Item = anyhow::Result<Digest>> {
        let mut ahead = vec![(root, true)];
        let mut next = move || {
            while let Some((digest, is_page)) = ahead.pop() {
                if !seen.insert(&digest.0)? {
                    continue;
                }
                if is_page {
                    let children = block_children(&digest, &self.read(&digest)?)?;
                    let are_pages = matches!(children, Children::Pages(_));
                    ahead.extend(
                        children.into_digests().into_iter().rev().map(|it| (it, are_pages)),
                    );
                }
                return Ok(Some(digest));
            }
            Ok(None)
        };
        std::iter::from_fn(move || next().transpose())
    }
}

impl Source for Packs {
    fn get(&self, digest: &Digest) -> Option<Bytes> {
        self.read(digest).ok()
    }

    fn keep(&self, _: &Block) {
        unreachable!("the tree of a backup is only read");
    }

    fn give_up(&self, error: OpenError) -> ! {
        let why = match error {
            OpenError::Missing(digest) => self.read(&digest).err(),
            _ => None,
        };
        unwind::throw(why.unwrap_or_else(|| error.into()))
    }
}

/// Reads a block in the pack of this name, and verifies it.
pub(super) fn read_block(folder: &Folder, name: &str, place: &Place) -> anyhow::Result<Bytes> {
    let read = folder.read(name, place.at, place.len as usize);
    let which = || format!("block {} in {}", place.digest, folder.shown(name));
    let bytes = read.with_context(|| format!("{} cannot be read", which()))?;
    ensure!(is_block(&place.digest, &bytes), "{} is damaged or was altered", which());
    Ok(bytes)
}

pub(super) fn pack_names(folder: &Folder) -> anyhow::Result<impl Iterator<Item = String>> {
    Ok(folder.names()?.into_iter().filter(|name| is_pack(name)))
}

fn is_pack(name: &str) -> bool {
    let hash = name.strip_suffix(SUFFIX).unwrap_or_default();
    hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn name_of(list: &[u8]) -> String {
    format!("{}{SUFFIX}", blake3::hash(list))
}

/// The blocks in the pack of this name, to which the caller gives the number `pack`.
pub(super) fn read_list(folder: &Folder, name: &str, pack: usize) -> anyhow::Result<Vec<Place>> {
    parse_list(folder, name, pack).with_context(|| format!("{} cannot be used", folder.shown(name)))
}

fn parse_list(folder: &Folder, name: &str, pack: usize) -> anyhow::Result<Vec<Place>> {
    let len = folder.size(name)?;
    let count = folder.read(name, len.checked_sub(4).context(DAMAGED)?, 4)?.get_u32_le() as usize;
    ensure!(count <= BLOCKS_MAX, DAMAGED);
    let list_len = count * LISTED + 4;
    let end = len.checked_sub(list_len as u64).context(DAMAGED)?;
    let list = folder.read(name, end, list_len)?;
    ensure!(name_of(&list) == name, DAMAGED);
    let (mut places, mut at) = (Vec::with_capacity(count), 0);
    for (digest, len) in list.as_chunks().0.iter().map(parse_entry) {
        ensure!(len as usize <= MAX_VALUE, DAMAGED);
        places.push(Place { digest, pack, at, len });
        at += u64::from(len);
    }
    ensure!(at == end, DAMAGED);
    Ok(places)
}

fn parse_entry([digest @ .., a, b, c, d]: &[u8; LISTED]) -> (Digest, u32) {
    (Digest(*digest), u32::from_le_bytes([*a, *b, *c, *d]))
}

/// Writes blocks to new packs.
#[derive(Debug)]
pub(super) struct PackWriter {
    folder: Folder,
    pack_bytes: u64,
    /// The pack that is being filled, and the bytes in it.
    file: Option<Box<dyn NewFile>>,
    len: u64,
    buffer: Vec<u8>,
    list: Vec<u8>,
    /// The packs that are complete.
    pub(super) names: Vec<String>,
    /// Their total size.
    pub(super) bytes: u64,
}

impl PackWriter {
    pub(super) fn new(folder: &Folder, pack_bytes: u64) -> Self {
        let (buffer, list, names) = (Vec::new(), Vec::new(), Vec::new());
        Self {
            folder: folder.clone(),
            pack_bytes,
            file: None,
            len: 0,
            buffer,
            list,
            names,
            bytes: 0,
        }
    }

    /// Where the next block goes: an index into [`Self::names`], and the offset.
    pub(super) fn position(&self) -> (usize, u64) {
        (self.names.len(), self.len + self.buffer.len() as u64)
    }

    pub(super) fn add(&mut self, digest: &Digest, bytes: &[u8]) -> io::Result<()> {
        let len = u32::try_from(bytes.len()).expect("blocks are at most a MiB");
        self.buffer.extend_from_slice(bytes);
        self.list.extend_from_slice(&digest.0);
        self.list.extend_from_slice(&len.to_le_bytes());
        let is_full = self.len + self.buffer.len() as u64 >= self.pack_bytes;
        // The list keeps room for the empty blocks of `finish`.
        if is_full || self.list.len() == BLOCKS_MAX / 2 * LISTED {
            self.finish()
        } else if self.buffer.len() >= BUFFER_BYTES {
            self.flush().map(|file| self.file = Some(file))
        } else {
            Ok(())
        }
    }

    fn flush(&mut self) -> io::Result<Box<dyn NewFile>> {
        let mut file = self.file.take().map_or_else(|| self.folder.clone().begin(), Ok)?;
        file.append(&self.buffer)?;
        self.len += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(file)
    }

    /// Completes the present pack. Its name is not durable yet.
    pub(super) fn finish(&mut self) -> io::Result<()> {
        let count = u32::try_from(self.list.len() / LISTED).expect("a pack has few blocks");
        if count == 0 {
            return Ok(());
        }
        self.list.extend_from_slice(&count.to_le_bytes());
        let name = name_of(&self.list);
        if self.folder.is_doomed(&name) {
            // An empty block gives it another name.
            self.list.truncate(self.list.len() - size_of_val(&count));
            return self.add(&value_digest(&[]), &[]).and_then(|()| self.finish());
        }
        self.buffer.append(&mut self.list);
        self.flush()?.finish(&name)?;
        self.names.push(name);
        self.bytes += std::mem::take(&mut self.len);
        Ok(())
    }
}
