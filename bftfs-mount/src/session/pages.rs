//! Finds the bytes that a shared mapping changed.
//!
//! The kernel writes back whole pages. Written as they are, they would undo what other mounts wrote
//! into the same pages, and put zeros over what others appended. So the mount remembers the pages
//! that the kernel read, and writes only the bytes that differ.
//!
//! For that the remembered pages must follow what the kernel zeroes in its own without a request.
//! And bytes whose write failed or was lost are written again, whatever they are then.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Instant;

use bftfs_fs::{Allocation, RUNS_MAX};
use bytes::Bytes;

use super::refresh::KernelSize;

/// The size of the smallest page. A larger page of the kernel, as on arm64, is remembered as
/// several of these: the kernel reads all of them at once, and zeroes by bytes.
pub(crate) const PAGE: usize = 4096;
/// The most bytes that a run adds to a request besides its contents: two numbers below 2^21.
const RUN_BYTES: usize = 6;

/// The remembered pages of one file, by page number. Zeros at the end of a page may be missing.
#[derive(Debug, Default)]
pub(crate) struct Pages {
    known: BTreeMap<u64, Bytes>,
    /// Those that the kernel may still have, with the number of their last fill or write-back.
    resident: BTreeMap<u64, u64>,
    transfers: u64,
    /// The size of the file that the kernel knows. Its last page may hold more: what other mounts
    /// had appended when it was read.
    end: u64,
    /// What is certain of that size.
    pub(crate) size: KernelSize,
    /// Bytes that were written back since the last sync.
    unsynced: Marks,
    /// Bytes of which nobody knows what the replicas have.
    doubtful: Marks,
    /// Bytes that no mapping has changed, whatever the kernel's pages have.
    ignored: Range<u64>,
    write_backs: u64,
    /// How often the file had lost changes when that was last looked at.
    losses: u64,
}

/// Some bytes of a file: for each page number, a bit for each byte.
type Marks = BTreeMap<u64, Box<[u8; PAGE / 8]>>;

/// Marks the bytes of `runs`, which count from `offset`, in pages that are `known`.
fn mark(marks: &mut Marks, known: &BTreeMap<u64, Bytes>, offset: u64, runs: &[(usize, usize)]) {
    for &(start, end) in runs {
        for index in start / PAGE..end.div_ceil(PAGE) {
            let (page, first) = (offset / PAGE as u64 + index as u64, index * PAGE);
            if known.contains_key(&page) {
                let bits = marks.entry(page).or_insert_with(|| Box::new([0; PAGE / 8]));
                for at in start.max(first) - first..(end - first).min(PAGE) {
                    bits[at / 8] |= 1 << (at % 8);
                }
            }
        }
    }
}

/// The bytes that one operation writes: for each run the number of unchanged bytes before it and
/// its length, and the contents of all runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    pub(crate) runs: Vec<(u32, u32)>,
    pub(crate) data: Vec<u8>,
}

/// The pages in a range of bytes: their number, start and end in the range. None if the range does
/// not start with a page; the kernel never asks for such a range.
fn split(offset: u64, length: usize) -> impl Iterator<Item = (u64, usize, usize)> {
    let pages = if offset.is_multiple_of(PAGE as u64) { length.div_ceil(PAGE) } else { 0 };
    (0..pages).map(move |page| {
        (offset / PAGE as u64 + page as u64, page * PAGE, length.min((page + 1) * PAGE))
    })
}

/// The whole pages among bytes that begin at `offset`, and their offset. A kernel with larger pages
/// may not keep all of these, but then reads them before a mapping can change them.
pub(crate) fn whole(offset: u64, data: &[u8]) -> Option<(u64, &[u8])> {
    let first = offset.next_multiple_of(PAGE as u64);
    let rest = data.get(usize::try_from(first - offset).ok()?..)?;
    Some((first, &rest[..rest.len() - rest.len() % PAGE])).filter(|(_, whole)| !whole.is_empty())
}

/// Whether two pages are equal. Zeros at their ends may be missing.
pub(crate) fn is_same_page(one: &[u8], other: &[u8]) -> bool {
    let both = one.len().min(other.len());
    one[..both] == other[..both] && one[both..].iter().chain(&other[both..]).all(|byte| *byte == 0)
}

impl Pages {
    /// The number of remembered pages.
    pub(super) fn len(&self) -> usize {
        self.known.len()
    }

    /// Remembers that the page cache holds `data` from `offset` on, then zeros up to `length`.
    pub(super) fn hold(&mut self, offset: u64, length: usize, data: &[u8]) {
        for (page, start, end) in split(offset, length) {
            let there = start.min(data.len())..end.min(data.len());
            // Copied, so that a page does not keep the whole answer in memory.
            self.known.insert(page, Bytes::copy_from_slice(&data[there]));
            self.transfers += 1;
            self.resident.insert(page, self.transfers);
            self.doubtful.remove(&page);
        }
    }

    /// Forgets the pages in a range.
    pub(super) fn forget(&mut self, offset: u64, length: usize) {
        for (page, ..) in split(offset, length) {
            self.known.remove(&page);
            self.resident.remove(&page);
            self.doubtful.remove(&page);
            self.unsynced.remove(&page);
        }
    }

    /// The pages that the kernel may have: the newest `count` in order, and the others' numbers.
    pub(crate) fn resident(&self, count: usize) -> (Vec<(u64, Bytes)>, Vec<u64>) {
        let mut pages: Vec<_> = self.resident.iter().map(|(page, used)| (*used, *page)).collect();
        pages.sort_unstable();
        let mut newest = pages.split_off(pages.len().saturating_sub(count));
        newest.sort_unstable_by_key(|(_, page)| *page);
        let newest = newest.into_iter().map(|(_, page)| (page, self.known[&page].clone()));
        (newest.collect(), pages.into_iter().map(|(_, page)| page).collect())
    }

    /// Whether a page is remembered with these bytes.
    pub(crate) fn has(&self, page: u64, bytes: &[u8]) -> bool {
        self.known.get(&page).is_some_and(|known| is_same_page(known, bytes))
    }

    /// The kernel is about to drop these pages. It may still write them back.
    pub(crate) fn dropped(&mut self, pages: &[u64]) {
        for page in pages {
            self.resident.remove(page);
        }
    }

    /// The number of remembered pages in a range.
    pub(super) fn count(&self, offset: u64, length: usize) -> usize {
        self.known.range(offset / PAGE as u64..(offset + length as u64) / PAGE as u64).count()
    }

    /// The pages in a range as they were read; `None` for those that are not remembered.
    fn before(&self, offset: u64, length: usize) -> Vec<Option<Bytes>> {
        split(offset, length).map(|(page, ..)| self.known.get(&page).cloned()).collect()
    }

    /// What to compare `data` with, which the kernel writes back: the remembered pages, with
    /// doubtful bytes made to differ. The file has lost changes `losses` times.
    pub(crate) fn baseline(&mut self, offset: u64, data: &[u8], losses: u64) -> Vec<Option<Bytes>> {
        self.note_losses(losses);
        let mut pages = self.before(offset, data.len());
        for ((page, start, end), before) in split(offset, data.len()).zip(&mut pages) {
            if let (Some(bits), Some(before)) = (self.doubtful.get(&page), &mut *before) {
                let byte = |(at, new): (usize, &u8)| match bits[at / 8] >> (at % 8) & 1 {
                    0 => before.get(at).copied().unwrap_or(0),
                    _ => !new,
                };
                *before = data[start..end].iter().enumerate().map(byte).collect();
            }
            let place = |at: u64| {
                usize::try_from(at.saturating_sub(page * PAGE as u64))
                    .unwrap_or(PAGE)
                    .min(end - start)
            };
            let ignored = place(self.ignored.start)..place(self.ignored.end);
            if let Some(before) = before.as_mut().filter(|_| !ignored.is_empty()) {
                let mut same = before.to_vec();
                same.resize(same.len().max(ignored.end), 0);
                same[ignored.clone()].copy_from_slice(&data[start..end][ignored]);
                *before = same.into();
            }
        }
        pages
    }

    /// No write-back changes these bytes, until the next such call or a truncation.
    pub(crate) fn ignore(&mut self, bytes: Range<u64>) {
        self.ignored = bytes;
    }

    fn note_losses(&mut self, losses: u64) {
        if losses > self.losses {
            self.losses = losses;
            for (page, bits) in std::mem::take(&mut self.unsynced) {
                let doubtful = self.doubtful.entry(page).or_insert_with(|| bits.clone());
                doubtful.iter_mut().zip(bits.iter()).for_each(|(old, new)| *old |= new);
            }
        }
    }

    /// These runs are about to be written.
    pub(crate) fn writes_back(&mut self, offset: u64, runs: &[(usize, usize)]) {
        self.write_backs += 1;
        mark(&mut self.unsynced, &self.known, offset, runs);
    }

    /// These runs may or may not have been written.
    pub(crate) fn failed(&mut self, offset: u64, runs: &[(usize, usize)]) {
        mark(&mut self.doubtful, &self.known, offset, runs);
    }

    /// How many write-backs have started.
    pub(crate) fn write_backs(&self) -> u64 {
        self.write_backs
    }

    /// A sync has succeeded that began after so many `write_backs`.
    pub(crate) fn synced(&mut self, write_backs: u64, losses: u64) {
        self.note_losses(losses);
        if write_backs == self.write_backs {
            self.unsynced.clear();
        }
    }

    /// The kernel has copied `data` into its pages.
    pub(crate) fn overwrite(&mut self, offset: u64, data: &[u8]) {
        let (size, end) = (PAGE as u64, offset + data.len() as u64);
        let short = |bytes: u64| usize::try_from(bytes).expect("a write is at most a mebibyte");
        for (page, bytes) in self.known.range_mut(offset / size..end.div_ceil(size)) {
            let (first, mut new) = (page * size, bytes.to_vec());
            let (from, to) = (offset.max(first), end.min(first + size));
            new.resize(new.len().max(short(to - first)), 0);
            new[short(from - first)..short(to - first)]
                .copy_from_slice(&data[short(from - offset)..short(to - offset)]);
            *bytes = new.into();
        }
    }

    /// The kernel learns the size from attributes. If it is news, it reads the pages again.
    pub(crate) fn sized(&mut self, size: u64) {
        self.end = size;
        self.size.floor = self.size.floor.min(size);
    }

    /// The kernel learns that a write ended here. A mapping may then change the bytes before.
    pub(crate) fn written(&mut self, end: u64) {
        self.end = self.end.max(end);
        (self.size.floor, self.size.written) = (self.size.floor.max(end), Some(Instant::now()));
        self.ignored.start = self.ignored.start.max(end.min(self.ignored.end.saturating_sub(1)));
    }

    /// The kernel has set the size. It zeroes what is beyond the old or the new end.
    pub(crate) fn cut(&mut self, size: u64) {
        self.size.floor = size;
        self.size.cuts += 1;
        self.ignore(0..0);
        if size != self.end {
            self.zero(size.min(self.end)..u64::MAX);
            self.end = size;
        }
    }

    /// The kernel zeroes what fallocate(2) erased, and what it added to the file.
    pub(crate) fn allocated(&mut self, range: Range<u64>, how: Allocation) {
        if !matches!(how, Allocation::Reserve { .. }) {
            self.zero(range.clone());
        }
        if let Allocation::Reserve { keep_size: false } | Allocation::Zero { keep_size: false } =
            how
        {
            self.zero(self.end..range.end);
            self.written(range.end);
        }
    }

    fn zero(&mut self, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        let size = PAGE as u64;
        for (page, bytes) in self.known.range_mut(range.start / size..range.end.div_ceil(size)) {
            let place = |at: u64| {
                let at = usize::try_from(at.saturating_sub(page * size)).unwrap_or(PAGE);
                at.min(bytes.len())
            };
            let (part, mut zeroed) = (place(range.start)..place(range.end), bytes.to_vec());
            zeroed[part].fill(0);
            *bytes = zeroed.into();
        }
    }
}

/// The `runs` of `data`, in as many parts as it takes operations of `bytes_max`: at least one. Each
/// counts from the start of `data`.
pub(crate) fn changes(runs: &[(usize, usize)], data: &[u8], bytes_max: usize) -> Vec<Changes> {
    let short = |length| u32::try_from(length).expect("a write is at most a mebibyte");
    let (mut parts, mut part, mut last) = (Vec::new(), Changes::default(), 0);
    let pieces = |&(start, end): &(usize, usize)| {
        (start..end).step_by(bytes_max).map(move |start| (start, end.min(start + bytes_max)))
    };
    for (start, end) in runs.iter().flat_map(pieces) {
        // A run takes a few bytes of its own, and a request has room for little more than whole
        // pages.
        let bytes = part.data.len() + part.runs.len() * RUN_BYTES + (end - start);
        if part.runs.len() == RUNS_MAX || bytes > bytes_max {
            parts.push(std::mem::take(&mut part));
            last = 0;
        }
        part.data.extend_from_slice(&data[start..end]);
        part.runs.push((short(start - last), short(end - start)));
        last = end;
    }
    parts.push(part);
    parts
}

/// Where `data` differs from the pages `before`, as pairs of start and end. A page that is not
/// remembered counts as changed.
pub(crate) fn runs(before: &[Option<Bytes>], data: &[u8]) -> Vec<(usize, usize)> {
    let mut runs: Vec<(usize, usize)> = Vec::new();
    let mut add = |start: usize, end: usize| match runs.last_mut() {
        Some(last) if start == last.1 => last.1 = end,
        _ => runs.push((start, end)),
    };
    let before = before.iter().chain(std::iter::repeat(&None));
    for (page, (start, before)) in data.chunks(PAGE).zip((0..).step_by(PAGE).zip(before)) {
        match before {
            None => add(start, start + page.len()),
            Some(before)
                if page.starts_with(before) && page[before.len()..].iter().all(|b| *b == 0) => {}
            Some(before) => {
                let before = before.iter().chain(std::iter::repeat(&0));
                for (at, _) in page.iter().zip(before).enumerate().filter(|(_, (a, b))| a != b) {
                    add(start + at, start + at + 1);
                }
            }
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;
    use bftfs_file_client::{CALL_BYTES_MAX, write_bytes_max};
    use bftfs_fs::{Call, Credentials, GROUPS_MAX, Ino, Operation};

    fn largest_user() -> Credentials {
        Credentials { uid: u32::MAX, gid: u32::MAX, groups: vec![u32::MAX; GROUPS_MAX] }
    }

    fn changes(before: &[Option<Bytes>], data: &[u8]) -> Vec<Changes> {
        super::changes(&runs(before, data), data, write_bytes_max(&largest_user()))
    }

    #[test]
    fn only_bytes_that_differ_are_written() {
        let mut pages = Pages::default();
        pages.hold(8192, 2 * PAGE, &[1; 100]);
        let before = pages.before(8192, 3 * PAGE);
        assert_eq!(
            before.iter().map(|page| page.as_ref().map(Bytes::len)).collect::<Vec<_>>(),
            [Some(100), Some(0), None]
        );
        let mut data = vec![0; 2 * PAGE + 7];
        data[..100].fill(1);
        assert_eq!(changes(&before[..2], &data[..2 * PAGE]), [Changes::default()]);
        data[5] = 9;
        data[101..104].fill(8);
        let [changes] = &changes(&before, &data)[..] else { panic!("one operation is enough") };
        let whole = u32::try_from(2 * PAGE - 104).expect("small");
        assert_eq!(changes.runs, [(5, 1), (95, 3), (whole, 7)]);
        assert_eq!(&changes.data[..], [9, 8, 8, 8, 0, 0, 0, 0, 0, 0, 0]);
        pages.forget(8192, PAGE);
        assert_eq!(pages.len(), 1);
    }

    /// The sizes of the kernel's pages on x86-64 and arm64.
    const KERNEL_PAGES: [usize; 3] = [4 << 10, 16 << 10, 64 << 10];

    /// The runs of a page that the kernel writes back.
    fn written_back(pages: &mut Pages, offset: u64, page: &[u8]) -> Vec<(usize, usize)> {
        let runs = runs(&pages.baseline(offset, page, 0), page);
        pages.hold(offset, page.len(), page);
        runs
    }

    #[test]
    fn a_page_of_any_size_follows_reads_writes_and_truncation() {
        for size in KERNEL_PAGES {
            let (mut pages, offset) = (Pages::default(), 3 * size as u64);
            // The file ends in this page.
            let mut page = vec![1; size - 100];
            pages.sized(offset + page.len() as u64);
            pages.hold(offset, size, &page);
            (page[0], page[size - 101]) = (2, 2);
            assert_eq!(written_back(&mut pages, offset, &page), [(0, 1), (size - 101, size - 100)]);

            page[50..size / 2].fill(3);
            pages.overwrite(offset + 50, &page[50..size / 2]);
            assert_eq!(written_back(&mut pages, offset, &page), [], "{size}");

            pages.cut(offset + 70);
            pages.cut(offset + size as u64);
            page.truncate(70);
            page.resize(size, 0);
            page[size - 1] = 4;
            assert_eq!(written_back(&mut pages, offset, &page), [(size - 1, size)]);
        }
    }

    #[test]
    fn a_part_of_a_larger_page_that_was_written_undoes_no_change_of_another_mount() {
        for size in KERNEL_PAGES {
            let (mut pages, offset, data) = (Pages::default(), size as u64, vec![1; size - 1]);
            if let Some((at, whole)) = whole(offset, &data) {
                pages.hold(at, whole.len(), whole);
            }
            // The kernel did not keep it, and reads what another mount has written meanwhile.
            let mut page = vec![2; size];
            pages.hold(offset, size, &page);
            page[size / 2] = 1;
            assert_eq!(written_back(&mut pages, offset, &page), [(size / 2, size / 2 + 1)]);
        }
    }

    #[test]
    fn bytes_beyond_the_old_end_are_not_written_while_the_file_grows() {
        let mut pages = Pages::default();
        pages.hold(4096, PAGE, b"old");
        pages.ignore(4099..9000);
        assert_eq!(written_back(&mut pages, 4096, b"Old\0\0x"), [(0, 1)]);
        pages.ignore(0..0);
        assert_eq!(written_back(&mut pages, 4096, b"Old\0\0y"), [(5, 6)]);
        pages.ignore(4099..9000);
        pages.written(4100);
        assert_eq!(written_back(&mut pages, 4096, b"Old!\0z"), [(3, 4)]);
    }

    #[test]
    fn runs_are_spread_over_requests_that_fit() {
        let before = vec![Some(Bytes::new()); 256];
        for (distance, width) in [(1, 1), (2, 1), (9, 1), (64, 1), (65, 64), (257, 256)] {
            let data: Vec<u8> = (0..256 * PAGE).map(|at| u8::from(at % distance < width)).collect();
            let mut written = vec![0; data.len()];
            for Changes { runs, data } in changes(&before, &data) {
                assert!(runs.len() <= RUNS_MAX && !data.contains(&0));
                let mut at = 0;
                for (gap, length) in &runs {
                    at += (gap + length) as usize;
                    written[at - *length as usize..at].fill(1);
                }
                let (ino, offset) = (Ino(u64::MAX), u64::MAX);
                let operation = Operation::WriteBack { ino, offset, runs, data: data.into() };
                let length = Call { credentials: largest_user(), operation }.encode().len();
                assert!(length <= CALL_BYTES_MAX, "{distance}: {length}");
            }
            assert!(written == data, "{distance}");
        }
    }
}
