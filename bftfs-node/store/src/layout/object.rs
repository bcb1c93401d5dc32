//! The names of the objects in a bucket, and of their lists.
//!
//! `store/cold/` has a list for each object that may exist. It ends in `.list` while the object is
//! the pack's copy that counts, and in `.loose` before and after. So a crash leaks no object.
//! While a dead object is kept, an empty file that ends in `.dead-SECONDS` says since when.

use std::io;
use std::ops::Range;

use bftfs_proto::contents::PIECE_BYTES;

use super::pack;
use crate::disk::Disk;
use crate::encryption::{stored_len, stored_range};

pub(crate) const DIRECTORY: &str = "cold";
pub(crate) const LISTED: &str = "list";
pub(crate) const LOOSE: &str = "loose";
/// In the name of an object, this stands for version 1 of the encrypted form.
const ENCRYPTED: &str = "e1";
/// Size of each block of an object with its header, in bytes.
pub(crate) const STRIDE: usize = pack::HEADER + PIECE_BYTES;
/// Bytes that one GET reads for a block, for blocks in sequence, and for a pass over an object.
pub(crate) const SHORT_WINDOW: u64 = 2 * STRIDE as u64;
pub(crate) const WINDOW: u64 = 32 * STRIDE as u64;
pub(crate) const LONG_WINDOW: u64 = 8 * WINDOW;

/// Names an object, below the tag of the data directory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ObjectName {
    pub(crate) id: u32,
    /// The length of the pack. An encrypted object is longer.
    pub(crate) len: u64,
    /// The beginning of the hash of its list, which is keyed by the directory's secret.
    hash: u64,
    pub(crate) is_encrypted: bool,
}

impl ObjectName {
    pub(crate) fn new(id: u32, len: u64, list: &[u8], is_encrypted: bool) -> Self {
        let hash = *blake3::hash(list).as_bytes().first_chunk().expect("it has 32 bytes");
        Self { id, len, hash: u64::from_be_bytes(hash), is_encrypted }
    }

    pub(crate) fn file(self, extension: &str) -> String {
        let form = if self.is_encrypted { format!("-{ENCRYPTED}") } else { String::new() };
        format!("{:010}-{}-{:016x}{form}.{extension}", self.id, self.len, self.hash)
    }

    /// The file which says that the object is dead since so many seconds after 1970.
    pub(crate) fn dead_file(self, since: u64) -> String {
        self.file(&format!("dead-{since}"))
    }

    fn parse_dead(file: &str) -> Option<(Self, u64)> {
        let (_, extension) = file.split_once('.')?;
        let since = extension.strip_prefix("dead-")?.parse().ok()?;
        Some((Self::parse(file, extension)?, since))
    }

    pub(crate) fn key(self, tag: &str) -> String {
        format!("{tag}/{}", self.file("pack"))
    }

    /// Takes the name of an object without its tag, or that of an unfinished upload: `NAME#1`.
    pub(crate) fn parse_pack(file: &str) -> Option<Self> {
        let (file, number) = file.split_once('#').unwrap_or((file, "0"));
        number.parse::<u32>().ok().and_then(|_| Self::parse(file, "pack"))
    }

    fn parse(file: &str, extension: &str) -> Option<Self> {
        let mut parts = file.split(['-', '.']);
        let (id, len) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let hash = u64::from_str_radix(parts.next()?, 16).ok()?;
        let name = Self { id, len, hash, is_encrypted: parts.next() == Some(ENCRYPTED) };
        (name.file(extension) == file).then_some(name)
    }

    /// The bytes of the object that have this range of the pack.
    pub(crate) fn stored_range(self, range: Range<u64>) -> Range<u64> {
        if self.is_encrypted { stored_range(&range, stored_len(self.len)) } else { range }
    }

    /// The window of this size that has the byte `at`.
    pub(crate) fn window(self, at: u64, size: u64) -> Range<u64> {
        let start = at - at % size;
        start..(start + size).min(self.len)
    }

    pub(crate) fn long_windows(self) -> impl Iterator<Item = Range<u64>> {
        (0..self.len.div_ceil(LONG_WINDOW)).map(move |n| self.window(n * LONG_WINDOW, LONG_WINDOW))
    }
}

/// The objects of which a store has lists.
#[derive(Debug, Default)]
pub(crate) struct ObjectNames {
    pub(crate) listed: Vec<ObjectName>,
    pub(crate) loose: Vec<ObjectName>,
    pub(crate) dead: Vec<(ObjectName, u64)>,
}

impl ObjectNames {
    pub(crate) fn read(store: &Disk) -> io::Result<Self> {
        let files = match store.sub(DIRECTORY).list() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            files => files?,
        };
        let with = |end| files.iter().filter_map(|file| ObjectName::parse(file, end)).collect();
        let dead = files.iter().filter_map(|file| ObjectName::parse_dead(file)).collect();
        Ok(Self { listed: with(LISTED), loose: with(LOOSE), dead })
    }
}
