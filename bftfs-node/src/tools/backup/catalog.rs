//! What `backup` remembers of a directory of backups, so that it visits only what has changed:
//! where each block is, and how often the tree of the last backup has it.
//!
//! The catalog is in the replica's data directory, out of reach of whoever keeps the backups. No
//! other command reads it or keeps it up to date, so it is compared with the packs before each use.

mod recheck;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use bftfs_state::Digest;
use bftfs_store::bucket::Stamp;
use bytes::Bytes;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};

pub(super) use self::recheck::Rechecked;
use super::folder::Folder;
use super::packs::{Kind, List, PackFiles, PackWriter, Place};
use super::share::Share;
use crate::tools::progress::progress_packs;
use crate::tools::scratch::Scratch;

/// The key of the [`Head`]. Its number changes with the encoding.
const HEAD: &[u8] = b"head 4";
/// With fewer blocks, making a catalog anew is faster than opening it. Unit tests must reach it.
const SAVED_BLOCKS_MIN: u64 = if cfg!(test) { 16 } else { 1024 };
/// Directories of backups for which a replica has catalogs.
const CATALOGS_MAX: usize = 4;

/// The catalog has to be made anew.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Outdated(&'static str);

const CONTRADICTS: Outdated = Outdated("the catalog contradicts itself");

#[derive(Serialize, Deserialize)]
enum Record {
    /// `None` while a backup changes the catalog.
    Head(Option<Head>),
    Block(Entry),
}

#[derive(Default, Serialize, Deserialize)]
struct Head {
    /// The tree whose blocks are counted. All its metadata is in packs of metadata.
    root: Option<Digest>,
    /// The size of its different blocks.
    bytes: u64,
    /// Also of blocks whose packs are gone.
    entries: u64,
    packs: BTreeMap<usize, Pack>,
    /// The number for the next pack. None is used twice.
    next: usize,
}

#[derive(Default, Serialize, Deserialize)]
struct Pack {
    hash: String,
    kind: Kind,
    /// Of its two files. `None` if it is gone, or not complete yet.
    stamps: Option<Vec<Stamp>>,
    /// The entries that point to it, and those of them that the tree has.
    entries: u64,
    needed: u64,
}

impl Pack {
    fn files(&self) -> PackFiles {
        PackFiles::whole(&self.hash, self.kind)
    }

    fn stamps_in(&self, folder: &Folder) -> Option<Vec<Stamp>> {
        self.files().names.iter().map(|name| folder.stamp(name)).collect()
    }
}

#[derive(Clone, Copy, Serialize, Deserialize)]
struct Entry {
    pack: usize,
    at: u64,
    len: u32,
    /// How often the tree has the block.
    count: u64,
}

pub(super) struct Catalog {
    folder: Folder,
    records: Scratch<Record>,
    head: Head,
    /// The packs that this backup reads again.
    share: Share,
}

/// The place for the catalog of a directory of backups. Only the replica's user has one: the
/// replica does not start with files that it cannot read.
pub(super) fn home(data: &Path, identity: &OsStr) -> anyhow::Result<PathBuf> {
    ensure!(fs::metadata(data)?.uid() == geteuid().as_raw(), "it belongs to another user");
    let all = data.join("catalogs");
    fs::create_dir_all(&all)?;
    // Fails if it is read-only.
    File::open(&all)?.set_modified(SystemTime::now())?;
    let name = blake3::hash(identity.as_bytes());
    let home = all.join(&name.to_hex()[..32]);
    if let Ok(used) = File::open(&home) {
        used.set_modified(SystemTime::now())?;
    }
    let others = fs::read_dir(&all)?.flatten().map(|it| it.path()).filter(|it| *it != home);
    let mut others: Vec<_> = others.collect();
    others.sort_by_cached_key(|other| other.metadata().and_then(|it| it.modified()).ok());
    others.iter().rev().skip(CATALOGS_MAX - 1).try_for_each(fs::remove_dir_all)?;
    Ok(home)
}

/// Keeps other backups to buckets from the catalogs, until the file is closed. The lock of a bucket
/// does not.
pub(super) fn claim(home: &Path) -> anyhow::Result<File> {
    let all = File::open(home.parent().unwrap_or(home))?;
    all.try_lock().context("another backup may be using the catalog")?;
    Ok(all)
}

impl Catalog {
    /// An empty one. Replaces what is at `home`.
    pub(super) fn create(
        folder: &Folder,
        home: Option<&Path>,
        share: Share,
    ) -> anyhow::Result<Self> {
        if let Some(old) = home.filter(|home| home.exists()) {
            fs::remove_dir_all(old).with_context(|| format!("cannot remove {}", old.display()))?;
        }
        let records = home.map_or_else(|| Ok(Scratch::new()), Scratch::at)?;
        Ok(Self { folder: folder.clone(), records, head: Head::default(), share })
    }

    pub(super) fn open(folder: &Folder, home: &Path, share: Share) -> anyhow::Result<Self> {
        let mut records = Scratch::at(home)?;
        let Some(Record::Head(Some(head))) = records.get(HEAD)? else {
            return Err(
                Outdated("the last backup was interrupted, or is of another release").into()
            );
        };
        // This reaches the disk with the first change that does.
        records.set(HEAD, &Record::Head(None))?;
        Ok(Self { folder: folder.clone(), records, head, share })
    }

    /// Checks the lists of all packs, and [mends](PackWriter::mend) and takes in those that are new
    /// or have changed.
    pub(super) fn follow_packs(mut self, writer: &mut PackWriter) -> anyhow::Result<Self> {
        let folder = self.folder.clone();
        let all = PackFiles::all(&folder)?.into_iter().filter(|it| !folder.is_doomed(&it.first()));
        let mut new: BTreeMap<_, _> = all.map(|files| (files.hash.clone(), files)).collect();
        let sizes = new.values().flat_map(|it| &it.names).filter_map(|it| folder.size(it).ok());
        self.share = self.share.among(sizes.fold(0, u64::saturating_add));
        for pack in self.head.packs.values_mut() {
            let is_due = self.share.has(&pack.hash);
            // A failing disk changes no stamp. In a bucket, all lists would cost more than the
            // backup does.
            let is_same = pack.stamps == pack.stamps_in(&folder)
                && new.get(&pack.hash).is_some_and(|files| {
                    folder.is_remote() && !is_due || files.check(&folder, is_due).1.is_empty()
                });
            pack.stamps.take_if(|_| !is_same || new.remove(&pack.hash).is_none());
        }
        for files in progress_packs("reading lists", new.len()).wrap_iter(new.into_values()) {
            if let Some(list) = writer.mend(&files, self.share.has(&files.hash))? {
                self.add_pack(files.hash, &list)?;
            }
        }
        let packs = &mut self.head.packs;
        let is_whole = packs.values().all(|pack| pack.stamps.is_some() || pack.needed == 0);
        ensure!(is_whole, Outdated("blocks of the last backup are gone"));
        packs.retain(|_, pack| pack.stamps.is_some());
        let present: u64 = packs.values().map(|pack| pack.entries).sum();
        ensure!(self.head.entries <= 2 * present, Outdated("most known blocks were pruned"));
        Ok(self)
    }

    fn add_pack(&mut self, hash: String, list: &List) -> anyhow::Result<()> {
        let (number, kind) = (self.head.next, list.kind());
        let mut pack = Pack { hash, kind, ..Pack::default() };
        pack.stamps = pack.stamps_in(&self.folder);
        self.head.packs.insert(number, pack);
        self.head.next += 1;
        for place in list.places(number).filter(|place| place.len > 0) {
            let known = self.entry(&place.digest)?;
            let stays = |known: Entry| match self.head.packs.get(&known.pack) {
                // One copy does not take the place of two.
                Some(from) if from.kind > kind => from.stamps.is_some() || known.count > 0,
                Some(from) if from.kind == kind => self.read_at(place.digest, known).is_some(),
                _ => false,
            };
            if !known.is_some_and(stays) {
                let entry = self.relocate(known, (number, place.at, place.len), kind);
                self.records.set(&place.digest.0, &Record::Block(entry))?;
            }
        }
        Ok(())
    }

    fn entry(&self, digest: &Digest) -> anyhow::Result<Option<Entry>> {
        match self.records.get(&digest.0)? {
            Some(Record::Block(entry)) => Ok(Some(entry)),
            Some(Record::Head(_)) => Err(CONTRADICTS.into()),
            None => Ok(None),
        }
    }

    /// Accounts for a block at a new place, and returns its entry.
    fn relocate(
        &mut self,
        known: Option<Entry>,
        (pack, at, len): (usize, u64, u32),
        kind: Kind,
    ) -> Entry {
        let count = known.map_or(0, |known| known.count);
        self.head.entries += u64::from(known.is_none());
        if let Some(from) = known.and_then(|known| self.head.packs.get_mut(&known.pack)) {
            from.entries -= 1;
            from.needed -= count.min(1);
        }
        let to = self.head.packs.entry(pack).or_insert_with(|| Pack { kind, ..Pack::default() });
        to.entries += 1;
        to.needed += count.min(1);
        Entry { pack, at, len, count }
    }

    fn read_at(&self, digest: Digest, Entry { pack, at, len, .. }: Entry) -> Option<Bytes> {
        let files = self.head.packs.get(&pack).filter(|pack| pack.stamps.is_some())?.files();
        files.read(&self.folder, &Place { digest, pack, at, len }).ok()
    }

    /// Reads a page if it is counted. A tree has each page once, so it is then of the old tree,
    /// which the replica may no longer have.
    pub(super) fn read_counted(&self, digest: &Digest) -> anyhow::Result<Option<Bytes>> {
        let damaged = Outdated("a page of the last backup is damaged");
        let counted = self.entry(digest)?.filter(|entry| entry.count > 0);
        counted.map(|entry| self.read_at(*digest, entry).context(damaged)).transpose()
    }

    pub(super) fn root(&self) -> Option<Digest> {
        self.head.root
    }

    /// The size of the different blocks that are counted.
    pub(super) fn bytes(&self) -> u64 {
        self.head.bytes
    }

    /// Counts a block once more. If no pack for its kind has it, `copy` writes it and returns the
    /// number of the new pack and the offset.
    pub(super) fn add(
        &mut self,
        (digest, len): (Digest, u32),
        kind: Kind,
        copy: impl FnOnce() -> anyhow::Result<(usize, u64)>,
    ) -> anyhow::Result<()> {
        let known = self.entry(&digest)?;
        let is_there = |it: &Entry| self.head.packs.get(&it.pack).is_some_and(|to| to.kind >= kind);
        let mut entry = match known.filter(is_there) {
            Some(entry) => entry,
            None => copy()
                .map(|(new, at)| self.relocate(known, (self.head.next + new, at, len), kind))?,
        };
        if entry.count == 0 {
            self.head.packs.get_mut(&entry.pack).context(CONTRADICTS)?.needed += 1;
            self.head.bytes += u64::from(len);
        }
        entry.count += 1;
        Ok(self.records.set(&digest.0, &Record::Block(entry))?)
    }

    /// Counts a block once less.
    pub(super) fn subtract(&mut self, (digest, len): (Digest, u32)) -> anyhow::Result<()> {
        let mut entry = self.entry(&digest)?.filter(|it| it.count > 0).context(CONTRADICTS)?;
        entry.count -= 1;
        if entry.count == 0 {
            self.head.packs.get_mut(&entry.pack).context(CONTRADICTS)?.needed -= 1;
            self.head.bytes = self.head.bytes.checked_sub(len.into()).context(CONTRADICTS)?;
        }
        Ok(self.records.set(&digest.0, &Record::Block(entry))?)
    }

    /// The counts are now those of `root`, and the new packs have these hashes.
    pub(super) fn save(mut self, root: Digest, new: BTreeMap<usize, String>) -> anyhow::Result<()> {
        if self.head.entries < SAVED_BLOCKS_MIN {
            return Ok(());
        }
        for hash in new.into_values() {
            let pack = self.head.packs.get_mut(&self.head.next).context(CONTRADICTS)?;
            pack.hash = hash;
            pack.stamps = pack.stamps_in(&self.folder);
            self.head.next += 1;
        }
        let is_new = self.head.root.replace(root).is_none();
        self.records.set(HEAD, &Record::Head(Some(self.head)))?;
        self.records.spill()?;
        if is_new {
            self.records.merge()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bftfs_state::value_digest;
    use bftfs_store::system;

    use super::*;

    #[test]
    fn a_list_that_decays_without_a_new_stamp_is_noticed_behind_many_others() {
        let dir = system::record::memory();
        let folder = Folder::plain(system::disk(dir.path()));
        let (digest, other) = (value_digest(b"a"), value_digest(b"b"));
        let mut catalog = Catalog::create(&folder, None, Share::NONE).unwrap();
        // As many entries as 8 GiB of contents have.
        let mut writer = PackWriter::new(&folder, u64::MAX);
        for _ in 0..1 << 18 {
            writer.add(Kind::Contents, &other, b"b").unwrap();
        }
        let mut many = Pack { hash: writer.hashes[&0].clone(), ..Pack::default() };
        many.stamps = many.stamps_in(&folder);
        (catalog.head.packs, catalog.head.next) = ([(0, many)].into(), 1);
        PackWriter::new(&folder, 1).add(Kind::Contents, &digest, b"a").unwrap();
        let mut catalog = catalog.follow_packs(&mut writer).unwrap();
        catalog.add((digest, 1), Kind::Contents, || unreachable!()).unwrap();
        let pack = catalog.head.packs.get_mut(&1).unwrap();
        let path = dir.path().join(pack.files().first());
        let mut bytes = fs::read(&path).unwrap();
        bytes[10] ^= 1;
        fs::write(path, bytes).unwrap();
        pack.stamps = pack.stamps_in(&folder);
        assert!(catalog.follow_packs(&mut writer).is_err_and(|why| why.is::<Outdated>()));
    }
}
