//! Lookups of absent names in a directory that this session has made or listed (decision 0016).
//!
//! The cache knows which names the directory cannot have. That a user would be told so follows from
//! an earlier lookup of another absent name.

use alloc::vec::Vec;

use bftfs_proto::caching::{CacheView, Known, KnownResult};
use bftfs_proto::types::Object;
use bytes::Bytes;

use crate::attributes::Ino;
use crate::call::{Call, Credentials, decode_outcome, encode_call};
use crate::errno::Errno;
use crate::files::directory::check_name;
use crate::objects;
use crate::operation::{Operation, Outcome, Response, Touch};

use super::Seen;
use super::paths::lasting;

/// The directory that an operation has made, unless it is delegated, or of which it has listed all
/// names without attributes. With the objects of those names.
pub(super) fn whole_directory(
    operation: &Bytes,
    result: &Bytes,
    used: &[Object],
) -> Option<(Object, Vec<Object>)> {
    let operation = Call::decode(operation).ok()?.operation;
    if let Operation::Mkdir { .. } | Operation::MkdirDelegated { .. } = operation
        && let Ok(Ok(Response::Attributes(made))) = decode_outcome(result)
    {
        return Some((objects::file(made.ino), Vec::new()));
    }
    // The root of a confined client has another number at the replicas, so they recall nothing
    // under this one.
    if let Operation::Readdir { ino, cookie: 0, plus: false, touch: Touch::Never, .. } = operation
        && used.contains(&objects::file(ino))
        && let Ok(Ok(Response::Entries { entries, end: true })) = decode_outcome(result)
    {
        let names = entries.iter().map(|entry| objects::name(ino, &entry.name));
        return Some((objects::file(ino), names.collect()));
    }
    None
}

/// The directory of a removal, or of a rename within one, and the names. No other is kept: the root
/// of a confined client has two numbers, and may be known under the other.
pub(super) fn kept_directory(operation: &Bytes) -> Vec<Object> {
    let Ok(Call { operation, .. }) = Call::decode(operation) else { return Vec::new() };
    if let Operation::Unlink { parent, .. }
    | Operation::Rmdir { parent, .. }
    | Operation::Rename { parent, .. } = operation
        && operation.names().all(|(directory, _)| directory == parent)
    {
        let names = operation.names().map(|(_, name)| objects::name(parent, name));
        return names.chain([objects::file(parent)]).collect();
    }
    Vec::new()
}

/// The key under which it is kept that a user may search a directory. No name is empty.
fn search_key(who: &Credentials, parent: Ino) -> Bytes {
    lasting(&encode_call(who, &Operation::Lookup { parent, name: Bytes::new() }))
}

/// What the lookup of an absent name tells of all others.
pub(super) fn known_search(seen: &Seen<'_>, read: &Operation, outcome: &Outcome) -> Option<Known> {
    let (&Operation::Lookup { parent, .. }, Err(Errno::ENOENT)) = (read, outcome) else {
        return None;
    };
    seen.objects.contains(&objects::rights(parent)).then(|| Known {
        key: search_key(seen.who, parent),
        result: KnownResult::Bytes(Bytes::new()),
        objects: seen.access.clone(),
    })
}

/// The answer to a call, if it looks up a name that is known to be absent.
pub(super) fn find(call: &Call, cache: &mut dyn CacheView) -> Option<Outcome> {
    let Operation::Lookup { parent, ref name } = call.operation else { return None };
    let is_absent = check_name(name).is_ok()
        && cache.lacks(objects::file(parent), objects::name(parent, name))
        && cache.get(&search_key(&call.credentials, parent)).is_some();
    is_absent.then_some(Err(Errno::ENOENT))
}
