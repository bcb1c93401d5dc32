//! `bftfs-node admin list`, `add`, `set` and `revoke`: who may use the cluster.

use std::fmt;
use std::path::Path;

use anyhow::{Context as _, anyhow, bail, ensure};
use bftfs_certs::allotted_id;
use bftfs_fs::approvals::approved_level;
use bftfs_fs::{
    AdminRequest, Errno, IdRange, Operation, Outcome, RegisteredClient, Response, Rule, Time,
};
use bftfs_net::cluster_file::is_client_name;
use bftfs_net::identity::{Certificate, dns_names};
use bftfs_node_server::history::quoted_path;
use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::{ClientId, Principal};
use serde_json::{Value, json};

use super::approvals::Requested;
use super::handout::Handout;
use super::review::Paths;
use super::rule::RuleOptions;
use super::slips::Slip;
use super::{NO_ADMINISTRATOR, Session, Unconfirmed};

const GIVE_RULE: &str = "give a complete rule with --read-only or --read-write, --subtree, --uids, \
                         --gids and --squash. A rule without restrictions is `--read-write \
                         --subtree / --uids any --gids any --squash none`";

#[derive(Debug, thiserror::Error)]
#[error("you ask to admit another client under the same id: withdraw that, or use `admin add`")]
struct IdTaken;

/// A client that is in the registry or in the cluster file.
pub(super) struct KnownClient {
    pub(super) id: ClientId,
    pub(super) client: RegisteredClient,
    /// It is in the cluster file only.
    pub(super) listed_only: bool,
}

impl Session {
    /// Returns all clients in the order of their ids.
    pub(super) fn clients(&self) -> anyhow::Result<Vec<KnownClient>> {
        let (mut known, mut after) = (Vec::new(), None);
        loop {
            let (clients, end) = match self.request(Operation::ListClients { after })? {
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

    /// Finds a client by its id or name.
    pub(super) fn find(&self, which: &str) -> anyhow::Result<KnownClient> {
        find(self.clients()?, which)
    }

    pub(super) fn list(&self, as_json: bool) -> anyhow::Result<()> {
        let clients = self.clients()?;
        let paths = self.paths(clients.iter().map(|known| &known.client))?;
        if as_json {
            let all: Vec<Value> = clients.iter().map(|known| self.to_json(known, &paths)).collect();
            println!("{}", Value::Array(all));
        } else {
            clients.iter().for_each(|known| println!("{}", known.shown(&paths)));
        }
        Ok(())
    }

    fn to_json(&self, known: &KnownClient, paths: &Paths) -> Value {
        let KnownClient { id, client, listed_only } = known;
        let pinned = || self.file.clients.get(id).map(|member| member.key);
        let key = client.key.or_else(pinned).map(|key| Digest(key.0).to_string());
        let path = client.rule.as_ref().and_then(|rule| paths.get(&rule.subtree?));
        json!({
            "id": id.0,
            "name": client.name,
            "key": key,
            "revoked": client.rule.is_none(),
            "rule": client.rule,
            "subtree_path": path.map(|path| format!("/{}", String::from_utf8_lossy(path))),
            "only_in_cluster_file": listed_only,
        })
    }

    pub(super) fn add(
        &self,
        certificate: &Path,
        name: &str,
        out: Option<&Path>,
        options: &RuleOptions,
    ) -> anyhow::Result<()> {
        ensure!(
            is_client_name(name),
            "the name \"{name}\" must be lower-case letters, digits and hyphens, at most 50"
        );
        ensure!(name.parse::<u32>().is_err(), "the name \"{name}\" would be taken for an id");
        let key = self.client_key(certificate)?;
        // The users of a joint cluster make their certificates themselves.
        let allotted = allotted_id(certificate).filter(|_| !self.file.is_joint());
        let mut id = self.choose_id(&key, name, allotted)?;
        let rule = self.rule(options, Rule::default())?;
        let client = RegisteredClient { name: name.into(), key: Some(key), rule: Some(rule) };
        loop {
            match self.change_client(id, client.clone(), Some(key), Some(certificate), out) {
                // A concurrent command was first.
                Err(error) if error.is::<IdTaken>() => {
                    let next = self.choose_id(&key, name, allotted)?;
                    ensure!(next != id, IdTaken);
                    id = next;
                }
                done => return done,
            }
        }
    }

    /// Has a record written, and says what the user with this key needs.
    fn change_client(
        &self,
        id: ClientId,
        client: RegisteredClient,
        key: Option<PublicKey>,
        certificate: Option<&Path>,
        out: Option<&Path>,
    ) -> anyhow::Result<()> {
        let paths = self.paths([&client])?;
        let handout = key.map(|key| self.hand_out(id, &client.name, key, out)).transpose()?;
        let written = self.write_client(id, &client);
        if written.as_ref().is_err_and(|it| !it.is::<Requested>() && !it.is::<Unconfirmed>()) {
            handout.iter().for_each(Handout::withdraw);
        } else if let Some(slip) = certificate.and_then(|it| Slip::of_certificate(it, &client.name))
        {
            slip.warn(written.as_ref().err().and_then(anyhow::Error::downcast_ref));
        }
        written?;
        println!("{}", KnownClient { id, client, listed_only: false }.shown(&paths));
        if let Some(handout) = handout {
            println!("{handout}");
        }
        Ok(())
    }

    /// Returns the id of a client to be admitted: its own if it is already known or asked for, the
    /// one that was set aside for it, or a new one.
    fn choose_id(
        &self,
        key: &PublicKey,
        name: &str,
        allotted: Option<ClientId>,
    ) -> anyhow::Result<ClientId> {
        // In this order, a client that is being approved is in at least one of them.
        let (requests, clients) = (self.requests()?, &self.clients()?);
        let listed = match self.file.principal(key) {
            Some(Principal::Client(id)) => Some(id),
            _ => None,
        };
        let registered = clients.iter().find(|known| known.client.key == Some(*key));
        if let Some(known) = registered.filter(|known| known.client.rule.is_some()) {
            bail!("its key already belongs to client {}: use `admin set`", known.id);
        }
        let own = registered.map(|known| known.id).or(listed);
        let same_name = clients.iter().find(|known| known.client.name == name);
        if let Some(other) = same_name.filter(|other| Some(other.id) != own) {
            bail!(
                "client {} already has the name \"{name}\". If this is its new key, use `admin set \
                 {name} --certificate`; otherwise choose another name",
                other.id
            );
        }
        let is_new = |id: &ClientId| clients.iter().all(|known| known.id != *id);
        let asked: Vec<_> = requests.clients().filter(|(id, _)| is_new(id)).collect();
        let same = asked.iter().find(|(_, other)| *other == Some(*key)).map(|(id, _)| *id);
        let mut free = allotted.filter(is_new).into_iter().chain(free_ids(clients));
        let next = || free.find(|id| asked.iter().all(|(other, _)| other != id));
        own.or(same).or_else(next).context("there are no more client ids")
    }

    pub(super) fn set(
        &self,
        which: &str,
        certificate: Option<&Path>,
        out: Option<&Path>,
        as_before: bool,
        options: &RuleOptions,
    ) -> anyhow::Result<()> {
        let known = self.find(which)?;
        let (id, mut client) = (known.id, known.client.clone());
        let before = self.rule_to_change(&known, as_before, options)?;
        client.rule = Some(self.rule(options, before)?);
        if is_name_of_approval(id, &client) {
            client.name = format!("client-{}", id.0);
        }
        if let Some(certificate) = certificate {
            let is_founder = self.file.clients.get(&id).is_some_and(|listed| listed.admin);
            ensure!(
                !(is_founder && self.file.is_joint()),
                "the keys of the founders are part of the fingerprint: revoke \"{}\", and then add \
                 its new key under another name",
                client.name
            );
            client.key = Some(self.client_key(certificate)?);
        }
        let pinned = self.file.clients.get(&id).map(|member| member.key);
        let key = client.key.or(pinned).filter(|_| certificate.is_some() || out.is_some());
        if let Some(key) = key.filter(|_| client == known.client && known.listed_only) {
            // A record for it would need approvals.
            println!(
                "{}\n{}",
                known.shown(&Paths::new()),
                self.hand_out(id, &client.name, key, out)?
            );
            return Ok(());
        }
        self.change_client(id, client, key, certificate, out)
    }

    /// The rule to which the options of `set` are applied.
    fn rule_to_change(
        &self,
        known: &KnownClient,
        as_before: bool,
        options: &RuleOptions,
    ) -> anyhow::Result<Rule> {
        let name = &known.client.name;
        match &known.client.rule {
            Some(_) if as_before => bail!("\"{name}\" is not revoked: leave out --as-before"),
            Some(rule) => Ok(rule.clone()),
            None if as_before => self.logged_rule(known.id)?.with_context(|| {
                format!("`bftfs-node admin log` has no rule of \"{name}\": {GIVE_RULE}")
            }),
            None if options.is_whole() => Ok(Rule::default()),
            None => bail!(
                "the access of \"{name}\" was revoked and its rule deleted: {GIVE_RULE}. If \
                 `bftfs-node admin log` has its last rule, --as-before takes that"
            ),
        }
    }

    /// Refuses an administrator more than a joint cluster has replicas. Whoever has two of their
    /// keys has two votes.
    fn check_administrators(&self, new: ClientId) -> anyhow::Result<()> {
        let others = self.clients()?.into_iter().filter(|known| known.id != new);
        let others = others.filter(|known| is_admin(&known.client)).count();
        let replicas = self.agreed()?.file.count();
        ensure!(
            others < replicas || self.find(&new.to_string()).is_ok_and(|it| is_admin(&it.client)),
            "{replicas} replicas have {others} administrators already, and an organisation with \
             two of them would have two votes: revoke the one that this replaces first"
        );
        Ok(())
    }

    /// Reads the key in a client's certificate.
    fn client_key(&self, certificate: &Path) -> anyhow::Result<PublicKey> {
        let key = Certificate::load(certificate)?.key;
        if let Some(replica @ Principal::Replica(_)) = self.file.principal(&key) {
            bail!("this certificate belongs to {replica}, not to a client");
        }
        // It may be the next one of a replica, which could never use its key then.
        if let Some(name) = dns_names(certificate)?.iter().find(|it| it.starts_with("replica-")) {
            bail!("this certificate belongs to {name:?}, not to a client");
        }
        Ok(key)
    }

    pub(super) fn revoke(&self, which: &str) -> anyhow::Result<()> {
        let KnownClient { id, client, .. } = self.find(which)?;
        check_outcome(&client.name, &self.request(Operation::RevokeClient { client: id })?)?;
        println!("client {id} \"{}\" no longer has access", client.name);
        Ok(())
    }

    /// Writes a client's record. Repeats the request while the replicas still index the file
    /// system, or a mount returns the subtree.
    pub(super) fn write_client(
        &self,
        client: ClientId,
        record: &RegisteredClient,
    ) -> anyhow::Result<()> {
        if self.file.is_joint() && is_admin(record) {
            self.check_administrators(client)?;
        }
        let mut waiting = false;
        loop {
            let operation = Operation::SetClient { client, record: record.clone() };
            match self.request(operation)? {
                Err(Errno::EBUSY) if waiting => {}
                Err(Errno::EBUSY) => {
                    eprintln!(
                        "the replicas are indexing the file system, or a mount has to return the \
                         subtree; this may take a while"
                    );
                    waiting = true;
                }
                outcome => return check_outcome(&record.name, &outcome),
            }
        }
    }
}

/// Whether a request for this record would be taken for the approval of a level. A tool of release
/// da18de4 that approves one gives the administrator such a name.
fn is_name_of_approval(id: ClientId, record: &RegisteredClient) -> bool {
    let change = Operation::SetClient { client: id, record: record.clone() };
    approved_level(&AdminRequest { administrator: id, change, until: Time::default() }).is_some()
}

/// The client with this id, or else the only one with this name. The replicas accept any name, also
/// that of another client, or a number.
fn find(mut clients: Vec<KnownClient>, which: &str) -> anyhow::Result<KnownClient> {
    let id = which.parse().ok().map(ClientId);
    let is_id = clients.iter().any(|known| Some(known.id) == id);
    clients.retain(|known| if is_id { Some(known.id) == id } else { known.client.name == which });
    ensure!(
        clients.len() <= 1,
        "several clients have the name \"{which}\": give an id from `bftfs-node admin list`"
    );
    clients
        .pop()
        .ok_or_else(|| anyhow!("there is no client \"{which}\": see `bftfs-node admin list`"))
}

/// The ids that no client has: those after the highest one, and then the gaps. Whoever asks for a
/// client can choose its id, so the highest one may be the last.
fn free_ids(clients: &[KnownClient]) -> impl Iterator<Item = ClientId> {
    let last = clients.iter().map(|known| known.id.0).max().unwrap_or(0);
    let later = (last..=u32::MAX).skip(1).map(ClientId).take_while(|id| id.as_replica().is_none());
    let gaps = (1..last).map(ClientId).filter(|id| clients.iter().all(|known| known.id != *id));
    later.chain(gaps)
}

/// The name of a client, or else its id.
pub(super) fn name_of(clients: &[KnownClient], id: ClientId) -> String {
    // `restore --new-administrators` logs its changes under this id.
    if id == ClientId(0) && clients.iter().all(|known| known.id != id) {
        return super::guard::OPERATORS.into();
    }
    let known = clients.iter().find(|known| known.id == id && !known.client.name.is_empty());
    known.map_or_else(|| id.to_string(), |known| known.client.name.clone())
}

pub(super) fn is_admin(client: &RegisteredClient) -> bool {
    client.rule.as_ref().is_some_and(|rule| rule.admin)
}

/// Translates the outcome of a change into a message.
fn check_outcome(name: &str, outcome: &Outcome) -> anyhow::Result<()> {
    match outcome {
        Ok(_) => Ok(()),
        Err(Errno::EPERM) => bail!(
            "\"{name}\" is the last administrator, or one of as many as have to ask for a change: \
             appoint another one first"
        ),
        Err(Errno::EEXIST) => bail!("another client already has the key of \"{name}\""),
        Err(Errno::EAGAIN) => Err(IdTaken.into()),
        Err(Errno::ENOSPC) => bail!("the cluster has the maximum number of clients"),
        Err(Errno::ENOTDIR) => bail!("the subtree of \"{name}\" is not a directory"),
        Err(Errno::EINVAL) => bail!(
            "the rule of \"{name}\" is refused: at most {} ranges of users and of groups",
            bftfs_fs::RANGES_MAX
        ),
        Err(errno) => bail!("\"{name}\" was not changed: {errno}"),
    }
}

impl KnownClient {
    /// One line with its name and rule.
    pub(super) fn shown(&self, paths: &Paths) -> String {
        let mut line = String::new();
        self.write(&mut line, paths).expect("a string takes all");
        line
    }

    fn write(&self, f: &mut impl fmt::Write, paths: &Paths) -> fmt::Result {
        write!(f, "client {} \"{}\": ", self.id, self.client.name)?;
        let Some(rule) = &self.client.rule else { return f.write_str("revoked") };
        f.write_str(if rule.read_only { "read-only" } else { "read-write" })?;
        match rule.subtree {
            Some(top) => write!(f, ", within directory {top}")?,
            None => f.write_str(", the whole file system")?,
        }
        if let Some(path) = rule.subtree.and_then(|top| paths.get(&top)) {
            write!(f, " {}", quoted_path(path))?;
        }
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
        if self.listed_only {
            f.write_str(" (only in the cluster file)")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bftfs_proto::types::ReplicaId;

    use super::*;

    fn known(all: &[(u32, &str)]) -> Vec<KnownClient> {
        let one = |&(id, name): &(u32, &str)| {
            let client = RegisteredClient { name: name.into(), ..RegisteredClient::default() };
            KnownClient { id: ClientId(id), client, listed_only: false }
        };
        all.iter().map(one).collect()
    }

    #[test]
    fn a_name_that_asks_for_a_level_is_recognised() {
        let names = [(1, "asks-for-level-2"), (1, "asks-for-level-02"), (1, "east")];
        let found = known(&names).into_iter().map(|it| is_name_of_approval(it.id, &it.client));
        assert!(found.eq([true, true, false]));
    }

    #[test]
    fn no_name_stands_for_another_client() {
        let all = [(1, "3"), (2, "east"), (3, "west"), (4, "east"), (5, "9")];
        let found = ["3", "west", "east", "4", "9", "north"]
            .map(|which| find(known(&all), which).ok().map(|known| known.id.0));
        assert_eq!(found, [Some(3), Some(3), None, Some(4), Some(5), None]);
    }

    #[test]
    fn a_client_with_the_last_id_leaves_ids_for_others() {
        let next = |highest| free_ids(&known(&[(1, "a"), (highest, "b")])).next();
        assert_eq!(next(7), Some(ClientId(8)));
        assert_eq!(next(ReplicaId(0).as_client().0 - 1), Some(ClientId(2)));
    }
}
