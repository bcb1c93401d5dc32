//! A small file system in memory, which loses any part of what was not synced when the power fails.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::mem::take;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bftfs_proto::Digest;
use bftfs_store::DataError;
use bftfs_store::device::{Device, DeviceFile, DeviceSize, DirectoryLock, OpenMode, StoreDefect};
use bftfs_store::disk::SECTOR;
use bftfs_store::table::{Entries, IndexEntry, IndexTable, IndexTables};
use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};

/// Files take space in these units.
const UNIT_BYTES: usize = 4096;
/// The space for an entry of the index table.
const ENTRY_BYTES: usize = 64;

#[derive(Debug, Default)]
struct Inode {
    bytes: Vec<u8>,
    synced_len: usize,
    /// The synced bytes that each later change has replaced, with their offsets.
    replaced: Vec<(usize, Vec<u8>)>,
}

type Names = BTreeMap<PathBuf, Arc<Mutex<Inode>>>;

/// A change of names: one that ends, and one that begins.
#[derive(Debug)]
struct Naming(Option<PathBuf>, Option<(PathBuf, Arc<Mutex<Inode>>)>);

#[derive(Debug, Default)]
struct Table {
    entries: BTreeMap<Digest, IndexEntry>,
    stamp: Vec<u8>,
    is_broken: bool,
}

#[derive(Debug, Default)]
pub(super) struct Files {
    names: Names,
    synced_names: Names,
    unsynced_names: Vec<Naming>,
    /// Changes of directories and of tables are durable at once.
    directories: BTreeSet<PathBuf>,
    tables: BTreeMap<PathBuf, Table>,
    boots: u64,
    secrets: u64,
    pub(super) total_bytes: u64,
    /// What another program has taken.
    pub(super) foreign_bytes: u64,
    /// After so many more writes that need room, that program leaves only so many bytes free.
    pub(super) squeeze: Option<(u32, u64)>,
    /// After so many more changes, the power fails.
    pub(super) fuse: Option<u32>,
    pub(super) is_off: bool,
    /// Whether a write has failed for lack of room, since the simulator has reset this.
    pub(super) was_full: bool,
    /// Whether another program had taken room at the last such failure.
    pub(super) was_shared: bool,
    defect: Option<StoreDefect>,
}

#[derive(Clone, Debug)]
pub(super) struct SimDevice(Arc<Mutex<Files>>);

#[derive(Debug)]
struct SimFile(SimDevice, Arc<Mutex<Inode>>);

#[derive(Debug)]
struct SimTable(SimDevice, PathBuf);

impl Inode {
    fn remember(&mut self, from: usize, to: usize) {
        let to = to.min(self.synced_len).min(self.bytes.len());
        if from < to {
            self.replaced.push((from, self.bytes[from..to].to_vec()));
        }
    }

    fn resize(&mut self, len: usize) {
        self.remember(len, usize::MAX);
        self.bytes.resize(len, 0);
    }

    /// Of each change, all sectors are lost, or none, or some.
    fn lose_power(&mut self, rng: &mut Rng) {
        let len = if rng.bool() { self.synced_len } else { self.bytes.len() };
        self.bytes.resize(self.bytes.len().max(self.synced_len), 0);
        self.replaced.push((self.synced_len, vec![0; self.bytes.len() - self.synced_len]));
        for (mut at, old) in take(&mut self.replaced).into_iter().rev() {
            let (fate, mut old) = (rng.u8(..3), &old[..]);
            while !old.is_empty() {
                let (sector, rest) = old.split_at(old.len().min(SECTOR - at % SECTOR));
                if fate == 0 || fate == 1 && rng.bool() {
                    self.bytes[at..][..sector.len()].copy_from_slice(sector);
                }
                (at, old) = (at + sector.len(), rest);
            }
        }
        self.bytes.truncate(len);
        self.synced_len = len;
    }
}

impl Naming {
    fn apply(&self, names: &mut Names) {
        self.0.iter().for_each(|path| drop(names.remove(path)));
        names.extend(self.1.clone());
    }

    fn is_in(&self, dir: &Path) -> bool {
        self.0.iter().chain(self.1.iter().map(|it| &it.0)).any(|path| path.parent() == Some(dir))
    }
}

impl Files {
    pub(super) fn free_bytes(&self) -> u64 {
        let files = self.names.values().map(|file| file.lock().bytes.len());
        let tables = self.tables.values().map(|table| table.entries.len() * ENTRY_BYTES);
        let used: usize = files.chain(tables).map(|len| len.next_multiple_of(UNIT_BYTES)).sum();
        self.total_bytes.saturating_sub(used as u64 + self.foreign_bytes)
    }

    /// Fails if a change that needs so much room cannot be made.
    fn admit(&mut self, bytes: usize) -> io::Result<()> {
        self.is_off |= self.fuse == Some(0);
        self.fuse = self.fuse.and_then(|changes| changes.checked_sub(1));
        if self.is_off {
            return Err(io::Error::other("the power is off"));
        }
        match self.squeeze.take_if(|_| bytes > 0) {
            Some((0, left)) => self.foreign_bytes += self.free_bytes().saturating_sub(left),
            Some((writes, left)) => self.squeeze = Some((writes - 1, left)),
            None => {}
        }
        if bytes > 0 && self.free_bytes() < bytes as u64 {
            (self.was_full, self.was_shared) = (true, self.foreign_bytes > 0);
            return Err(ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn name(&mut self, naming: Naming) {
        naming.apply(&mut self.names);
        self.unsynced_names.push(naming);
    }

    fn inode(&self, path: &Path) -> io::Result<Arc<Mutex<Inode>>> {
        Ok(self.names.get(path).ok_or(ErrorKind::NotFound)?.clone())
    }

    /// Moves a directory, or removes it.
    fn move_directory(&mut self, from: &Path, to: Option<&Path>) {
        let moved = |path: PathBuf| match path.strip_prefix(from) {
            Ok(rest) => to.map(|to| to.join(rest)),
            Err(_) => Some(path),
        };
        self.names = take(&mut self.names)
            .into_iter()
            .filter_map(|(at, it)| Some((moved(at)?, it)))
            .collect();
        self.tables = take(&mut self.tables)
            .into_iter()
            .filter_map(|(at, it)| Some((moved(at)?, it)))
            .collect();
        self.directories = take(&mut self.directories).into_iter().filter_map(moved).collect();
        (self.synced_names, self.unsynced_names) = (self.names.clone(), Vec::new());
    }

    /// Ends what other programs do, and what is planned.
    pub(super) fn calm_down(&mut self) {
        (self.fuse, self.squeeze, self.foreign_bytes) = (None, None, 0);
    }

    /// The machine boots after a power cut.
    pub(super) fn reboot(&mut self, rng: &mut Rng) {
        let survivors = self.unsynced_names.drain(..).filter(|_| rng.bool());
        survivors.for_each(|naming| naming.apply(&mut self.synced_names));
        self.names = self.synced_names.clone();
        self.names.values().for_each(|inode| inode.lock().lose_power(rng));
        (self.fuse, self.is_off, self.boots) = (None, false, self.boots + 1);
    }

    /// The files whose paths contain this text.
    pub(super) fn find(&self, text: &str) -> Vec<PathBuf> {
        self.names.keys().filter(|path| path.to_string_lossy().contains(text)).cloned().collect()
    }

    /// Looks at a file, or damages it.
    pub(super) fn with<T>(&self, path: &Path, look: impl FnOnce(&mut [u8]) -> T) -> T {
        look(&mut self.names[path].lock().bytes)
    }

    /// A file loses its end.
    pub(super) fn cut(&self, path: &Path, rng: &mut Rng) {
        let Inode { bytes, synced_len, replaced } = &mut *self.names[path].lock();
        bytes.truncate(rng.usize(..=bytes.len()));
        (*synced_len, *replaced) = (bytes.len(), Vec::new());
    }

    pub(super) fn break_tables(&mut self) {
        self.tables.values_mut().for_each(|table| table.is_broken = true);
    }
}

impl SimDevice {
    pub(super) fn new(total_bytes: u64, defect: Option<StoreDefect>) -> Self {
        let directories = ["/".into()].into();
        Self(Arc::new(Mutex::new(Files { total_bytes, defect, directories, ..Files::default() })))
    }

    pub(super) fn files(&self) -> MutexGuard<'_, Files> {
        self.0.lock()
    }

    fn changing(&self, bytes: usize) -> io::Result<MutexGuard<'_, Files>> {
        let mut files = self.files();
        files.admit(bytes).map(|()| files)
    }
}

impl Device for SimDevice {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Box<dyn DeviceFile>> {
        if mode == OpenMode::Create {
            let mut files = self.changing(0)?;
            match files.inode(path) {
                Ok(inode) => inode.lock().resize(0),
                Err(_) => files.name(Naming(None, Some((path.into(), Arc::default())))),
            }
        }
        Ok(Box::new(SimFile(self.clone(), self.files().inode(path)?)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let files = self.files();
        files.directories.get(dir).ok_or(ErrorKind::NotFound)?;
        let paths = files.names.keys().filter(|path| path.parent() == Some(dir));
        Ok(paths.filter_map(|path| Some(path.file_name()?.to_str()?.to_owned())).collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let files = self.files();
        Ok(files.names.contains_key(path) || files.directories.contains(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut files = self.changing(0)?;
        if files.directories.contains(from) {
            files.move_directory(from, Some(to));
        } else {
            let inode = files.inode(from)?;
            files.name(Naming(Some(from.into()), Some((to.into(), inode))));
        }
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut files = self.changing(0)?;
        files.inode(path).map(|_| files.name(Naming(Some(path.into()), None)))
    }

    fn make_directory(&self, dir: &Path) -> io::Result<()> {
        self.changing(0)?.directories.insert(dir.into());
        Ok(())
    }

    fn sync_directory(&self, dir: &Path) -> io::Result<()> {
        let Files { unsynced_names, synced_names, .. } = &mut *self.changing(0)?;
        unsynced_names.extract_if(.., |it| it.is_in(dir)).for_each(|it| it.apply(synced_names));
        Ok(())
    }

    fn remove_directory(&self, dir: &Path) -> io::Result<()> {
        self.changing(0).map(|mut files| files.move_directory(dir, None))
    }

    fn lock(&self, _: &Path) -> Result<DirectoryLock, DataError> {
        Ok(Arc::new(()))
    }

    fn keep_out_others(&self, _: &Path) -> Result<(), DataError> {
        Ok(())
    }

    fn size(&self, _: &Path) -> io::Result<DeviceSize> {
        let files = self.files();
        Ok(DeviceSize { free_bytes: files.free_bytes(), total_bytes: files.total_bytes })
    }

    fn boot_id(&self) -> Result<Vec<u8>, DataError> {
        Ok(self.files().boots.to_le_bytes().into())
    }

    fn new_secret(&self) -> Result<[u8; 32], DataError> {
        self.files().secrets += 1;
        Ok(Digest::of(&self.files().secrets.to_le_bytes()).0)
    }

    fn has_defect(&self, _: &Path, defect: StoreDefect) -> bool {
        self.files().defect == Some(defect)
    }
}

fn offset(at: u64) -> usize {
    usize::try_from(at).expect("files are small")
}

impl DeviceFile for SimFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.1.lock().bytes.len() as u64)
    }

    fn read_exact_at(&self, bytes: &mut [u8], at: u64) -> io::Result<()> {
        self.read_vec(bytes.len(), at).map(|read| bytes.copy_from_slice(&read))
    }

    fn read_vec(&self, len: usize, at: u64) -> io::Result<Vec<u8>> {
        Ok(self
            .1
            .lock()
            .bytes
            .get(offset(at)..offset(at) + len)
            .ok_or(ErrorKind::UnexpectedEof)?
            .into())
    }

    fn write_parts(&self, parts: &[&[u8]], at: u64) -> io::Result<()> {
        let (mut at, len) = (offset(at), self.1.lock().bytes.len());
        let end = at + parts.iter().map(|part| part.len()).sum::<usize>();
        self.0.files().admit(end.saturating_sub(len.next_multiple_of(UNIT_BYTES)))?;
        let inode = &mut *self.1.lock();
        inode.remember(at, end);
        inode.bytes.resize(len.max(at), 0);
        for part in parts {
            let (over, behind) = part.split_at(part.len().min(inode.bytes.len() - at));
            inode.bytes[at..][..over.len()].copy_from_slice(over);
            inode.bytes.extend_from_slice(behind);
            at += part.len();
        }
        Ok(())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.0.files().admit(0).map(|()| self.1.lock().resize(offset(len)))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.files().admit(0)?;
        let inode = &mut *self.1.lock();
        (inode.synced_len, inode.replaced) = (inode.bytes.len(), Vec::new());
        Ok(())
    }
}

impl IndexTables for SimDevice {
    fn open(&self, store: &Path, _: u64) -> io::Result<Option<Arc<dyn IndexTable>>> {
        let table = Arc::new(SimTable(self.clone(), store.into()));
        Ok(self.files().tables.contains_key(store).then_some(table))
    }

    fn anew(&self, store: Option<&Path>, _: u64) -> io::Result<Arc<dyn IndexTable>> {
        let Some(store) = store else {
            return Ok(Arc::new(SimTable(Self::new(u64::MAX, None), "/".into())));
        };
        self.changing(0)?.tables.remove(store);
        Ok(Arc::new(SimTable(self.clone(), store.into())))
    }
}

impl SimTable {
    fn read<T: Default>(&self, read: impl FnOnce(&Table) -> T) -> io::Result<T> {
        match self.0.files().tables.get(&self.1) {
            Some(table) if table.is_broken => Err(io::Error::other("the table is broken")),
            table => Ok(table.map(read).unwrap_or_default()),
        }
    }
}

impl IndexTable for SimTable {
    fn get(&self, digest: &Digest) -> io::Result<IndexEntry> {
        self.read(|table| table.entries.get(digest).copied().unwrap_or_default())
    }

    fn scan(&self) -> Entries {
        match self.read(|table| table.entries.clone()) {
            Ok(entries) => Box::new(entries.into_iter().map(Ok)),
            Err(error) => Box::new([Err(error)].into_iter()),
        }
    }

    fn stamp(&self) -> io::Result<Vec<u8>> {
        self.read(|table| table.stamp.clone())
    }

    /// As in fjall, a write needs room for a new file.
    fn write(&self, entries: &[(Digest, IndexEntry)], stamp: &[u8]) -> io::Result<()> {
        let mut files = self.0.changing(2 * UNIT_BYTES + entries.len() * ENTRY_BYTES)?;
        let table = files.tables.entry(self.1.clone()).or_default();
        table.entries.extend(entries.iter().copied());
        table.entries.retain(|_, entry| *entry != IndexEntry::default());
        table.stamp = stamp.into();
        Ok(())
    }

    fn condemn(&self) -> io::Result<()> {
        self.0.changing(0).map(|mut files| files.break_tables())
    }
}
