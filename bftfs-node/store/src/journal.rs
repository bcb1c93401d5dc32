//! The journal: records of the replica's votes, durable before the votes are sent.
//!
//! Records are written in groups, one write per group. Each group has its own pages, so no durable
//! page is overwritten while its group is live. The files (segments) are preallocated with zeros
//! and reused, because overwriting is faster than appending. Groups are numbered, and each contains
//! the hash of its predecessor. The file `kept` records which groups were durable, so that their
//! loss is detected.

mod entry;
mod group;
mod mark;
mod recover;
mod segment;
#[cfg(test)]
pub(crate) mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tracing::warn;

pub(crate) use self::entry::Encode;
pub use self::entry::{Entry, Keep};
use self::group::Hash;
pub use self::group::parse as parse_entries;
pub(crate) use self::mark::DurableMark;
pub(crate) use self::recover::{Found, read};
pub use self::recover::{Gap, Gaps};
use self::segment::{Segment, SpareSegment};
use crate::device::{DirectoryLock, StoreDefect};
use crate::disk::{AlignedBuffer, Disk, Seal};
use crate::error::DataError;
use crate::options::DataOptions;
use crate::runtime::Runtime;

/// After so long without a record, [`Journal::mark_durable`] is due.
pub const IDLE_NANOS: u64 = 50_000_000;
/// Free segments that are always kept for reuse.
const MIN_FREE: usize = 2;

/// The journal of one replica.
#[derive(Debug)]
pub struct Journal {
    disk: Disk,
    options: DataOptions,
    seal: Seal,
    /// The segment that is being written.
    current: Segment,
    /// Other segments with live records, oldest first.
    older: VecDeque<Segment>,
    /// Segments without live records, for reuse.
    free: VecDeque<Segment>,
    /// How many of them are mark: as many as were needed from one truncation to the next. Grows at
    /// once and shrinks slowly, because filling a new segment with zeros costs as much as its use.
    reserve: usize,
    /// A segment that is being created in case no free one is left.
    spare: Option<SpareSegment>,
    runtime: Arc<dyn Runtime>,
    next_id: u64,
    /// The number of the next group.
    number: u64,
    /// The hash of the previous group.
    previous: Hash,
    /// The oldest live group according to the newest durable group.
    durable_oldest: u64,
    latest: BTreeMap<u8, Vec<u8>>,
    buffer: AlignedBuffer,
    /// The file `kept` covers the last group.
    is_marked: bool,
    /// Records are lost, and nothing durable says so yet.
    lost: bool,
    failed: bool,
    /// The numbers of the last purge that was asked for, that has begun, and that has ended.
    purges: u64,
    purge: u64,
    purged: Arc<AtomicU64>,
    /// A segment could not be deleted, and only the next start finds it again.
    has_stray: bool,
    mark: DurableMark,
    /// Released last, after all writes.
    _lock: DirectoryLock,
}

/// Creates an empty journal.
pub(crate) fn create(disk: &Disk, options: &DataOptions) -> Result<(), DataError> {
    let dir = disk.dir();
    disk.make()?;
    if disk.exists(&Segment::name_of(0)).map_err(DataError::io("examine", dir))? {
        return recover::check_unused(disk);
    }
    let first = Segment::create(disk, 0, options.segment_bytes);
    first.map(drop).map_err(DataError::io("write a new segment in", dir))
}

impl Journal {
    /// Continues a journal that was read. If records are lost, it accepts none before
    /// [`Self::restart`].
    pub(crate) fn open(
        disk: Disk,
        found: Found,
        seal: Seal,
        options: DataOptions,
        mut mark: DurableMark,
        lock: DirectoryLock,
        runtime: Arc<dyn Runtime>,
    ) -> Result<(Self, Vec<Vec<u8>>), DataError> {
        let lost = found.is_lost();
        let mut recovered = recover::prepare(found, &disk, &options, mark.is_doubtful())?;
        let current = recovered.live.pop_back().expect("there is always a current segment");
        if !lost {
            mark.start(recovered.found.number - 1)?;
        }
        let mut journal = Self {
            disk,
            options,
            seal,
            current,
            next_id: recovered.found.next_id,
            number: recovered.found.number,
            previous: recovered.found.previous,
            durable_oldest: if lost { 0 } else { recovered.found.oldest },
            latest: recovered.found.latest,
            older: recovered.live,
            free: recovered.free,
            reserve: MIN_FREE,
            spare: None,
            runtime,
            buffer: AlignedBuffer::default(),
            is_marked: !lost,
            lost,
            failed: false,
            purges: 0,
            purge: 0,
            purged: Arc::default(),
            has_stray: false,
            mark,
            _lock: lock,
        };
        journal.prepare_spare();
        Ok((journal, recovered.found.records))
    }

    /// Discards the records that were found and starts again with `entries`. They are durable when
    /// this returns, whatever the configured durability.
    ///
    /// # Errors
    /// As [`Self::append`].
    pub(crate) fn restart(&mut self, entries: &[Entry]) -> io::Result<()> {
        self.failed = true;
        self.write(entries)?;
        self.current.force()?;
        self.mark.start(self.number - 1).map_err(io::Error::other)?;
        self.is_marked = true;
        (self.lost, self.failed) = (false, false);
        Ok(())
    }

    /// Writes records. When this returns they are as durable as the options require.
    ///
    /// Blocks for one write; rarely for two, or for the creation of a file.
    ///
    /// # Errors
    /// If the disk fails or is full, if the journal would exceed its maximum size, or if a record
    /// is longer than half a segment. The journal then accepts no more records: the state of the
    /// disk is unknown, so the replica must stop.
    pub fn append(&mut self, entries: &[Entry]) -> io::Result<()> {
        self.append_encoded(entries)
    }

    /// [`Self::append`] for records that need not be encoded yet.
    pub(crate) fn append_encoded(&mut self, entries: &[impl Encode]) -> io::Result<()> {
        if self.failed {
            return Err(io::Error::other("the journal has failed and accepts no more records"));
        }
        if self.lost {
            return Err(io::Error::other("records are lost: the journal must be restarted first"));
        }
        self.failed = true;
        let mut rest = entries;
        while !rest.is_empty() {
            let (group, after) = rest.split_at(self.group_len(rest)?);
            self.append_group(group)?;
            rest = after;
        }
        self.failed = false;
        Ok(())
    }

    /// Records in `kept` that all groups are durable, unless it already says so. Called when the
    /// journal is idle: from then on, damage to the last group is not mistaken for a crash.
    ///
    /// # Errors
    /// If the disk fails. The journal then accepts no more records.
    pub fn mark_durable(&mut self) -> io::Result<()> {
        if self.is_marked || self.failed || self.lost {
            return Ok(());
        }
        self.failed = true;
        self.mark()?;
        self.failed = false;
        Ok(())
    }

    fn mark(&mut self) -> io::Result<()> {
        self.mark.advance(self.number - 1).map_err(io::Error::other)?;
        self.is_marked = true;
        Ok(())
    }

    /// Ends all work with the data directory and makes everything in it durable, whatever the
    /// configured durability.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn close(mut self) -> io::Result<()> {
        if self.failed || self.lost {
            return Ok(());
        }
        self.mark.finish(self.number - 1).map_err(io::Error::other)
    }

    /// Releases the records that had to be kept until `upto` or a lower number. A restart may still
    /// find them.
    pub fn truncate(&mut self, upto: u64) {
        let mut released = 0;
        while let Some(segment) = self.older.pop_front_if(|segment| segment.ceiling <= upto) {
            self.free.push_back(segment);
            released += 1;
        }
        self.reserve = released.max(self.reserve - 1).max(MIN_FREE);
    }

    /// Has all present segments deleted once they are free, instead of used again. That takes
    /// further records and truncations. It does nothing if the disk has no room for new segments.
    pub fn purge(&mut self) {
        self.purges += 1;
        if !self.disk.has_free(self.options.segment_bytes + self.options.free_bytes_min()) {
            return warn!("the journal is not purged, because the disk is nearly full");
        }
        self.purge = self.purges;
        let segments = self.older.iter_mut().chain(&mut self.free).chain([&mut self.current]);
        segments.for_each(|segment| segment.is_doomed = true);
        self.delete_surplus();
        self.spare.take_if(|spare| spare.is_ready() == Some(false));
        self.make_spare();
    }

    /// The number of the last call of [`Self::purge`] whose segments are gone, for any thread.
    pub fn purged(&self) -> Arc<AtomicU64> {
        self.purged.clone()
    }

    /// Total size of the journal's files, in bytes.
    #[must_use]
    pub fn size(&self) -> u64 {
        let segments = self.older.iter().chain(&self.free).chain([&self.current]);
        segments.map(|segment| segment.size as u64).sum()
    }

    /// How many of the entries fit into one group. A group takes at most half a segment, so that
    /// the latest record of each kind fits beside it.
    fn group_len(&self, entries: &[impl Encode]) -> io::Result<usize> {
        let most = self.segment_size() / 2;
        let mut size = group::HEADER;
        let fits = entries.iter().take_while(|entry| {
            size += group::entry_len(*entry);
            size <= most
        });
        match fits.count() {
            0 => Err(io::Error::other(format!(
                "a record of {} bytes is too long for the journal's segments of {} bytes",
                entries[0].size(),
                self.segment_size(),
            ))),
            count => Ok(count),
        }
    }

    fn append_group(&mut self, entries: &[impl Encode]) -> io::Result<()> {
        // A purge neither waits for a new segment, nor fills the journal.
        let leaves_early = self.current.is_doomed
            && !self.current.is_new()
            && self.may_grow(2)
            && self.spare.as_ref().and_then(SpareSegment::is_ready) == Some(true);
        if leaves_early || !self.current.has_room(group::padded_len(entries)) {
            self.next_segment()?;
        }
        if !self.current.is_new() {
            return self.write(entries);
        }
        let latest = self.latest.iter();
        let carried: Vec<Entry> = latest
            .map(|(kind, bytes)| Entry { keep: Keep::Latest(*kind), bytes: bytes.clone() })
            .collect();
        if !carried.is_empty() {
            self.write(&carried)?;
        }
        self.write(entries)?;
        // No other segment refers to this one, so `kept` must record it before the append is
        // acknowledged.
        if self.disk.has_defect(StoreDefect::SilentSegments) { Ok(()) } else { self.mark() }
    }

    fn write(&mut self, entries: &[impl Encode]) -> io::Result<()> {
        let oldest = self.older.front().map_or(self.current.first, |segment| segment.first);
        let len = group::padded_len(entries);
        if !self.current.has_room(len) {
            return Err(io::Error::other(
                "the latest records of all kinds do not fit into a segment",
            ));
        }
        let pages = self.buffer.get(len);
        let place = (self.number, oldest, &self.previous);
        let hash = group::write(pages, place, entries, &self.seal);
        self.is_marked = false;
        self.current.append(pages)?;
        self.current.note(self.number, entries);
        for entry in entries {
            if let Keep::Latest(kind) = entry.keep() {
                self.latest.insert(kind, entry.to_entry().bytes);
            }
        }
        self.number += 1;
        self.previous = hash;
        self.durable_oldest = oldest;
        self.delete_surplus();
        Ok(())
    }

    fn may_grow(&self, segments: u64) -> bool {
        let count = 1 + self.older.len() as u64 + segments;
        count * self.options.segment_bytes <= self.options.journal_bytes
    }

    /// Continues in a segment without live groups.
    fn next_segment(&mut self) -> io::Result<()> {
        if !self.may_grow(1) {
            return Err(io::Error::other(format!(
                "the journal would exceed {} bytes: no checkpoint has become stable for too long",
                self.options.journal_bytes,
            )));
        }
        let mut next = match self.take_free() {
            Some(segment) => segment,
            None => self.take_spare()?,
        };
        next.restart(self.number);
        self.older.push_back(std::mem::replace(&mut self.current, next));
        self.prepare_spare();
        Ok(())
    }

    /// Takes a free segment that may be overwritten. The newest durable group must already declare
    /// it dead: otherwise a crash during the write would look like a lost segment.
    fn take_free(&mut self) -> Option<Segment> {
        let (oldest, size) = (self.durable_oldest, self.segment_size());
        let fit = |segment: &Segment| segment.last < oldest && segment.size == size;
        let at = self.free.iter().position(fit)?;
        self.free.remove(at)
    }

    fn take_spare(&mut self) -> io::Result<Segment> {
        self.make_spare();
        self.spare.take().expect("`make_spare` has started it").finish()
    }

    /// Starts to create a segment if no free one is left.
    fn prepare_spare(&mut self) {
        if self.free.is_empty() {
            self.make_spare();
        }
    }

    fn make_spare(&mut self) {
        if self.spare.is_some() {
            return;
        }
        let (disk, id, size) = (self.disk.clone(), self.next_id, self.options.segment_bytes);
        self.next_id += 1;
        self.spare = Some(SpareSegment::begin(&*self.runtime, disk, id, size));
    }

    fn delete_surplus(&mut self) {
        while let Some(first) = self.free.front()
            && (first.is_doomed || self.free.len() > self.reserve)
            && first.last < self.durable_oldest
        {
            let segment = self.free.pop_front().expect("the length was checked");
            if let Err(error) = segment.delete() {
                warn!(%error, "cannot delete an unneeded segment");
                self.has_stray = true;
            }
            self.prepare_spare();
        }
        let mut segments = self.older.iter().chain(&self.free).chain([&self.current]);
        if !self.has_stray && !segments.any(|segment| segment.is_doomed) {
            self.purged.store(self.purge, Ordering::SeqCst);
        }
    }

    fn segment_size(&self) -> usize {
        usize::try_from(self.options.segment_bytes).expect("segments fit in the address space")
    }
}
