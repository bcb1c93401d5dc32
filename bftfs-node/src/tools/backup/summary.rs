//! What commands say about a backup.

use std::fmt;
use std::time::{Duration, SystemTime};

use bftfs_config::ClusterFile;
use bftfs_fs::{RegisteredClient, Rule, approvals, registry};
use bftfs_node_server::certified::Certified;
use bftfs_proto::{Digest, Tree};
use serde::Serialize;

/// A backup, as its file describes it.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Summary {
    pub(super) name: String,
    /// The id of its cluster.
    pub(super) cluster: String,
    /// The agreed time of its last operation (RFC 3339).
    pub(super) time: String,
    /// The last batch that it includes.
    pub(super) batch: u64,
    /// The digest of the state, which the replicas have signed.
    pub(super) digest: String,
}

impl Summary {
    pub(super) fn of(backup: &Certified) -> Self {
        Self {
            name: name_of(backup),
            cluster: backup.cluster.to_string(),
            time: time_of(backup),
            batch: backup.root.seq.0,
            digest: backup.digest().to_string(),
        }
    }
}

fn time_of(backup: &Certified) -> String {
    let time = SystemTime::UNIX_EPOCH + Duration::from_nanos(backup.root.time.0);
    humantime::format_rfc3339_seconds(time).to_string()
}

/// The name of a backup: its time and its last batch. Both are signed.
pub(super) fn name_of(backup: &Certified) -> String {
    format!("{}-{}", time_of(backup).replace(['-', ':'], ""), backup.root.seq.0)
}

/// Why a backup that is signed with former keys is refused.
pub(super) fn former_keys(backup: &Certified) -> String {
    format!(
        "its signers have other keys by now, and whoever has collected the former ones can have \
         forged it. If these were destroyed, or if its digest {} is the one that `bftfs-node \
         backup` printed, add --accept-former-keys",
        backup.digest()
    )
}

/// Who has access to a file system.
#[derive(Debug, Serialize)]
pub(super) struct Admitted {
    /// How many administrators have to ask for a change.
    pub(super) approvals: u32,
    pub(super) clients: Vec<Client>,
}

#[derive(Debug, Serialize)]
pub(super) struct Client {
    pub(super) id: u32,
    pub(super) name: String,
    /// `None` if its access is revoked.
    pub(super) rule: Option<Rule>,
    /// The key that has this access.
    key: Option<String>,
}

impl Admitted {
    /// The clients with a record in the tree, and those that only the cluster file lists.
    pub(super) fn of(tree: &Tree, file: &ClusterFile) -> Self {
        let unrestricted = RegisteredClient { rule: Some(Rule::default()), ..Default::default() };
        let listed = file.clients.keys().map(|id| (*id, unrestricted.clone()));
        let mut records: std::collections::BTreeMap<_, _> = listed.collect();
        records.extend(registry::clients(tree));
        let clients = records.into_iter().map(|(id, RegisteredClient { name, rule, key, .. })| {
            let key = key.or_else(|| Some(file.clients.get(&id)?.key)).filter(|_| rule.is_some());
            let key = key.map(|key| Digest(key.0).to_string());
            let listed = file.clients.get(&id).filter(|_| name.is_empty());
            Client { id: id.0, name: listed.map_or(name, |listed| listed.name.clone()), rule, key }
        });
        Self { approvals: approvals::needed(tree), clients: clients.collect() }
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: ", self.id, self.name.escape_debug())?;
        let Some(rule) = &self.rule else { return f.write_str("revoked") };
        let has_ids = !rule.uids.is_empty() || !rule.gids.is_empty() || rule.squash.is_some();
        f.write_str(if rule.read_only { "reads" } else { "reads and writes" })?;
        f.write_str(if rule.subtree.is_some() { " one directory" } else { " everything" })?;
        f.write_str(if has_ids { ", as some users" } else { "" })?;
        f.write_str(if rule.admin { ", administers" } else { "" })?;
        self.key.iter().try_for_each(|key| write!(f, "\n           key {key}"))
    }
}
