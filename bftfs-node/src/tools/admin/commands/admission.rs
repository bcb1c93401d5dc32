//! What lets one round of approval admit a client, make its subtree and reserve room for it.

use anyhow::ensure;
use bftfs_fs::history::{HistoryChange, SubtreeAdmission};
use bftfs_fs::{IdRange, Operation, RegisteredClient, Rule};
use bftfs_node_server::history::quoted_path;
use bftfs_proto::types::ClientId;
use bytes::Bytes;

use crate::tools::admin::connection::Session;
use crate::tools::admin::connection::requests::SEE;

/// The change that admits a client and makes this subtree.
pub(super) fn with_subtree(
    session: &Session,
    client: ClientId,
    mut record: RegisteredClient,
    path: Bytes,
) -> anyhow::Result<Operation> {
    record.rule.iter_mut().for_each(|rule| rule.subtree = None);
    let mut names = path.split(|byte| *byte == b'/');
    ensure!(
        names.clone().all(|name| name != b".snapshots"),
        "nobody was admitted: mounts show snapshots as .snapshots, so a subtree needs another name"
    );
    let top = names.next().unwrap_or_default();
    let is_retained = is_or_will_be_retained(session, top)?;
    let owner = record.rule.as_ref().map(owner).unwrap_or_default();
    let admission = SubtreeAdmission { client, record, path, owner, is_retained };
    Ok(Operation::ChangeHistory(HistoryChange::Admit(admission.into())))
}

/// Whether somebody asked for this key before its subtree, a retained directory, was made. The same
/// command must then ask for the same change.
pub(super) fn was_asked_before(
    session: &Session,
    client: &RegisteredClient,
    path: &[u8],
) -> anyhow::Result<bool> {
    let is_it = |change: &Operation| {
        matches!(change, Operation::ChangeHistory(HistoryChange::Admit(it))
            if it.is_retained && it.path == path && it.record.key == client.key)
    };
    Ok(!path.contains(&b'/') && session.requests()?.waiting.iter().any(|it| is_it(&it.change)))
}

/// The user and group as which a client most likely acts.
fn owner(rule: &Rule) -> (u32, u32) {
    let pick = |ranges: &[IdRange], squashed: Option<u32>| {
        let lowest = ranges.iter().map(|it| it.first).min().unwrap_or(0);
        let is_listed = |id: &u32| ranges.iter().any(|it| (it.first..=it.last).contains(id));
        squashed.filter(|id| lowest == 0 || is_listed(id)).unwrap_or(lowest)
    };
    let (uid, gid) = rule.squash.unzip();
    (pick(&rule.uids, uid), pick(&rule.gids, gid))
}

/// Whether a name in the root is retained, or this administrator asks for that.
fn is_or_will_be_retained(session: &Session, top: &[u8]) -> anyhow::Result<bool> {
    use HistoryChange::{Retain, RetainWith};
    // In this order, one that is being approved is in at least one of them.
    let is_asked = session.requests()?.of(session.id).any(|it| {
        matches!(&it.change, Operation::ChangeHistory(Retain { name, .. } | RetainWith { name, .. })
            if name == top)
    });
    Ok(is_asked || session.history()?.retained.iter().any(|it| it.name == top))
}

/// Whether a retained directory has a grace, once the requests of this administrator are approved.
pub(super) fn has_or_will_have_grace(session: &Session, top: &[u8]) -> anyhow::Result<bool> {
    for request in session.requests()?.of(session.id) {
        if let Operation::ChangeHistory(change) = &request.change
            && let HistoryChange::RetainWith { name, grace_secs: Some(secs), .. } = change
            && name == top
        {
            return Ok(*secs > 0);
        }
    }
    let ino = session.history()?.retained.iter().find(|it| it.name == top).map(|it| it.ino);
    let terms = session.retention()?.map(|it| it.terms).unwrap_or_default();
    Ok(terms.iter().any(|(its, terms)| Some(*its) == ino && terms.grace_secs > 0))
}

/// The client with this id or name whose admission this administrator asks for.
pub(super) fn asked_client(session: &Session, which: &str) -> anyhow::Result<Option<ClientId>> {
    let requests = session.requests()?;
    let mut asked = requests.of(session.id).filter_map(|it| it.change.client_record());
    Ok(asked.find(|(id, it)| it.name == which || id.to_string() == which).map(|(id, _)| id))
}

/// Refuses a reservation unless its directory and client exist, or this administrator asks for
/// them. The replicas check the one only at the last approval, and the other never.
pub(super) fn check_reservation(session: &Session, change: &HistoryChange) -> anyhow::Result<()> {
    let HistoryChange::Reserve { name, client, balance: Some(_) } = change else { return Ok(()) };
    ensure!(
        is_or_will_be_retained(session, name)?,
        "nothing was changed: {} is no retained directory: see `bftfs-node admin retained`",
        quoted_path(name)
    );
    if let Some(id) = *client {
        ensure!(
            asked_client(session, &id.to_string())?.is_some()
                || session.clients()?.iter().any(|it| it.id == id),
            "nothing was changed: client {id} is not admitted: approve that first; see {SEE}"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_subtree_belongs_to_a_user_of_its_client() {
        let of = |ranges: &[(u32, u32)], squash: Option<u32>| {
            let uids = Vec::from_iter(ranges.iter().map(|&(first, last)| IdRange { first, last }));
            owner(&Rule { uids, squash: squash.map(|id| (id, id)), ..Rule::default() }).0
        };
        assert_eq!([of(&[], None), of(&[], Some(9)), of(&[(0, 5)], Some(9))], [0, 9, 9]);
        assert_eq!([None, Some(9), Some(6)].map(|it| of(&[(7, 7), (5, 6)], it)), [5, 5, 6]);
    }
}
