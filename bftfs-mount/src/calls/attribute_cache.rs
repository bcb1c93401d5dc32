//! The attribute cache: what `-o actimeo` keeps, and for how long (decision 0020).
//!
//! The kernel keeps names and attributes. It takes no attributes from the reply to an open or a
//! write, and its pages cannot be dropped safely. So this module keeps the attributes too, and the
//! contents of small files, unless the file client has a cache, in which both are never stale.
//!
//! A kept name sends no lookup, so it starts no prefetch of the files beside it.
//!
//! Without the option there are no records, and every lifetime is zero.
//!
//! This module reads no clock. `asked` is always a time before the request went to the replicas.

mod absent;
mod retries;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use bftfs_fs::{Attributes, FileType, Ino, READ_BYTES_MAX, ROOT};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use super::{Place, Requester};
use absent::Absent;
use retries::Retries;

/// The state of `-o actimeo`, with a record for each file that the kernel knows.
#[derive(Debug, Default)]
pub(crate) struct AttributeCache {
    lifetime: Duration,
    table: Mutex<Table>,
}

/// An [`AttributeCache`] with the time of one event, such as a request or an answer.
pub(crate) struct CacheAccess<'a> {
    lifetime: Duration,
    table: &'a Mutex<Table>,
    now: Instant,
}

#[derive(Debug, Default)]
struct Table {
    files: HashMap<Ino, File>,
    /// The names that the kernel may keep. A rename does not say which file it has in mind.
    names: HashMap<Place, Ino>,
    /// The contents of small files. `None` if the file client has a cache.
    copies: Option<Copies>,
    /// When a name was last removed or moved. The mount does not learn which file that changed.
    unlinked: Option<Instant>,
    /// The latest change of any forgotten file. New records start from this time, because the
    /// answer to a lookup can outlast both a change of its file and the file's record.
    forgotten: Option<Instant>,
    retries: Retries,
    absent: Absent,
}

#[derive(Debug, Default)]
struct File {
    /// The kernel's lookup count: the replies that named the file and are not yet forgotten.
    answers: u64,
    /// The kernel may keep a name of the file.
    is_named: bool,
    /// The file's entries in [`Table::names`].
    places: HashSet<Place>,
    /// Names that renames have given the file in the kernel, but that other files have.
    wrong: Vec<Place>,
    /// The size that the kernel knows, if that is certain.
    size: Option<u64>,
    /// The file was opened or written since the kernel was last told its attributes.
    is_untold: bool,
    /// A lock was requested, and the file has been open ever since.
    is_locked: bool,
    /// When the file was last seen to change. Answers to earlier requests may be outdated.
    changed: Option<Instant>,
    /// When a read last ended. Answers to earlier requests may have an outdated atime.
    touched: Option<Instant>,
    version: Option<Version>,
}

impl File {
    fn is_misnamed(&self) -> bool {
        self.wrong.iter().any(|wrong| self.places.contains(wrong))
    }
}

/// The latest state of a file that the mount has seen.
#[derive(Debug)]
struct Version {
    attributes: Attributes,
    /// When the attributes were last asked for. Their lifetime counts from then.
    asked: Instant,
    /// An open has had the kernel drop the attributes of earlier versions.
    is_opened: bool,
    /// The key in [`Copies`] of this version's contents, which may have been evicted.
    copy: Option<u64>,
}

/// Contents of files, numbered in order of arrival. The oldest are evicted first.
#[derive(Debug, Default)]
struct Copies {
    contents: BTreeMap<u64, Bytes>,
    last: u64,
    bytes: usize,
    bytes_max: usize,
}

impl Copies {
    fn insert(&mut self, contents: &[u8]) -> u64 {
        self.last += 1;
        self.bytes += contents.len();
        self.contents.insert(self.last, Bytes::copy_from_slice(contents));
        while self.bytes > self.bytes_max
            && let Some((&oldest, _)) = self.contents.first_key_value()
        {
            self.remove(oldest);
        }
        self.last
    }

    fn remove(&mut self, number: u64) {
        self.bytes -= self.contents.remove(&number).map_or(0, |contents| contents.len());
    }
}

/// An empty file's name and attributes are not kept. SQLite takes an empty journal for an absent
/// one, and would not roll back what another mount has left unfinished.
pub(super) fn is_empty_file(found: &Attributes) -> bool {
    found.kind == FileType::Regular && found.size == 0
}

fn is_same_version(one: &Attributes, other: &Attributes) -> bool {
    Attributes { atime: other.atime, ..*one } == *other
}

/// Threads read the clock before they lock the table, so their times can arrive out of order.
fn advance(time: &mut Option<Instant>, now: Instant) {
    *time = Some(now).max(*time);
}

impl Table {
    /// Notes which file the kernel keeps under a name, and returns the former one.
    fn name(&mut self, place: &Place, ino: Option<Ino>) -> Option<Ino> {
        let former = self.names.remove(place);
        if let Some(file) = former.and_then(|former| self.files.get_mut(&former)) {
            file.places.remove(place);
        }
        if let Some(ino) = ino
            && let Some(file) = self.files.get_mut(&ino)
        {
            file.is_named = true;
            file.places.insert(place.clone());
            self.names.insert(place.clone(), ino);
        }
        former
    }

    fn void(&mut self, ino: Ino, now: Instant) {
        let Some(file) = self.files.get_mut(&ino) else { return };
        advance(&mut file.changed, now);
        let copy = file.version.take().and_then(|version| version.copy);
        copy.zip(self.copies.as_mut()).into_iter().for_each(|(copy, copies)| copies.remove(copy));
    }

    /// Notes an answer, and returns its version if that is kept. Answers can overtake each other,
    /// so neither of two is kept that differ and were under way together.
    fn see(&mut self, found: &Attributes, asked: Instant, now: Instant) -> Option<&mut Version> {
        let file = self.files.get(&found.ino).filter(|file| !file.is_locked)?;
        if !file.version.as_ref().is_some_and(|old| is_same_version(&old.attributes, found)) {
            let is_latest = Some(asked) > file.changed;
            self.void(found.ino, now);
            is_latest.then_some(())?;
        }
        let new = Version { attributes: *found, asked, is_opened: false, copy: None };
        let version = self.files.get_mut(&found.ino)?.version.get_or_insert(new);
        if asked > version.asked {
            (version.attributes, version.asked) = (*found, asked);
        }
        Some(version)
    }

    /// Keeps `contents`, which begin at offset 0, if they are the file's whole present version.
    fn copy(&mut self, ino: Ino, contents: &[u8]) {
        if let Some(version) = self.files.get_mut(&ino).and_then(|file| file.version.as_mut())
            && let Some(copies) = &mut self.copies
            && version.attributes.size == contents.len() as u64
            && let Some(former) = version.copy.replace(copies.insert(contents))
        {
            copies.remove(former);
        }
    }
}

impl AttributeCache {
    /// `bytes_max` is the memory for contents, or `None` if the file client has a cache.
    pub(super) fn new(lifetime: Duration, bytes_max: Option<usize>, now: Instant) -> Self {
        let root = File { answers: 1, changed: Some(now), ..File::default() };
        let files = HashMap::from([(ROOT, root)]);
        let copies = bytes_max.map(|bytes_max| Copies { bytes_max, ..Copies::default() });
        Self { lifetime, table: Mutex::new(Table { files, copies, ..Table::default() }) }
    }

    /// `now` must not be earlier than the answers and changes that the caller goes on to report.
    pub(super) fn as_of(&self, now: Instant) -> CacheAccess<'_> {
        CacheAccess { lifetime: self.lifetime, table: &self.table, now }
    }
}

impl CacheAccess<'_> {
    pub(crate) fn is_on(&self) -> bool {
        !self.lifetime.is_zero()
    }

    fn table(&self) -> Option<MutexGuard<'_, Table>> {
        self.is_on().then(|| self.table.lock())
    }

    fn with<T>(&self, ino: Ino, with: impl FnOnce(&mut File) -> T) -> Option<T> {
        self.table()?.files.get_mut(&ino).map(with)
    }

    fn left(&self, asked: Instant) -> Duration {
        self.lifetime.saturating_sub(self.now.saturating_duration_since(asked))
    }

    /// The kernel is about to be told what a name stands for. Returns the lifetime of the name.
    pub(crate) fn named(&self, place: &Place, found: &Attributes, asked: Instant) -> Duration {
        self.count(Some(place), found.ino, !is_empty_file(found), asked)
    }

    /// Returns the lifetimes of the name and attributes in the reply to a create. The kernel takes
    /// the attributes even if it has later ones, as it may of a file that was there already.
    pub(crate) fn created(
        &self,
        place: Option<&Place>,
        made: &Attributes,
        asked: Instant,
    ) -> (Duration, Duration) {
        let is_new = self.with(made.ino, |_| ()).is_none();
        let lifetime = self.count(place, made.ino, made.nlink > 0 && is_new, asked);
        self.resized(made);
        (lifetime, lifetime.min(self.told(made, asked)))
    }

    fn count(&self, place: Option<&Place>, ino: Ino, keeps_name: bool, asked: Instant) -> Duration {
        let Some(mut table) = self.table() else { return Duration::ZERO };
        let keeps_name = keeps_name && !table.retries.is_expected(ino, self.now);
        let changed = table.forgotten;
        let file = table.files.entry(ino).or_insert_with(|| File { changed, ..File::default() });
        file.answers += 1;
        file.wrong.retain(|wrong| Some(wrong) != place);
        if let Some(place) = place {
            table.name(place, keeps_name.then_some(ino));
        }
        if keeps_name { self.left(asked) } else { Duration::ZERO }
    }

    /// Whether a call may have reached this file by a kept name.
    pub(crate) fn is_named(&self, ino: Ino) -> bool {
        self.with(ino, |file| file.is_named) == Some(true)
    }

    /// The file that the kernel may keep under a name.
    pub(super) fn at(&self, place: &Place) -> Option<Ino> {
        self.table()?.names.get(place).copied()
    }

    /// Up to two of the names that the kernel may keep of a file.
    pub(crate) fn some_places(&self, ino: Ino) -> Vec<Place> {
        self.with(ino, |file| file.places.iter().take(2).cloned().collect()).unwrap_or_default()
    }

    /// The kernel is about to move what it has under these names.
    pub(crate) fn renamed(&self, from: &Place, to: &Place, exchanges: bool) {
        let Some(mut table) = self.table() else { return };
        let moved = table.name(from, None);
        let back = table.name(to, moved).filter(|_| exchanges);
        table.name(from, back);
    }

    /// The kernel is about to move a file to a name that it may not have.
    pub(super) fn misnamed(&self, ino: Ino, place: Place) {
        self.with(ino, |file| {
            file.wrong.retain(|wrong| *wrong != place && file.places.contains(wrong));
            file.wrong.push(place);
        });
    }

    /// Whether a kept name of this file is known to be untrue.
    pub(crate) fn has_untrue_name(&self, found: &Attributes) -> bool {
        let is_misnamed = |file: &mut File| file.is_misnamed();
        // A repetition by the true name is recognised only for a regular file.
        found.nlink == 0
            || (found.kind == FileType::Regular && self.with(found.ino, is_misnamed) == Some(true))
    }

    /// The kernel is about to drop a name.
    pub(crate) fn removed(&self, place: &Place) {
        if let Some(mut table) = self.table() {
            table.name(place, None);
        }
    }

    /// The kernel forgets so many answers about a file.
    pub(crate) fn forget(&self, ino: Ino, answers: u64) {
        let Some(mut table) = self.table() else { return };
        let Some(file) = table.files.get_mut(&ino) else { return };
        file.answers = file.answers.saturating_sub(answers);
        if file.answers == 0 {
            let changed = file.changed;
            for place in std::mem::take(&mut file.places) {
                table.names.remove(&place);
            }
            table.void(ino, self.now);
            table.files.remove(&ino);
            table.forgotten = table.forgotten.max(changed).max(table.unlinked);
        }
    }

    /// The kernel is about to be told attributes. Returns their lifetime.
    pub(crate) fn told(&self, found: &Attributes, asked: Instant) -> Duration {
        self.with(found.ino, |file| {
            file.is_untold = false;
            // The kernel discards a reply that a change has overtaken.
            let is_certain = file.size == Some(found.size) || Some(asked) > file.changed;
            file.size = is_certain.then_some(found.size);
        });
        let is_kept =
            self.table().is_some_and(|mut table| table.see(found, asked, self.now).is_some());
        if is_kept && !is_empty_file(found) { self.left(asked) } else { Duration::ZERO }
    }

    /// The kernel is about to take this size, whatever has happened meanwhile.
    pub(crate) fn resized(&self, found: &Attributes) {
        self.with(found.ino, |file| file.size = Some(found.size));
    }

    /// An open has found these attributes. Calls `expire` if the kernel may keep earlier ones.
    /// Other opens wait until `expire` returns.
    pub(crate) fn opened(&self, found: &Attributes, asked: Instant, expire: impl FnOnce()) {
        let Some(mut table) = self.table() else { return };
        let Some(file) = table.files.get_mut(&found.ino) else { return expire() };
        file.is_untold = true;
        let is_locked = file.is_locked;
        let version = table.see(found, asked, self.now);
        if !is_locked && version.is_none_or(|it| !std::mem::replace(&mut it.is_opened, true)) {
            expire();
        }
    }

    /// The last descriptor of a file is closed.
    pub(super) fn closed(&self, ino: Ino) {
        self.with(ino, |file| {
            if std::mem::take(&mut file.is_locked) {
                advance(&mut file.changed, self.now);
            }
        });
    }

    /// This mount has changed a file, or may have.
    pub(crate) fn changed(&self, ino: Ino) {
        self.table().into_iter().for_each(|mut table| table.void(ino, self.now));
    }

    /// A write of this mount has left the attributes `after`. `start` is its data, if at offset 0.
    pub(crate) fn written(&self, after: &Attributes, start: Option<&[u8]>, asked: Instant) {
        self.with(after.ino, |file| file.is_untold = true);
        if let Some(mut table) = self.table()
            && table.see(after, asked, self.now).is_some()
            && let Some(contents) = start
        {
            table.copy(after.ino, contents);
        }
    }

    /// This mount has removed or moved a name, or may have.
    pub(crate) fn unlinked(&self) {
        self.table().into_iter().for_each(|mut table| advance(&mut table.unlinked, self.now));
    }

    /// A read may have updated the atime of a file.
    pub(crate) fn touched(&self, ino: Ino) {
        self.with(ino, |file| advance(&mut file.touched, self.now));
    }

    /// The kernel learns that a write ended at the offset `end`.
    pub(crate) fn extended(&self, ino: Ino, end: u64) {
        self.with(ino, |file| file.size = file.size.map(|size| size.max(end)));
    }

    /// Whether the kernel has this size, or else one from a lookup of the same call.
    pub(crate) fn knows_size(&self, found: &Attributes, asked: Instant) -> bool {
        let Some(table) = self.table() else { return false };
        table.files.get(&found.ino).is_some_and(|file| {
            file.size == Some(found.size)
                || (file.places.is_empty() && table.retries.is_expected(found.ino, asked))
        })
    }

    /// A lock is requested: nothing is kept of the file until its last close. True the first time.
    pub(crate) fn lock(&self, ino: Ino) -> bool {
        let is_first = self.with(ino, |file| !std::mem::replace(&mut file.is_locked, true));
        self.changed(ino);
        is_first == Some(true)
    }

    /// Whether the mount itself keeps attributes and contents.
    pub(crate) fn has_copies(&self) -> bool {
        self.table().is_some_and(|table| table.copies.is_some())
    }

    fn version<'a>(&self, table: &'a Table, ino: Ino) -> Option<&'a Version> {
        let version = table.files.get(&ino)?.version.as_ref()?;
        let is_alive = !is_empty_file(&version.attributes) && !self.left(version.asked).is_zero();
        (table.copies.is_some() && is_alive).then_some(version)
    }

    /// The attributes that the mount keeps, and when they were asked for.
    pub(super) fn attributes(&self, ino: Ino) -> Option<(Attributes, Instant)> {
        let table = self.table()?;
        let &Version { attributes, asked, .. } = self.version(&table, ino)?;
        let outdated = table.files.get(&ino)?.touched.max(table.unlinked);
        (Some(asked) > outdated).then_some((attributes, asked))
    }

    /// The kept attributes, if they come from an open or a write and the kernel has not had them.
    /// Otherwise the kernel may ask because it doubts its own, as before it refuses an exec.
    pub(crate) fn untold(&self, ino: Ino) -> Option<(Attributes, Instant)> {
        self.with(ino, |file| file.is_untold)?.then(|| self.attributes(ino))?
    }

    /// The contents that the mount keeps.
    pub(crate) fn contents(&self, ino: Ino) -> Option<Bytes> {
        let table = self.table()?;
        table.copies.as_ref()?.contents.get(&self.version(&table, ino)?.copy?).cloned()
    }

    /// The length of a read that passes the end of a file, if its contents would be kept. That is
    /// only for what an open has found: a file that changes while it is open will change again.
    pub(crate) fn whole_read(&self, ino: Ino) -> Option<u32> {
        let size = self.version(&*self.table()?, ino).filter(|it| it.is_opened)?.attributes.size;
        u32::try_from(size).ok()?.checked_add(1).filter(|length| *length <= READ_BYTES_MAX)
    }

    /// A read of the length from [`Self::whole_read`] has returned `contents`.
    pub(crate) fn fetched(&self, ino: Ino, contents: &[u8], asked: Instant) {
        if let Some(mut table) = self.table()
            && table.files.get(&ino).is_some_and(|file| Some(asked) > file.changed)
        {
            table.copy(ino, contents);
        }
    }

    /// Whether a call that begins may have come by a kept name, and would be repeated after ESTALE.
    /// The kernel repeats a call only once.
    pub(crate) fn first_try(&self, process: Requester, ino: Ino) -> bool {
        self.table().is_some_and(|mut table| {
            let is_repeated = table.retries.take(process.pid, ino, self.now);
            !is_repeated && table.files.get(&ino).is_some_and(|file| file.is_named)
        })
    }

    /// A request gets ESTALE. The repetition may come to `ino` without a lookup.
    pub(crate) fn refused(&self, process: Requester, ino: Option<Ino>) {
        if let Some(mut table) = self.table() {
            table.retries.refused(process.pid, ino, self.now);
        }
    }

    /// Some thread is about to repeat a call on this file.
    pub(crate) fn expect(&self, ino: Ino) {
        if let Some(mut table) = self.table() {
            table.retries.expect(ino, self.now);
        }
    }

    /// A thread has looked up a name, perhaps to repeat a call.
    pub(super) fn looked_up(&self, process: Requester, found: Option<Attributes>, asked: Instant) {
        let Some(mut table) = self.table() else { return };
        let Some(found) = found else { return table.retries.missed(process.pid) };
        // After a wrong guess, the thread's next call could come by the untrue name.
        if table.retries.is_about(process.pid, found.ino)
            || !table.files.get(&found.ino).is_some_and(File::is_misnamed)
        {
            table.retries.found(process.pid, (found.ino, found.kind), asked, self.now);
        }
    }
}
