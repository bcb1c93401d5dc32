//! A file of the journal: preallocated, then overwritten page by page.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::entry::{Encode, Keep};
use crate::disk::{ALIGNMENT, AlignedBuffer, Direct, Disk, DiskFile};
use crate::runtime::{NextStep, Runtime, Worker};

/// The unit of writing, in bytes. No two groups share a page.
pub(super) const PAGE: usize = 4096;
const _: () = assert!(PAGE.is_multiple_of(ALIGNMENT));

#[derive(Debug)]
pub(super) struct Segment {
    disk: Disk,
    name: String,
    file: DiskFile,
    direct: Direct,
    /// Size of the file, in bytes.
    pub(super) size: usize,
    /// The offset of the next group.
    position: usize,
    /// The number of its first group.
    pub(super) first: u64,
    /// The highest group number in the file, live or not.
    pub(super) last: u64,
    /// The highest number until which one of its records must be kept.
    pub(super) ceiling: u64,
    /// A purge wants the file deleted, and not used again.
    pub(super) is_doomed: bool,
}

impl Segment {
    pub(super) fn name_of(id: u64) -> String {
        format!("{id:010}.segment")
    }

    /// Parses the id in the name of a segment; `None` for other files.
    pub(super) fn id(name: &str) -> Option<u64> {
        name.strip_suffix(".segment")?.parse::<u32>().ok().map(u64::from)
    }

    /// Writes a segment of zeros. It gets its final name only when it is complete.
    pub(super) fn create(disk: &Disk, id: u64, size: u64) -> io::Result<Self> {
        let (name, new) = (Self::name_of(id), format!("{id:010}.new"));
        let file = disk.create(&new)?;
        let (mut direct, mut buffer) = (disk.direct(&file), AlignedBuffer::default());
        let zeros = &*buffer.get(1 << 20);
        let mut at = 0;
        while at < size {
            let len = (size - at).min(zeros.len() as u64);
            let pages = &zeros[..usize::try_from(len).unwrap_or(zeros.len())];
            // A failure empties the file, which would keep the last free bytes of a full disk.
            disk.write_pages(&file, &mut direct, pages, at)
                .inspect_err(|_| drop(disk.create(&new)))?;
            at += len;
        }
        disk.sync(&file)?;
        disk.rename(&new, &name)?;
        disk.sync_names()?;
        Self::open(disk, name)
    }

    pub(super) fn open(disk: &Disk, name: String) -> io::Result<Self> {
        let file = disk.reopen(&name)?;
        let size = usize::try_from(file.size()?).map_err(io::Error::other)?;
        let (position, first, last, ceiling) = (0, 0, 0, 0);
        let direct = disk.direct(&file);
        let (disk, is_doomed) = (disk.clone(), false);
        Ok(Self { disk, name, file, direct, size, position, first, last, ceiling, is_doomed })
    }

    pub(super) fn has_room(&self, len: usize) -> bool {
        len <= self.size.saturating_sub(self.position)
    }

    /// Whether nothing has been written since [`Self::restart`].
    pub(super) fn is_new(&self) -> bool {
        self.position == 0
    }

    /// Overwrites the next pages. When this returns they are as durable as the options require.
    /// `pages` come from an [`AlignedBuffer`].
    pub(super) fn append(&mut self, pages: &[u8]) -> io::Result<()> {
        self.disk.write_pages(&self.file, &mut self.direct, pages, self.position as u64)?;
        self.disk.sync(&self.file)?;
        self.position += pages.len();
        Ok(())
    }

    /// Updates the highest numbers after a group was written.
    pub(super) fn note(&mut self, number: u64, entries: &[impl Encode]) {
        self.last = number;
        for entry in entries {
            if let Keep::Until(ceiling) = entry.keep() {
                self.ceiling = self.ceiling.max(ceiling);
            }
        }
    }

    /// Starts again with group `first`. The file's old contents are dead.
    pub(super) fn restart(&mut self, first: u64) {
        (self.position, self.first, self.ceiling) = (0, first, 0);
    }

    /// Continues behind the groups that were found in the file, and writes those from byte `from`
    /// on again. After a failed sync the page cache can hold data that the disk lacks, marked as
    /// clean.
    pub(super) fn resume(&mut self, first: u64, from: usize, position: usize) -> io::Result<()> {
        (self.position, self.first) = (position, first);
        let mut pages = vec![0; position - from];
        self.file.read_exact_at(&mut pages, from as u64)?;
        if !pages.is_empty() {
            self.file.write(&pages, from as u64)?;
        }
        self.disk.sync(&self.file)
    }

    /// Makes the segment durable, whatever the configured durability.
    pub(super) fn force(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    pub(super) fn delete(self) -> io::Result<()> {
        self.disk.remove(&self.name)?;
        if self.is_doomed { self.disk.sync_names() } else { Ok(()) }
    }

    #[cfg(test)]
    pub(super) fn path(&self) -> &std::path::Path {
        self.file.path()
    }
}

/// A segment that a task creates before it is needed.
#[derive(Debug)]
pub(super) struct SpareSegment {
    disk: Disk,
    id: u64,
    size: u64,
    created: Arc<Mutex<Option<io::Result<Segment>>>>,
    worker: Option<Worker>,
}

impl SpareSegment {
    pub(super) fn begin(runtime: &dyn Runtime, disk: Disk, id: u64, size: u64) -> Self {
        let spare = Self { disk: disk.clone(), id, size, created: Arc::default(), worker: None };
        let created = spare.created.clone();
        let task = move || {
            *created.lock() = Some(Segment::create(&disk, id, size));
            NextStep::Never
        };
        Self { worker: runtime.spawn("segment", Arc::default(), Box::new(task)).ok(), ..spare }
    }

    /// Whether the task has succeeded; `None` before its end.
    pub(super) fn is_ready(&self) -> Option<bool> {
        self.created.lock().as_ref().map(Result::is_ok)
    }

    /// Waits for the task, or does its work if it has not begun or has failed: a disk that was full
    /// may have room again.
    pub(super) fn finish(self) -> io::Result<Segment> {
        drop(self.worker);
        let created = self.created.lock().take().and_then(Result::ok);
        created.map_or_else(|| Segment::create(&self.disk, self.id, self.size), Ok)
    }
}
