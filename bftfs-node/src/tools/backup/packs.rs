//! The packs in which backups keep their blocks, and the index with which commands read them.

mod files;
mod list;
mod rebuild;
mod remains;
pub(super) mod sentinel;
mod write;

use std::cmp::Reverse;
use std::sync::OnceLock;

use anyhow::anyhow;
use bftfs_state::{
    Block, Children, Digest, OpenError, Source, block_children, is_block, keyed_children,
    value_digest,
};
use bytes::Bytes;
use parking_lot::Mutex;
use tracing::warn;

pub(super) use self::files::{Fault, PackFiles, read_block, read_whole};
pub(super) use self::list::{Kind, List, Place};
use self::rebuild::Rebuilt;
pub(super) use self::write::PackWriter;
use super::folder::Folder;
use super::unchecked::{Unchecked, any_copy, is_unchecked};
use crate::tools::progress::progress_packs;
use crate::tools::scratch::{Scratch, ScratchError};
use crate::tools::unwind;

/// Size at which a pack of contents is full, in bytes.
pub(super) const PACK_BYTES: u64 = 64 << 20;

/// Why a command opens the packs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It reads one copy of each list.
    Read,
    /// It reads both.
    Verify,
    /// The same, in bounded memory: it runs unattended, beside a replica.
    Prune,
}

/// What a command knows of a pack.
#[derive(Debug)]
pub(super) struct Pack {
    pub(super) files: PackFiles,
    pub(super) kind: Kind,
    /// The size of its known blocks.
    pub(super) bytes: u64,
    /// The files whose lists cannot be used.
    pub(super) faults: Vec<Fault>,
    /// The size of a file with its blocks. `None` without a list: blocks were then searched for.
    pub(super) size: Option<u64>,
    /// Why the place has refused one of its files.
    refusal: OnceLock<String>,
    is_intact: OnceLock<bool>,
    is_cached: OnceLock<()>,
}

impl Pack {
    pub(super) fn refusal(&self) -> Option<&str> {
        self.refusal.get().map(String::as_str)
    }

    /// Whether no file has shown an intact end, so that any block may be missing.
    pub(super) fn is_doubtful(&self) -> bool {
        self.files.with_blocks().all(|name| self.faults.iter().any(|(bad, _)| bad == name))
    }

    /// Whether the place has refused the list in this file.
    pub(super) fn is_refused(&self, name: &str) -> bool {
        self.faults.iter().any(|(it, why)| it == name && is_unchecked(why))
    }

    fn note(&self, why: &anyhow::Error) {
        if is_unchecked(why) {
            self.refusal.get_or_init(|| format!("{why:#}"));
        }
    }
}

/// The packs of a directory, as their lists describe them.
#[derive(Debug)]
pub(super) struct Packs {
    pub(super) folder: Folder,
    /// By the numbers that a [`Place`] has.
    pub(super) all: Vec<Pack>,
    purpose: Purpose,
    /// Pack, offset and length by [`key`]. The first place of a block also has their number.
    places: Scratch<((usize, u64, u32), u64)>,
    /// What was found in packs without a list, by their hashes.
    rebuilt: Scratch<Rebuilt>,
    /// A part of one of them could not be read, perhaps only for now.
    pub(super) has_holes: bool,
    /// A pack whose blocks are unknown because of a refusal.
    hidden: Option<usize>,
    /// The metadata that was read from a bucket. A command goes through it several times.
    cache: Mutex<Scratch<Bytes>>,
}

fn key(digest: &Digest, copy: u64) -> Vec<u8> {
    [&digest.0[..], &copy.to_be_bytes()].concat()
}

impl Purpose {
    pub(super) fn scratch<V>(self) -> Scratch<V>
    where
        V: serde::Serialize + serde::de::DeserializeOwned + 'static,
    {
        if self == Self::Prune { Scratch::bounded() } else { Scratch::new() }
    }
}

impl Packs {
    pub(super) fn open(folder: &Folder, purpose: Purpose) -> anyhow::Result<Self> {
        let mut packs = Self {
            folder: folder.clone(),
            all: Vec::new(),
            purpose,
            places: purpose.scratch(),
            rebuilt: purpose.scratch(),
            has_holes: false,
            hidden: None,
            cache: Mutex::new(purpose.scratch()),
        };
        let all = PackFiles::all(folder)?.into_iter();
        let mut all = progress_packs("reading lists", all.len()).wrap_iter(all);
        all.try_for_each(|files| packs.add_pack(files))?;
        Ok(packs)
    }

    fn add_pack(&mut self, files: PackFiles) -> anyhow::Result<()> {
        let (list, faults) = files.read_list(&self.folder, self.purpose != Purpose::Read);
        let mut pack = Pack {
            files,
            kind: Kind::Contents,
            bytes: 0,
            faults,
            size: None,
            refusal: OnceLock::new(),
            is_intact: OnceLock::new(),
            is_cached: OnceLock::new(),
        };
        pack.faults.iter().for_each(|(_, why)| pack.note(why));
        // Bytes that were inserted or dropped have moved the blocks behind them.
        let fits = |list: &&List| {
            let differs = |name| self.folder.size(name).is_ok_and(|it| it != list.pack_bytes());
            !pack.files.with_blocks().all(differs)
        };
        let (fitting, number) = (list.as_ref().filter(fits), self.all.len());
        pack.kind = list.as_ref().map_or(Kind::Contents, List::kind);
        if let Some(list) = fitting {
            pack.size = Some(list.pack_bytes());
        } else if !pack.files.lacks_blocks() {
            self.rebuild(&pack, list.as_ref())?;
            self.hidden = self.hidden.or_else(|| pack.refusal().map(|_| number));
        }
        self.folder.check_reachable()?;
        self.all.push(pack);
        let places =
            fitting.map_or_else(|| self.list(number), |it| Ok(it.places(number).collect()));
        Ok(places?.into_iter().try_for_each(|place| self.add(place))?)
    }

    fn rebuild(&mut self, pack: &Pack, list: Option<&List>) -> anyhow::Result<()> {
        self.folder.check_reachable()?;
        let mut found = Rebuilt::new();
        for place in list.iter().flat_map(|list| list.places(0)) {
            let at = usize::try_from(place.at)?;
            let is_there = pack.files.read(&self.folder, &place).inspect_err(|it| pack.note(it));
            found.extend(is_there.ok().map(|bytes| (place.digest, at..at + bytes.len())));
        }
        for name in pack.files.with_blocks().filter(|name| !pack.is_refused(name)) {
            match remains::find_blocks(&self.folder, name) {
                Ok((blocks, has_holes)) if !blocks.is_empty() => {
                    let shown = self.folder.shown(name);
                    warn!("the list of {shown} is damaged: using the blocks that were found");
                    self.has_holes |= has_holes;
                    found.extend(blocks);
                }
                Ok(_) => {}
                Err(why) => pack.note(&why),
            }
        }
        found.sort_by_key(|(digest, at)| (at.start, *digest));
        found.dedup();
        Ok(self.rebuilt.set(pack.files.hash.as_bytes(), &found)?)
    }

    fn add(&mut self, Place { digest, pack, at, len }: Place) -> Result<(), ScratchError> {
        self.all[pack].bytes += u64::from(len);
        // No tree has an empty block, and many packs do.
        if len == 0 {
            return Ok(());
        }
        let place = (pack, at, len);
        let (first, copies) = self.places.get(&key(&digest, 0))?.unwrap_or((place, 0));
        if copies > 0 {
            self.places.set(&key(&digest, copies), &(place, 0))?;
        }
        self.places.set(&key(&digest, 0), &(first, copies + 1))
    }

    /// The places of a block, those in packs of metadata first. There are several after damage, an
    /// upgrade, or a `prune` that was killed.
    pub(super) fn places(&self, digest: &Digest) -> Result<Vec<Place>, ScratchError> {
        let (mut places, mut count) = (Vec::new(), 1);
        while (places.len() as u64) < count
            && let Some(((pack, at, len), all)) =
                self.places.get(&key(digest, places.len() as u64))?
        {
            places.push(Place { digest: *digest, pack, at, len });
            count = count.max(all);
        }
        places.sort_by_key(|place| Reverse(self.all[place.pack].kind));
        Ok(places)
    }

    /// The known blocks of a pack, in their order on the disk.
    pub(super) fn list(&self, number: usize) -> anyhow::Result<Vec<Place>> {
        let pack = &self.all[number];
        if pack.size.is_some() {
            let (list, faults) = pack.files.read_list(&self.folder, false);
            let why = || faults.into_iter().next().expect("each file has a list or a fault").1;
            return Ok(list.ok_or_else(why)?.places(number).collect());
        }
        let found = self.rebuilt.get(pack.files.hash.as_bytes())?.unwrap_or_default();
        let places = found.into_iter().map(|(digest, at)| {
            Ok(Place { digest, pack: number, at: at.start as u64, len: at.len().try_into()? })
        });
        places.collect()
    }

    /// Whether a pack of metadata has both its files, without damage. Reads them once.
    pub(super) fn has_two_intact_files(&self, number: usize) -> bool {
        let pack = &self.all[number];
        let Some(size) = pack.size.filter(|_| pack.kind == Kind::Metadata) else { return false };
        *pack.is_intact.get_or_init(|| {
            let read =
                |name: &&str| read_whole(&self.folder, name, size).map_err(|it| pack.note(&it));
            pack.files.with_blocks().filter(|name| read(name).is_ok()).count() == 2
        })
    }

    /// Reads a block in one pack, and verifies it.
    pub(super) fn read_at(&self, place: &Place) -> anyhow::Result<Bytes> {
        let pack = &self.all[place.pack];
        let read = |name| read_block(&self.folder, name, place).inspect_err(|why| pack.note(why));
        any_copy(pack.files.with_blocks(), read).map_err(|why| why.expect("a file has the block"))
    }

    /// Reads blocks of one pack, which are in their order there. If all are intact, that takes one
    /// request.
    pub(super) fn read_span(&self, places: &[Place]) -> anyhow::Result<Vec<Bytes>> {
        let (Some(first), Some(last)) = (places.first(), places.last()) else { return Ok(vec![]) };
        let name = self.all[first.pack].files.with_blocks().next().expect("a file has the blocks");
        let len = usize::try_from(last.at + u64::from(last.len) - first.at)?;
        let span = self.folder.read(name, first.at, len).unwrap_or_default();
        let read = |place: &Place| {
            let at = usize::try_from(place.at - first.at)?;
            match span.get(at..at + place.len as usize).filter(|it| is_block(&place.digest, it)) {
                Some(block) => Ok(span.slice_ref(block)),
                None => self.read_at(place).or_else(|_| self.read(&place.digest)),
            }
        };
        places.iter().map(read).collect()
    }

    /// Reads an intact copy of a block.
    pub(super) fn read(&self, digest: &Digest) -> anyhow::Result<Bytes> {
        if let Some(bytes) = self.cache.lock().get(&digest.0)? {
            return Ok(bytes);
        }
        let places = self.places(digest)?;
        if let Some(first) = places.first()
            && self.cache_pack(&self.all[first.pack])?
        {
            return self.read(digest);
        }
        let bytes = any_copy(&places, |place| self.read_at(place)).map_err(|why| match why {
            Some(why) if self.hidden.is_none() || is_unchecked(&why) => why,
            _ => self.missing(digest),
        })?;
        if self.folder.is_remote() && value_digest(&bytes) != *digest {
            self.cache.lock().set(&digest.0, &bytes)?;
        }
        Ok(bytes)
    }

    /// Fetches a pack of metadata from a bucket with one request. Returns whether it has tried.
    fn cache_pack(&self, pack: &Pack) -> Result<bool, ScratchError> {
        let is_due = pack.kind == Kind::Metadata && self.folder.is_remote();
        let Some(size) = pack.size.filter(|_| is_due && pack.is_cached.set(()).is_ok()) else {
            return Ok(false);
        };
        let read = |name| read_whole(&self.folder, name, size).inspect_err(|why| pack.note(why));
        for (place, bytes) in any_copy(pack.files.with_blocks(), read).unwrap_or_default() {
            self.cache.lock().set(&place.digest.0, &bytes)?;
        }
        Ok(true)
    }

    /// The error for a block of which no intact copy is known.
    pub(super) fn missing(&self, digest: &Digest) -> anyhow::Error {
        if let Some(why) = self.hidden.and_then(|number| self.all[number].refusal()) {
            return Unchecked(format!("block {digest} was not found, and {why}")).into();
        }
        match self.all.iter().filter(|pack| pack.size.is_none()).find_map(|it| it.faults.first()) {
            Some((_, why)) => anyhow!("block {digest} is missing, and {why:#}"),
            None => anyhow!("block {digest} is missing"),
        }
    }

    /// Visits the blocks of a tree in the order of the keys, and reads only pages. It leaves out
    /// what is below a page for which `visit` returns false.
    pub(super) fn walk(
        &self,
        root: Digest,
        mut visit: impl FnMut(Digest, Kind) -> anyhow::Result<bool>,
    ) -> anyhow::Result<()> {
        let mut ahead = vec![root];
        while let Some(page) = ahead.pop() {
            if !visit(page, Kind::Metadata)? {
                continue;
            }
            let bytes = self.read(&page)?;
            if let Children::Pages(pages) = block_children(&page, &bytes)? {
                ahead.extend(pages.into_iter().rev());
                continue;
            }
            for (key, value) in keyed_children(page, &bytes) {
                visit(value, Kind::of_value(key))?;
            }
        }
        Ok(())
    }

    /// Visits each block of a tree once.
    pub(super) fn each_block(
        &self,
        root: Digest,
        mut visit: impl FnMut(Digest, Kind) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut seen = self.purpose.scratch();
        self.walk(root, |digest, kind| {
            let is_new = seen.insert(&digest.0)?;
            is_new.then(|| visit(digest, kind)).transpose().map(|_| is_new)
        })
    }

    /// The first place of a block.
    pub(super) fn place(&self, digest: &Digest) -> anyhow::Result<Place> {
        self.places(digest)?.first().copied().ok_or_else(|| self.missing(digest))
    }
}

impl Source for Packs {
    fn get(&self, digest: &Digest) -> Option<Bytes> {
        match self.read(digest) {
            // The tree would take the block for lost.
            Err(why) if is_unchecked(&why) => unwind::throw(why),
            other => other.ok(),
        }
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
