//! Lookups of absent names in a directory that this session has made (decision 0016).
//!
//! The cache knows which names the directory cannot have. That a user would be told so follows from
//! an earlier lookup of another absent name.

use bftfs_proto::caching::{CacheView, Known, KnownResult};
use bftfs_proto::types::Object;
use bytes::Bytes;

use crate::attributes::Ino;
use crate::call::{Call, Credentials, decode_outcome, encode_call};
use crate::errno::Errno;
use crate::files::directory::check_name;
use crate::objects;
use crate::operation::{Operation, Outcome, Response};

use super::Seen;
use super::paths::lasting;

/// The directory that an operation has made, unless it is delegated.
pub(super) fn new_directory(operation: &Bytes, result: &Bytes) -> Option<Object> {
    let is_mkdir = matches!(
        Call::decode(operation).ok()?.operation,
        Operation::Mkdir { .. } | Operation::MkdirDelegated { .. }
    );
    let outcome = is_mkdir.then(|| decode_outcome(result))?;
    let Ok(Ok(Response::Attributes(made))) = outcome else { return None };
    Some(objects::file(made.ino))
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
