//! Opening a store. It changes no file but those of the index.

use std::io;
use std::sync::Arc;

use tokio::sync::mpsc::unbounded_channel;
use tracing::warn;

use super::Store;
use crate::blocks::append::{OpenPack, Shared};
use crate::blocks::listing::mend_list;
use crate::blocks::map::BlockMap;
use crate::blocks::stamp::IndexStamp;
use crate::cold::objects::ColdStore;
use crate::cold::reads::{READER, READERS};
use crate::device::{DirectoryLock, StoreDefect};
use crate::disk::{Disk, Seal};
use crate::error::DataError;
use crate::index::packs::{Obsolete, Pack, PackHome, PackSizes, Packs, Tier};
use crate::index::rules::Index;
use crate::layout::object::ObjectNames;
use crate::layout::pack;
use crate::layout::superblock::{LoadedCheckpoint, Superblock};
use crate::options::DataOptions;
use crate::runtime::{Alarm, NextStep, Worker};
use crate::site::Site;
use crate::table::IndexTable;
use crate::tasks::cold_reader::ColdReader;
use crate::tasks::early;
use crate::tasks::mover::Mover;
use crate::tasks::prober::Prober;
use crate::tasks::purge::Purger;
use crate::tasks::scrub::Scrubber;

/// A store as it was found.
struct Found<'a> {
    site: &'a Site,
    disk: &'a Disk,
    seal: Seal,
    options: DataOptions,
    lock: DirectoryLock,
    newest: Superblock,
    has_both_superblocks: bool,
    objects: ObjectNames,
    cold: Option<Arc<ColdStore>>,
}

impl<'a> Found<'a> {
    fn read(
        site: &'a Site,
        seal: Seal,
        options: DataOptions,
        lock: DirectoryLock,
    ) -> Result<Self, DataError> {
        let (disk, dir) = (&site.disk, site.disk.dir());
        let (newest, other) = Superblock::newest(disk, &seal)?;
        let has_both_superblocks = other.is_some();
        let objects =
            ObjectNames::read(disk).map_err(DataError::io("list the cold packs of", dir))?;
        let cold = ColdStore::find(site, seal, &options, &objects);
        let cold = cold.map_err(DataError::io("use the cold packs of", dir))?;
        Ok(Self { site, disk, seal, options, lock, newest, has_both_superblocks, objects, cold })
    }

    /// An index with the packs alone. Damage is no error, because blocks can be repaired.
    fn packs(&self) -> Result<Index, DataError> {
        let mut packs = Packs::default();
        let full = |home, sizes: PackSizes| Pack {
            home,
            sizes,
            full: true,
            stored: sizes.len,
            uploaded: false,
        };
        for &name in &self.objects.listed {
            packs.insert(name.id, full(PackHome::Cold(name), PackSizes::of(name.len, 0)));
        }
        for &(id, len) in &self.newest.packs {
            if packs.of(Tier::Cold).contains_key(&id) {
                packs.leave(Obsolete::File(id));
                continue;
            }
            let path = self.disk.path(&pack::name(id));
            let file = match self.disk.open(&pack::name(id)) {
                Ok(file) => file,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    warn!("{} is lost{}", path.display(), self.other_copy(id, len));
                    continue;
                }
                Err(error) => return Err(DataError::io("open", &path)(error)),
            };
            let actual = file.size().map_err(DataError::io("examine", &path))?;
            if actual < len {
                warn!("{} has {actual} bytes of {len}", path.display());
            }
            let sizes = PackSizes::of(len, len.saturating_sub(actual));
            packs.insert(id, full(PackHome::Local(Arc::new(file)), sizes));
        }
        Ok(Index::new(packs, self.disk.has_defect(StoreDefect::ShortDiskDropsObjects)))
    }

    /// Says where the blocks of a lost pack may be.
    fn other_copy(&self, id: u32, len: u64) -> String {
        let upload = self.objects.loose.iter().find(|name| (name.id, name.len) == (id, len));
        match self.cold.as_ref().zip(upload) {
            _ if self.options.others => "; other replicas have its blocks".to_owned(),
            Some((cold, name)) => format!(
                "; {} may be a copy of it, which `bftfs-node copy-pack` fetches",
                cold.describe(*name)
            ),
            None => String::new(),
        }
    }

    fn catch_up(
        &self,
        mut index: Index,
        table: Arc<dyn IndexTable>,
        stamp: IndexStamp,
    ) -> io::Result<Store> {
        let (sender, damaged) = unbounded_channel();
        let Self { site, seal, options, ref cold, .. } = *self;
        index.absent.clone_from(&self.newest.packs);
        index.absent.retain(|(id, _)| !options.others && index.packs.get(*id).is_none());
        let map = BlockMap::new(site, seal, options, index, table, sender, cold.clone());
        *map.stored_seq() = self.newest.newest.as_ref().map(|checkpoint| checkpoint.seq);
        let shared = Shared::new(Arc::new(map));
        let unreadable = stamp.catch_up(&shared.appender(), &self.newest)?;
        if !shared.index().counts.are_known() && !stamp.packs.is_empty() {
            return Err(io::Error::other("the pages that changed since cannot be read"));
        }
        Ok(Store {
            shared,
            mover: None,
            workers: Vec::new(),
            generation: self.newest.generation,
            newest: self.newest.newest.clone(),
            before: self.newest.before.clone(),
            stamp,
            obsolete: Vec::new(),
            unreadable,
            had_both_superblocks: self.has_both_superblocks,
            steps_without_room: 0,
            failed: self.options.read_only,
            damaged: Some(damaged),
            _lock: self.lock.clone(),
        })
    }

    fn rebuild(&self) -> Result<Store, DataError> {
        let home = (!self.options.read_only).then(|| self.disk.dir());
        let table = self.site.tables.anew(home, self.options.index_cache_bytes);
        let index = self.packs()?;
        let built = table.and_then(|table| self.catch_up(index, table, IndexStamp::default()));
        built.map_err(DataError::io("build the index of", self.disk.dir()))
    }

    fn open(self) -> Result<(Store, Option<LoadedCheckpoint>), DataError> {
        let (dir, cache_bytes) = (self.disk.dir(), self.options.index_cache_bytes);
        let index = self.packs()?;
        let caught_up = self.site.tables.open(dir, cache_bytes).transpose().map(|opened| {
            let table = opened?;
            let stamp = IndexStamp::decode(&table.stamp()?, &self.seal)?;
            self.catch_up(index, table, stamp)
        });
        if let Some(Err(error)) = &caught_up {
            warn!("the index in {} is rebuilt from the packs: {error}", dir.display());
        }
        let mut store = match caught_up {
            Some(Ok(store)) => store,
            Some(Err(_)) | None => self.rebuild()?,
        };
        let ids = pack::ids(self.disk)?;
        let last_cold = store.shared.index().packs.last(Tier::Cold);
        let last_listed = self.newest.packs.last().map(|(id, _)| *id);
        let last = ids.last().copied().max(last_listed).max(last_cold).unwrap_or(0);
        // Data behind the valid length may be overwritten only if both superblocks are intact: a
        // damaged one may refer to it. And a later copy of a block must be in a later pack.
        let may_resume = self.has_both_superblocks && last_cold < last_listed;
        let current = if may_resume { resume(&store.shared)? } else { None };
        store.shared.appender().resume(current, last.saturating_add(1));
        let obsolete = ids.into_iter().filter(|id| !self.newest.mentions(*id));
        store.obsolete = obsolete.map(Obsolete::File).collect();
        Ok((store, self.newest.newest))
    }
}

impl Store {
    /// Opens a store read-only, with an index of its own. It accepts no checkpoints.
    pub fn open_read_only(
        site: &Site,
        seal: Seal,
        options: DataOptions,
        lock: DirectoryLock,
    ) -> Result<(Self, Option<LoadedCheckpoint>), DataError> {
        let found = Found::read(site, seal, DataOptions { read_only: true, ..options }, lock)?;
        let mut store = found.rebuild()?;
        store.start_cold_readers()?;
        Ok((store, found.newest.newest))
    }

    /// Opens a store. [`Self::prepare`] and [`Self::start`] must come before any checkpoint.
    pub(crate) fn open(
        site: &Site,
        seal: Seal,
        options: DataOptions,
        lock: DirectoryLock,
    ) -> Result<(Self, Option<LoadedCheckpoint>), DataError> {
        Found::read(site, seal, options, lock)?.open()
    }

    /// Makes the data that was found durable, and room on a full disk.
    pub(crate) fn prepare(&mut self) -> Result<(), DataError> {
        let shared = self.shared.clone();
        let (disk, slot) = (&shared.disk, Superblock::slot_of(self.generation));
        if !disk.has_defect(StoreDefect::TrustCache) {
            let renewed = disk.rewrite(slot).and_then(|()| disk.sync_names());
            renewed.map_err(DataError::io("write the superblock again in", disk.dir()))?;
        }
        if disk.has_defect(StoreDefect::ClearEarly) {
            std::mem::take(&mut self.obsolete).into_iter().for_each(|it| drop(self.remove(it)));
        }
        self.free_leftovers().map_err(DataError::io("make room in", disk.dir()))
    }

    /// Starts the tasks. Uploads begin, so the directory must have [`Self::format`].
    pub(crate) fn start(&mut self) -> Result<(), DataError> {
        let shared = self.shared.clone();
        let disk = &shared.disk;
        if !shared.is_full() && shared.index().changed.needs_stamp() {
            let written = self.write_index(&shared.appender());
            written.map_err(DataError::io("write the index in", disk.dir()))?;
        }
        // Scrubbing checks the lists of the other packs.
        let mut recent: Vec<u32> = shared.index().packs.of(Tier::Local).keys().copied().collect();
        let has_list = |id| disk.exists(&pack::list_name(id)).unwrap_or(false);
        recent.retain(|id| !self.stamp.packs.contains_key(id) || !has_list(*id));
        self.workers.push(spawn(&shared, "early", &shared.queued, move |shared| {
            recent.drain(..).for_each(|id| drop(mend_list(shared, id)));
            early::step(shared)
        })?);
        self.start_scrub(Tier::Local)?;
        if let Some(cold) = &shared.cold {
            cold.resume(disk).map_err(DataError::io("sync the cold packs of", disk.dir()))?;
            self.start_cold_readers()?;
            self.start_scrub(Tier::Cold)?;
            let mut prober = Prober::default();
            let step = move |shared: &Shared| prober.step(shared, shared.runtime.now().mono);
            self.workers.push(spawn(&shared, "cold-probe", &Arc::default(), step)?);
            let mut mover = Mover::default();
            let step = move |shared: &Shared| mover.step(shared, || shared.runtime.now());
            self.mover = Some(spawn(&shared, "cold", &Arc::default(), step)?);
        } else {
            let mut purger = Purger::default();
            let step = move |shared: &Shared| purger.step(shared, &[]);
            self.workers.push(spawn(&shared, "purge", &shared.purge_requested, step)?);
        }
        let options = &shared.options;
        if options.cold && options.others && !shared.disk.has_free(options.segment_bytes) {
            // Others go on, so its journal would fill the disk again before any upload has settled.
            self.await_room(options.free_bytes_min())
                .map_err(DataError::io("make room in", disk.dir()))?;
        }
        Ok(())
    }

    fn start_scrub(&mut self, tier: Tier) -> Result<(), DataError> {
        let mut scrubber = Scrubber::resume(&self.shared, tier, self.shared.runtime.now());
        let step = move |shared: &Shared| scrubber.step(shared, shared.runtime.now());
        self.workers.push(spawn(&self.shared, "scrub", &self.shared.passes(tier).requested, step)?);
        Ok(())
    }

    pub(super) fn start_cold_readers(&mut self) -> Result<(), DataError> {
        for cold in self.shared.cold.iter().cycle().take(READERS) {
            let mut reader = ColdReader::default();
            let step = move |shared: &Shared| reader.step(shared);
            self.workers.push(spawn(&self.shared, READER, &cold.reads.queued, step)?);
        }
        Ok(())
    }
}

/// Begins a task whose first error ends it, and the store.
fn spawn(
    shared: &Shared,
    name: &'static str,
    alarm: &Arc<Alarm>,
    mut step: impl FnMut(&Shared) -> io::Result<NextStep> + Send + 'static,
) -> Result<Worker, DataError> {
    let own = shared.clone();
    let task = move || step(&own).inspect_err(|error| own.fail(error)).unwrap_or(NextStep::Never);
    let worker = shared.runtime.spawn(name, alarm.clone(), Box::new(task));
    worker.map_err(DataError::io("start a thread for", shared.disk.dir()))
}

/// Continues the last pack if it has room and is intact, unless it can go cold as it is.
fn resume(shared: &Shared) -> Result<Option<OpenPack>, DataError> {
    let (disk, mut index) = (&shared.disk, shared.index());
    let Some((&id, pack)) = index.packs.of(Tier::Local).last_key_value() else { return Ok(None) };
    let (len, may_go_cold) = (pack.sizes.len, shared.cold.is_some() && pack.sizes.contents > 0);
    if len >= shared.options.pack_bytes || pack.sizes.missing > 0 || may_go_cold {
        return Ok(None);
    }
    let file = disk.reopen(&pack::name(id));
    let file = Arc::new(file.map_err(DataError::io("open the last pack in", disk.dir()))?);
    let (scan, _) = pack::blocks(disk, &file, id, len, &shared.seal);
    if !scan.bad.is_empty() {
        return Ok(None);
    }
    let open = Pack { home: PackHome::Local(file.clone()), full: false, ..*pack };
    index.packs.insert(id, open);
    Ok(Some(OpenPack::resume(id, file, len, scan.blocks)))
}
