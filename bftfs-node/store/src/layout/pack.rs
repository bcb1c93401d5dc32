//! A pack: a file of consecutive blocks, with a list of them in another file.

use std::collections::BTreeSet;
use std::io;

use bftfs_proto::contents::PIECE_BYTES;
use bftfs_state::{Digest, MAX_VALUE, is_block};

use crate::device::StoreDefect;
use crate::disk::{Blob, Disk, DiskFile, Seal};
use crate::error::DataError;

/// Bytes before a block: kind: u8, zeros: 3, length: u32, digest: 32, check: 8, which is the
/// beginning of the BLAKE3 hash of the preceding fields.
pub(crate) const HEADER: usize = 48;
const CHECKED: usize = HEADER - 8;

/// The only kind of header: a block follows.
const BLOCK: u8 = 1;

const LIST_MAGIC: [u8; 8] = *b"bftfs-PL";
/// Bytes of an entry of a list: digest: 32, at: u64, length: u32.
const LISTED: usize = 44;
/// Bytes that are searched at once for the next intact block.
const WINDOW: usize = 1 << 20;

/// The place of a block in a pack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlockPlace {
    pub(crate) digest: Digest,
    /// The offset of its first byte.
    pub(crate) at: u64,
    pub(crate) len: u32,
}

impl BlockPlace {
    /// Its size with its header if it is a whole block of contents, and otherwise 0.
    pub(crate) fn contents(&self) -> u64 {
        if self.len as usize == PIECE_BYTES { size(self.len) } else { 0 }
    }
}

/// Size of a block of `len` bytes with its header.
pub(crate) fn size(len: u32) -> u64 {
    HEADER as u64 + u64::from(len)
}

pub(crate) fn name(id: u32) -> String {
    format!("{id:010}.pack")
}

pub(crate) fn list_name(id: u32) -> String {
    format!("{id:010}.list")
}

/// The ids of the packs and lists in a directory.
pub(crate) fn ids(disk: &Disk) -> Result<BTreeSet<u32>, DataError> {
    let names = disk.list().map_err(DataError::io("list", disk.dir()))?;
    let stems =
        names.iter().filter_map(|it| it.strip_suffix(".pack").or_else(|| it.strip_suffix(".list")));
    Ok(stems.filter_map(|stem| stem.parse().ok()).collect())
}

/// The headers of a pack.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    pub(crate) blocks: Vec<BlockPlace>,
    /// Offsets at which a header should be but is damaged.
    pub(crate) bad: Vec<u64>,
}

/// Reads the headers in the first `end` bytes of a pack. After a damaged header it continues with
/// the next intact block. Data in a value that happens to look like a block does no harm, because
/// its digest matches its contents.
pub(crate) fn scan(disk: &Disk, file: &DiskFile, end: u64) -> Scan {
    let mut scan = Scan::default();
    let mut at = 0;
    while at < end {
        match read_header(file, at, end) {
            Some((len, digest)) => {
                let start = at + HEADER as u64;
                scan.blocks.push(BlockPlace { digest, at: start, len });
                at = start + u64::from(len);
            }
            None => {
                scan.bad.push(at);
                let Some(next) = next_intact(disk, file, at + 1, end) else { break };
                at = next;
            }
        }
    }
    scan
}

fn read_header(file: &DiskFile, at: u64, end: u64) -> Option<(u32, Digest)> {
    let mut header = [0; HEADER];
    if at + HEADER as u64 > end {
        return None;
    }
    file.read_exact_at(&mut header, at).ok()?;
    decode(&header).filter(|(len, _)| at + size(*len) <= end)
}

/// Whether the header of a listed block is intact. It is needed if the list is lost.
pub(crate) fn has_header(file: &DiskFile, block: &BlockPlace) -> bool {
    let header = block.at.checked_sub(HEADER as u64);
    let found = header.and_then(|at| read_header(file, at, u64::MAX));
    found == Some((block.len, block.digest))
}

/// Finds the next intact header with an intact block.
fn next_intact(disk: &Disk, file: &DiskFile, from: u64, end: u64) -> Option<u64> {
    let mut at = from;
    let mut window = vec![0; WINDOW];
    while at + (HEADER as u64) <= end {
        let len = usize::try_from(end - at).map_or(WINDOW, |rest| rest.min(WINDOW));
        let window = &mut window[..len];
        if disk.has_defect(StoreDefect::StopAtGap) {
            file.read_exact_at(window, at).ok()?;
        }
        file.read_lossy(window, at);
        for (start, here) in window.windows(HEADER).zip(at..) {
            if start[..4] == [BLOCK, 0, 0, 0]
                && let Some(header) = start.first_chunk()
                && let Some((len, digest)) = decode(header)
                && here + size(len) <= end
                && read_block(file, here + HEADER as u64, len, &digest).is_ok()
            {
                return Some(here);
            }
        }
        at += (len - HEADER + 1) as u64;
    }
    None
}

/// Reads a block and verifies it.
pub(crate) fn read_block(
    file: &DiskFile,
    at: u64,
    len: u32,
    digest: &Digest,
) -> io::Result<Vec<u8>> {
    let path = file.path().display();
    let damaged = |what: &str| {
        let reason = format!("block {digest} at byte {at} of {path} {what}");
        io::Error::new(io::ErrorKind::InvalidData, reason)
    };
    let bytes = file
        .read_vec(len as usize, at)
        .map_err(|error| damaged(&format!("cannot be read: {error}")))?;
    if is_block(digest, &bytes) { Ok(bytes) } else { Err(damaged("is damaged")) }
}

/// Encodes the list of a pack of `len` bytes.
pub(crate) fn encode_list(blocks: &[BlockPlace], len: u64, seal: &Seal) -> io::Result<Vec<u8>> {
    let mut payload = Vec::with_capacity(8 + LISTED * blocks.len());
    payload.extend_from_slice(&len.to_le_bytes());
    for block in blocks {
        payload.extend_from_slice(&block.digest.0);
        payload.extend_from_slice(&block.at.to_le_bytes());
        payload.extend_from_slice(&block.len.to_le_bytes());
    }
    Blob::encode(&LIST_MAGIC, seal, &payload, longest_list(len))
}

/// Reads the list of a pack with `len` valid bytes.
pub(crate) fn read_list(
    disk: &Disk,
    name: &str,
    len: u64,
    seal: &Seal,
) -> Result<Vec<BlockPlace>, DataError> {
    let payload = Blob::read(disk, name, &LIST_MAGIC, seal, longest_list(len))?;
    parse_list(&payload, len)
        .ok_or_else(|| DataError::damaged(&disk.path(name), "it belongs to another pack"))
}

fn parse_list(payload: &[u8], len: u64) -> Option<Vec<BlockPlace>> {
    let (covered, mut rest) = payload.split_first_chunk::<8>()?;
    if u64::from_le_bytes(*covered) != len {
        return None;
    }
    let mut blocks = Vec::with_capacity(rest.len() / LISTED);
    while !rest.is_empty() {
        let (digest, after) = rest.split_first_chunk::<32>()?;
        let (at, after) = after.split_first_chunk::<8>()?;
        let (length, after) = after.split_first_chunk::<4>()?;
        let block = BlockPlace {
            digest: Digest(*digest),
            at: u64::from_le_bytes(*at),
            len: u32::from_le_bytes(*length),
        };
        let end = block.at.checked_add(block.len.into())?;
        if block.len as usize > MAX_VALUE || end > len {
            return None;
        }
        blocks.push(block);
        rest = after;
    }
    Some(blocks)
}

/// Maximum size of the list of a pack, in bytes.
fn longest_list(len: u64) -> usize {
    let blocks = usize::try_from(len / HEADER as u64).unwrap_or(usize::MAX / LISTED - 1);
    8 + blocks.saturating_mul(LISTED)
}

/// Returns the blocks of a pack, from its list or, if that is damaged, from the pack itself. The
/// flag tells whether the list was intact.
pub(crate) fn blocks(disk: &Disk, file: &DiskFile, id: u32, len: u64, seal: &Seal) -> (Scan, bool) {
    match read_list(disk, &list_name(id), len, seal) {
        Ok(blocks) => (Scan { blocks, bad: Vec::new() }, true),
        Err(_) => {
            let actual = file.size().unwrap_or(0);
            (scan(disk, file, len.min(actual)), false)
        }
    }
}

/// Returns the header of a block.
pub(crate) fn encode(len: u32, digest: &Digest) -> [u8; HEADER] {
    let mut header = [0; HEADER];
    header[0] = BLOCK;
    header[4..8].copy_from_slice(&len.to_le_bytes());
    header[8..CHECKED].copy_from_slice(&digest.0);
    let hash = blake3::hash(&header[..CHECKED]);
    header[CHECKED..].copy_from_slice(&hash.as_bytes()[..HEADER - CHECKED]);
    header
}

fn decode(header: &[u8; HEADER]) -> Option<(u32, Digest)> {
    let len = u32::from_le_bytes(*header[4..].first_chunk()?);
    let digest = Digest(*header[8..].first_chunk()?);
    let known = len as usize <= MAX_VALUE && encode(len, &digest) == *header;
    known.then_some((len, digest))
}
