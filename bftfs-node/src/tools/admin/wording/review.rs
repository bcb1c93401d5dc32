//! Says what a change does, in terms of the present names, paths and sizes.

use std::collections::BTreeMap;
use std::fmt;

use bftfs_fs::history::{History, HistoryChange, SubtreeAdmission};
use bftfs_fs::{Capacity, IdRange, Operation, RegisteredClient};
use bftfs_node_server::history::quoted_path;
use bftfs_proto::Digest;
use bftfs_proto::types::ClientId;
use indicatif::BinaryBytes;

use super::history;
use crate::tools::admin::connection::clients::{KnownClient, Paths, is_admin, name_of};

/// What guarding means.
pub(crate) const GUARDED: &str = "approvals also cover the access of clients and the capacity, and \
                                  changes are logged";
/// What raising the level costs.
pub(crate) const WARNING: &str = "a replica that still runs an older program counts as \
                                  faulty, until it is upgraded";

/// As much of the present state as some changes concern.
#[derive(Default)]
pub(crate) struct Review {
    pub(crate) clients: Vec<KnownClient>,
    /// The names that the changes give to clients.
    pub(crate) asked: BTreeMap<ClientId, String>,
    pub(crate) paths: Paths,
    pub(crate) history: Option<History>,
    pub(crate) capacity: Option<Capacity>,
    /// The bytes, inodes and memory of that capacity that are reserved.
    pub(crate) reserved: [u64; 3],
}

impl Review {
    pub(crate) fn name(&self, id: ClientId) -> String {
        name_of(&self.clients, id)
    }

    /// Whether a change concerns who approves, or how many.
    pub(crate) fn is_of_administrators(&self, change: &Operation) -> bool {
        let Operation::SetClient { client, record } = change else {
            return matches!(change, Operation::SetApprovals { .. });
        };
        is_admin(record) || self.clients.iter().any(|it| it.id == *client && is_admin(&it.client))
    }

    /// Says what an administrator approves.
    pub(crate) fn summary(&self, change: &Operation) -> String {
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
        } else if let Operation::ChangeHistory(HistoryChange::Reserve { client: Some(id), .. }) =
            change
            && self.clients.iter().all(|it| it.id != *id)
            && let Some(name) = self.asked.get(id)
        {
            format!("{} (client {id} will be {name:?})", describe(change, self.history.as_ref()))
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
    let key = key_of(&client);
    format!("{}{key}", shown(&KnownClient { id, client, listed_only: false }, paths))
}

fn key_of(client: &RegisteredClient) -> String {
    client.key.map(|key| format!(", key {}", Digest(key.0))).unwrap_or_default()
}

fn admission(
    SubtreeAdmission { client, record, path, owner, is_retained }: &SubtreeAdmission,
) -> String {
    let (uid, gid) = owner;
    let (kind, owned) = match is_retained {
        true if !path.contains(&b'/') => ("retained", String::new()),
        true => ("new retained", format!(" with the owner {uid}:{gid}")),
        false => ("new", format!(" with the owner {uid}:{gid}")),
    };
    let within = format!("within the {kind} directory {}{owned}", quoted_path(path));
    let known = KnownClient { id: *client, client: record.clone(), listed_only: false };
    line(&known, &within) + &key_of(record)
}

/// As [`describe`], with the names of the first administrators, which their records lack.
pub(crate) fn describe_among(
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
    if let Operation::ChangeHistory(HistoryChange::Readmit { clients: ids }) = change
        && !ids.is_empty()
    {
        let named = ids.iter().map(|id| format!("client {id} {:?}", name_of(clients, *id)));
        return format!("readmit {}", Vec::from_iter(named).join(", "));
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
pub(crate) fn describe(change: &Operation, before: Option<&History>) -> String {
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
    } else if let Operation::ChangeHistory(HistoryChange::Admit(it)) = change {
        admission(it)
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

pub(crate) fn rule(needed: u32) -> String {
    match needed {
        1 => "one administrator changes replicas and administrators".to_owned(),
        _ => format!(
            "{needed} administrators have to ask for a change of replicas, administrators, \
             schedules, periods or reservations, to remove a snapshot, and to raise the level"
        ),
    }
}

/// One line with a client's name and rule.
pub(crate) fn shown(known: &KnownClient, paths: &Paths) -> String {
    let within = match known.client.rule.as_ref().and_then(|rule| rule.subtree) {
        Some(top) => {
            let path = paths.get(&top).map(|path| format!(" {}", quoted_path(path)));
            format!("within directory {top}{}", path.unwrap_or_default())
        }
        None => "the whole file system".into(),
    };
    line(known, &within)
}

fn line(known: &KnownClient, within: &str) -> String {
    let mut line = String::new();
    write(known, &mut line, within).expect("a string takes all");
    line
}

fn write(known: &KnownClient, f: &mut impl fmt::Write, within: &str) -> fmt::Result {
    write!(f, "client {} \"{}\": ", known.id, known.client.name)?;
    let Some(rule) = &known.client.rule else { return f.write_str("revoked") };
    f.write_str(if rule.read_only { "read-only" } else { "read-write" })?;
    write!(f, ", {within}")?;
    for (what, ranges) in [("user", &rule.uids), ("group", &rule.gids)] {
        let ranges: Vec<_> =
            ranges.iter().map(|IdRange { first, last }| format!("{first}-{last}")).collect();
        if ranges.is_empty() {
            write!(f, ", as any {what}")?;
        } else {
            write!(f, ", as {what}s {}", ranges.join(" "))?;
        }
    }
    if let Some((uid, gid)) = rule.squash {
        write!(f, ", root acts as {uid}:{gid}")?;
    }
    if rule.admin {
        f.write_str(", administrator")?;
    }
    if known.listed_only {
        f.write_str(" (only in the cluster file)")?;
    }
    Ok(())
}
