//! The read-ahead of an open directory: a listing costs few operations of the cluster.
//!
//! POSIX leaves open whether a listing shows what changed after opendir or rewinddir. So a part
//! that was fetched once serves the kernel's smaller requests until the next part. The mount does
//! not hear of rewinddir, so the first part is fetched whenever the kernel reads from the start.
//!
//! A listing ends after as many entries as the directory had when it began. Those that were there
//! all the time come first. Otherwise a program that renames what it lists would never reach the
//! end.

use std::sync::Arc;

use bftfs_fs::DirectoryEntry;
use parking_lot::Mutex;

/// `.` and `..`, which the size of a directory does not count.
const DOTS: usize = 2;

/// Consecutive entries of a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    entries: Arc<Vec<DirectoryEntry>>,
    from: usize,
}

impl Listing {
    /// The entries that come next.
    #[must_use]
    pub fn entries(&self) -> &[DirectoryEntry] {
        self.entries.get(self.from..).unwrap_or_default()
    }
}

/// The part of a directory that was fetched last.
#[derive(Debug, Default)]
pub(super) struct Directory {
    part: Mutex<Part>,
}

#[derive(Debug, Default)]
struct Part {
    entries: Arc<Vec<DirectoryEntry>>,
    /// The cookie of the entry before `entries`.
    after: u64,
    /// No entry follows `entries`.
    end: bool,
    /// The most entries that may follow, if known.
    left: Option<usize>,
}

impl Part {
    /// The part after `cookie`; `before` was the last one until now.
    fn new(before: &Self, cookie: u64, mut entries: Vec<DirectoryEntry>, end: bool) -> Self {
        let left = if cookie == 0 {
            let directory = entries.first().and_then(|this| this.attributes);
            directory.and_then(|directory| usize::try_from(directory.size).ok()?.checked_add(DOTS))
        } else {
            let goes_on = before.entries.last().is_some_and(|last| last.cookie == cookie);
            before.left.filter(|_| goes_on)
        };
        let end = end || left.is_some_and(|left| entries.len() >= left);
        entries.truncate(left.unwrap_or(usize::MAX));
        let left = left.map(|left| left - entries.len());
        Self { entries: Arc::new(entries), after: cookie, end, left }
    }
}

impl Directory {
    /// Keeps the part after `cookie`, and returns it.
    pub(super) fn fetched(&self, cookie: u64, entries: Vec<DirectoryEntry>, end: bool) -> Listing {
        let mut part = self.part.lock();
        *part = Part::new(&part, cookie, entries, end);
        Listing { entries: Arc::clone(&part.entries), from: 0 }
    }

    /// The entries after `cookie`; `None` if they have to be fetched.
    pub(super) fn after(&self, cookie: u64) -> Option<Listing> {
        let part = self.part.lock();
        let from = if cookie == part.after && cookie != 0 {
            0
        } else {
            1 + part.entries.iter().position(|entry| entry.cookie == cookie)?
        };
        if from == part.entries.len() && !part.end {
            return None;
        }
        Some(Listing { entries: Arc::clone(&part.entries), from })
    }
}
