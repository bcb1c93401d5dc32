//! What follows from a read in a snapshot. All of it depends on the same objects as the answer: the
//! snapshot and the record of the client.

use alloc::vec::Vec;

use bftfs_proto::caching::{Known, KnownResult};
use bftfs_proto::types::Object;
use bytes::Bytes;

use crate::attributes::Attributes;
use crate::call::{Credentials, encode_call, encode_outcome};
use crate::layout::COOKIE_FIRST;
use crate::operation::{Operation, Outcome, Response};

/// The key of a read, live or in a snapshot.
pub(super) fn key(who: &Credentials, snapshot: Option<u64>, read: Operation) -> Bytes {
    match snapshot {
        Some(snapshot) => encode_call(who, &read.at(snapshot).expect("it only reads")),
        None => encode_call(who, &read),
    }
}

/// The answer itself, the attributes in it, and the lookups that a listing answers.
pub(super) fn known(
    who: &Credentials,
    (snapshot, read): (u64, &Operation),
    (outcome, result): (Outcome, &Bytes),
    objects: &[Object],
) -> Vec<Known> {
    let entry = |read, result| Known {
        key: key(who, Some(snapshot), read),
        result,
        objects: objects.to_vec(),
    };
    let found = |read: Operation, attributes: Attributes| {
        let getattr = Operation::Getattr { ino: attributes.ino };
        let is_other = read != getattr;
        let result = encode_outcome(&Ok(Response::Attributes(attributes)));
        let file = entry(getattr, KnownResult::Bytes(result));
        let way = is_other.then(|| entry(read, KnownResult::SameAs(file.key.clone())));
        [file].into_iter().chain(way)
    };
    if let Ok(Response::Attributes(attributes)) = outcome {
        return found(read.clone(), attributes).collect();
    }
    let mut known = Vec::from([entry(read.clone(), KnownResult::Bytes(result.clone()))]);
    if let (&Operation::Readdir { ino, .. }, Ok(Response::Entries { entries, .. })) =
        (read, outcome)
    {
        for named in entries.into_iter().filter(|named| named.cookie >= COOKIE_FIRST) {
            let Some(attributes) = named.attributes else { continue };
            known.extend(found(Operation::Lookup { parent: ino, name: named.name }, attributes));
        }
    }
    known
}
