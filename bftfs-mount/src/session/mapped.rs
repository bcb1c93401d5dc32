//! The pages that the kernel holds of open files, which shared mappings may change.

use std::collections::HashMap;
use std::sync::Arc;

use bftfs_fs::Ino;
use parking_lot::{Mutex, MutexGuard};

use super::pages::{self, Pages};
use super::refresh::Refresh;

/// The most pages that are remembered, 64 MiB. Others are written back whole.
const PAGES_MAX: usize = 16 << 10;

/// The pages of one mount. Those of a file are forgotten at its last close.
#[derive(Debug, Default)]
pub(crate) struct Mapped {
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    open: HashMap<Ino, Open>,
    /// The number of pages that are remembered, of all files.
    pages: usize,
}

#[derive(Debug, Default)]
struct Open {
    handles: usize,
    /// It was opened for writing, so it may be mapped and changed.
    writable: bool,
    /// The end of the last page that the kernel has read since, whether or not it is remembered.
    mapped: u64,
    /// What the kernel's page cache holds of it.
    pages: Pages,
    /// From the first time that the kernel fills a page.
    refresh: Option<Arc<Refresh>>,
}

impl Mapped {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    /// A file of `size` bytes was opened, and perhaps cut to that.
    pub(crate) fn opened(&self, ino: Ino, size: u64, writes: bool, is_cut: bool) {
        let mut table = self.lock();
        let open = table.open.entry(ino).or_default();
        open.handles += 1;
        if writes && (!std::mem::replace(&mut open.writable, true) || is_cut) {
            open.pages.cut(size);
        }
    }

    /// Calls `last` at the last close, before the file can be opened again.
    pub(crate) fn closed(&self, ino: Ino, last: impl FnOnce()) {
        let table = &mut *self.lock();
        let Some(open) = table.open.get_mut(&ino) else { return };
        open.handles -= 1;
        if open.handles == 0 {
            table.pages -= open.pages.len();
            table.open.remove(&ino);
            last();
        }
    }

    pub(crate) fn is_open(&self, ino: Ino) -> bool {
        self.lock().open.contains_key(&ino)
    }

    /// The kernel fills pages of a file.
    pub(crate) fn fills_pages(&self, ino: Ino) {
        if let Some(open) = self.lock().open.get_mut(&ino) {
            open.refresh.get_or_insert_default();
        }
    }

    /// What a lock of a file waits for, if the kernel may hold pages of it.
    pub(crate) fn refresh(&self, ino: Ino) -> Option<Arc<Refresh>> {
        self.lock().open.get(&ino)?.refresh.clone()
    }

    /// The kernel's page cache holds `data` of a file from `offset` on, then zeros up to `length`.
    pub(crate) fn hold_pages(&self, ino: Ino, offset: u64, length: usize, data: &[u8]) {
        let table = &mut *self.lock();
        let Some(open) = table.open.get_mut(&ino).filter(|open| open.writable) else { return };
        open.mapped =
            open.mapped.max((offset + length as u64).next_multiple_of(pages::PAGE as u64));
        let before = open.pages.len();
        open.pages.forget(offset, length);
        if table.pages - before + open.pages.len() + length / pages::PAGE < PAGES_MAX {
            open.pages.hold(offset, length, data);
        }
        table.pages = table.pages - before + open.pages.len();
    }

    /// Uses the remembered pages of a file, if it is open. Only [`Self::hold_pages`] changes their
    /// number.
    pub(crate) fn with_pages<T>(&self, ino: Ino, with: impl FnOnce(&mut Pages) -> T) -> Option<T> {
        self.lock().open.get_mut(&ino).map(|open| with(&mut open.pages))
    }

    /// Whether a mapping may have changed a file.
    pub(crate) fn is_mapped(&self, ino: Ino) -> bool {
        self.end(ino) > 0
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
