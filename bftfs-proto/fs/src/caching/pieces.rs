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
use crate::call::{Credentials, decode_outcome, encode_call, encode_outcome};
use crate::operation::{Operation, READ_BYTES_MAX, Response, Touch};

/// No encoded call begins like this: it is too long for the number of a user.
const MARK: [u8; 5] = [0xff; 5];
const FILE_KEY_BYTES: usize = MARK.len() + 8;
/// An answer that takes more pieces is fetched again, as one.
const PIECES_MAX: usize = 32;

/// A file, an offset and a length.
pub(crate) type FileRange = (Ino, u64, u32);

/// What an operation reads, if its answer is kept in pieces. The answer to a read that may update
/// atime also says that this was not due.
pub(super) fn range(operation: &Operation) -> Option<FileRange> {
    let &Operation::Read { ino, offset, length, touch: Touch::Never } = operation else {
        return None;
    };
    Some((ino, offset, length))
}

fn right_key(who: &Credentials, ino: Ino) -> Bytes {
    encode_call(who, &Operation::Read { ino, offset: 0, length: 0, touch: Touch::Never })
}

/// The pieces of a file are sorted by their offsets. The start of their keys is that of its end.
fn piece_key(ino: Ino, offset: u64) -> [u8; FILE_KEY_BYTES + 8] {
    let mut key = [0; FILE_KEY_BYTES + 8];
    key[..MARK.len()].copy_from_slice(&MARK);
    key[MARK.len()..FILE_KEY_BYTES].copy_from_slice(&ino.0.to_be_bytes());
    key[FILE_KEY_BYTES..].copy_from_slice(&offset.to_be_bytes());
    key
}

/// What follows from the `data` that a user has read. `objects` are those that the answer read.
pub(super) fn known(
    who: &Credentials,
    (ino, offset, length): FileRange,
    data: Bytes,
    objects: &[Object],
) -> Vec<Known> {
    let entry =
        |key, result| Known { key, result: KnownResult::Bytes(result), objects: objects.to_vec() };
    let nothing = encode_outcome(&Ok(Response::Data(Bytes::new().into())));
    let mut known = Vec::from([entry(right_key(who, ino), nothing)]);
    let key = Bytes::copy_from_slice(&piece_key(ino, offset));
    if data.len() < length.min(READ_BYTES_MAX) as usize {
        let end = offset.saturating_add(data.len() as u64).to_be_bytes();
        known.push(entry(key.slice(..FILE_KEY_BYTES), Bytes::copy_from_slice(&end)));
    }
    if !data.is_empty() {
        known.push(entry(key, data));
    }
    known
}

/// What a user would read at the replicas, if the cache has all of it. It is copied only if it lies
/// in several pieces.
pub(crate) fn read(
    who: &Credentials,
    (ino, offset, length): FileRange,
    cache: &mut dyn CacheView,
) -> Option<Bytes> {
    decode_outcome(&cache.get(&right_key(who, ino))?).ok()?.ok()?;
    let (mut at, mut wanted) = (offset, length.min(READ_BYTES_MAX) as usize);
    let mut parts = Vec::new();
    while wanted > 0 {
        let Some(mut part) = rest_of_piece(ino, at, cache) else {
            let end = cache.get(&piece_key(ino, at)[..FILE_KEY_BYTES])?;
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
fn rest_of_piece(ino: Ino, at: u64, cache: &mut dyn CacheView) -> Option<Bytes> {
    let mut latest = at;
    for _ in 0..PIECES_MAX {
        let (key, piece) = cache.last_within(&piece_key(ino, 0), &piece_key(ino, latest))?;
        let start = u64::from_be_bytes(*key.last_chunk()?);
        let skipped = usize::try_from(at - start).ok()?;
        if let Some(piece) = piece.filter(|piece| skipped < piece.len()) {
            return Some(piece.slice(skipped..));
        }
        latest = start.checked_sub(1).filter(|_| skipped < READ_BYTES_MAX as usize)?;
    }
    None
}
