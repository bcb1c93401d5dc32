//! The contents of files in a cache: kept once, whoever reads them and in whatever ranges.
//!
//! The answer to a read leaves up to three entries. Each is true as long as the answer is.
//!
//! | key | result |
//! |---|---|
//! | the user's read of no bytes | nothing: the user may read the file |
//! | file, offset | a *piece*: the bytes that were read from there |
//! | file | after a short read, an offset from which the file has no bytes |
//!
//! Pieces may overlap. A [`CacheView`] shows only what is true at one moment, so the entries that
//! make up an answer are of one state of the file, although they come from different reads.

use alloc::vec::Vec;

use bftfs_proto::caching::{CacheView, Known, KnownResult};
use bftfs_proto::types::Object;
use bytes::Bytes;

use crate::attributes::Ino;
use crate::call::{Credentials, decode_outcome, encode_outcome};
use crate::operation::{Operation, READ_BYTES_MAX, Response, Touch};

use super::snapshots;

/// A key begins with one of two bytes, so many times. No encoded call does: that is too long for
/// the number of a user.
const MARK_BYTES: usize = 5;
const LIVE_MARK: u8 = 0xff;
const SNAPSHOT_MARK: u8 = 0xfe;
const KEY_BYTES_MAX: usize = MARK_BYTES + 3 * 8;
/// An answer that takes more pieces is fetched again, as one.
const PIECES_MAX: usize = 32;

/// A file, an offset and a length.
pub type FileRange = (Ino, u64, u32);
/// A file, with its snapshot unless it is live.
type File = (Option<u64>, Ino);

/// The snapshot and the range that an operation reads, if its answer is kept in pieces. The answer
/// to a read that may update atime also says that this was not due.
pub(super) fn range(operation: &Operation) -> Option<(Option<u64>, FileRange)> {
    if let &Operation::Read { ino, offset, length, touch: Touch::Never } = operation {
        return Some((None, (ino, offset, length)));
    }
    let (snapshot, read) = operation.split_at()?;
    Some((Some(snapshot), range(&read)?.1))
}

fn right_key(who: &Credentials, (snapshot, ino): File) -> Bytes {
    snapshots::key(
        who,
        snapshot,
        Operation::Read { ino, offset: 0, length: 0, touch: Touch::Never },
    )
}

/// The pieces of a file are sorted by their offsets. The start of their keys is that of its end.
struct Key {
    bytes: [u8; KEY_BYTES_MAX],
    length: usize,
}

impl Key {
    fn new((snapshot, ino): File, offset: u64) -> Self {
        let mark = if snapshot.is_some() { SNAPSHOT_MARK } else { LIVE_MARK };
        let mut key = Self { bytes: [mark; KEY_BYTES_MAX], length: MARK_BYTES };
        for number in snapshot.into_iter().chain([ino.0, offset]) {
            key.bytes[key.length..][..8].copy_from_slice(&number.to_be_bytes());
            key.length += 8;
        }
        key
    }

    fn of_piece(&self) -> &[u8] {
        &self.bytes[..self.length]
    }

    fn of_end(&self) -> &[u8] {
        &self.bytes[..self.length - 8]
    }
}

/// What follows from the `data` that a user has read. `objects` are those that the answer read.
pub(super) fn known(
    who: &Credentials,
    snapshot: Option<u64>,
    (ino, offset, length): FileRange,
    data: Bytes,
    objects: &[Object],
) -> Vec<Known> {
    let entry =
        |key, result| Known { key, result: KnownResult::Bytes(result), objects: objects.to_vec() };
    let nothing = encode_outcome(&Ok(Response::Data(Bytes::new().into())));
    let mut known = Vec::from([entry(right_key(who, (snapshot, ino)), nothing)]);
    let key = Key::new((snapshot, ino), offset);
    if data.len() < length.min(READ_BYTES_MAX) as usize {
        let end = offset.saturating_add(data.len() as u64).to_be_bytes();
        known.push(entry(Bytes::copy_from_slice(key.of_end()), Bytes::copy_from_slice(&end)));
    }
    if !data.is_empty() {
        known.push(entry(Bytes::copy_from_slice(key.of_piece()), data));
    }
    known
}

/// What a user would read at the replicas, if the cache has all of it. It is copied only if it lies
/// in several pieces.
pub fn read(
    who: &Credentials,
    snapshot: Option<u64>,
    (ino, offset, length): FileRange,
    cache: &mut dyn CacheView,
) -> Option<Bytes> {
    decode_outcome(&cache.get(&right_key(who, (snapshot, ino)))?).ok()?.ok()?;
    let (mut at, mut wanted) = (offset, length.min(READ_BYTES_MAX) as usize);
    let mut parts = Vec::new();
    while wanted > 0 {
        let Some(mut part) = rest_of_piece((snapshot, ino), at, cache) else {
            let end = cache.get(Key::new((snapshot, ino), at).of_end())?;
            if at < u64::from_be_bytes(*end.first_chunk()?) {
                return None;
            }
            break;
        };
        if parts.len() == PIECES_MAX {
            return None;
        }
        part.truncate(wanted);
        (at, wanted) = (at.checked_add(part.len() as u64)?, wanted - part.len());
        parts.push(part);
    }
    if parts.len() == 1 { parts.pop() } else { Some(parts.concat().into()) }
}

/// The bytes from `at` on of a piece that has them. Short pieces may lie within that.
fn rest_of_piece(file: File, at: u64, cache: &mut dyn CacheView) -> Option<Bytes> {
    let mut latest = at;
    for _ in 0..PIECES_MAX {
        let (key, piece) =
            cache.last_within(Key::new(file, 0).of_piece(), Key::new(file, latest).of_piece())?;
        let start = u64::from_be_bytes(*key.last_chunk()?);
        let skipped = usize::try_from(at - start).ok()?;
        if let Some(piece) = piece.filter(|piece| skipped < piece.len()) {
            return Some(piece.slice(skipped..));
        }
        latest = start.checked_sub(1).filter(|_| skipped < READ_BYTES_MAX as usize)?;
    }
    None
}
