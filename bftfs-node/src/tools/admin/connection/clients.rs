//! Reads who may use the cluster.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{anyhow, bail, ensure};
use bftfs_fs::history::HistoryQuestion;
use bftfs_fs::registry::PATHS_MAX;
use bftfs_fs::{Errno, Ino, Operation, RegisteredClient, Response, Rule};
use bftfs_proto::types::ClientId;
use bytes::Bytes;

use super::{NO_ADMINISTRATOR, Session};

pub(crate) const OPERATORS: &str = "the operators of the replicas";

/// The paths of directories, without the first `/`.
pub(crate) type Paths = BTreeMap<Ino, Bytes>;

/// A client that is in the registry or in the cluster file.
pub(crate) struct KnownClient {
    pub(crate) id: ClientId,
    pub(crate) client: RegisteredClient,
    /// It is in the cluster file only.
    pub(crate) listed_only: bool,
}

impl Session {
    /// Returns all clients in the order of their ids.
    pub(crate) fn clients(&self) -> anyhow::Result<Vec<KnownClient>> {
        let (mut known, mut after) = (Vec::new(), None);
        loop {
            let (clients, end) = match self.send(Operation::ListClients { after })? {
                Ok(Response::Clients { clients, end }) => (clients, end),
                Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
                Err(errno) => bail!("cannot list the clients: {errno}"),
                Ok(_) => bail!("the replicas sent an unexpected reply"),
            };
            after = clients.last().map(|(id, _)| *id);
            let registered = clients.into_iter();
            known.extend(registered.map(|(id, client)| KnownClient {
                id,
                client,
                listed_only: false,
            }));
            if end || after.is_none() {
                break;
            }
        }
        for (&id, member) in &self.file.clients {
            match known.iter_mut().find(|known| known.id == id) {
                // The registry does not contain the names of the first administrators.
                Some(known) if known.client.name.is_empty() => {
                    known.client.name.clone_from(&member.name);
                }
                Some(_) => {}
                None => {
                    let (name, rule) = (member.name.clone(), Some(Rule::default()));
                    let client = RegisteredClient { name, key: None, rule };
                    known.push(KnownClient { id, client, listed_only: true });
                }
            }
        }
        known.sort_by_key(|known| known.id);
        Ok(known)
    }

    /// The number of administrators.
    pub(crate) fn administrators(&self) -> anyhow::Result<usize> {
        Ok(self.clients()?.iter().filter(|known| is_admin(&known.client)).count())
    }

    /// Finds a client by its id or name.
    pub(crate) fn find(&self, which: &str) -> anyhow::Result<KnownClient> {
        find(self.clients()?, which, false)
    }

    /// The same, but of several with one name, this means the revoked one.
    pub(crate) fn find_revoked(&self, which: &str) -> anyhow::Result<KnownClient> {
        find(self.clients()?, which, true)
    }

    /// The paths of the subtrees in these records, as far as the replicas find them. Below level 4
    /// they find none.
    pub(crate) fn paths<'a>(
        &self,
        records: impl IntoIterator<Item = &'a RegisteredClient>,
    ) -> anyhow::Result<Paths> {
        let subtrees = records.into_iter().filter_map(|it| it.rule.as_ref()?.subtree);
        self.paths_of(subtrees.collect())
    }

    /// The paths of some directories, as far as the replicas find them.
    pub(crate) fn paths_of(&self, mut left: BTreeSet<Ino>) -> anyhow::Result<Paths> {
        let mut paths = Paths::new();
        while !left.is_empty() {
            let asked: Vec<_> = left.iter().copied().take(PATHS_MAX).collect();
            let question = HistoryQuestion::Paths { directories: asked.clone() };
            let Ok(Response::Paths(found)) = self.send(Operation::AskHistory(question))? else {
                break;
            };
            // The search may have ended after the last one that it found, or in the first.
            let tried = found.iter().rposition(Option::is_some).unwrap_or(0);
            left = left.into_iter().skip(tried + 1).collect();
            paths.extend(asked.into_iter().zip(found).filter_map(|(ino, it)| Some((ino, it?))));
        }
        Ok(paths)
    }
}

/// The client with this id, or else the only one with this name. The replicas accept any name, also
/// that of another client, or a number.
fn find(
    mut clients: Vec<KnownClient>,
    which: &str,
    is_revoked: bool,
) -> anyhow::Result<KnownClient> {
    let id = which.parse().ok().map(ClientId);
    let is_id = clients.iter().any(|known| Some(known.id) == id);
    clients.retain(|known| if is_id { Some(known.id) == id } else { known.client.name == which });
    // After a restore, an administrator may have the name that it had under another id.
    let is_meant = |known: &KnownClient| known.client.rule.is_none() == is_revoked;
    if clients.iter().any(is_meant) {
        clients.retain(is_meant);
    }
    ensure!(
        clients.len() <= 1,
        "several clients have the name \"{which}\": give an id from `bftfs-node admin list`"
    );
    clients
        .pop()
        .ok_or_else(|| anyhow!("there is no client {which:?}: see `bftfs-node admin list`"))
}

/// The name of a client, or else its id.
pub(crate) fn name_of(clients: &[KnownClient], id: ClientId) -> String {
    // A restore logs its changes under this id.
    if id == ClientId(0) && clients.iter().all(|known| known.id != id) {
        return OPERATORS.into();
    }
    let known = clients.iter().find(|known| known.id == id && !known.client.name.is_empty());
    known.map_or_else(|| id.to_string(), |known| known.client.name.clone())
}

pub(crate) fn is_admin(client: &RegisteredClient) -> bool {
    client.rule.as_ref().is_some_and(|rule| rule.admin)
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn known(all: &[(u32, &str)]) -> Vec<KnownClient> {
        let one = |&(id, name): &(u32, &str)| {
            let client = RegisteredClient { name: name.into(), ..RegisteredClient::default() };
            KnownClient { id: ClientId(id), client, listed_only: false }
        };
        all.iter().map(one).collect()
    }

    #[test]
    fn no_name_stands_for_another_client() {
        let all = [(1, "3"), (2, "east"), (3, "west"), (4, "east"), (5, "9")];
        let found = ["3", "west", "east", "4", "9", "north"]
            .map(|which| find(known(&all), which, false).ok().map(|known| known.id.0));
        assert_eq!(found, [Some(3), Some(3), None, Some(4), Some(5), None]);
    }

    #[test]
    fn of_two_with_one_name_the_caller_says_which_is_meant() {
        for (is_revoked, id) in [(true, 1), (false, 2)] {
            let mut all = known(&[(1, "east"), (2, "east")]);
            all[1].client.rule = Some(Rule::default());
            assert_eq!(find(all, "east", is_revoked).unwrap().id, ClientId(id));
        }
    }
}
