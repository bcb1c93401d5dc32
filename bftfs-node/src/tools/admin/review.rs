//! Says what a change does, in terms of the present names, paths and sizes.

use std::collections::{BTreeMap, BTreeSet};

use bftfs_fs::history::{History, HistoryChange, HistoryQuestion};
use bftfs_fs::registry::PATHS_MAX;
use bftfs_fs::{Capacity, Ino, Operation, RegisteredClient, Response};
use bftfs_proto::Digest;
use bftfs_proto::types::ClientId;
use bytes::Bytes;
use indicatif::BinaryBytes;

use super::approvals::rule;
use super::clients::{KnownClient, is_admin, name_of};
use super::guard::GUARDED;
use super::level::WARNING;
use super::{Session, history};

/// The paths of directories, without the first `/`.
pub(super) type Paths = BTreeMap<Ino, Bytes>;

/// As much of the present state as some changes concern.
#[derive(Default)]
pub(super) struct Review {
    pub(super) clients: Vec<KnownClient>,
    pub(super) paths: Paths,
    pub(super) history: Option<History>,
    pub(super) capacity: Option<Capacity>,
    /// The bytes, inodes and memory of that capacity that are reserved.
    pub(super) reserved: [u64; 3],
}

impl Session {
    pub(super) fn review<'a>(
        &self,
        changes: impl IntoIterator<Item = &'a Operation>,
    ) -> anyhow::Result<Review> {
        let (clients, mut review, mut records) = (self.clients()?, Review::default(), Vec::new());
        for change in changes {
            if let Operation::SetClient { client, record } = change {
                records.push(record);
                records.extend(clients.iter().find(|it| it.id == *client).map(|it| &it.client));
            } else if matches!(change, Operation::ChangeHistory(_)) && review.history.is_none() {
                review.history = Some(self.history()?);
            } else if matches!(change, Operation::SetCapacity { .. }) && review.capacity.is_none() {
                review.capacity = Some(self.read_capacity()?);
                review.reserved = self.reserved();
            }
        }
        Ok(Review { paths: self.paths(records)?, clients, ..review })
    }

    /// The paths of the subtrees in these records, as far as the replicas find them. Below level 4
    /// they find none.
    pub(super) fn paths<'a>(
        &self,
        records: impl IntoIterator<Item = &'a RegisteredClient>,
    ) -> anyhow::Result<Paths> {
        let subtrees = records.into_iter().filter_map(|it| it.rule.as_ref()?.subtree);
        let (mut left, mut paths) = (subtrees.collect::<BTreeSet<_>>(), Paths::new());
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

impl Review {
    pub(super) fn name(&self, id: ClientId) -> String {
        name_of(&self.clients, id)
    }

    /// Whether a change concerns who approves, or how many.
    pub(super) fn is_of_administrators(&self, change: &Operation) -> bool {
        let Operation::SetClient { client, record } = change else {
            return matches!(change, Operation::SetApprovals { .. });
        };
        is_admin(record) || self.clients.iter().any(|it| it.id == *client && is_admin(&it.client))
    }

    /// Says what an administrator approves.
    pub(super) fn summary(&self, change: &Operation) -> String {
        if let Operation::SetClient { client, mut record } = change.clone() {
            if record.name.is_empty() {
                record.name = self.name(client);
            }
            with_key(client, record, &self.paths)
        } else if let Operation::SetCapacity { bytes, inodes, memory_bytes } = *change {
            let old = self.capacity.map(|now| {
                let memory_bytes = memory_bytes.and(Some(now.memory_bytes));
                bounds(bytes.and(Some(now.bytes)), inodes.and(Some(now.inodes)), memory_bytes)
            });
            let old = old.map(|old| format!(" (until now {old})")).unwrap_or_default();
            format!("have a capacity of {}{old}", bounds(bytes, inodes, memory_bytes))
        } else {
            describe_among(&self.clients, change, self.history.as_ref())
        }
    }
}

fn bounds(bytes: Option<u64>, inodes: Option<u64>, memory_bytes: Option<u64>) -> String {
    let memory = memory_bytes.map(|bytes| match bytes {
        u64::MAX => "unbounded memory".into(),
        _ => format!("{} of memory", BinaryBytes(bytes)),
    });
    let all = [
        bytes.map(|it| BinaryBytes(it).to_string()),
        inodes.map(|it| format!("{it} inodes")),
        memory,
    ];
    all.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn with_key(id: ClientId, client: RegisteredClient, paths: &Paths) -> String {
    let key = client.key.map(|key| format!(", key {}", Digest(key.0))).unwrap_or_default();
    format!("{}{key}", KnownClient { id, client, listed_only: false }.shown(paths))
}

/// As [`describe`], with the names of the first administrators, which their records lack.
pub(super) fn describe_among(
    clients: &[KnownClient],
    change: &Operation,
    before: Option<&History>,
) -> String {
    if let Operation::ChangeHistory(HistoryChange::Reserve { client: Some(id), .. }) = change {
        return format!(
            "{} (client {id} is {:?})",
            describe(change, before),
            name_of(clients, *id)
        );
    }
    let mut change = change.clone();
    if let Operation::SetClient { client, record } = &mut change
        && record.name.is_empty()
    {
        record.name = name_of(clients, *client);
    }
    describe(&change, before)
}

/// The field `what` of JSON, with keys and plain numbers. See [`history::describe`] for `before`.
pub(super) fn describe(change: &Operation, before: Option<&History>) -> String {
    if let Operation::SetReplica { replica, key, address, former } = change {
        match (key, former) {
            (None, _) => format!("remove replica {replica}"),
            (Some(key), None) => {
                format!("add replica {replica} at {address}, key {}", Digest(key.0))
            }
            (Some(key), Some(_)) => {
                format!("have replica {replica} at {address}, key {}", Digest(key.0))
            }
        }
    } else if let Operation::SetClient { client: id, record: client } = change.clone() {
        with_key(id, client, &Paths::new())
    } else if let Operation::RevokeClient { client } = change {
        format!("revoke all access of client {client}")
    } else if let Operation::SetApprovals { needed } = *change {
        rule(needed)
    } else if let Operation::SetCapacity { bytes, inodes, memory_bytes } = *change {
        let bounds = [(bytes, "bytes"), (inodes, "inodes"), (memory_bytes, "bytes of memory")];
        let given = bounds.iter().filter_map(|(bound, unit)| Some(format!("{} {unit}", (*bound)?)));
        format!("have a capacity of {}", given.collect::<Vec<_>>().join(", "))
    } else if let Operation::RaiseLevel { level } = change {
        format!("raise the level to {level}; then {WARNING}")
    } else if *change == Operation::Guard {
        format!("guard the cluster: {GUARDED}")
    } else if let Operation::ChangeHistory(change) = change {
        history::describe(change, before)
    } else {
        change.name().to_owned()
    }
}
