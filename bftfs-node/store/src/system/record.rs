//! Simulated disk failures for tests. Records all changes below a directory, makes any of them
//! fail, and computes what is left after a power failure.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};
use rustix::io::Errno;
use tempfile::TempDir;

use super::op::Op;
use crate::device::StoreDefect;
use crate::disk::{ALIGNMENT, SECTOR};

/// A recorded change of the disk.
#[derive(Clone, Debug)]
pub enum DiskChange {
    Create(PathBuf),
    Write(PathBuf, u64, Vec<u8>),
    Truncate(PathBuf, u64),
    Sync(PathBuf),
    /// The sync failed. The kernel's cache holds the writes and marks them as clean; the disk has a
    /// part of them, chosen by this seed.
    SyncFailed(PathBuf, u64),
    SyncNames(PathBuf),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
    /// Checkpoint `.0` is about to be written or, if `.1`, has been reported as durable.
    Mark(u64, bool),
}

impl DiskChange {
    fn of(op: &Op<'_>) -> Self {
        match *op {
            Op::Create(path) => Self::Create(path.to_owned()),
            Op::Write(path, at, parts) => Self::Write(path.to_owned(), at, parts.concat()),
            // Until a sync it may be only in the cache of the disk.
            Op::WriteDirect(path, at, bytes) => Self::Write(path.to_owned(), at, bytes.to_vec()),
            Op::Truncate(path, len) => Self::Truncate(path.to_owned(), len),
            Op::Sync(path) => Self::Sync(path.to_owned()),
            Op::SyncNames(path) => Self::SyncNames(path.to_owned()),
            Op::Rename(from, to) => Self::Rename(from.to_owned(), to.to_owned()),
            Op::Remove(path) => Self::Remove(path.to_owned()),
        }
    }
}

/// A kind of disk failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFailure {
    /// One change fails. The seed decides whether it is performed, performed in part or not at all.
    Once(u64),
    /// No file can be created.
    Full,
    /// Power failure: nothing is performed any more.
    Halt,
}

/// When a file system refuses `O_DIRECT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    AtOpen,
    AtWrite,
}

/// A watched directory with everything below it.
#[derive(Debug, Default)]
struct Watch {
    record: Option<Vec<DiskChange>>,
    /// The number of changes before the failure, and its kind.
    fails: Option<(u64, DiskFailure)>,
    failed: bool,
    /// Byte ranges that cannot be read.
    bad: Vec<(PathBuf, Range<u64>)>,
    put_back: Option<StoreDefect>,
    refusal: Option<Refusal>,
    direct_writes: u64,
}

static WATCHES: Mutex<BTreeMap<PathBuf, Watch>> = Mutex::new(BTreeMap::new());

type Watches = BTreeMap<PathBuf, Watch>;

fn watches() -> MutexGuard<'static, Watches> {
    WATCHES.lock()
}

fn find<'a>(watches: &'a mut Watches, path: &Path) -> Option<&'a mut Watch> {
    watches.iter_mut().find(|(root, _)| path.starts_with(root)).map(|(_, watch)| watch)
}

/// Starts to record changes below `dir`.
pub fn start(dir: &Path) {
    watches().entry(dir.to_owned()).or_default().record = Some(Vec::new());
}

/// Returns the changes below `dir` since the last call or [`start`].
pub fn drain(dir: &Path) -> Vec<DiskChange> {
    let mut watches = watches();
    std::mem::take(watches.get_mut(dir).and_then(|watch| watch.record.as_mut()).expect("started"))
}

/// Like [`drain`], and stops recording.
pub fn take(dir: &Path) -> Vec<DiskChange> {
    let changes = drain(dir);
    forget(dir);
    changes
}

/// Stops watching `dir`.
pub fn forget(dir: &Path) {
    watches().remove(dir);
}

pub fn mark(dir: &Path, seq: u64, durable: bool) {
    let mut watches = watches();
    let record = watches.get_mut(dir).and_then(|watch| watch.record.as_mut());
    record.expect("it was started").push(DiskChange::Mark(seq, durable));
}

/// Lets the disk fail below `dir` after this many changes.
pub fn fail_after(dir: &Path, changes: u64, failure: DiskFailure) {
    let mut watches = watches();
    let watch = watches.entry(dir.to_owned()).or_default();
    (watch.fails, watch.failed) = (Some((changes, failure)), false);
}

/// Ends the failure below `dir`. Returns whether a change had failed.
pub fn mend(dir: &Path) -> bool {
    let mut watches = watches();
    let watch = watches.entry(dir.to_owned()).or_default();
    watch.fails = None;
    std::mem::take(&mut watch.failed)
}

/// Puts a defect back into the code that works below `dir`, or removes it.
pub fn put_back(dir: &Path, defect: Option<StoreDefect>) {
    watches().entry(dir.to_owned()).or_default().put_back = defect;
}

pub(super) fn has_defect(dir: &Path, defect: StoreDefect) -> bool {
    find(&mut watches(), dir).is_some_and(|watch| watch.put_back == Some(defect))
}

/// Lets the file system below `dir` refuse `O_DIRECT`, or accept it.
pub fn refuse_direct(dir: &Path, refusal: Option<Refusal>) {
    watches().entry(dir.to_owned()).or_default().refusal = refusal;
}

/// How many direct writes were tried below `dir`.
pub fn direct_writes(dir: &Path) -> u64 {
    watches()[dir].direct_writes
}

pub(super) fn check_direct_open(path: &Path) -> io::Result<()> {
    let refusal = find(&mut watches(), path).and_then(|watch| watch.refusal);
    if refusal == Some(Refusal::AtOpen) { Err(Errno::INVAL.into()) } else { Ok(()) }
}

/// Makes bytes of a file below `dir` unreadable.
pub fn spoil(dir: &Path, file: &Path, bytes: Range<u64>) {
    watches().entry(dir.to_owned()).or_default().bad.push((file.to_owned(), bytes));
}

/// Makes all bytes below `dir` readable again.
pub fn forget_spoiled(dir: &Path) {
    watches().entry(dir.to_owned()).or_default().bad.clear();
}

/// Returns an error if one of the bytes is unreadable.
pub(super) fn check_read(path: &Path, at: u64, len: usize) -> io::Result<()> {
    let end = at + len as u64;
    let mut watches = watches();
    let Some(watch) = find(&mut watches, path) else { return Ok(()) };
    let hit = |(file, bad): &(PathBuf, Range<u64>)| file == path && bad.start < end && at < bad.end;
    if watch.bad.iter().any(hit) { Err(error()) } else { Ok(()) }
}

fn error() -> io::Error {
    io::Error::other("the disk fails (EIO)")
}

impl Watch {
    /// The failure of this change, if it fails.
    fn failure(&mut self, op: &Op<'_>) -> Option<DiskFailure> {
        let (left, failure) = self.fails.as_mut()?;
        if *left > 0 {
            *left -= 1;
            return None;
        }
        let failure = *failure;
        match failure {
            DiskFailure::Once(_) => self.fails = None,
            DiskFailure::Full if !matches!(op, Op::Create(_)) => return None,
            DiskFailure::Full | DiskFailure::Halt => {}
        }
        self.failed = true;
        Some(failure)
    }

    /// Writes some sectors of a direct write. No page cache hides that from the next process.
    fn tear(&mut self, path: &Path, at: u64, pages: &[u8], seed: u64) {
        let file = fs::File::options().write(true).open(path).unwrap();
        let mut dice = Rng::with_seed(seed);
        let sectors = pages.chunks(SECTOR).zip((at..).step_by(SECTOR));
        for (sector, at) in sectors.filter(|_| dice.bool()) {
            file.write_all_at(sector, at).unwrap();
            if let Some(record) = &mut self.record {
                record.push(DiskChange::Write(path.to_owned(), at, sector.to_vec()));
            }
        }
    }
}

/// Performs a change and, if the directory is watched, records it. Both happen under one lock, so
/// the recorded order is the real one.
pub(super) fn perform<T>(op: &Op<'_>, act: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let path = match op {
        Op::Create(path)
        | Op::Write(path, ..)
        | Op::WriteDirect(path, ..)
        | Op::Truncate(path, _)
        | Op::Sync(path)
        | Op::SyncNames(path)
        | Op::Rename(path, _)
        | Op::Remove(path) => *path,
    };
    let mut watches = watches();
    let Some(watch) = find(&mut watches, path) else {
        drop(watches);
        return act();
    };
    if let Op::WriteDirect(_, at, pages) = op {
        // tmpfs would accept anything.
        let numbers = [pages.as_ptr().addr(), pages.len(), usize::try_from(*at).unwrap()];
        assert_eq!(numbers.map(|number| number % ALIGNMENT), [0; 3], "{op}");
        watch.direct_writes += 1;
        if watch.refusal == Some(Refusal::AtWrite) {
            return Err(Errno::INVAL.into());
        }
    }
    match watch.failure(op) {
        Some(DiskFailure::Halt) => return Err(error()),
        Some(DiskFailure::Full) => return Err(io::ErrorKind::StorageFull.into()),
        Some(DiskFailure::Once(seed)) => {
            let change = match op {
                Op::Sync(path) => DiskChange::SyncFailed((*path).to_owned(), seed),
                // A failed change may still have taken effect.
                Op::Write(..) | Op::WriteDirect(..) | Op::Create(_) if seed % 2 == 0 => {
                    act()?;
                    DiskChange::of(op)
                }
                Op::WriteDirect(_, at, pages) if seed % 4 == 1 => {
                    watch.tear(path, *at, pages, seed);
                    return Err(error());
                }
                _ => return Err(error()),
            };
            watch.record.iter_mut().for_each(|record| record.push(change.clone()));
            return Err(error());
        }
        None => {}
    }
    let done = act()?;
    watch.record.iter_mut().for_each(|record| record.push(DiskChange::of(op)));
    Ok(done)
}

/// The fate of changes that were not synced when the power fails.
#[derive(Clone, Copy, Debug)]
pub enum Fate {
    Lost,
    Kept,
    /// Any subset of the sectors of each change is on the disk, in any order.
    Torn(u64),
}

/// A change of a name that may not be durable yet.
#[derive(Clone, Debug)]
enum Naming {
    Link(PathBuf, usize),
    Rename(PathBuf, PathBuf, usize),
    Unlink(PathBuf),
}

impl Naming {
    fn is_in(&self, dir: &Path) -> bool {
        let (Self::Link(path, _) | Self::Rename(path, ..) | Self::Unlink(path)) = self;
        path.parent() == Some(dir)
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, usize>) {
        match self {
            Self::Link(path, inode) => drop(names.insert(path.clone(), *inode)),
            Self::Rename(from, to, inode) => {
                names.remove(from);
                names.insert(to.clone(), *inode);
            }
            Self::Unlink(path) => drop(names.remove(path)),
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Inode {
    durable: Vec<u8>,
    pending: Vec<DiskChange>,
}

/// A model of a disk, built from recorded changes.
#[derive(Clone, Debug, Default)]
pub struct Disks {
    dir: PathBuf,
    inodes: Vec<Inode>,
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    pending_names: Vec<Naming>,
}

impl Disks {
    /// The present contents of a directory, all of them durable.
    pub fn of(dir: &Path) -> Self {
        let mut model = Self { dir: dir.to_owned(), ..Self::default() };
        for (path, durable) in files(dir) {
            model.names.insert(path, model.inodes.len());
            model.inodes.push(Inode { durable, pending: Vec::new() });
        }
        model.durable_names = model.names.clone();
        model
    }

    fn name(&mut self, naming: Naming) {
        naming.apply(&mut self.names);
        self.pending_names.push(naming);
    }

    pub fn apply(&mut self, change: &DiskChange) {
        match change {
            DiskChange::Create(path) => match self.names.get(path) {
                Some(inode) => {
                    let cut = DiskChange::Truncate(path.clone(), 0);
                    self.inodes[*inode].pending.push(cut);
                }
                None => {
                    self.name(Naming::Link(path.clone(), self.inodes.len()));
                    self.inodes.push(Inode::default());
                }
            },
            DiskChange::Write(path, ..) | DiskChange::Truncate(path, _) => {
                // An open file may have been removed.
                let Some(inode) = self.names.get(path) else { return };
                self.inodes[*inode].pending.push(change.clone());
            }
            DiskChange::Sync(path) => self.settle(path, Fate::Kept),
            DiskChange::SyncFailed(path, seed) => self.settle(path, Fate::Torn(*seed)),
            DiskChange::SyncNames(dir) => {
                let pending = std::mem::take(&mut self.pending_names);
                let (synced, rest) = pending.into_iter().partition(|naming| naming.is_in(dir));
                self.pending_names = rest;
                let synced: Vec<Naming> = synced;
                synced.iter().for_each(|naming| naming.apply(&mut self.durable_names));
            }
            DiskChange::Rename(from, to) => {
                let inode = self.names[from];
                self.name(Naming::Rename(from.clone(), to.clone(), inode));
            }
            DiskChange::Remove(path) => self.name(Naming::Unlink(path.clone())),
            DiskChange::Mark(..) => {}
        }
    }

    /// Decides the fate of a file's pending changes.
    fn settle(&mut self, path: &Path, fate: Fate) {
        let Some(inode) = self.names.get(path) else { return };
        let inode = &mut self.inodes[*inode];
        let pending = std::mem::take(&mut inode.pending);
        write_some(&mut inode.durable, &pending, fate, &mut dice(fate));
    }

    /// Returns the files after a power failure.
    pub fn crash(&self, fate: Fate) -> BTreeMap<PathBuf, Vec<u8>> {
        let mut dice = dice(fate);
        let mut names = self.durable_names.clone();
        for naming in &self.pending_names {
            let done = match fate {
                Fate::Lost => false,
                Fate::Kept => true,
                Fate::Torn(_) => dice.u64(..2) == 0,
            };
            if done {
                naming.apply(&mut names);
            }
        }
        let content = |inode: usize, dice: &mut Rng| {
            let Inode { durable, pending } = &self.inodes[inode];
            let mut bytes = durable.clone();
            write_some(&mut bytes, pending, fate, dice);
            bytes
        };
        names.into_iter().map(|(path, inode)| (path, content(inode, &mut dice))).collect()
    }

    /// Replaces all files below `to` with those after a power failure of the recorded directory.
    pub fn restore(&self, to: &Path, fate: Fate) {
        let files = self.crash(fate);
        for entry in fs::read_dir(to).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }.unwrap();
        }
        for dir in ["journal", "store"] {
            fs::create_dir(to.join(dir)).unwrap();
        }
        for (path, bytes) in files {
            let path = to.join(path.strip_prefix(&self.dir).unwrap());
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
    }
}

/// Creates a directory in memory, where syncs are free. Their effect is computed.
pub fn memory() -> TempDir {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { TempDir::new_in(memory).unwrap() } else { TempDir::new().unwrap() }
}

/// Reads all files below a directory.
pub fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.append(&mut self::files(&path));
        } else {
            let bytes = fs::read(&path).unwrap();
            files.insert(path, bytes);
        }
    }
    files
}

fn dice(fate: Fate) -> Rng {
    Rng::with_seed(match fate {
        Fate::Torn(seed) => seed,
        Fate::Lost | Fate::Kept => 0,
    })
}

/// Applies changes to a file according to their fate.
fn write_some(file: &mut Vec<u8>, changes: &[DiskChange], fate: Fate, dice: &mut Rng) {
    for change in changes {
        match (fate, dice.u64(..3)) {
            (Fate::Lost, _) | (Fate::Torn(_), 0) => {}
            (Fate::Kept, _) | (Fate::Torn(_), 1) => change_bytes(file, change, |_| true),
            (Fate::Torn(_), _) => {
                let mut dice = Rng::with_seed(dice.u64(..1 << 40));
                change_bytes(file, change, |_| dice.u64(..2) == 0);
            }
        }
    }
}

/// Applies a change to a file. Of a write, only the `chosen` sectors are applied.
fn change_bytes(file: &mut Vec<u8>, change: &DiskChange, mut chosen: impl FnMut(usize) -> bool) {
    match change {
        DiskChange::Write(_, at, bytes) => {
            let mut at = usize::try_from(*at).unwrap();
            let mut rest = &bytes[..];
            while !rest.is_empty() {
                let len = (SECTOR - at % SECTOR).min(rest.len());
                if chosen(at) {
                    file.resize(file.len().max(at + len), 0);
                    file[at..at + len].copy_from_slice(&rest[..len]);
                }
                (rest, at) = (&rest[len..], at + len);
            }
        }
        DiskChange::Truncate(_, len) => file.resize(usize::try_from(*len).unwrap(), 0),
        other => panic!("{other:?} changes no bytes"),
    }
}
