//! What to fetch ahead of a user whose programs go through many files.
//!
//! A directory is *scanned* if it was opened, or two of its names were not cached. After a scanned
//! directory within another, the listings below both are fetched. After two files of one directory,
//! the files of all these listings are. What is cached starts nothing.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

use bftfs_fs::{DirectoryEntry, FileType, Ino};

use super::lane::{Candidate, Lane, PART_ENTRIES, Parents, upwards};

/// Entries of a listing for each unit that they take in the cache.
const UNIT_ENTRIES: usize = 8;
/// A program that only looks up names gets a further part of a listing after so many.
const PART_NAMES: u64 = 8;
const PARTS_MAX: usize = 256;
/// With more known files, the plan begins anew.
const FILES_MAX: usize = 128 << 10;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Plan {
    parents: Parents,
    scanned: BTreeSet<Ino>,
    /// For each directory, how many names programs have waited for, with the last one's file.
    missed_names: BTreeMap<Ino, (u64, Ino)>,
    /// For each directory, the last file that programs have waited to open.
    missed_files: BTreeMap<Ino, Ino>,
    /// Listings that go on after a cookie.
    unfinished: BTreeMap<Ino, u64>,
    /// A program has waited or used a prefetch.
    has_advanced: bool,
    descends: bool,
    reads: bool,
    /// The directory in which a program has last waited.
    here: Option<Ino>,
    /// Listings of scanned directories, and further parts of any. They come before the others.
    parts: VecDeque<Candidate>,
    /// The directories above that are or were among these.
    expanded: BTreeSet<Ino>,
    listings: Lane,
    files: Lane,
}

impl Plan {
    /// A program has got these entries of a directory.
    pub(super) fn listed(&mut self, directory: Ino, entries: &[DirectoryEntry]) {
        self.add_children(directory, entries);
        let count = |kind| children(entries).filter(|entry| entry.kind == kind).count();
        self.listings.allowance.listed(entries, 1 + count(FileType::Directory));
        self.files.allowance.listed(entries, count(FileType::Regular));
    }

    fn add_children(&mut self, directory: Ino, entries: &[DirectoryEntry]) {
        self.make_room();
        self.parents.extend(children(entries).map(|entry| (entry.ino, directory)));
    }

    /// A program has found a name in a directory, cached or not.
    pub(super) fn searched(&mut self, directory: Ino) {
        self.listings.allowance.used(directory);
    }

    /// A program has waited for a name.
    pub(super) fn found(&mut self, directory: Ino, ino: Ino) {
        self.passed(directory, ino);
        let (missed, last) = self.missed_names.entry(directory).or_insert((0, directory));
        if core::mem::replace(last, ino) == ino {
            return;
        }
        *missed += 1;
        self.listings.allowance.missed(directory);
        self.has_advanced = true;
        // The names in between may only have been missed because the listing was under way.
        if *missed % PART_NAMES != 2 {
            return;
        }
        if let Some(cookie) = self.unfinished.remove(&directory) {
            self.parts.push_back(Candidate::Listing(directory, cookie, PART_ENTRIES));
            self.listings.lend();
        } else {
            self.opened_directory(directory, true);
        }
    }

    /// A program has found a file in a directory.
    pub(super) fn passed(&mut self, directory: Ino, ino: Ino) {
        self.make_room();
        self.parents.insert(ino, directory);
    }

    /// A program has waited for attributes that a listing would have brought.
    pub(super) fn examined(&mut self, ino: Ino) {
        if let Some(&directory) = self.parents.get(&ino) {
            self.found(directory, ino);
        }
    }

    /// A program has opened a directory.
    pub(super) fn opened_directory(&mut self, ino: Ino, has_waited: bool) {
        self.make_room();
        self.has_advanced |= has_waited || self.listings.has_prefetched(ino);
        if self.listings.pay(ino, has_waited) && has_waited {
            self.start_over();
        }
        self.scan(ino);
        if has_waited {
            self.go_to(ino);
        }
    }

    /// A program has opened a file to read it.
    pub(super) fn opened_file(&mut self, ino: Ino, has_waited: bool) {
        let Some(&directory) = self.parents.get(&ino) else { return };
        self.has_advanced |= has_waited || self.files.has_prefetched(ino);
        let is_again = self.files.pay(ino, has_waited);
        if has_waited {
            self.files.allowance.missed(directory);
        }
        if !has_waited
            || !self.reads && self.missed_files.insert(directory, ino).is_none_or(|it| it == ino)
        {
            return;
        }
        if !core::mem::replace(&mut self.reads, true) || is_again {
            self.files.forget();
            self.start_over();
        }
        self.listings.lend();
        self.scan(directory);
        self.go_to(directory);
    }

    /// The next thing to fetch. [`Self::end`] has to follow.
    pub(super) fn next(&mut self) -> Option<Candidate> {
        let here = self.here?;
        let is_allowed = |part: &Candidate| self.listings.allowance.left() > 0 || !is_first(part);
        if self.listings.may_send()
            && let Some(place) = self.parts.iter().position(is_allowed)
            && let Some(part) = self.parts.remove(place)
        {
            if is_first(&part) {
                // Paths lead through the directories above, whether a program scans or not.
                self.listings.allowance.spend((part.ino() == here).then_some(here));
            }
            self.listings.start(part);
            return Some(part);
        }
        self.listings.next(&self.parents, here).or_else(|| self.files.next(&self.parents, here))
    }

    /// A prefetch has ended. For a listing, these are its entries, and whether it goes on.
    pub(super) fn end(&mut self, candidate: Candidate, entries: &[DirectoryEntry], goes_on: bool) {
        let Candidate::Listing(directory, ..) = candidate else {
            return self.files.end(candidate, 0);
        };
        self.listings.end(candidate, entries.len() / UNIT_ENTRIES);
        self.add_children(directory, entries);
        // An entry without attributes is delegated, or may not be used.
        let found = |kind| {
            let all = children(entries).filter_map(|entry| entry.attributes);
            all.filter(move |found| found.kind == kind)
        };
        if self.descends {
            let below = found(FileType::Directory).map(|it| Candidate::Listing(it.ino, 0, it.size));
            self.listings.add(&self.parents, directory, below);
        }
        if self.reads {
            let files =
                found(FileType::Regular).map(|found| Candidate::File(found.ino, found.size));
            self.files.add(&self.parents, directory, files);
        }
        let Some(last) = entries.last().filter(|_| goes_on) else { return };
        if self.missed_names.contains_key(&directory) {
            self.unfinished.entry(directory).or_insert(last.cookie);
        } else {
            self.parts.push_back(Candidate::Listing(directory, last.cookie, PART_ENTRIES));
        }
    }

    /// Whether a program has waited or used a prefetch since this was last asked.
    pub(super) fn has_advanced(&mut self) -> bool {
        core::mem::take(&mut self.has_advanced)
    }

    /// Sends no more prefetches until programs pay for them.
    pub(super) const fn forfeit(&mut self) {
        self.listings.forfeit();
        self.files.forfeit();
    }

    pub(super) const fn is_idle(&self) -> bool {
        self.listings.is_idle() && self.files.is_idle()
    }

    /// Forgets everything but what is under way.
    pub(super) fn reset(&mut self) {
        let Self { mut listings, mut files, .. } = core::mem::take(self);
        listings.reset();
        files.reset();
        *self = Self { listings, files, ..Self::default() };
    }

    fn scan(&mut self, directory: Ino) {
        self.scanned.insert(directory);
        let parent = self.parents.get(&directory);
        if !self.descends && parent.is_some_and(|parent| self.scanned.contains(parent)) {
            self.descends = true;
            self.start_over();
        }
    }

    /// Has a directory listed first, and then the scanned ones above it.
    fn go_to(&mut self, directory: Ino) {
        if self.here.replace(directory) == Some(directory) {
            return;
        }
        // The next scan must not begin with the directories that random reads have left behind.
        if self.listings.allowance.left() == 0 {
            self.parts.retain(|part| !is_first(part));
            self.expanded.clear();
        }
        self.parts.push_front(Candidate::Listing(directory, 0, 0));
        let above = upwards(&self.parents, directory).skip(1);
        let above = above.take_while(|ino| self.scanned.contains(ino));
        let new = above.filter(|ino| self.expanded.insert(*ino));
        self.parts.extend(new.map(|ino| Candidate::Listing(ino, 0, 0)));
        self.parts.truncate(PARTS_MAX);
    }

    /// More is wanted of the listings than so far, or they have changed.
    fn start_over(&mut self) {
        self.listings.forget();
        self.expanded.clear();
        self.here = None;
    }

    fn make_room(&mut self) {
        if self.parents.len() + self.scanned.len() > FILES_MAX {
            self.reset();
        }
    }
}

/// Whether a part begins a listing. The others need no allowance.
const fn is_first(part: &Candidate) -> bool {
    matches!(part, Candidate::Listing(_, 0, _))
}

fn children(entries: &[DirectoryEntry]) -> impl Iterator<Item = &DirectoryEntry> {
    entries.iter().filter(|entry| !matches!(&entry.name[..], b"." | b".."))
}

#[cfg(test)]
mod tests;
