//! The registry of clients: their keys, their rules, and revoked access.
//!
//! A client without a record is known only from the cluster file. It may do everything except
//! administration. A record takes precedence over the cluster file.

use alloc::vec::Vec;

use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::ClientId;
use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use crate::admin::approvals;
use crate::admin::guard::{is_guarded, only_takes_away};
use crate::attributes::Time;
use crate::errno::Errno;
use crate::layout::{self, REGISTRY_KEY, table};
use crate::level::{Feature, has};
use crate::objects;
use crate::operation::{
    ClosedClient, Operation, Outcome, Readmission, RegisteredClient, Response, Rule,
};
use crate::state::{Reader, Writer};

pub use crate::admin::paths::PATHS_MAX;

/// Maximum number of clients that have a record. From level 2 on, as many again can be revoked.
pub const CLIENTS_MAX: u32 = 4096;
/// Maximum number of clients in one [`Response::Clients`].
pub const CLIENTS_PAGE: usize = 256;
/// The most names in the path of a new subtree.
pub const SUBTREE_NAMES_MAX: usize = 16;
/// The registry as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Registry {
    /// Increases with every change.
    pub(crate) generation: u64,
    /// Number of clients that have a record.
    pub(crate) clients: u32,
    /// Number of administrators among them.
    pub(crate) admins: u32,
}

/// The generation of the registry, which increases with every change of a record. 0 if there is
/// none.
#[must_use]
pub fn generation(tree: &Tree) -> u64 {
    registry(tree).generation
}

/// Iterates over all clients that have a record, sorted by id.
pub fn clients(tree: &Tree) -> impl Iterator<Item = (ClientId, RegisteredClient)> {
    clients_after(tree, None)
}

/// The record of a client, if it has one.
#[must_use]
pub fn client(tree: &Tree, id: ClientId) -> Option<RegisteredClient> {
    tree.note_read(objects::client(id).0);
    Some(read(tree, &layout::resident(tree.entry(&layout::client_key(id))?)))
}

/// A client, and its key unless only the cluster file has that.
type ClientKey = (ClientId, Option<PublicKey>);

/// The client whose key this operation may change, with the key and whether it is revoked.
pub(crate) fn key_before(tree: &Tree, operation: &Operation) -> Option<(ClientKey, bool)> {
    let (id, feature) = if let &Operation::SetClient { client: id, .. } = operation {
        (id, Feature::ClientChanges)
    } else if let &Operation::RevokeClient { client: id } = operation {
        (id, Feature::RevokedKeys)
    } else {
        return None;
    };
    has(tree, feature).then(|| {
        client(tree, id).map_or(((id, None), false), |old| ((id, old.key), old.rule.is_none()))
    })
}

/// The client with its present key, if it had another one, whether or not it has access. From
/// level 5 on, also if it has lost its access or got it back.
///
/// Replicas may differ about what the cluster file says, so the first key in a record may be the
/// one that its mounts are using. It counts as new only for an administrator: a late request under
/// the former key would be an approval.
pub(crate) fn new_key(
    tree: &Tree,
    ((id, before), was_revoked): (ClientKey, bool),
) -> Option<ClientKey> {
    let client = client(tree, id)?;
    let is_new = client.key != before && (before.is_some() || client.is_admin());
    let has_turned = client.rule.is_none() != was_revoked && has(tree, Feature::RevokedKeys);
    (is_new || has_turned).then_some((id, client.key))
}

/// The clients whose keys have ended with their access. There are none below level 5.
pub(crate) fn revoked(tree: &Tree) -> Vec<ClientKey> {
    if !has(tree, Feature::RevokedKeys) {
        return Vec::new();
    }
    let revoked = || clients(tree).filter(|(_, client)| client.rule.is_none());
    tree.uncounted(|| revoked().map(|(id, client)| (id, client.key)).collect())
}

/// Whether this operation may bring level 5, which ends the keys of those who were revoked before.
pub(crate) fn may_end_revoked_keys(tree: &Tree, operation: &Operation) -> bool {
    matches!(operation, Operation::ReportLevel { .. } | Operation::RaiseLevel { .. })
        && !has(tree, Feature::RevokedKeys)
}

/// Decodes a record and notes its version.
fn read(tree: &Tree, record: &[u8]) -> RegisteredClient {
    let (client, changed, _) = decode(record).expect("records are as they were written");
    tree.note_version(changed.to_wall().0);
    client
}

/// What a restore has left of a client's access, until it has access again. Asking takes no step.
#[must_use]
pub fn closed(tree: &Tree, id: ClientId) -> Option<ClosedClient> {
    tree.uncounted(|| decode(&layout::resident(tree.entry(&layout::client_key(id))?))?.2)
}

/// Decodes a client's record, the time of its last change, which old states do not have, and what
/// only a closed client has.
pub(crate) fn decode(record: &[u8]) -> Option<(RegisteredClient, Time, Option<ClosedClient>)> {
    let (client, changed) = match postcard::take_from_bytes(record).ok()? {
        (client, []) => return Some((client, Time::default(), None)),
        (client, changed) => (client, postcard::take_from_bytes(changed).ok()?),
    };
    match changed {
        (changed, []) => Some((client, changed, None)),
        (changed, closed) => match postcard::take_from_bytes(closed).ok()? {
            (closed, []) => Some((client, changed, Some(closed))),
            _ => None,
        },
    }
}

fn registry(tree: &Tree) -> Registry {
    layout::load(tree, REGISTRY_KEY).unwrap_or_default()
}

pub(super) fn clients_after(
    tree: &Tree,
    after: Option<ClientId>,
) -> impl Iterator<Item = (ClientId, RegisteredClient)> {
    let next = after.map_or(Some(0), |id| id.0.checked_add(1));
    let end = [table::CLIENT + 1];
    let from = next.map_or_else(|| end.to_vec(), |id| layout::client_key(ClientId(id)).to_vec());
    tree.range(&from, &end).map(|(key, record)| {
        let id = layout::client_of(key).expect("a client's key has a number");
        (id, read(tree, &layout::resident(record)))
    })
}

/// Writes the records of the administrators of a new cluster.
pub(crate) fn begin(tree: &mut Tree, admins: &[ClientId], read_only: bool) {
    let rule = Some(Rule { admin: true, read_only, ..Rule::default() });
    let record = RegisteredClient { rule, ..RegisteredClient::default() };
    admins.iter().for_each(|admin| put(tree, *admin, &record, Time::default(), None));
}

/// Removes all records from an initial state.
pub(crate) fn clear(tree: &mut Tree) {
    for id in clients(tree).map(|(id, _)| id).collect::<Vec<_>>() {
        tree.remove(&layout::client_key(id));
    }
    tree.remove(REGISTRY_KEY);
}

pub(super) fn put(
    tree: &mut Tree,
    id: ClientId,
    new: &RegisteredClient,
    now: Time,
    closed: Option<ClosedClient>,
) {
    let old = client(tree, id);
    let mut registry = registry(tree);
    registry.generation += 1;
    registry.clients += u32::from(old.is_none());
    registry.admins += u32::from(new.is_admin());
    registry.admins -= u32::from(old.is_some_and(|old| old.is_admin()));
    layout::store(tree, REGISTRY_KEY, &registry);
    tree.note_changed(objects::client(id).0);
    match closed {
        None => layout::store(tree, &layout::client_key(id), &(new, now)),
        Some(closed) => layout::store(tree, &layout::client_key(id), &(new, now, closed)),
    }
}

impl Reader<'_> {
    /// The number of administrators.
    pub(crate) fn admins(&self) -> u32 {
        registry(self.tree).admins
    }

    /// The key of a client, unless only the cluster file has that. Asking takes no step.
    pub(crate) fn registered_key(&self, id: ClientId) -> Option<PublicKey> {
        self.tree.uncounted(|| client(self.tree, id))?.key
    }

    /// Lists the clients after the given one. For administrators.
    pub(crate) fn list_clients(&self, after: Option<ClientId>) -> Outcome {
        let mut rest = clients_after(self.tree, after);
        let clients: Vec<_> = rest.by_ref().take(CLIENTS_PAGE).collect();
        Ok(Response::Clients { clients, end: rest.next().is_none() })
    }

    /// Checks a new record: EINVAL if it is malformed, EPERM if too few administrators would be
    /// left for any change, EEXIST if another client has the key, ENOSPC if there are too many.
    pub(super) fn check_client(&self, id: ClientId, new: &RegisteredClient) -> Result<(), Errno> {
        new.check()?;
        if id.as_replica().is_some() {
            return Err(Errno::EINVAL);
        }
        let (registry, old) = (registry(self.tree), client(self.tree, id));
        let was_admin = old.as_ref().is_some_and(RegisteredClient::is_admin);
        let too_few = registry.admins <= approvals::needed(self.tree);
        if was_admin && !new.is_admin() && too_few {
            return Err(Errno::EPERM);
        }
        let another = |(other, client): (ClientId, RegisteredClient)| {
            other != id && client.key.is_some() && client.key == new.key
        };
        if clients(self.tree).any(another) {
            return Err(Errno::EEXIST);
        }
        let spare = if new.rule.is_none() && has(self.tree, Feature::RoomForRevocations) {
            CLIENTS_MAX
        } else {
            0
        };
        let full = old.is_none() && registry.clients >= CLIENTS_MAX + spare;
        if full { Err(Errno::ENOSPC) } else { Ok(()) }
    }
}

impl Writer<'_> {
    /// Adds or changes the record of a client.
    pub(crate) fn set_client(&mut self, id: ClientId, new: &RegisteredClient) -> Outcome {
        self.reader().check_client(id, new)?;
        if let Some(top) = new.rule.as_ref().and_then(|rule| rule.subtree) {
            self.reader().directory(top)?;
            self.start_index();
            if !self.reader().is_indexed() {
                return Err(Errno::EBUSY);
            }
        }
        self.record(id, new)
    }

    /// Revokes all access of a client. Its key stays in the record, so that it is still recognised.
    pub(crate) fn revoke_client(&mut self, id: ClientId) -> Outcome {
        let new = RegisteredClient { rule: None, ..client(self.tree, id).unwrap_or_default() };
        self.reader().check_client(id, &new)?;
        self.record(id, &new)
    }

    /// Writes a record. Several administrators may have to ask for one that makes, changes or
    /// removes an administrator. In a guarded cluster they also have to ask for all that does not
    /// just take access away. That includes a first record without access: otherwise one of them
    /// could fill the registry, or take each number under which the others are admitting somebody.
    fn record(&mut self, id: ClientId, new: &RegisteredClient) -> Outcome {
        let old = client(self.tree, id);
        // Revoking a closed client keeps it out of the readmission.
        let closed = closed(self.tree, id).filter(|_| new.rule.is_none());
        let waits = closed.as_ref().is_some_and(|it| it.readmission != Readmission::Revoked);
        if old.as_ref() == Some(new) && !waits {
            return Ok(Response::Done);
        }
        let was_admin = old.as_ref().is_some_and(RegisteredClient::is_admin);
        let of_admin = new.is_admin() || was_admin;
        let takes_away = old.as_ref().is_some_and(|old| only_takes_away(old, new));
        let change = Operation::SetClient { client: id, record: new.clone() };
        if !of_admin && (takes_away || !is_guarded(self.tree)) {
            self.make_alone(&change);
        } else if let Some(answer) = self.ask(&change)? {
            return Ok(answer);
        }
        self.write_record(id, new);
        Ok(Response::Done)
    }

    /// Writes a record that has its approvals.
    pub(super) fn write_record(&mut self, id: ClientId, new: &RegisteredClient) {
        let old = self.tree.uncounted(|| client(self.tree, id));
        let was_admin = old.as_ref().is_some_and(RegisteredClient::is_admin);
        self.end_requests_of(id);
        // A newcomer could complete a request for another key of its own, and have two votes.
        let is_newcomer = !was_admin || old.as_ref().is_some_and(|old| old.key != new.key);
        if new.is_admin() && is_newcomer && is_guarded(self.tree) {
            self.end_requests(|_| true);
        }
        let closed = closed(self.tree, id).filter(|_| new.rule.is_none());
        let closed = closed.map(|it| ClosedClient { readmission: Readmission::Revoked, ..it });
        put(self.tree, id, new, self.now, closed);
        if !has(self.tree, Feature::ClientChanges) {
            return;
        }
        let keys = old.as_ref().and_then(|old| old.key).zip(new.key);
        if new.rule.is_none() || keys.is_some_and(|(old, new)| old != new) {
            self.end_delegations_of(id);
        }
        let before = old.map_or_else(|| Some(Rule::default()), |old| old.rule);
        if before.is_some_and(|old| new.rule.as_ref().is_none_or(|new| !new.is_like(&old))) {
            self.stop_holders_of(id);
        }
    }
}
