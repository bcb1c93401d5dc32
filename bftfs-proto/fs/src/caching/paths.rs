//! What a path needs of a directory, kept apart from what changes with its entries.
//!
//! The *rights* of a directory are attributes of which the times, the size and the link count may
//! be old. They come only from an [`Operation::Open`]: with a lookup, replicas grant no callback
//! that outlasts a change of the entries.

use alloc::vec::Vec;

use bftfs_proto::caching::{CacheView, Known, KnownResult};
use bytes::Bytes;

use crate::attributes::{Attributes, FileType, Ino};
use crate::call::{Call, Credentials, decode_outcome, encode_call, encode_outcome};
use crate::operation::{Operation, Outcome, Response, access};

use super::Seen;

/// A directory that a name is known to lead to.
#[derive(Debug)]
pub enum Way {
    /// With its present attributes.
    Exact(Attributes),
    /// With its rights.
    Rights(Attributes),
    /// Neither are cached.
    Changed(Ino),
}

/// The key of the lasting part of the answer to a call. No call is the start of another.
pub(super) fn lasting(call: &[u8]) -> Bytes {
    [call, &[0]].concat().into()
}

/// That a lookup leads to this file, if it is a directory.
pub(super) fn known_way(lookup: &Known, found: &Attributes) -> Option<Known> {
    (found.kind == FileType::Directory).then(|| Known {
        key: lasting(&lookup.key),
        result: KnownResult::Bytes(Bytes::copy_from_slice(&found.ino.0.to_le_bytes())),
        objects: lookup.objects.clone(),
    })
}

/// What an open of a directory tells until its rights change.
pub(super) fn known_rights(seen: &Seen<'_>, open: &Operation, outcome: &Outcome) -> Vec<Known> {
    let (
        &Operation::Open { ino, mask, .. },
        Ok(Response::Attributes(Attributes { kind: FileType::Directory, .. })),
    ) = (open, outcome)
    else {
        return Vec::new();
    };
    let known = |key, outcome: &Outcome| Known {
        key,
        result: KnownResult::Bytes(encode_outcome(outcome)),
        objects: seen.access.clone(),
    };
    let rights = known(lasting(&seen.key(&Operation::Getattr { ino })), outcome);
    let search = (mask == access::EXECUTE)
        .then(|| known(seen.key(&Operation::Access { ino, mask }), &Ok(Response::Done)));
    search.into_iter().chain([rights]).collect()
}

/// Where a lookup leads, if that is known to be a directory.
pub fn way(lookup: &Call, cache: &mut dyn CacheView) -> Option<Way> {
    let number = cache.get(&lasting(&lookup.encode()))?;
    let (ino, who) = (Ino(u64::from_le_bytes(*number.first_chunk()?)), &lookup.credentials);
    let exact = attributes(&encode_call(who, &Operation::Getattr { ino }), cache).map(Way::Exact);
    Some(exact.or_else(|| rights(who, ino, cache).map(Way::Rights)).unwrap_or(Way::Changed(ino)))
}

/// The rights of a directory.
pub fn rights(who: &Credentials, ino: Ino, cache: &mut dyn CacheView) -> Option<Attributes> {
    attributes(&lasting(&encode_call(who, &Operation::Getattr { ino })), cache)
}

fn attributes(key: &[u8], cache: &mut dyn CacheView) -> Option<Attributes> {
    let Ok(Ok(Response::Attributes(found))) = decode_outcome(&cache.get(key)?) else { return None };
    Some(found)
}
