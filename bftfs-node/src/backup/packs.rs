//! The packs in which backups keep their blocks.
//!
//! ```text
//! blocks     one after the other
//! list       for each: digest 32, length 4
//! count   4  of the blocks
//! ```
//! A pack is named by the hash of its list and count, so no byte can change unnoticed.

use std::collections::HashSet;
use std::fs;
use std::io;

use anyhow::{Context as _, anyhow, ensure};
use bftfs_state::{Block, Children, Digest, MAX_VALUE, Source, block_children, is_block};
use bytes::Bytes;

use crate::disk::{Disk, DiskFile};

/// Size at which a pack is full, in bytes.
pub(super) const PACK_BYTES: u64 = 64 << 20;
/// The name of a file until it is complete and durable.
pub(super) const UNFINISHED: &str = "unfinished";
const SUFFIX: &str = ".pack";
/// Size of an entry of the list, in bytes.
const LISTED: usize = 36;
/// Maximum number of blocks in a pack.
const BLOCKS_MAX: usize = 1 << 18;
/// Size at which the write buffer is written, in bytes.
const BUFFER_BYTES: usize = 1 << 20;

/// A copy of a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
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
    pub(super) disk: Disk,
    pub(super) names: Vec<String>,
    /// Sorted.
    pub(super) places: Vec<Place>,
    /// Packs whose lists cannot be used, each with the reason.
    pub(super) unusable: Vec<(String, String)>,
}

impl Packs {
    pub(super) fn open(disk: &Disk) -> anyhow::Result<Self> {
        let (mut names, mut places, mut unusable) = (Vec::new(), Vec::new(), Vec::new());
        for name in file_names(disk)?.into_iter().filter(|name| is_pack(name)) {
            match read_list(disk, &name, names.len()) {
                Ok(list) => {
                    places.extend(list);
                    names.push(name);
                }
                Err(error) => {
                    let why = format!("{} cannot be used: {error}", disk.path(&name).display());
                    unusable.push((name, why));
                }
            }
        }
        places.sort_unstable();
        Ok(Self { disk: disk.clone(), names, places, unusable })
    }

    /// The copies of a block. There are several after damage, or after a `prune` that was killed.
    pub(super) fn copies(&self, digest: &Digest) -> &[Place] {
        let rest = &self.places[self.places.partition_point(|place| place.digest < *digest)..];
        &rest[..rest.iter().take_while(|place| place.digest == *digest).count()]
    }

    /// Reads a copy and verifies it.
    pub(super) fn read_at(&self, place: &Place) -> anyhow::Result<Bytes> {
        let (name, mut bytes) = (&self.names[place.pack], vec![0; place.len as usize]);
        let read = self.disk.open(name).and_then(|file| file.read_exact_at(&mut bytes, place.at));
        let which = || format!("block {} in {}", place.digest, self.disk.path(name).display());
        read.with_context(|| format!("{} cannot be read", which()))?;
        ensure!(is_block(&place.digest, &bytes), "{} is damaged or was altered", which());
        Ok(bytes.into())
    }

    /// Reads an intact copy of a block.
    pub(super) fn read(&self, digest: &Digest) -> anyhow::Result<Bytes> {
        let mut failure = None;
        for place in self.copies(digest) {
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

    /// The length of a block in bytes; 0 if it is missing.
    pub(super) fn size(&self, digest: &Digest) -> u64 {
        self.copies(digest).first().map_or(0, |place| place.len.into())
    }
}

impl Source for Packs {
    fn get(&self, digest: &Digest) -> Option<Bytes> {
        self.read(digest).ok()
    }

    fn keep(&self, _: &Block) {
        unreachable!("the tree of a backup is only read");
    }
}

/// The blocks of a tree that are not in `seen`, in the order of the keys. Adds them to `seen`.
/// Reads only pages.
pub(super) fn blocks_of(
    root: Digest,
    seen: &mut HashSet<Digest>,
    read: impl Fn(&Digest) -> anyhow::Result<Bytes>,
) -> anyhow::Result<Vec<Digest>> {
    let (mut blocks, mut pages) = (Vec::new(), vec![root]);
    while let Some(page) = pages.pop() {
        if !seen.insert(page) {
            continue;
        }
        blocks.push(page);
        match block_children(&page, &read(&page)?)? {
            Children::Pages(children) => pages.extend(children.into_iter().rev()),
            Children::Values(values) => {
                blocks.extend(values.into_iter().filter(|value| seen.insert(*value)));
            }
        }
    }
    Ok(blocks)
}

fn is_pack(name: &str) -> bool {
    let hash = name.strip_suffix(SUFFIX).unwrap_or_default();
    hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn name_of(list: &[u8]) -> String {
    format!("{}{SUFFIX}", blake3::hash(list))
}

fn read_list(disk: &Disk, name: &str, pack: usize) -> anyhow::Result<Vec<Place>> {
    const DAMAGED: &str = "its list is damaged or was altered";
    let (file, len) = open_file(disk, name)?;
    let mut count = [0; 4];
    file.read_exact_at(&mut count, len.checked_sub(4).context(DAMAGED)?)?;
    let count = u32::from_le_bytes(count) as usize;
    ensure!(count <= BLOCKS_MAX, DAMAGED);
    let mut list = vec![0; count * LISTED + 4];
    let end = len.checked_sub(list.len() as u64).context(DAMAGED)?;
    file.read_exact_at(&mut list, end)?;
    ensure!(name_of(&list) == name, DAMAGED);
    let (mut places, mut at) = (Vec::with_capacity(count), 0);
    for [digest @ .., a, b, c, d] in list.as_chunks::<LISTED>().0 {
        let len = u32::from_le_bytes([*a, *b, *c, *d]);
        ensure!(len as usize <= MAX_VALUE, DAMAGED);
        places.push(Place { digest: Digest(*digest), pack, at, len });
        at += u64::from(len);
    }
    ensure!(at == end, DAMAGED);
    Ok(places)
}

/// The names in a directory, sorted.
pub(super) fn file_names(disk: &Disk) -> anyhow::Result<Vec<String>> {
    let list = || -> io::Result<Vec<_>> { fs::read_dir(disk.dir())?.collect() };
    let entries = list().with_context(|| format!("cannot list {}", disk.dir().display()))?;
    let names = entries.iter().filter_map(|entry| entry.file_name().into_string().ok());
    let mut names: Vec<String> = names.collect();
    names.sort();
    Ok(names)
}

/// Opens a file and returns its length. Opening a named pipe would wait for ever.
pub(super) fn open_file(disk: &Disk, name: &str) -> anyhow::Result<(DiskFile, u64)> {
    let found = fs::metadata(disk.path(name))?;
    ensure!(found.is_file(), "it is not a regular file");
    Ok((disk.open(name)?, found.len()))
}

/// Removes what a killed command has left.
pub(super) fn remove_unfinished(disk: &Disk) -> io::Result<()> {
    match fs::symlink_metadata(disk.path(UNFINISHED)) {
        Ok(_) => disk.remove(UNFINISHED),
        Err(_) => Ok(()),
    }
}

/// Creates the file [`UNFINISHED`].
pub(super) fn begin_file(disk: &Disk) -> io::Result<DiskFile> {
    remove_unfinished(disk)?;
    disk.create(UNFINISHED)
}

/// Writes blocks to new packs.
#[derive(Debug)]
pub(super) struct PackWriter {
    disk: Disk,
    pack_bytes: u64,
    /// The pack that is being filled, and the bytes in it.
    file: Option<DiskFile>,
    len: u64,
    buffer: Vec<u8>,
    list: Vec<u8>,
    /// The packs that are complete.
    pub(super) names: Vec<String>,
    /// Their total size.
    pub(super) bytes: u64,
}

impl PackWriter {
    pub(super) fn new(disk: &Disk, pack_bytes: u64) -> Self {
        let (buffer, list, names) = (Vec::new(), Vec::new(), Vec::new());
        Self { disk: disk.clone(), pack_bytes, file: None, len: 0, buffer, list, names, bytes: 0 }
    }

    pub(super) fn add(&mut self, digest: &Digest, bytes: &[u8]) -> io::Result<()> {
        let len = u32::try_from(bytes.len()).expect("blocks are at most a MiB");
        self.buffer.extend_from_slice(bytes);
        self.list.extend_from_slice(&digest.0);
        self.list.extend_from_slice(&len.to_le_bytes());
        let is_full = self.len + self.buffer.len() as u64 >= self.pack_bytes;
        if is_full || self.list.len() == BLOCKS_MAX * LISTED {
            self.finish()
        } else if self.buffer.len() >= BUFFER_BYTES {
            self.flush().map(|file| self.file = Some(file))
        } else {
            Ok(())
        }
    }

    fn flush(&mut self) -> io::Result<DiskFile> {
        let file = self.file.take().map_or_else(|| begin_file(&self.disk), Ok)?;
        self.disk.write(&file, &self.buffer, self.len)?;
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
        self.buffer.append(&mut self.list);
        let file = self.flush()?;
        self.disk.sync(&file)?;
        self.disk.rename(UNFINISHED, &name)?;
        self.names.push(name);
        self.bytes += std::mem::take(&mut self.len);
        Ok(())
    }
}
