//! What mounts may cache, and what their own operations may change.

mod absent;
pub(crate) mod paths;
pub(crate) mod pieces;
mod snapshots;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use bftfs_proto::caching::{CacheView, Caching, Known, KnownResult, Scope};
use bftfs_proto::types::Object;
use bytes::Bytes;

use crate::attributes::{Attributes, FileType, Ino, ROOT};
use crate::call::{Call, Credentials, decode_outcome, encode_call, encode_outcome};
use crate::errno::Errno;
use crate::layout::{COOKIE_FIRST, COOKIE_SELF};
use crate::objects::{self, atime, delegation, file, name, rights};
use crate::operation::{Operation, Outcome, Response, Touch};
use crate::service::FileSystem;
use crate::sessions::delegation::unmarked_file;

impl Caching for FileSystem {
    fn key(&self, operation: &Bytes) -> Option<Bytes> {
        Call::decode(operation).ok()?.operation.is_cached().then(|| operation.clone())
    }

    fn answer(&self, operation: &Bytes, cache: &mut dyn CacheView) -> Option<Bytes> {
        find(&Call::decode(operation).ok()?, cache).map(|outcome| encode_outcome(&outcome))
    }

    fn scope(&self, operation: &Bytes) -> Scope {
        Call::decode(operation).map_or(Scope::Everything, |call| scope(&call.operation))
    }

    /// Nothing that a file's reader looks at records the end of its delegation.
    fn hides_others(&self, object: Object) -> bool {
        objects::is_delegation(object)
    }

    fn whole_set(
        &self,
        operation: &Bytes,
        result: &Bytes,
        objects: &[Object],
    ) -> Option<(Object, Vec<Object>)> {
        absent::whole_directory(operation, result, objects)
    }

    fn kept_sets(&self, operation: &Bytes) -> Vec<Object> {
        absent::kept_directory(operation)
    }

    /// Names lead to the attributes of their files, which are kept once for each user. So neither
    /// writing nor reading a file makes a mount forget the way to it.
    fn known(&self, operation: &Bytes, result: &Bytes, objects: &[Object]) -> Vec<Known> {
        let (Ok(call), Ok(outcome)) = (Call::decode(operation), decode_outcome(result)) else {
            return Vec::new();
        };
        // Its credentials are those of the call in it.
        if let Operation::IfUnchanged { .. } = call.operation {
            return Vec::new();
        }
        if let Ok(Response::Delegated { attributes, .. }) = &outcome {
            return Vec::from([held(attributes.ino)]);
        }
        if let Ok(Response::DelegatedFile(grant)) = &outcome {
            // The way to the file may be moved out of the client's subtree.
            let (mut held, own) = (held(grant.attributes.ino), rights(grant.attributes.ino));
            let is_needed = |it: &_| objects::is_about_access(*it) && *it != own;
            let is_confined = grant.rule.subtree.is_some();
            held.objects.extend(objects.iter().copied().filter(|it| is_confined && is_needed(it)));
            let seen = Seen::new(&call.credentials, objects);
            let name = found(&call.operation).map(|it| seen.way_to(it, grant.attributes.ino));
            return [held].into_iter().chain(name).collect();
        }
        if let Ok(Response::LaneReplayed { closed: Some(attributes), .. }) = &outcome {
            let who = call.operation.stat_after_close().map(|stat| stat.credentials);
            return Vec::from_iter(
                who.and_then(|who| Seen::new(&who, objects).attributes(attributes)),
            );
        }
        if let (Some((at, range)), Ok(Response::Data(data))) =
            (pieces::range(&call.operation), &outcome)
        {
            return pieces::known(&call.credentials, at, range, data.to_bytes(), objects);
        }
        if let Some((at, read)) = call.operation.split_at() {
            return snapshots::known(&call.credentials, (at, &read), (outcome, result), objects);
        }
        let seen = Seen::new(&call.credentials, objects);
        let attributes = match &outcome {
            Ok(Response::Attributes(attributes) | Response::Written { attributes, .. }) => {
                seen.attributes(attributes)
            }
            _ => None,
        };
        let way = attributes.as_ref().map(|known| KnownResult::SameAs(known.key.clone()));
        let mut lasting = paths::known_rights(&seen, &call.operation, &outcome);
        lasting.extend(absent::known_search(&seen, &call.operation, &outcome));
        let own = if let (Some(place), Some(way), Ok(Response::Attributes(file))) =
            (found(&call.operation), &way, &outcome)
        {
            // The rights of a directory include its place, on which `..` depends.
            let is_lookup = matches!(call.operation, Operation::Lookup { .. });
            let lookup = if is_lookup && file.kind == FileType::Directory {
                seen.name(place.0, place.1, way.clone())
            } else {
                seen.way_to(place, file.ino)
            };
            lasting.extend(paths::known_way(&lookup, file));
            Some(lookup)
        } else if let (Some((parent, name)), Ok(_)) = (removed(&call.operation), &outcome) {
            let absent = encode_outcome(&Err(Errno::ENOENT));
            Some(seen.name(parent, name, KnownResult::Bytes(absent)))
        } else if let (Operation::Open { truncate: false, .. }, Some(way)) = (&call.operation, &way)
        {
            let objects = seen.access.clone();
            Some(Known { key: operation.clone(), result: way.clone(), objects })
        } else {
            let key = self
                .key(operation)
                .filter(|key| attributes.as_ref().is_none_or(|attributes| attributes.key != *key));
            let (result, objects) = (KnownResult::Bytes(result.clone()), objects.to_vec());
            key.map(|key| Known { key, result, objects })
        };
        let listed = seen.listed(&call.operation, outcome);
        attributes.into_iter().chain(own).chain(lasting).chain(listed).collect()
    }
}

/// The cached answer to a call. Contents are kept in pieces, all other answers under their calls.
pub fn find(call: &Call, cache: &mut dyn CacheView) -> Option<Outcome> {
    let range = pieces::range(&call.operation);
    if let Some(data) =
        range.and_then(|(at, range)| pieces::read(&call.credentials, at, range, cache))
    {
        return Some(Ok(Response::Data(data.into())));
    }
    let key = call.operation.is_cached().then(|| call.encode())?;
    let Some(result) = cache.get(&key) else { return absent::find(call, cache) };
    let mut outcome = decode_outcome(&result).ok()?;
    if let (&Operation::Readdir { ino, .. }, Ok(Response::Entries { entries, .. })) =
        (&call.operation, &mut outcome)
        && let Some(this) = entries.first_mut()
        && (this.cookie, this.attributes) == (COOKIE_SELF, None)
    {
        let getattr = encode_call(&call.credentials, &Operation::Getattr { ino });
        let Ok(Ok(Response::Attributes(attributes))) = decode_outcome(&cache.get(&getattr)?) else {
            return None;
        };
        this.attributes = Some(attributes);
    }
    Some(outcome)
}

/// That this session holds the delegation of a directory.
fn held(top: Ino) -> Known {
    Known {
        key: holds(top),
        result: KnownResult::Bytes(encode_outcome(&Ok(Response::Done))),
        objects: Vec::from([delegation(top)]),
    }
}

/// The question whether this session holds the delegation of a directory.
pub fn holds(top: Ino) -> Bytes {
    let operation = Operation::Holds { ino: top };
    Call { credentials: Credentials::default(), operation }.encode()
}

/// The name that an operation finds or makes, if it returns attributes.
fn found(operation: &Operation) -> Option<(Ino, &Bytes)> {
    if let Operation::Lookup { parent, name }
    | Operation::Create { parent, name, .. }
    | Operation::CreateDelegated { parent, name, .. }
    | Operation::Mknod { parent, name, .. }
    | Operation::Mkdir { parent, name, .. }
    | Operation::MkdirDelegated { parent, name, .. }
    | Operation::Symlink { parent, name, .. }
    | Operation::Link { parent, name, .. } = operation
    {
        Some((*parent, name))
    } else {
        None
    }
}

/// The name that an operation removes.
fn removed(operation: &Operation) -> Option<(Ino, &Bytes)> {
    if let Operation::Unlink { parent, name, .. } | Operation::Rmdir { parent, name, .. } =
        operation
    {
        Some((*parent, name))
    } else {
        None
    }
}

/// What a user learned from an operation that read or changed some objects.
struct Seen<'a> {
    who: &'a Credentials,
    objects: BTreeSet<Object>,
    /// Those that say who may use a file.
    access: Vec<Object>,
}

impl<'a> Seen<'a> {
    fn new(who: &'a Credentials, objects: &[Object]) -> Self {
        let access = objects.iter().copied().filter(|object| objects::is_about_access(*object));
        Self { who, access: access.collect(), objects: objects.iter().copied().collect() }
    }

    fn key(&self, operation: &Operation) -> Bytes {
        encode_call(self.who, operation)
    }

    /// The objects about access, and others.
    fn access_and(&self, others: impl IntoIterator<Item = Object>) -> Vec<Object> {
        self.access.iter().copied().chain(others).collect()
    }

    /// The answer to `getattr`. `None` if the file has another number for this client, as the top
    /// of its subtree has.
    fn attributes(&self, attributes: &Attributes) -> Option<Known> {
        let own = [file(attributes.ino), atime(attributes.ino)];
        self.objects.contains(&own[0]).then(|| Known {
            key: self.key(&Operation::Getattr { ino: attributes.ino }),
            result: KnownResult::Bytes(encode_outcome(&Ok(Response::Attributes(*attributes)))),
            objects: self.access_and(own),
        })
    }

    /// The answer to a lookup.
    fn name(&self, parent: Ino, name: &Bytes, result: KnownResult) -> Known {
        let names = self.objects.iter().copied().filter(|object| objects::is_name(*object));
        Known {
            key: self.key(&Operation::Lookup { parent, name: name.clone() }),
            result,
            objects: self.access_and(names),
        }
    }

    /// The answer to a lookup that leads to this file. Only its attributes depend on its rights.
    fn way_to(&self, (parent, name): (Ino, &Bytes), ino: Ino) -> Known {
        let attributes = KnownResult::SameAs(self.key(&Operation::Getattr { ino }));
        let mut lookup = self.name(parent, name, attributes);
        lookup.objects.retain(|object| *object != rights(ino));
        lookup
    }

    /// What a listing with attributes tells: the answers to lookups in the directory and, if it is
    /// complete, the same listing without attributes, which stays true while the files change.
    /// [`find`] adds those of `.`, so that it also outlasts an update of the directory's atime. A
    /// listing that updates atime returns attributes from before that.
    fn listed(&self, operation: &Operation, outcome: Outcome) -> Vec<Known> {
        let (
            &Operation::Readdir { ino, cookie, bytes_max, plus: true, touch: touch @ Touch::Never },
            Ok(Response::Entries { mut entries, end }),
        ) = (operation, outcome)
        else {
            return Vec::new();
        };
        // The root of a confined client has another number at the replicas, so they recall nothing
        // under this one. They may have read the true root as `..`, but not its rights.
        if !self.objects.contains(&rights(ino)) {
            return Vec::new();
        }
        let mut known = Vec::with_capacity(2 * entries.len() + 1);
        for entry in &mut entries {
            // It may also list its root by the real number, and `.` then has that of the true one.
            let attributes = entry.attributes.filter(|of| of.ino != ROOT || ino == ROOT);
            let attributes = attributes.and_then(|attributes| self.attributes(&attributes));
            let own = name(ino, &entry.name);
            if let Some(attributes) = attributes {
                if entry.cookie >= COOKIE_FIRST && self.objects.contains(&own) {
                    let lookup = Operation::Lookup { parent: ino, name: entry.name.clone() };
                    let result = KnownResult::SameAs(attributes.key.clone());
                    let objects = self.access_and([own]);
                    let lookup = Known { key: self.key(&lookup), result, objects };
                    known.extend(entry.attributes.and_then(|it| paths::known_way(&lookup, &it)));
                    known.push(lookup);
                }
                known.push(attributes);
            }
            entry.attributes = None;
        }
        // Without attributes, more entries would fit.
        if end {
            let plain = Operation::Readdir { ino, cookie, bytes_max, plus: false, touch };
            let result = encode_outcome(&Ok(Response::Entries { entries, end }));
            let objects = self.access_and([file(ino)]);
            known.push(Known {
                key: self.key(&plain),
                result: KnownResult::Bytes(result),
                objects,
            });
        }
        known
    }
}

/// The files and names that an operation names and changes. Files that lose their last name are not
/// among them: such operations may change anything.
#[expect(clippy::too_many_lines, reason = "a table: one line for each operation")]
fn scope(operation: &Operation) -> Scope {
    Scope::Objects(match operation {
        Operation::Unlink { .. } | Operation::Rmdir { .. } | Operation::Rename { .. } => {
            return Scope::Everything;
        }
        Operation::Lookup { .. }
        | Operation::Getattr { .. }
        | Operation::Access { .. }
        | Operation::Getxattr { .. }
        | Operation::Listxattr { .. }
        | Operation::Seek { .. }
        | Operation::GetLock { .. }
        | Operation::Statfs
        | Operation::ListClients { .. }
        | Operation::Open { truncate: false, .. }
        | Operation::Null
        | Operation::Release { .. }
        | Operation::SetLock { .. }
        | Operation::CancelLock { .. }
        | Operation::ReleaseLocks { .. }
        | Operation::SetClient { .. }
        | Operation::RevokeClient { .. }
        | Operation::Subscribe { .. }
        | Operation::Hold { .. }
        | Operation::SetCapacity { .. }
        | Operation::ReportDisk { .. }
        | Operation::ReportLevel { .. }
        | Operation::SetReplica { .. }
        | Operation::ListReplicas
        | Operation::ReportVoting
        | Operation::SetApprovals { .. }
        | Operation::ListRequests
        | Operation::Guard
        | Operation::AdminLog { .. }
        | Operation::Withdraw
        | Operation::RaiseLevel { .. }
        | Operation::Budget
        | Operation::SetLockOf { .. }
        | Operation::GetLockOf { .. }
        | Operation::CancelLockOf { .. }
        | Operation::DoubtLocks { .. }
        | Operation::ConfirmLocks { .. }
        | Operation::TakeCustody { .. }
        | Operation::ReclaimLocks { .. }
        | Operation::ReturnCustody { .. }
        | Operation::Tmpfile { .. }
        | Operation::Holds { .. }
        | Operation::Records { .. }
        | Operation::Blocks { .. }
        | Operation::FullBlocks { .. }
        | Operation::ReclaimGrant { .. }
        | Operation::At { .. }
        | Operation::Snapshots { .. }
        | Operation::RetainedTop { .. }
        | Operation::ListHistory
        | Operation::AskHistory(_)
        | Operation::Gather
        | Operation::WithdrawRequest { .. }
        | Operation::Gathered { .. }
        | Operation::ReportHistory { .. }
        | Operation::Reclaim { .. } => Vec::new(),
        Operation::Delegate { .. }
        | Operation::ChangeHistory(_)
        | Operation::Redelegate { .. }
        | Operation::RedelegateRanges { .. } => {
            return Scope::Everything;
        }
        // The answers about delegated files do not come from the replicas.
        Operation::Log { returned, .. } | Operation::LaneLog { returned, .. } => {
            returned.iter().map(|top| delegation(unmarked_file(*top).unwrap_or(*top))).collect()
        }
        Operation::IfUnchanged { .. } => {
            return operation
                .split_condition()
                .map_or(Scope::Everything, |it| scope(&it.0.operation));
        }
        Operation::Readlink { ino, .. }
        | Operation::Accessed { ino, .. }
        | Operation::Read { ino, .. }
        | Operation::Readdir { ino, .. } => Vec::from([atime(*ino)]),
        Operation::Write { ino, .. }
        | Operation::WriteBack { ino, .. }
        | Operation::Allocate { ino, .. } => Vec::from([file(*ino)]),
        Operation::Open { ino, truncate: true, .. }
        | Operation::Setattr { ino, .. }
        | Operation::Setxattr { ino, .. }
        | Operation::Removexattr { ino, .. } => Vec::from([file(*ino), rights(*ino)]),
        Operation::Copy { ino, target, .. } => Vec::from([atime(*ino), file(*target)]),
        Operation::Create { parent, name: new, .. }
        | Operation::CreateDelegated { parent, name: new, .. }
        | Operation::Mknod { parent, name: new, .. }
        | Operation::Mkdir { parent, name: new, .. }
        | Operation::MkdirDelegated { parent, name: new, .. }
        | Operation::Symlink { parent, name: new, .. } => {
            Vec::from([file(*parent), name(*parent, new)])
        }
        Operation::Link { ino, parent, name: new } => {
            Vec::from([file(*ino), rights(*ino), file(*parent), name(*parent, new)])
        }
    })
}
