//! What `backup` remembers of a directory of backups, so that it visits only what has changed:
//! where each block is, and how often the tree of the last backup has it.
//!
//! The catalog is in the replica's data directory, out of reach of whoever keeps the backups. No
//! other command reads it or keeps it up to date, so it is compared with the packs before each use.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use bftfs_state::Digest;
use bytes::Bytes;
use rustix::process::geteuid;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::folder::{Folder, Stamp};
use super::packs::{Place, pack_names, read_block, read_list};
use crate::tools::scratch::Scratch;

/// The key of the [`Head`]. Its number changes with the encoding.
const HEAD: &[u8] = b"head 3";
/// With fewer blocks, making a catalog anew is faster than opening it.
const SAVED_BLOCKS_MIN: u64 = 1024;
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
    /// The tree whose blocks are counted.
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
    name: String,
    /// `None` if it is gone, or not complete yet.
    stamp: Option<Stamp>,
    /// The entries that point to it, and those of them that the tree has.
    entries: u64,
    needed: u64,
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
    /// Reads the lists of all packs. Replaces what is at `home`.
    pub(super) fn create(folder: &Folder, home: Option<&Path>) -> anyhow::Result<Self> {
        if let Some(old) = home.filter(|home| home.exists()) {
            fs::remove_dir_all(old).with_context(|| format!("cannot remove {}", old.display()))?;
        }
        let records = home.map_or_else(|| Ok(Scratch::new()), Scratch::at)?;
        Self { folder: folder.clone(), records, head: Head::default() }.follow_packs()
    }

    /// Checks the lists of all packs, and takes in those that are new or have changed.
    pub(super) fn open(folder: &Folder, home: &Path) -> anyhow::Result<Self> {
        let mut records = Scratch::at(home)?;
        let Some(Record::Head(Some(head))) = records.get(HEAD)? else {
            return Err(Outdated("the last backup was interrupted").into());
        };
        // This reaches the disk with the first change that does.
        records.set(HEAD, &Record::Head(None))?;
        Self { folder: folder.clone(), records, head }.follow_packs()
    }

    fn follow_packs(mut self) -> anyhow::Result<Self> {
        let stamped = |name: String| self.folder.stamp(&name).map(|stamp| (name, stamp));
        let mut new: BTreeMap<_, _> = pack_names(&self.folder)?.filter_map(stamped).collect();
        new.retain(|name, _| !self.folder.is_doomed(name));
        for (&number, pack) in &mut self.head.packs {
            // A failing disk changes no stamp, and no block can be restored without its list. In a
            // bucket, all lists would cost more than the backup does.
            let is_same = new.get(&pack.name) == pack.stamp.as_ref()
                && (self.folder.is_remote() || read_list(&self.folder, &pack.name, number).is_ok());
            pack.stamp = if is_same { new.remove(&pack.name) } else { None };
        }
        for (name, stamp) in new {
            let list = read_list(&self.folder, &name, self.head.next);
            self.folder.check_reachable()?;
            match list {
                Ok(list) => self.add_pack(name, stamp, &list)?,
                Err(why) => warn!("{why:#}; run `bftfs-node backup verify`"),
            }
        }
        let packs = &mut self.head.packs;
        let is_whole = packs.values().all(|pack| pack.stamp.is_some() || pack.needed == 0);
        ensure!(is_whole, Outdated("blocks of the last backup are gone"));
        packs.retain(|_, pack| pack.stamp.is_some());
        let present: u64 = packs.values().map(|pack| pack.entries).sum();
        ensure!(self.head.entries <= 2 * present, Outdated("most known blocks were pruned"));
        Ok(self)
    }

    fn add_pack(&mut self, name: String, stamp: Stamp, list: &[Place]) -> anyhow::Result<()> {
        let pack = Pack { name, stamp: Some(stamp), ..Pack::default() };
        self.head.packs.insert(self.head.next, pack);
        self.head.next += 1;
        for place in list {
            let known = self.entry(&place.digest)?;
            if known.and_then(|known| self.read_at(place.digest, known)).is_none() {
                let entry = self.relocate(known, (place.pack, place.at, place.len));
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
    fn relocate(&mut self, known: Option<Entry>, (pack, at, len): (usize, u64, u32)) -> Entry {
        let count = known.map_or(0, |known| known.count);
        self.head.entries += u64::from(known.is_none());
        if let Some(from) = known.and_then(|known| self.head.packs.get_mut(&known.pack)) {
            from.entries -= 1;
            from.needed -= count.min(1);
        }
        let to = self.head.packs.entry(pack).or_default();
        to.entries += 1;
        to.needed += count.min(1);
        Entry { pack, at, len, count }
    }

    fn read_at(&self, digest: Digest, Entry { pack, at, len, .. }: Entry) -> Option<Bytes> {
        let name = &self.head.packs.get(&pack).filter(|pack| pack.stamp.is_some())?.name;
        read_block(&self.folder, name, &Place { digest, pack, at, len }).ok()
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

    /// Counts a block once more. If no pack has it, or with `recheck` no intact copy, `copy` writes
    /// it and returns the index of the new pack and the offset.
    pub(super) fn add(
        &mut self,
        (digest, len): (Digest, u32),
        recheck: bool,
        copy: impl FnOnce() -> anyhow::Result<(usize, u64)>,
    ) -> anyhow::Result<()> {
        let known = self.entry(&digest)?;
        let is_there = |it: &Entry| {
            self.head.packs.contains_key(&it.pack)
                && (!recheck || it.count > 0 || self.read_at(digest, *it).is_some())
        };
        let mut entry = match known.filter(is_there) {
            Some(entry) => entry,
            None => {
                copy().map(|(new, at)| self.relocate(known, (self.head.next + new, at, len)))?
            }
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

    /// The counts are now those of `root`, and the new packs have these names.
    pub(super) fn save(mut self, root: Digest, new: Vec<String>) -> anyhow::Result<()> {
        if self.head.entries < SAVED_BLOCKS_MIN {
            return Ok(());
        }
        for name in new {
            let pack = self.head.packs.entry(self.head.next).or_default();
            (pack.stamp, pack.name) = (self.folder.stamp(&name), name);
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
    use std::sync::Arc;

    use bftfs_state::value_digest;
    use bftfs_store::system;

    use super::*;
    use crate::tools::backup::packs::PackWriter;

    #[test]
    fn a_list_that_decays_without_a_new_stamp_is_noticed_behind_many_others() {
        let dir = system::record::memory();
        let folder: Folder = Arc::new(system::disk(dir.path()));
        let digest = value_digest(b"a");
        let mut catalog = Catalog::create(&folder, None).unwrap();
        // As many entries as 8 GiB of contents have.
        let (mut many, other) = (PackWriter::new(&folder, u64::MAX), value_digest(b"b"));
        (0..1 << 18).for_each(|_| many.add(&other, b"b").unwrap());
        let name = &many.names[0];
        catalog.add_pack(name.clone(), folder.stamp(name).unwrap(), &[]).unwrap();
        PackWriter::new(&folder, 1).add(&digest, b"a").unwrap();
        let mut catalog = catalog.follow_packs().unwrap();
        catalog.add((digest, 1), false, || unreachable!()).unwrap();
        let pack = catalog.head.packs.get_mut(&1).unwrap();
        let mut bytes = fs::read(dir.path().join(&pack.name)).unwrap();
        bytes[10] ^= 1;
        fs::write(dir.path().join(&pack.name), bytes).unwrap();
        pack.stamp = folder.stamp(&pack.name);
        assert!(catalog.follow_packs().is_err_and(|why| why.is::<Outdated>()));
    }
}
