//! Who runs each replica. The replicas do not agree on that, so only founders are known.

use std::collections::BTreeMap;

use anyhow::Context as _;
use bftfs_config::ClusterFile;
use bftfs_config::input::printable;
use bftfs_fs::registry;
use bftfs_proto::types::{ClientId, ReplicaId};
use bftfs_state::Tree;

/// The founders of a joint cluster, and the names that the operator has given.
#[derive(Debug)]
pub(crate) struct Organisations {
    founders: BTreeMap<ReplicaId, (ClientId, String)>,
    given: BTreeMap<ReplicaId, String>,
}

impl Organisations {
    pub(crate) fn new(file: &ClusterFile, given: BTreeMap<ReplicaId, String>) -> Self {
        let named = |(replica, id)| (replica, (id, file.clients[&id].name.clone()));
        Self { founders: file.founders().into_iter().map(named).collect(), given }
    }

    /// Only a joint cluster has founders.
    pub(super) fn is_joint(&self) -> bool {
        !self.founders.is_empty()
    }

    /// A founder that no longer administers may have been replaced. It is not named, so that it is
    /// not blamed for the machine of its successor.
    pub(super) fn of(&self, replica: ReplicaId, tree: &Tree) -> Option<String> {
        let administers = |(id, _): &&(ClientId, String)| {
            let rule = registry::client(tree, *id).and_then(|client| client.rule);
            rule.is_some_and(|rule| rule.admin)
        };
        let founder = self.founders.get(&replica).filter(administers).map(|(_, name)| name);
        self.given.get(&replica).or(founder).cloned()
    }
}

/// Parses `ID=NAME`.
pub(crate) fn parse(text: &str) -> anyhow::Result<(ReplicaId, String)> {
    let both = text.split_once('=').filter(|(_, name)| !name.trim().is_empty());
    both.and_then(|(id, name)| Some((ReplicaId(id.parse().ok()?), printable(name.trim()))))
        .context("give the id of a replica and a name, like 3=centre")
}
