//! The pages that the kernel holds of open files, which shared mappings may change.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use bftfs_fs::{Attributes, Credentials, Ino, access};
use bftfs_proto::client::ChangeWatch;
use parking_lot::{Mutex, MutexGuard};

use super::pages::{PAGE, Pages};
use super::refresh::{KernelSize, Refresh};
use super::transfers::{Transfer, Transfers};

/// The least memory for remembered pages.
const PAGE_BYTES_MIN: usize = 16 << 20;
/// The kernel drops so many adjacent bytes together when that memory is used up.
const CHUNK_BYTES: usize = 1 << 20;
/// It drops this part of all remembered pages at a time.
const EVICTED_PART: usize = 8;
/// For so many files that may be opened next, the size that the kernel was told is kept.
const TOLD_MAX: u64 = 1024;

/// The pages of one mount. Those of a file are forgotten at its last close.
#[derive(Debug)]
pub(crate) struct Mapped {
    /// The reads whose buffer may be a page of a mapping. A drop of that page would lose them.
    pub(crate) reads: Arc<Transfers>,
    pages_max: usize,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    open: HashMap<Ino, Open>,
    /// The number of pages that are remembered, of all files.
    pages: usize,
    /// The files that are [exposed](Open::is_exposed).
    exposed: usize,
    /// How often the kernel has filled pages.
    fills: u64,
    /// The chunks that it was last asked to drop, and whether that is under way.
    evicted: Vec<Chunk>,
    is_evicting: bool,
    /// Files with their sizes, by the rest of their number. An open brings no attributes.
    told: HashMap<u64, (Ino, u64)>,
}

#[derive(Debug)]
struct Open {
    handles: usize,
    /// It was opened for writing, so it may be mapped and changed.
    writable: bool,
    /// The end of the last page that the kernel has read since.
    mapped: u64,
    /// The kernel has had such a page while no lock kept other mounts from the file.
    is_exposed: bool,
    /// What the kernel's page cache holds of it.
    pages: Pages,
    /// The chunks of these pages by offset, with the number of their last fill.
    chunks: HashMap<u64, u64>,
    refresh: Arc<Refresh>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Chunk {
    fill: u64,
    ino: Ino,
    offset: u64,
}

impl Mapped {
    /// Remembers about `bytes_max` of pages.
    pub(crate) fn new(bytes_max: usize) -> Self {
        let pages_max = bytes_max.max(PAGE_BYTES_MIN) / PAGE;
        Self { reads: Arc::default(), pages_max, table: Mutex::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    /// A file was opened with the rights in `mask`, and perhaps cut.
    pub(crate) fn opened(
        &self,
        (found, watch): (&Attributes, Option<ChangeWatch>),
        (who, thread): (&Credentials, u32),
        (mask, is_cut): (u8, bool),
    ) {
        let (table, ino) = (&mut *self.lock(), found.ino);
        let open = table.open.entry(ino).or_insert_with(|| {
            let told = table.told.get(&(ino.0 % TOLD_MAX)).filter(|told| told.0 == ino);
            let mut pages = Pages::default();
            pages.size.told = if is_cut { found.size } else { told.map_or(0, |told| told.1) };
            pages.size.floor = pages.size.told.min(found.size);
            let watch = watch.filter(|_| pages.size.told == found.size);
            let refresh = Arc::new(Refresh::new(who.clone(), found, watch));
            Open {
                handles: 0,
                writable: false,
                mapped: 0,
                is_exposed: false,
                pages,
                chunks: HashMap::new(),
                refresh,
            }
        });
        open.handles += 1;
        open.refresh.lock().opener = thread;
        if mask & access::READ != 0 && open.handles > 1 {
            open.refresh.lock().who = who.clone();
        }
        if is_cut {
            open.pages.cut(found.size);
            open.pages.size.told = found.size;
        }
        if mask & access::WRITE != 0 && !std::mem::replace(&mut open.writable, true) {
            open.pages.sized(found.size);
        }
    }

    /// Calls `last` at the last close, before the file can be opened again.
    pub(crate) fn closed(&self, ino: Ino, handle: u64, last: impl FnOnce()) {
        let table = &mut *self.lock();
        let Some(open) = table.open.get_mut(&ino) else { return };
        open.refresh.lock().claims.retain(|claim| *claim != handle);
        open.handles -= 1;
        if open.handles == 0 {
            table.pages -= open.pages.len();
            table.exposed -= usize::from(open.is_exposed);
            table.open.remove(&ino);
            last();
        }
    }

    pub(crate) fn is_open(&self, ino: Ino) -> bool {
        self.lock().open.contains_key(&ino)
    }

    /// The kernel is about to be told the attributes of a file. If they are the result of a change
    /// (`is_set`), it takes their size whatever else is under way.
    pub(crate) fn told(&self, attributes: &Attributes, is_set: bool, asked: Instant) {
        let (table, Attributes { ino, size, .. }) = (&mut *self.lock(), *attributes);
        table.told.insert(ino.0 % TOLD_MAX, (ino, size));
        if let Some(Open { pages, .. }) = table.open.get_mut(&ino) {
            if is_set {
                pages.cut(size);
            } else if pages.size.written > Some(asked) {
                pages.size.told = pages.size.told.max(size);
                return;
            } else {
                pages.sized(size);
            }
            pages.size.told = size;
        }
    }

    /// How the size in these attributes compares with the kernel's, if a mapping may have pages.
    pub(crate) fn compare_size(&self, found: &Attributes) -> Option<(Ordering, Arc<Refresh>)> {
        let table = self.lock();
        let open = table.open.get(&found.ino).filter(|open| open.mapped > 0)?;
        Some((found.size.cmp(&open.pages.size.likely()), Arc::clone(&open.refresh)))
    }

    /// The kernel fills pages of a file, until the result is dropped.
    pub(crate) fn fills_pages(&self, ino: Ino) -> Option<Transfer> {
        let file = self.refresh(ino)?;
        file.lock().has_pages = true;
        Some(file.transfers.begin())
    }

    /// The state of the checks of a file, if it is open.
    pub(crate) fn refresh(&self, ino: Ino) -> Option<Arc<Refresh>> {
        self.lock().open.get(&ino).map(|open| Arc::clone(&open.refresh))
    }

    /// The same of all open files.
    pub(crate) fn refreshes(&self) -> Vec<Arc<Refresh>> {
        self.lock().open.values().map(|open| Arc::clone(&open.refresh)).collect()
    }

    /// The size that the kernel has for a file, unless that was closed since.
    pub(crate) fn size(&self, file: &Arc<Refresh>) -> Option<KernelSize> {
        let table = self.lock();
        let open = table.open.get(&file.ino).filter(|open| Arc::ptr_eq(&open.refresh, file))?;
        Some(open.pages.size)
    }

    /// The kernel's page cache holds `data` of a file from `offset` on, then zeros up to `length`.
    /// Unless they are `new`, it had these pages before.
    pub(crate) fn hold_pages(&self, ino: Ino, bytes: (u64, usize), data: &[u8], new: bool) {
        let (table, (offset, length)) = (&mut *self.lock(), bytes);
        let Some(open) = table.open.get_mut(&ino) else { return };
        if data.len() < length {
            // The kernel takes a short read for the end of the file.
            open.pages.size.floor = open.pages.size.floor.min(offset + data.len() as u64);
        }
        if !open.writable {
            open.refresh.lock().has_unknown_pages = true;
            return;
        }
        if !open.is_exposed && open.refresh.lock().claims.is_empty() {
            open.is_exposed = true;
            table.exposed += 1;
        }
        let end = offset + length as u64;
        open.mapped = open.mapped.max(end.next_multiple_of(PAGE as u64));
        table.pages -= open.pages.len();
        open.pages.hold(offset, length, data);
        table.pages += open.pages.len();
        table.fills += 1;
        for chunk in (offset - offset % CHUNK_BYTES as u64..end).step_by(CHUNK_BYTES) {
            let fill = open.chunks.entry(chunk).or_insert(table.fills);
            *fill = if new { table.fills } else { *fill };
        }
    }

    /// If too many pages are remembered, returns the oldest. The kernel has to drop them, and
    /// [`Self::evicted`] to follow.
    ///
    /// They are forgotten only at the next such call, and only if none was filled again: an older
    /// kernel drops a page while a copy of it still waits to be written back.
    pub(crate) fn evict(&self) -> Option<Vec<(Ino, Range<u64>)>> {
        let table = &mut *self.lock();
        if table.pages <= self.pages_max || std::mem::replace(&mut table.is_evicting, true) {
            return None;
        }
        for Chunk { fill, ino, offset } in std::mem::take(&mut table.evicted) {
            if let Some(open) = table.open.get_mut(&ino)
                && open.chunks.get(&offset) == Some(&fill)
            {
                open.chunks.remove(&offset);
                table.pages -= open.pages.len();
                open.pages.forget(offset, CHUNK_BYTES);
                table.pages += open.pages.len();
            }
        }
        let mut chunks = Vec::new();
        for (&ino, open) in &table.open {
            chunks.extend(open.chunks.iter().map(|(&offset, &fill)| Chunk { fill, ino, offset }));
        }
        chunks.sort_unstable();
        let excess = table.pages.saturating_sub(self.pages_max) + self.pages_max / EVICTED_PART;
        let mut pages = 0;
        chunks.retain(|chunk| {
            let is_needed = pages < excess;
            if is_needed {
                pages += table.open[&chunk.ino].pages.count(chunk.offset, CHUNK_BYTES);
            }
            is_needed
        });
        table.evicted = chunks;
        Some(
            table
                .evicted
                .iter()
                .map(|it| (it.ino, it.offset..it.offset + CHUNK_BYTES as u64))
                .collect(),
        )
    }

    /// The kernel has dropped what [`Self::evict`] returned, or could not be asked to.
    pub(crate) fn evicted(&self, is_dropped: bool) {
        let mut table = self.lock();
        table.is_evicting = false;
        table.evicted.retain(|_| is_dropped);
    }

    /// Uses the remembered pages of a file, if it is open. That must not change their number.
    pub(crate) fn with_pages<T>(&self, ino: Ino, with: impl FnOnce(&mut Pages) -> T) -> Option<T> {
        self.lock().open.get_mut(&ino).map(|open| with(&mut open.pages))
    }

    /// Whether a mapping may change a file.
    pub(crate) fn is_writable(&self, ino: Ino) -> bool {
        self.lock().open.get(&ino).is_some_and(|open| open.writable)
    }

    /// Whether a mapping may have changed a file.
    pub(crate) fn is_mapped(&self, ino: Ino) -> bool {
        self.end(ino) > 0
    }

    /// Whether the buffer of a read may be in a mapping. SQLite reads nothing into its index.
    pub(crate) fn is_exposed(&self) -> bool {
        self.lock().exposed > 0
    }

    /// The files that a mapping may have changed and other mounts may use.
    pub(crate) fn exposed(&self) -> Vec<Arc<Refresh>> {
        let table = self.lock();
        let exposed = table.open.values().filter(|open| open.is_exposed);
        exposed.map(|open| Arc::clone(&open.refresh)).collect()
    }

    /// The files that a mapping may have changed.
    pub(crate) fn all(&self) -> Vec<Ino> {
        self.lock().open.iter().filter(|(_, open)| open.mapped > 0).map(|(ino, _)| *ino).collect()
    }

    /// The offset from which no mapping has changed a file.
    pub(crate) fn end(&self, ino: Ino) -> u64 {
        self.lock().open.get(&ino).map_or(0, |open| open.mapped)
    }
}

#[cfg(test)]
mod tests {
    use bftfs_fs::{FileType, Time};

    use super::*;

    const FILE: Ino = Ino(7);
    const MIB: u64 = 1 << 20;

    fn with_file() -> Mapped {
        let (mapped, time) = (Mapped::new(0), Time::default());
        let found = Attributes {
            ino: FILE,
            kind: FileType::Regular,
            mode: 0o644,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            size: 99 * MIB,
            blocks: 0,
            atime: time,
            mtime: time,
            ctime: time,
            btime: time,
            has_xattrs: false,
        };
        mapped.opened((&found, None), (&Credentials::default(), 0), (access::WRITE, false));
        mapped
    }

    #[test]
    fn attributes_that_a_write_has_overtaken_lower_no_size() {
        let (mapped, asked) = (with_file(), Instant::now() - std::time::Duration::from_secs(1));
        let file = mapped.refresh(FILE).expect("it is open");
        mapped.with_pages(FILE, |pages| pages.written(100 * MIB));
        let likely = |asked| {
            mapped.told(&file.opened, false, asked);
            mapped.size(&file).expect("it is open").likely()
        };
        assert_eq!([likely(asked), likely(Instant::now())], [100 * MIB, 99 * MIB]);
    }

    #[test]
    fn a_page_is_forgotten_only_after_its_drop_and_not_if_it_was_read_again() {
        let mapped = with_file();
        let hold = |chunk, new| mapped.hold_pages(FILE, (chunk * MIB, CHUNK_BYTES), &[], new);
        let is_known = |chunk| mapped.with_pages(FILE, |it| it.count(chunk * MIB, PAGE)) == Some(1);
        (0..16).for_each(|chunk| hold(chunk, true));
        assert_eq!(mapped.evict(), None);
        hold(16, true);
        let oldest = [0, 1, 2].map(|chunk| (FILE, chunk * MIB..(chunk + 1) * MIB));
        assert_eq!(mapped.evict().expect("too many"), oldest);
        // The kernel writes the first back, and reads the second again.
        hold(0, false);
        hold(1, true);
        assert_eq!((mapped.evict(), [0, 1, 2].map(is_known)), (None, [true; 3]));
        mapped.evicted(true);
        assert!(mapped.evict().is_some());
        assert_eq!([0, 1, 2, 3].map(is_known), [false, true, false, true]);
        assert_eq!(mapped.lock().pages, 15 * CHUNK_BYTES / PAGE);
    }
}
