//! Opening a store: reads everything before it changes any file.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use tokio::sync::mpsc::unbounded_channel;
use tracing::{info, warn};

use super::append::{Appender, Current, write_list};
use super::blocks::Shared;
use super::bookmark::Bookmark;
use super::index::{Index, Pack};
use super::pack::{self, BlockPlace};
use super::superblock::Superblock;
use super::{LoadedCheckpoint, Store, UnknownReferences, scrub};
use crate::disk::{DataError, DataOptions, Defect, Disk, DiskFile, Lock, Seal};

/// A pack as it was found.
pub(super) struct Found {
    pub(super) file: Arc<DiskFile>,
    /// Its valid length according to the superblock.
    pub(super) len: u64,
    /// Its actual length.
    pub(super) actual: u64,
    pub(super) blocks: Vec<BlockPlace>,
    /// Offsets of damaged headers.
    pub(super) bad: Vec<u64>,
    /// Its list is intact.
    pub(super) listed: bool,
}

impl Found {
    fn is_whole(&self) -> bool {
        self.actual >= self.len && self.bad.is_empty()
    }
}

/// Reads the packs that a superblock refers to. Damage is no error, because blocks can be repaired.
pub(super) fn read(
    disk: &Disk,
    seal: &Seal,
    superblock: &Superblock,
) -> Result<BTreeMap<u32, Found>, DataError> {
    let mut found = BTreeMap::new();
    for &(id, len) in &superblock.packs {
        let path = disk.path(&pack::name(id));
        let file = match disk.open(&pack::name(id)) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                warn!("{} is lost; other replicas have its blocks", path.display());
                continue;
            }
            Err(error) => return Err(DataError::io("open", &path)(error)),
        };
        let actual = file.len().map_err(DataError::io("examine", &path))?;
        let (mut scan, listed) = pack::blocks(disk, &file, id, len, seal);
        scan.blocks.retain(|block| block.at + u64::from(block.len) <= actual);
        if actual < len {
            warn!("{} has {actual} bytes of {len}", path.display());
        }
        for at in &scan.bad {
            warn!("the header at byte {at} of {} is damaged", path.display());
        }
        let (file, blocks, bad) = (Arc::new(file), scan.blocks, scan.bad);
        found.insert(id, Found { file, len, actual, blocks, bad, listed });
    }
    Ok(found)
}

/// Builds the index. Of several copies of a block the last one counts, because it is the repaired
/// one.
pub(super) fn index(found: &BTreeMap<u32, Found>, generation: u64) -> Index {
    let mut index = Index::default();
    index.generation = generation;
    for (id, Found { file, len, blocks, .. }) in found {
        let pack = Pack { file: file.clone(), len: *len, live: 0, full: true };
        index.packs.insert(*id, pack);
        for block in blocks {
            index.place(block.digest, *id, block.at, block.len);
        }
    }
    index
}

impl Store {
    /// Opens a store read-only. It accepts no checkpoints.
    pub(crate) fn open_read_only(
        dir: &Path,
        seal: Seal,
        options: DataOptions,
        lock: Lock,
    ) -> Result<(Self, Option<LoadedCheckpoint>), DataError> {
        let disk = Disk::new(dir, options.durability);
        let (newest, _) = Superblock::newest(&disk, &seal)?;
        let index = index(&read(&disk, &seal, &newest)?, newest.generation);
        let (sender, _) = unbounded_channel();
        let shared = Shared::new(disk, seal, options, index, Appender::new(None, 0), sender);
        let mut store = Self::new(Arc::new(shared), &newest, Vec::new(), lock);
        store.failed = true;
        store.recount();
        Ok((store, newest.newest))
    }

    fn new(shared: Arc<Shared>, newest: &Superblock, obsolete: Vec<u32>, lock: Lock) -> Self {
        Self {
            shared,
            threads: Vec::new(),
            newest: newest.newest.clone(),
            before: newest.before.clone(),
            retiring: Vec::new(),
            dead_since_checkpoint: 0,
            obsolete,
            unlisted: Vec::new(),
            unknown: UnknownReferences::Newest,
            failed: false,
            damaged: None,
            _lock: lock,
        }
    }

    /// Opens a store without changing it. [`Self::start`] must be called before checkpoints are
    /// written.
    pub(crate) fn open(
        dir: &Path,
        seal: Seal,
        options: DataOptions,
        lock: Lock,
    ) -> Result<(Self, Option<LoadedCheckpoint>), DataError> {
        raise_file_limit();
        let disk = Disk::new(dir, options.durability);
        let (newest, other) = Superblock::newest(&disk, &seal)?;
        let mut found = read(&disk, &seal, &newest)?;
        let mut index = index(&found, newest.generation);
        let mut ids: Vec<u32> = pack::files(dir)?.into_iter().map(|(id, _)| id).collect();
        ids.dedup();
        let last = ids.last().copied().max(newest.packs.last().map(|(id, _)| *id)).unwrap_or(0);
        // Data behind the valid length may be overwritten only if both superblocks are intact: a
        // damaged one may refer to it.
        let current = match other {
            Some(_) => resume(&disk, &options, &mut found, &mut index)?,
            None => None,
        };
        let (sender, damaged) = unbounded_channel();
        let appender = Appender::new(current, last.saturating_add(1));
        let shared = Arc::new(Shared::new(disk, seal, options, index, appender, sender));
        let obsolete = ids.into_iter().filter(|id| !newest.mentions(*id)).collect();
        let mut store = Self::new(shared, &newest, obsolete, lock);
        let unlisted = found.into_iter().filter(|(_, pack)| !pack.listed && pack.is_whole());
        store.unlisted = unlisted.map(|(id, pack)| (id, pack.len, pack.blocks)).collect();
        store.damaged = Some(damaged);
        store.recount();
        Ok((store, newest.newest))
    }

    /// Makes the data that was found durable and starts the background threads.
    pub(crate) fn start(&mut self) -> Result<(), DataError> {
        let shared = &self.shared;
        let slot = Superblock::slot_of(shared.index().generation);
        if !shared.disk.has_defect(Defect::TrustCache) {
            let renewed = shared.disk.rewrite(slot).and_then(|()| shared.disk.sync_names());
            renewed.map_err(DataError::io("write the superblock again in", shared.disk.dir()))?;
        }
        if shared.disk.has_defect(Defect::ClearEarly) {
            std::mem::take(&mut self.obsolete).into_iter().for_each(|id| self.remove_pack(id));
        }
        let (early, scrubbed) = (self.shared.clone(), self.shared.clone());
        let unlisted = std::mem::take(&mut self.unlisted);
        let write = move || {
            unlisted.iter().for_each(|(id, len, blocks)| write_list(&early, *id, *len, blocks));
            early.write_early();
        };
        let bookmark = Bookmark::resume(&self.shared);
        let scrub = move || scrub::run(&scrubbed, bookmark);
        let threads = [
            thread::Builder::new().name("early".into()).spawn(write),
            thread::Builder::new().name("scrub".into()).spawn(scrub),
        ];
        for started in threads {
            let started =
                started.map_err(DataError::io("start a thread for", self.shared.disk.dir()));
            self.threads.push(started?);
        }
        Ok(())
    }
}

/// Continues the last pack if it has room and is intact.
fn resume(
    disk: &Disk,
    options: &DataOptions,
    found: &mut BTreeMap<u32, Found>,
    index: &mut Index,
) -> Result<Option<Current>, DataError> {
    let Some((id, last)) = found.pop_last() else { return Ok(None) };
    if last.len >= options.pack_bytes || !last.is_whole() {
        found.insert(id, last);
        return Ok(None);
    }
    let file = disk.reopen(&pack::name(id));
    let file = Arc::new(file.map_err(DataError::io("open the last pack in", disk.dir()))?);
    let pack = index.packs.get_mut(&id).expect("it was found");
    (pack.file, pack.full) = (file.clone(), false);
    Ok(Some(Current::resume(id, file, last.len, last.blocks)))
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
