//! The files that are open through this mount, and what that means for unlink and fsync.
//!
//! The replicas do not know who has a file open. A mount that unlinks the last name of a file asks
//! them to keep it if it may be open here, and releases it at the last close.
//!
//! An open counts from the moment it is requested. If nothing was open, an unlink does not ask the
//! replicas to keep the file. Opens that come while it is in progress are deferred until its
//! answer, because they may be for the same file. So are lookups of the name: what they found would
//! be gone before it could be used.
//!
//! Files that other mounts unlink are kept if they are open here when this mount learns of it. A
//! file that is being created has no inode number yet: the check waits for the answer.
//!
//! The mount never counts on a file being kept already, because the change that had it kept may be
//! lost. It only notes that the file *may* be kept. Keeping it twice is harmless, and so is a
//! release of a file that is not kept, unless it comes after the file was kept anew. So no release
//! is sent for an open file, and an open waits for a release of its file that is in progress.
//!
//! A release or an unlink that timed out may still be executed, also after later operations. So may
//! one that failed with EACCES because the client was revoked for a while. The next call that opens
//! a file or gives it a name therefore waits for a [fence](super::client::Client::fence).
//!
//! Pages of mapped files are remembered here too, because they must be forgotten at the last close,
//! under the same lock.

use std::collections::{HashMap, HashSet};
use std::fmt;

use bftfs_fs::Ino;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::in_progress::InProgress;
use super::pages::{self, Pages};
use super::timer::Action;

/// A name in a directory.
pub(crate) type Name = (Ino, Bytes);

/// The most pages of mapped files that are remembered, 64 MiB. Others are written back whole.
const PAGES_MAX: usize = 16 << 10;

/// The open files of one mount.
#[derive(Debug, Default)]
pub(crate) struct Files {
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    open: HashMap<Ino, Open>,
    /// The names that unlinks in progress remove without keeping the file.
    discarding: Vec<Name>,
    /// Opens and lookups that wait for those unlinks.
    deferred: Vec<Action>,
    /// The files of the release in progress.
    releasing: HashSet<Ino>,
    /// Opens that wait for it.
    reopening: Vec<Action>,
    /// How many of these releases and unlinks have timed out.
    timed_out: u64,
    /// How many of them are known to be over.
    fenced: u64,
    creations: InProgress,
    /// The number of pages that are remembered, of all files.
    pages: usize,
}

/// A file that is open, or about to be.
#[derive(Default)]
struct Open {
    handles: usize,
    /// The replicas may keep it for this mount, so it must be released at the last close. That
    /// stays true if it gets a name: the name may be lost.
    may_be_kept: bool,
    writes: InProgress,
    /// It was opened for writing, so it may be mapped and changed.
    writable: bool,
    /// The end of the last page that the kernel has read since, whether or not it is remembered.
    mapped: u64,
    /// What the kernel's page cache holds of it.
    pages: Pages,
}

impl Table {
    fn orphaned(&mut self, ino: Ino) -> bool {
        self.open.get_mut(&ino).map(|open| open.may_be_kept = true).is_none()
    }
}

impl fmt::Debug for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Table").field("open", &self.open.len()).finish_non_exhaustive()
    }
}

// Actions are called without the lock: they send requests and answer calls.
impl Files {
    fn lock(&self) -> MutexGuard<'_, Table> {
        self.table.lock()
    }

    /// Counts `ino` as open, then calls `request`: at once, or after a release of the file and the
    /// unlinks that may remove it.
    pub(crate) fn open(&self, ino: Ino, request: Action) {
        let mut table = self.lock();
        table.open.entry(ino).or_default().handles += 1;
        if table.releasing.contains(&ino) {
            table.reopening.push(request);
        } else {
            Self::after_discards(table, vec![request]);
        }
    }

    fn after_discards(mut table: MutexGuard<'_, Table>, mut requests: Vec<Action>) {
        if !table.discarding.is_empty() {
            return table.deferred.append(&mut requests);
        }
        drop(table);
        requests.into_iter().for_each(|request| request());
    }

    /// Calls `request`, which looks up `name`: at once, or after the unlinks that remove the name.
    pub(crate) fn lookup(&self, name: &Name, request: Action) {
        let mut table = self.lock();
        if table.discarding.contains(name) {
            table.deferred.push(request);
            return;
        }
        drop(table);
        request();
    }

    /// A file is about to be created; returns the ticket.
    pub(crate) fn creation_starts(&self) -> u64 {
        self.lock().creations.start()
    }

    /// The file was created and is open, or was not created.
    pub(crate) fn creation_ends(&self, ticket: u64, created: Option<Ino>) {
        let mut table = self.lock();
        if let Some(ino) = created {
            table.open.entry(ino).or_default().handles += 1;
        }
        let ready = table.creations.end(ticket);
        drop(table);
        ready.into_iter().for_each(|action| action());
    }

    /// Calls `action` once every file is counted whose creation has started.
    pub(super) fn after_creations(&self, action: Action) {
        let ready = self.lock().creations.after(action);
        ready.into_iter().for_each(|action| action());
    }

    /// Those of these files that are open here.
    pub(super) fn open_among(&self, mut inos: Vec<Ino>) -> Vec<Ino> {
        let table = self.lock();
        inos.retain(|ino| table.open.contains_key(ino));
        inos
    }

    /// Counts a close, or an open that failed. True if the file must be released.
    #[must_use]
    pub(crate) fn close(&self, ino: Ino) -> bool {
        let mut table = self.lock();
        let Some(open) = table.open.get_mut(&ino) else { return false };
        open.handles = open.handles.saturating_sub(1);
        if open.handles > 0 {
            return false;
        }
        let closed = table.open.remove(&ino).unwrap_or_default();
        table.pages -= closed.pages.len();
        closed.may_be_kept
    }

    /// An unlink or rename that removes `name` is about to be sent. True if the replicas must keep
    /// the file as an orphan: another thread is about to use it (`awaited`), or some file is open.
    #[must_use]
    pub(crate) fn unlink_starts(&self, name: &Name, awaited: bool) -> bool {
        let mut table = self.lock();
        let keep = awaited || !table.open.is_empty();
        if !keep {
            table.discarding.push(name.clone());
        }
        keep
    }

    /// The unlink is answered: requests that waited for it are sent.
    pub(crate) fn unlink_ends(&self, name: &Name, keep: bool) {
        let mut table = self.lock();
        if !keep && let Some(at) = table.discarding.iter().position(|removed| removed == name) {
            table.discarding.swap_remove(at);
        }
        let deferred = std::mem::take(&mut table.deferred);
        Self::after_discards(table, deferred);
    }

    /// The replicas may keep `ino` as an orphan. True if it is not open here: release it at once.
    #[must_use]
    pub(crate) fn orphaned(&self, ino: Ino) -> bool {
        self.lock().orphaned(ino)
    }

    /// A release of `ino` is about to be sent. False if the file is open again: then it must not
    /// be, and the last close asks for another.
    #[must_use]
    pub(super) fn release_starts(&self, ino: Ino) -> bool {
        let mut table = self.lock();
        let is_unused = table.orphaned(ino);
        table.releasing.extend(is_unused.then_some(ino));
        is_unused
    }

    /// The releases that have started are answered: opens that waited for them are sent.
    pub(super) fn releases_end(&self) {
        let mut table = self.lock();
        table.releasing.clear();
        let reopening = std::mem::take(&mut table.reopening);
        Self::after_discards(table, reopening);
    }

    /// A release, or an unlink that does not keep its file, has timed out. To be called before the
    /// opens that wait for it are sent.
    pub(crate) fn timed_out(&self) {
        self.lock().timed_out += 1;
    }

    /// The number to pass to [`Self::fenced`], if one of those may still be executed.
    pub(crate) fn needs_fence(&self) -> Option<u64> {
        let table = self.lock();
        (table.fenced < table.timed_out).then_some(table.timed_out)
    }

    /// A fence was answered that was sent after so many had timed out.
    pub(crate) fn fenced(&self, timed_out: u64) {
        let mut table = self.lock();
        table.fenced = table.fenced.max(timed_out);
    }

    /// A write to `ino` is about to be sent; returns its ticket.
    pub(crate) fn write_starts(&self, ino: Ino) -> u64 {
        self.lock().open.get_mut(&ino).map_or(0, |open| open.writes.start())
    }

    /// The write is answered: calls of fsync that waited for it continue.
    pub(crate) fn write_ends(&self, ino: Ino, ticket: u64) {
        let ready = self.lock().open.get_mut(&ino).map(|open| open.writes.end(ticket));
        ready.into_iter().flatten().for_each(|action| action());
    }

    /// Calls `action` once every write to `ino` that has started is answered.
    pub(crate) fn after_writes(&self, ino: Ino, action: Action) {
        let ready = match self.lock().open.get_mut(&ino) {
            Some(open) => open.writes.after(action),
            None => Some(action),
        };
        ready.into_iter().for_each(|action| action());
    }

    /// A file of `size` bytes was opened for writing, and perhaps cut to that.
    pub(crate) fn opened_for_writing(&self, ino: Ino, size: u64, is_cut: bool) {
        let mut table = self.lock();
        let Some(open) = table.open.get_mut(&ino) else { return };
        if !std::mem::replace(&mut open.writable, true) || is_cut {
            open.pages.cut(size);
        }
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
        self.mapped(ino) > 0
    }

    /// The files that a mapping may have changed.
    pub(crate) fn all_mapped(&self) -> Vec<Ino> {
        self.lock().open.iter().filter(|(_, open)| open.mapped > 0).map(|(ino, _)| *ino).collect()
    }

    /// The offset from which no mapping has changed a file.
    pub(crate) fn mapped(&self, ino: Ino) -> u64 {
        self.lock().open.get(&ino).map_or(0, |open| open.mapped)
    }

    /// The number of files that are open.
    pub(super) fn count(&self) -> usize {
        self.lock().open.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    fn name(name: &'static str) -> Name {
        (Ino(1), Bytes::from_static(name.as_bytes()))
    }

    fn counter() -> (Arc<AtomicUsize>, impl Fn() -> Action) {
        let count = Arc::new(AtomicUsize::new(0));
        let shared = Arc::clone(&count);
        let action = move || -> Action {
            let count = Arc::clone(&shared);
            Box::new(move || {
                count.fetch_add(1, Ordering::SeqCst);
            })
        };
        (count, action)
    }

    #[test]
    fn an_orphan_is_released_at_the_last_close() {
        let files = Files::default();
        let (sent, request) = counter();
        files.open(Ino(7), request());
        files.open(Ino(7), request());
        assert_eq!(sent.load(Ordering::SeqCst), 2);
        assert!(files.unlink_starts(&name("a"), false));
        assert!(!files.orphaned(Ino(7)), "it is open here");
        assert!(files.orphaned(Ino(8)), "it is not");
        files.unlink_ends(&name("a"), true);
        assert!(!files.close(Ino(7)));
        assert!(files.close(Ino(7)));
        assert_eq!(files.count(), 0);
        files.creation_ends(0, Some(Ino(7)));
        assert!(!files.close(Ino(7)), "a file with a name needs no release");
    }

    #[test]
    fn an_open_waits_for_unlinks_that_discard_files() {
        let files = Files::default();
        let (sent, request) = counter();
        let first = files.unlink_starts(&name("a"), false);
        let second = files.unlink_starts(&name("b"), false);
        assert!(!first && !second);
        files.open(Ino(7), request());
        assert!(files.unlink_starts(&name("c"), false), "a file may be open now");
        files.unlink_ends(&name("a"), first);
        assert_eq!(sent.load(Ordering::SeqCst), 0);
        files.unlink_ends(&name("b"), second);
        assert_eq!(sent.load(Ordering::SeqCst), 1);
        files.open(Ino(8), request());
        assert_eq!(sent.load(Ordering::SeqCst), 2, "an unlink that keeps its file defers nothing");
    }

    #[test]
    fn a_lookup_waits_for_an_unlink_that_discards_its_file() {
        let files = Files::default();
        let (sent, request) = counter();
        let keep = files.unlink_starts(&name("a"), false);
        files.lookup(&name("b"), request());
        assert_eq!(sent.load(Ordering::SeqCst), 1, "another name");
        files.lookup(&name("a"), request());
        assert_eq!(sent.load(Ordering::SeqCst), 1);
        files.unlink_ends(&name("a"), keep);
        assert_eq!(sent.load(Ordering::SeqCst), 2);
    }

    #[test]
    fn files_that_others_unlinked_are_looked_for_after_creations_in_progress() {
        let files = Files::default();
        let (done, action) = counter();
        files.after_creations(action());
        assert_eq!(done.load(Ordering::SeqCst), 1, "nothing to wait for");
        let (first, second) = (files.creation_starts(), files.creation_starts());
        files.after_creations(action());
        let third = files.creation_starts();
        files.creation_ends(second, None);
        assert_eq!(done.load(Ordering::SeqCst), 1);
        files.creation_ends(first, Some(Ino(7)));
        assert_eq!(done.load(Ordering::SeqCst), 2);
        files.creation_ends(third, Some(Ino(9)));
        assert!(!files.orphaned(Ino(9)));
        assert_eq!(files.open_among(vec![Ino(9), Ino(7), Ino(8)]), [Ino(9), Ino(7)]);
    }

    #[test]
    fn a_sync_waits_only_for_the_writes_before_it() {
        let files = Files::default();
        let (synced, action) = counter();
        files.creation_ends(0, Some(Ino(7)));
        files.after_writes(Ino(7), action());
        assert_eq!(synced.load(Ordering::SeqCst), 1, "nothing to wait for");
        let (a, b) = (files.write_starts(Ino(7)), files.write_starts(Ino(7)));
        files.after_writes(Ino(7), action());
        let c = files.write_starts(Ino(7));
        files.write_ends(Ino(7), b);
        assert_eq!(synced.load(Ordering::SeqCst), 1);
        files.write_ends(Ino(7), a);
        assert_eq!(synced.load(Ordering::SeqCst), 2);
        files.write_ends(Ino(7), c);
        files.after_writes(Ino(7), action());
        assert_eq!(synced.load(Ordering::SeqCst), 3);
    }
}
