//! The layout of a group of records in the pages of a segment.

use super::entry::{Encode, Entry, Keep};
use super::segment::PAGE;
use crate::disk::Seal;
use crate::format::BASE_FORMAT;

pub(super) type Hash = [u8; 32];

const MAGIC: [u8; 8] = *b"bftfsLOG";
/// Bytes before the entries: magic, format: u32, length of the entries: u32, number: u64, oldest:
/// u64, count: u32, zero: u32, tag: 16, previous: 32, hash of the entries: 32, hash: 32.
pub(super) const HEADER: usize = 152;
const ENTRIES_HASH_AT: usize = HEADER - 64;
const HASH_AT: usize = HEADER - 32;
/// Bytes before a record: form: u8, kind: u8, number: u64, length: u32.
const ENTRY_HEADER: usize = 14;

/// The header of a group.
///
/// It has its own hash. A readable header proves that all earlier groups were durable, even if they
/// are damaged now: each group is written only after the previous one was synced.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    /// One more than the number of the previous group.
    pub(super) number: u64,
    /// The oldest live group.
    pub(super) oldest: u64,
    /// The hash of the previous group.
    pub(super) previous: Hash,
    /// The group's own hash, which covers its records.
    pub(super) hash: Hash,
    format: u32,
    entries_len: usize,
    entries_hash: Hash,
}

pub(super) fn entry_len(entry: &impl Encode) -> usize {
    ENTRY_HEADER + entry.size()
}

/// Size of a group of these entries in whole pages, in bytes.
pub(super) fn padded_len(entries: &[impl Encode]) -> usize {
    (HEADER + entries.iter().map(entry_len).sum::<usize>()).next_multiple_of(PAGE)
}

/// Encodes the group `number` into `pages` and returns its hash.
pub(super) fn write(
    pages: &mut [u8],
    (number, oldest, previous): (u64, u64, &Hash),
    entries: &[impl Encode],
    seal: &Seal,
) -> Hash {
    let mut body = &mut pages[HEADER..];
    let mut len = 0;
    for entry in entries {
        let (form, kind, number) = match entry.keep() {
            Keep::Until(number) => (0, 0, number),
            Keep::Latest(kind) => (1, kind, 0),
        };
        put(&mut body, &[form, kind]);
        put(&mut body, &number.to_le_bytes());
        put(&mut body, &u32_of(entry.size()).to_le_bytes());
        entry.encode(take(&mut body, entry.size()));
        len += entry_len(entry);
    }
    body.fill(0);
    let entries_hash = hash(&pages[HEADER..HEADER + len], seal);
    let mut rest = &mut pages[..HEADER];
    put(&mut rest, &MAGIC);
    put(&mut rest, &BASE_FORMAT.to_le_bytes());
    put(&mut rest, &u32_of(len).to_le_bytes());
    put(&mut rest, &number.to_le_bytes());
    put(&mut rest, &oldest.to_le_bytes());
    put(&mut rest, &u32_of(entries.len()).to_le_bytes());
    put(&mut rest, &[0; 4]);
    put(&mut rest, &seal.tag);
    put(&mut rest, previous);
    put(&mut rest, &entries_hash);
    let hash = hash(&pages[..HASH_AT], seal);
    pages[HASH_AT..HEADER].copy_from_slice(&hash);
    hash
}

impl Header {
    /// Reads the header at the start of `page`; `None` if there is no intact one of this journal.
    pub(super) fn read(page: &[u8], seal: &Seal) -> Option<Self> {
        if !starts(page) || hash(&page[..HASH_AT], seal) != array::<32>(page, HASH_AT) {
            return None;
        }
        Some(Self {
            number: u64::from_le_bytes(array(page, 16)),
            oldest: u64::from_le_bytes(array(page, 24)),
            previous: array(page, 56),
            hash: array(page, HASH_AT),
            format: u32_at(page, 8),
            entries_len: u32_at(page, 12) as usize,
            entries_hash: array(page, ENTRIES_HASH_AT),
        })
    }

    /// Its format, unless this program writes the same.
    pub(super) fn other_format(&self) -> Option<u32> {
        (self.format != BASE_FORMAT).then_some(self.format)
    }

    /// Size of the group in whole pages, in bytes.
    pub(super) fn len(&self) -> usize {
        (HEADER + self.entries_len).next_multiple_of(PAGE)
    }

    /// The encoded records in `pages`, which begin with this header; `None` if they are damaged.
    pub(super) fn entries<'a>(&self, pages: &'a [u8], seal: &Seal) -> Option<&'a [u8]> {
        // The file may have been truncated within the last page.
        let entries = pages.get(..self.len())?.get(HEADER..HEADER + self.entries_len)?;
        (hash(entries, seal) == self.entries_hash).then_some(entries)
    }
}

/// Decodes the records of a group; `None` if they are malformed.
pub fn parse(mut rest: &[u8]) -> Option<Vec<Entry>> {
    let mut entries = Vec::new();
    while !rest.is_empty() {
        let (head, after) = rest.split_first_chunk::<ENTRY_HEADER>()?;
        let keep = match head[0] {
            0 => Keep::Until(u64::from_le_bytes(array(head, 2))),
            1 => Keep::Latest(head[1]),
            _ => return None,
        };
        let (bytes, after) = after.split_at_checked(u32_at(head, 10) as usize)?;
        entries.push(Entry { keep, bytes: bytes.to_vec() });
        rest = after;
    }
    Some(entries)
}

/// Whether a page begins like a group of any journal.
pub(super) fn starts(page: &[u8]) -> bool {
    page.len() >= HEADER && page.starts_with(&MAGIC)
}

/// Whether a page begins like a group of another data directory.
pub(super) fn is_foreign(page: &[u8], seal: &Seal) -> bool {
    starts(page) && page[40..56] != seal.tag
}

fn hash(bytes: &[u8], seal: &Seal) -> Hash {
    *blake3::keyed_hash(&seal.key, bytes).as_bytes()
}

fn put(rest: &mut &mut [u8], bytes: &[u8]) {
    take(rest, bytes.len()).copy_from_slice(bytes);
}

fn take<'a>(rest: &mut &'a mut [u8], len: usize) -> &'a mut [u8] {
    rest.split_off_mut(..len).expect("the pages have room for the group")
}

fn array<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    *bytes[at..].first_chunk().expect("within the header")
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(array(bytes, at))
}

fn u32_of(len: usize) -> u32 {
    u32::try_from(len).expect("groups are at most half a segment")
}
