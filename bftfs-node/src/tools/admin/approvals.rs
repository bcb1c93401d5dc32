//! `bftfs-node admin approvals`, `approve` and `withdraw`: changes for which several administrators
//! have to ask.

use std::collections::BTreeSet;
use std::fmt;
use std::process::ExitCode;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use bftfs_fs::approvals::REQUESTS_MAX;
use bftfs_fs::history::{History, HistoryChange};
use bftfs_fs::{AdminRequest, Errno, Operation, Response, approved_level};
use bftfs_net::Identity;
use bftfs_net::cluster_file::ReplicaMember;
use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::ClientId;
use serde_json::{Value, json};

use super::clients::{KnownClient, name_of};
use super::guard::GUARDED;
use super::level::WARNING;
use super::{NO_ADMINISTRATOR, Session, encode, history, replicas};
use crate::period::date;

/// The exit status if a change waits for other administrators.
const REQUESTED: u8 = 3;

/// A change waits for other administrators. Ends a command as errors do.
#[derive(Debug)]
pub(super) struct Requested {
    pub(super) asked: u32,
    pub(super) needed: u32,
    /// The digest of the operation, by which others approve exactly this change.
    pub(super) change: Digest,
}

impl Requested {
    /// Says what others have to do.
    pub(super) fn report(&self, as_json: bool) -> ExitCode {
        let Self { asked, needed, change } = self;
        if as_json {
            let change = change.to_string();
            println!("{}", json!({ "asked": asked, "needed": needed, "change": change }));
        } else {
            println!("{self}");
        }
        ExitCode::from(REQUESTED)
    }
}

impl fmt::Display for Requested {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { asked, needed, change } = self;
        write!(
            f,
            "recorded: {asked} of {needed} administrators. Within a day, another one runs:\n\
             bftfs-node admin approve {change}"
        )
    }
}

impl std::error::Error for Requested {}

/// What administrators ask for.
pub(super) struct Requests {
    /// How many have to ask for the same.
    pub(super) needed: u32,
    requests: Vec<AdminRequest>,
    /// The snapshots, schedules and retained directories, if a request concerns them.
    history: Option<History>,
}

impl Requests {
    /// How many ask for this change beside `own`.
    pub(super) fn others(&self, own: ClientId, change: &Operation) -> u32 {
        let others = self.requests.iter().filter(|request| request.administrator != own);
        others.map(|request| u32::from(request.change == *change)).sum()
    }

    /// The digest of what this administrator asks for.
    pub(super) fn digest_of(&self, own: ClientId) -> Option<Digest> {
        let request = self.requests.iter().find(|request| request.administrator == own);
        request.map(|request| digest(&request.change))
    }

    /// The clients that administrators ask for, each with its key.
    pub(super) fn clients(&self) -> impl Iterator<Item = (ClientId, Option<PublicKey>)> {
        self.requests.iter().filter_map(|request| {
            let Operation::SetClient { client, record } = &request.change else { return None };
            Some((*client, record.key))
        })
    }

    /// Each change, with those who ask for it.
    fn changes(&self) -> impl Iterator<Item = (Digest, &Operation, Vec<&AdminRequest>)> {
        let mut seen = BTreeSet::new();
        let new = self.requests.iter().filter(move |request| seen.insert(digest(&request.change)));
        new.map(|AdminRequest { change, .. }| {
            let by = self.requests.iter().filter(|request| request.change == *change);
            (digest(change), change, by.collect())
        })
    }

    fn to_json(&self, guarded: bool) -> Value {
        let changes = self.changes().map(|(digest, change, by)| {
            let by = by.into_iter().map(|AdminRequest { administrator, until, .. }| {
                json!({ "administrator": administrator.0, "until": date(*until) })
            });
            let (digest, what) = (digest.to_string(), describe(change, self.history.as_ref()));
            json!({ "change": digest, "what": what, "asked": Value::from_iter(by) })
        });
        json!({ "needed": self.needed, "guarded": guarded, "changes": Value::from_iter(changes) })
    }
}

pub(super) fn digest(change: &Operation) -> Digest {
    Digest::of(&encode(change.clone()))
}

impl Session {
    pub(super) fn requests(&self) -> anyhow::Result<Requests> {
        let (needed, mut requests) = match self.request(Operation::ListRequests)? {
            Ok(Response::Requests { needed, requests }) => (needed, requests),
            Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
            Err(errno) => bail!("cannot list the requests: {errno}"),
            Ok(_) => bail!("the replicas sent an unexpected reply"),
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        requests.retain(|request| request.until.sec.try_into().is_ok_and(|until: u64| until > now));
        for request in &mut requests {
            if let Some(level) = approved_level(request) {
                request.change = Operation::RaiseLevel { level };
            }
        }
        let is_of_history = |it: &AdminRequest| matches!(it.change, Operation::ChangeHistory(_));
        let history = requests.iter().any(is_of_history).then(|| self.history()).transpose()?;
        Ok(Requests { needed, requests, history })
    }

    /// Lists what administrators ask for.
    pub(super) fn list_requests(&self, as_json: bool) -> anyhow::Result<()> {
        let (all, guarded) = (self.requests()?, self.is_guarded()?);
        if as_json {
            println!("{}", all.to_json(guarded));
            return Ok(());
        }
        let clients = self.clients()?;
        let name = |id| name_of(&clients, id);
        println!("{}", rule(all.needed));
        if guarded {
            println!("{GUARDED}");
        }
        for (digest, change, by) in all.changes() {
            println!("\n{}", describe_among(&clients, change, all.history.as_ref()));
            if let Operation::SetClient { client, record } = change
                && let Some(now) = clients.iter().find(|known| known.id == *client)
            {
                println!("    in place of {now}");
                if now.client.key != record.key {
                    println!("    with ANOTHER KEY: ask its owner");
                }
            }
            for AdminRequest { administrator, until, .. } in by {
                println!("    asked for by {} until {}", name(*administrator), date(*until));
            }
            println!("    to agree: bftfs-node admin approve {digest}");
        }
        Ok(())
    }

    /// Sets how many administrators have to ask for a change.
    pub(super) fn set_approvals(&self, needed: u32) -> anyhow::Result<()> {
        match self.request(Operation::SetApprovals { needed })? {
            Ok(_) => println!("{}", rule(needed)),
            Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
            Err(Errno::ERANGE) => bail!(
                "{needed} administrators cannot be needed: there must be as many, and it can be 1 \
                 to {REQUESTS_MAX}"
            ),
            Err(errno) => bail!("the number was not changed: {errno}"),
        }
        Ok(())
    }

    /// Asks for the change of this digest, which another administrator asks for.
    pub(super) fn approve(
        &self,
        which: &str,
        unchecked: bool,
        identity: &Identity,
        as_json: bool,
    ) -> anyhow::Result<()> {
        let all = self.requests()?;
        let change = all.changes().find(|(digest, ..)| digest.to_string() == which);
        let (_, change, _) = change.with_context(|| {
            format!(
                "nobody asks for {which}: it was made or withdrawn, or is older than a day. See \
                 `bftfs-node admin approvals`"
            )
        })?;
        println!("{}", describe_among(&self.clients()?, change, all.history.as_ref()));
        if let Operation::SetReplica { replica, key, address, former } = *change {
            let new = key.map(|key| ReplicaMember { key, address });
            let file = self.agreed()?.file;
            // Whoever asked may have left out this check.
            new.map_or(Ok(()), |new| replicas::check(&file, replica, new))?;
            if !unchecked {
                self.check_answers(&file, identity, replica, new)?;
            }
            self.change_replica(replica, key, address, former)
        } else if let Operation::SetClient { client, record } = change {
            self.write_client(*client, record).inspect(|()| println!("the change is made"))
        } else if *change == Operation::Guard {
            self.guard()
        } else if let Operation::RevokeClient { client } = change {
            self.revoke(&client.to_string())
        } else if let Operation::SetApprovals { needed } = *change {
            self.set_approvals(needed)
        } else if let Operation::SetCapacity { bytes, inodes, memory_bytes } = *change {
            self.capacity(bytes, inodes, memory_bytes)
        } else if let Operation::RaiseLevel { level } = *change {
            self.raise_level(level, identity, as_json)
        } else if let Operation::ChangeHistory(change) = change {
            if let HistoryChange::Take { .. } = change {
                self.gather()?;
            }
            self.change_history(change)
        } else {
            bail!("the replicas run another version")
        }
    }

    pub(super) fn withdraw(&self) -> anyhow::Result<()> {
        match self.request(Operation::Withdraw)? {
            Ok(_) => println!("your request was withdrawn"),
            Err(Errno::ENOENT) => bail!("you ask for nothing"),
            Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
            Err(errno) => bail!("your request was not withdrawn: {errno}"),
        }
        Ok(())
    }
}

fn rule(needed: u32) -> String {
    match needed {
        1 => "one administrator changes replicas and administrators".to_owned(),
        _ => format!(
            "{needed} administrators have to ask for a change of replicas, administrators, \
             schedules or periods, to remove a snapshot, and to raise the level"
        ),
    }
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

/// Says what an administrator approves, with the keys. See [`history::describe`] for `before`.
fn describe(change: &Operation, before: Option<&History>) -> String {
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
        let key = client.key.map(|key| format!(", key {}", Digest(key.0))).unwrap_or_default();
        format!("{}{key}", KnownClient { id, client, listed_only: false })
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
