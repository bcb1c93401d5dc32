//! A cluster that begins with the state of another one (decision 0071).
//!
//! That state knows nothing of later revocations. So it gets new administrators, and all other
//! clients are *closed*: revoked, with their rules kept until they are readmitted. A tool makes
//! that change, and stores the result as the first checkpoint. Only such a state has the records of
//! this module, and it has level 6.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bftfs_proto::Digest;
use bftfs_proto::config::weak;
use bftfs_proto::types::{ClientId, Wall};
use bftfs_state::Tree;
use serde::{Deserialize, Serialize};

use crate::admin::registry::{self, CLIENTS_PAGE};
use crate::admin::requests::Tally;
use crate::admin::{approvals, guard};
use crate::attributes::Time;
use crate::errno::Errno;
use crate::history::{reservations, snapshots};
use crate::layout::{self, SUCCESSION_KEY};
use crate::level;
use crate::operation::{
    ClosedClient, HistoryChange, Operation, Outcome, Readmission, RegisteredClient, Response, Rule,
};
use crate::state::{Reader, Writer};

/// Stands for the backup in the entry of the log that tells when the new cluster began to run.
pub const RESUMED: Digest = Digest::ZERO;
/// How the [origin](Refoundation::origin) of an archive ends.
const ARCHIVE_MARK: &[u8; 8] = b"bftfs-AR";
/// The readmitted clients in one entry of the log, which has less than 1 KiB.
const LOGGED_CLIENTS_MAX: usize = 128;

/// The [origin](Refoundation::origin) for an archive with this time and root.
#[must_use]
pub fn archive_origin(time: Wall, root: Digest) -> Digest {
    let Digest(mut origin) = Digest::of(&[&time.0.to_be_bytes()[..], &root.0].concat());
    origin[size_of::<Digest>() - ARCHIVE_MARK.len()..].copy_from_slice(ARCHIVE_MARK);
    Digest(origin)
}

/// Whether an [origin](Refoundation::origin) is an archive.
#[must_use]
pub fn is_archive(origin: &Digest) -> bool {
    origin.0.ends_with(ARCHIVE_MARK)
}

/// What the state keeps of its succession.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Inherited {
    /// The log has yet to tell when this cluster began to run.
    is_undated: bool,
    /// The number of the last snapshot that came from an archive.
    last_imported: Option<u64>,
}

impl Inherited {
    fn load(tree: &Tree) -> Self {
        tree.uncounted(|| layout::load(tree, SUCCESSION_KEY)).unwrap_or_default()
    }
}

/// The new cluster, and where its state comes from.
#[derive(Clone, Debug)]
pub struct Refoundation {
    /// The digest of the backup, or [`archive_origin`].
    pub origin: Digest,
    /// The agreed time of that state.
    pub time: Wall,
    /// The level at which the new cluster begins.
    pub level: u32,
    /// The number of its replicas.
    pub replicas: usize,
    /// Whether several organisations have founded it.
    pub is_joint: bool,
    /// Its administrators, whose keys are in its cluster file.
    pub administrators: Vec<ClientId>,
    /// The other clients of that file, with their names.
    pub listed: BTreeMap<ClientId, String>,
    /// The names of the former cluster's first administrators, which their records lack.
    pub former_names: BTreeMap<ClientId, String>,
}

impl Refoundation {
    /// Changes a checked state into the first one of the new cluster. Changes need as many
    /// approvals as before; in a joint cluster at least f+1, and at most those of all founders.
    ///
    /// # Errors
    /// With the number of approvals, if one owner has fewer administrators.
    pub fn apply(&self, tree: &mut Tree) -> Result<(), u32> {
        let count = |count| u32::try_from(count).unwrap_or(u32::MAX);
        let (before, all) = (approvals::needed(tree), count(self.administrators.len()));
        if before > all && !self.is_joint {
            return Err(before);
        }
        let least = if self.is_joint { count(weak(self.replicas)) } else { 1 };
        level::begin(tree, self.level, self.replicas);
        let mut inherited = Inherited { is_undated: true, ..Inherited::load(tree) };
        if is_archive(&self.origin) {
            // Nobody has signed its log and its requests.
            approvals::begin(tree, before);
            guard::forget(tree);
            inherited.last_imported = snapshots::newest(tree);
        }
        layout::store(tree, SUCCESSION_KEY, &inherited);
        if !guard::is_guarded(tree) {
            guard::begin(tree);
        }
        self.replace_administrators(tree);
        self.close_clients(tree);
        if is_archive(&self.origin) {
            // Another user will get the id of one whom only the former cluster file had.
            let known = Vec::from_iter(registry::clients(tree).map(|(id, _)| id));
            reservations::cancel(tree, |it| it.client.is_some_and(|id| !known.contains(&id)));
        }
        approvals::begin_restored(tree, self.time.into());
        approvals::begin_with(tree, before.max(least).min(all));
        Ok(())
    }

    fn replace_administrators(&self, tree: &mut Tree) {
        let (new, time) = (&self.administrators, self.time.into());
        let is_displaced = |id: &ClientId| {
            registry::client(tree, *id).is_none_or(|it| it.key.is_some() && !it.is_admin())
        };
        let displaced: Vec<_> = new.iter().copied().filter(is_displaced).collect();
        reservations::cancel(tree, |it| it.client.is_some_and(|id| displaced.contains(&id)));
        let former = registry::clients(tree).filter(|(id, it)| it.is_admin() && !new.contains(id));
        let dismissed: Vec<_> = former.map(|(id, it)| (id, self.revoked(id, it))).collect();
        let rule = Some(Rule { admin: true, read_only: self.is_joint, ..Rule::default() });
        let appointed = RegisteredClient { rule, ..RegisteredClient::default() };
        for (client, record) in new.iter().map(|id| (*id, appointed.clone())).chain(dismissed) {
            registry::put(tree, client, &record, time, None);
            guard::log(
                tree,
                time,
                Operation::SetClient { client, record },
                ClientId(0),
                Vec::new(),
            );
        }
    }

    /// This is not logged: the entries of many clients would displace all others.
    fn close_clients(&self, tree: &mut Tree) {
        let unrestricted = RegisteredClient { rule: Some(Rule::default()), ..Default::default() };
        let mut all = BTreeMap::from_iter(self.listed.keys().map(|id| (*id, unrestricted.clone())));
        all.extend(registry::clients(tree));
        for (id, client) in all.into_iter().filter(|(_, it)| !it.is_admin()) {
            // The cluster file may come from a user's copy, which lists that user.
            let is_unsigned = is_archive(&self.origin) || registry::client(tree, id).is_none();
            let open = client.rule.clone();
            let open = open.map(|rule| ClosedClient { rule, readmission: Readmission::WithAll });
            let mut closed = open.or_else(|| registry::closed(tree, id));
            if let Some(ClosedClient { readmission, .. }) = &mut closed {
                if client.key.is_none() && !self.listed.contains_key(&id) {
                    *readmission = Readmission::Revoked;
                } else if is_unsigned && *readmission == Readmission::WithAll {
                    *readmission = Readmission::ByName;
                }
            }
            registry::put(tree, id, &self.revoked(id, client), self.time.into(), closed);
        }
    }

    fn revoked(&self, id: ClientId, client: RegisteredClient) -> RegisteredClient {
        let known = self.listed.get(&id).or_else(|| self.former_names.get(&id));
        let name = known.filter(|_| client.name.is_empty()).cloned().unwrap_or(client.name);
        RegisteredClient { name, key: client.key, rule: None }
    }
}

/// Whether the log has yet to tell when the cluster began to run. Its replicas then report their
/// levels, since only an ordered operation has an agreed time.
pub(crate) fn is_undated(tree: &Tree) -> bool {
    Inherited::load(tree).is_undated
}

/// Logs that the cluster runs, unless that is done.
pub(crate) fn date(tree: &mut Tree, now: Time) {
    let inherited = Inherited::load(tree);
    if inherited.is_undated {
        layout::store(tree, SUCCESSION_KEY, &Inherited { is_undated: false, ..inherited });
        guard::log_restore(tree, now, RESUMED);
    }
}

/// The clients that [`HistoryChange::Readmit`] would readmit, each with its new record.
pub(crate) fn waiting(tree: &Tree) -> Vec<(ClientId, RegisteredClient)> {
    let open = |(id, client)| {
        let closed = registry::closed(tree, id).filter(|it| it.readmission == Readmission::WithAll);
        Some((id, RegisteredClient { rule: Some(closed?.rule), ..client }))
    };
    registry::clients(tree).filter_map(open).collect()
}

impl Reader<'_> {
    /// [`crate::history::HistoryQuestion::Succession`].
    pub(crate) fn succession(&self, after: Option<ClientId>) -> Response {
        let ids = registry::clients_after(self.tree, after).map(|(id, _)| id);
        let closed = ids.filter_map(|id| Some((id, registry::closed(self.tree, id)?)));
        let last_imported = Inherited::load(self.tree).last_imported;
        Response::Succession { last_imported, closed: closed.take(CLIENTS_PAGE).collect() }
    }
}

impl Writer<'_> {
    /// [`HistoryChange::Readmit`].
    pub(crate) fn readmit(&mut self, named: &[ClientId]) -> Outcome {
        if !named.is_empty() {
            return Err(Errno::EINVAL);
        }
        let waiting = waiting(self.tree);
        if waiting.is_empty() {
            return Err(Errno::ENOENT);
        }
        let change = |clients| Operation::ChangeHistory(HistoryChange::Readmit { clients });
        let others = match self.count_request(&change(Vec::new()))? {
            Tally::Enough(others) => others,
            Tally::Waits { asked, needed } => return Ok(Response::Requested { asked, needed }),
        };
        for some in waiting.chunks(LOGGED_CLIENTS_MAX) {
            self.log_change(&change(some.iter().map(|(id, _)| *id).collect()), others.clone());
        }
        for (id, client) in waiting {
            registry::put(self.tree, id, &client, self.now, None);
        }
        Ok(Response::Done)
    }
}
