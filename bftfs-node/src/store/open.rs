//! Opening a store. It changes no file but those of the index.

use std::collections::HashSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use tokio::sync::mpsc::unbounded_channel;
use tracing::{info, warn};

use super::append::{Appender, Current, mend_list};
use super::bookmark::Bookmark;
use super::cold::{self, ColdStore, ObjectNames};
use super::index::{Index, Obsolete, Pack, PackHome, PackSizes, Tier};
use super::shared::Shared;
use super::stamp::IndexStamp;
use super::superblock::Superblock;
use super::table::IndexTable;
use super::{FREE_BYTES_MIN, LoadedCheckpoint, Store, pack, scrub};
use crate::disk::{DataError, DataOptions, Defect, Disk, Lock, Seal};

/// A store as it was found.
pub(super) struct Found {
    disk: Disk,
    seal: Seal,
    options: DataOptions,
    lock: Lock,
    newest: Superblock,
    has_both_superblocks: bool,
    objects: ObjectNames,
    pub(super) cold: Option<Arc<ColdStore>>,
}

impl Found {
    pub(super) fn read(
        dir: &Path,
        seal: Seal,
        options: DataOptions,
        lock: Lock,
    ) -> Result<Self, DataError> {
        raise_file_limit();
        let disk = Disk::new(dir, options.durability);
        let (newest, other) = Superblock::newest(&disk, &seal)?;
        let has_both_superblocks = other.is_some();
        let objects =
            ObjectNames::read(dir).map_err(DataError::io("list the cold packs of", dir))?;
        Ok(Self { disk, seal, options, lock, newest, has_both_superblocks, objects, cold: None })
    }

    fn with_bucket(self) -> Result<Self, DataError> {
        let has_objects = !self.objects.listed.is_empty();
        let cold = ColdStore::find(self.disk.dir(), &self.seal, &self.options, has_objects);
        let cold = cold.map_err(DataError::io("use the cold packs of", self.disk.dir()))?;
        Ok(Self { cold, ..self })
    }

    /// An index with the packs alone. Damage is no error, because blocks can be repaired.
    fn packs(&self) -> Result<Index, DataError> {
        let mut index = Index::default();
        index.generation = self.newest.generation;
        index.seq = self.newest.newest.as_ref().map(|checkpoint| checkpoint.seq);
        let full = |home, sizes: PackSizes| Pack { home, sizes, full: true, stored: sizes.len };
        for &name in &self.objects.listed {
            index.cold.insert(name.id, full(PackHome::Cold(name), PackSizes::of(name.len, 0)));
        }
        for &(id, len) in &self.newest.packs {
            if index.cold.contains_key(&id) {
                index.leaving.push(Obsolete::File(id));
                continue;
            }
            let path = self.disk.path(&pack::name(id));
            let file = match self.disk.open(&pack::name(id)) {
                Ok(file) => file,
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    warn!("{} is lost; other replicas have its blocks", path.display());
                    continue;
                }
                Err(error) => return Err(DataError::io("open", &path)(error)),
            };
            let actual = file.len().map_err(DataError::io("examine", &path))?;
            if actual < len {
                warn!("{} has {actual} bytes of {len}", path.display());
            }
            let sizes = PackSizes::of(len, len.saturating_sub(actual));
            index.packs.insert(id, full(PackHome::Local(Arc::new(file)), sizes));
        }
        Ok(index)
    }

    fn catch_up(&self, index: Index, table: IndexTable, stamp: IndexStamp) -> io::Result<Store> {
        let (sender, damaged) = unbounded_channel();
        let files = (self.disk.clone(), self.seal, self.options);
        let shared = Arc::new(Shared::new(files, index, table, sender, self.cold.clone()));
        let unreadable = stamp.catch_up(&shared, &self.newest)?;
        if shared.index().counted.is_none() && !stamp.packs.is_empty() {
            return Err(io::Error::other("the pages that changed since cannot be read"));
        }
        Ok(Store {
            shared,
            threads: Vec::new(),
            newest: self.newest.newest.clone(),
            before: self.newest.before.clone(),
            stamp,
            obsolete: Vec::new(),
            unreadable,
            failed: false,
            damaged: Some(damaged),
            _lock: self.lock.clone(),
        })
    }

    fn rebuild(&self, table: io::Result<IndexTable>) -> Result<Store, DataError> {
        let index = self.packs()?;
        let built = table.and_then(|table| self.catch_up(index, table, IndexStamp::default()));
        built.map_err(DataError::io("build the index of", self.disk.dir()))
    }

    pub(super) fn open(self) -> Result<(Store, Option<LoadedCheckpoint>), DataError> {
        let (dir, cache_bytes) = (self.disk.dir(), self.options.index_cache_bytes);
        let index = self.packs()?;
        let kept = IndexTable::open(dir, cache_bytes).transpose().map(|opened| {
            let (table, stamp) = opened?;
            self.catch_up(index, table, IndexStamp::decode(&stamp, &self.seal)?)
        });
        if let Some(Err(error)) = &kept {
            warn!("the index in {} is rebuilt from the packs: {error}", dir.display());
        }
        let mut store = match kept {
            Some(Ok(store)) => store,
            Some(Err(_)) | None => self.rebuild(IndexTable::anew(dir, cache_bytes))?,
        };
        let mut ids: Vec<u32> = pack::files(dir)?.into_iter().map(|(id, _)| id).collect();
        ids.dedup();
        let last_cold = store.shared.index().cold.keys().next_back().copied();
        let last_listed = self.newest.packs.last().map(|(id, _)| *id);
        let last = ids.last().copied().max(last_listed).max(last_cold).unwrap_or(0);
        // Data behind the valid length may be overwritten only if both superblocks are intact: a
        // damaged one may refer to it. And a later copy of a block must be in a later pack.
        let may_resume = self.has_both_superblocks && last_cold < last_listed;
        let current = if may_resume { resume(&store.shared)? } else { None };
        *store.shared.appender() = Appender::new(current, last.saturating_add(1));
        let obsolete = ids.into_iter().filter(|id| !self.newest.mentions(*id));
        store.obsolete = obsolete.map(Obsolete::File).collect();
        self.cold.iter().for_each(|cold| cold.inherit(&self.objects.loose));
        Ok((store, self.newest.newest))
    }
}

impl Store {
    /// Opens a store read-only, with an index of its own. It accepts no checkpoints.
    pub(crate) fn open_read_only(
        dir: &Path,
        seal: Seal,
        options: DataOptions,
        lock: Lock,
    ) -> Result<(Self, Option<LoadedCheckpoint>), DataError> {
        let found = Found::read(dir, seal, options, lock)?.with_bucket()?;
        let mut store = found.rebuild(Ok(IndexTable::temporary(options.index_cache_bytes)))?;
        store.failed = true;
        store.start_cold_readers()?;
        Ok((store, found.newest.newest))
    }

    /// Opens a store. [`Self::start`] must be called before checkpoints are written.
    pub(crate) fn open(
        dir: &Path,
        seal: Seal,
        options: DataOptions,
        lock: Lock,
    ) -> Result<(Self, Option<LoadedCheckpoint>), DataError> {
        Found::read(dir, seal, options, lock)?.with_bucket()?.open()
    }

    /// Makes the data that was found durable and starts the background threads.
    pub(crate) fn start(&mut self) -> Result<(), DataError> {
        let shared = self.shared.clone();
        let (disk, slot) = (&shared.disk, Superblock::slot_of(shared.index().generation));
        if !disk.has_defect(Defect::TrustCache) {
            let renewed = disk.rewrite(slot).and_then(|()| disk.sync_names());
            renewed.map_err(DataError::io("write the superblock again in", disk.dir()))?;
        }
        if disk.has_defect(Defect::ClearEarly) {
            std::mem::take(&mut self.obsolete).into_iter().for_each(|it| drop(self.remove(it)));
        }
        self.give_up_transfer().map_err(DataError::io("make room in", disk.dir()))?;
        if !shared.is_full() && shared.index().spilled {
            let written = self.write_index(&shared.appender());
            written.map_err(DataError::io("write the index in", disk.dir()))?;
        }
        // Scrubbing checks the lists of the others.
        let mut recent: HashSet<u32> = shared.index().packs.keys().copied().collect();
        recent.retain(|id| {
            !self.stamp.packs.contains_key(id) || !disk.path(&pack::list_name(*id)).exists()
        });
        self.spawn("early", move |shared| {
            recent.into_iter().for_each(|id| drop(mend_list(shared, id)));
            shared.write_early()
        })?;
        self.start_scrub(Tier::Local)?;
        if let Some(cold) = &shared.cold {
            cold.resume().map_err(DataError::io("sync the cold packs of", disk.dir()))?;
            self.start_cold_readers()?;
            self.start_scrub(Tier::Cold)?;
            self.spawn(cold::MOVER, cold::tend)?;
        }
        let options = &shared.options;
        if options.cold && options.others && !shared.has_free(options.segment_bytes) {
            // Others go on, so its journal would fill the disk again before any upload has settled.
            self.await_room(FREE_BYTES_MIN).map_err(DataError::io("make room in", disk.dir()))?;
        }
        Ok(())
    }

    fn start_scrub(&mut self, tier: Tier) -> Result<(), DataError> {
        let bookmark = Bookmark::resume(&self.shared, tier);
        self.spawn("scrub", move |shared| scrub::run(shared, tier, bookmark))
    }

    pub(super) fn start_cold_readers(&mut self) -> Result<(), DataError> {
        let readers = if self.shared.cold.is_some() { cold::READERS } else { 0 };
        (0..readers).try_for_each(|_| self.spawn("cold-read", cold::serve_reads))
    }

    fn spawn(
        &mut self,
        name: &str,
        work: impl FnOnce(&Shared) -> io::Result<()> + Send + 'static,
    ) -> Result<(), DataError> {
        let shared = self.shared.clone();
        let run = move || work(&shared).unwrap_or_else(|error| shared.fail(&error));
        let started = thread::Builder::new().name(name.into()).spawn(run);
        let failed = DataError::io("start a thread for", self.shared.disk.dir());
        self.threads.push(started.map_err(failed)?);
        Ok(())
    }
}

/// Continues the last pack if it has room and is intact, unless it can go cold as it is.
fn resume(shared: &Shared) -> Result<Option<Current>, DataError> {
    let (disk, mut index) = (&shared.disk, shared.index());
    let Some((&id, pack)) = index.packs.iter_mut().next_back() else { return Ok(None) };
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
    (pack.home, pack.full) = (PackHome::Local(file.clone()), false);
    Ok(Some(Current::resume(id, file, len, scan.blocks)))
}

/// Every pack is an open file, so the limit is raised as far as the system allows.
pub(super) fn raise_file_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    if limit.current < limit.maximum || limit.maximum.is_none() {
        let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            info!("cannot raise the limit of open files above {:?}: {error}", limit.current);
        }
    }
}
