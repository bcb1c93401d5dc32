//! `bftfs-node admin list`, `add`, `set` and `revoke`: who may use the cluster.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use bftfs_certs::key_of_client;
use bftfs_config::cluster_file::{REFOUNDER_IDS, is_client_name};
use bftfs_config::identity::Identity;
use bftfs_fs::approvals::approved_level;
use bftfs_fs::history::HistoryChange;
use bftfs_fs::{
    AdminRequest, Errno, Operation, Outcome, Readmission, RegisteredClient, Rule, Time,
};
use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::{ClientId, Principal};
use clap::Args;
use serde_json::{Value, json};

use super::admission;
use super::change::{Requested, request};
use super::handout::{Handout, hand_out};
use super::rule::{RuleOptions, first_rule, rule};
use crate::tools::admin::connection::clients::{KnownClient, Paths, is_admin};
use crate::tools::admin::connection::{Session, Unconfirmed};
use crate::tools::admin::wording::history::refused_subtree;
use crate::tools::admin::wording::review::{describe, shown};
use crate::tools::text;

const GIVE_RULE: &str = "give a complete rule with --read-only or --read-write, --subtree, --uids, \
                         --gids and --squash. A rule without restrictions is `--read-write \
                         --subtree / --uids any --gids any --squash none`";

#[derive(Debug, thiserror::Error)]
#[error("you ask to admit another client under the same id: withdraw that, or use `admin add`")]
struct IdTaken;

#[derive(Args)]
pub(super) struct Add {
    /// Its certificate (PEM), made for this name
    #[arg(long)]
    certificate: PathBuf,
    /// The client's name
    name: String,
    /// Write the client's cluster file to this new file
    #[arg(long)]
    out: Option<PathBuf>,
    #[command(flatten)]
    rule: RuleOptions,
}

#[derive(Args)]
pub(super) struct Set {
    /// The client's id or name
    client: String,
    /// A new certificate (PEM), if the client has a new key. The old key is refused
    /// immediately, and its mounts lose their unsent changes
    #[arg(long)]
    certificate: Option<PathBuf>,
    /// Write the client's cluster file to this new file
    #[arg(long)]
    out: Option<PathBuf>,
    /// Give a revoked client the rule that a restore has kept, its last one in `admin log`, or
    /// that of the cluster file if it never had another. Other options change that rule
    #[arg(long)]
    as_before: bool,
    #[command(flatten)]
    rule: RuleOptions,
}

pub(super) fn list(session: &Session, as_json: bool) -> anyhow::Result<()> {
    let clients = session.clients()?;
    let paths = session.paths(clients.iter().map(|known| &known.client))?;
    if as_json {
        let all: Vec<Value> = clients.iter().map(|known| to_json(session, known, &paths)).collect();
        println!("{}", Value::Array(all));
    } else {
        clients.iter().for_each(|known| println!("{}", shown(known, &paths)));
        let closed = session.succession()?.closed.into_values();
        if let count @ 1.. = closed.filter(|it| it.readmission != Readmission::Revoked).count() {
            eprintln!("{count} of the revoked ones wait for `bftfs-node admin readmit`");
        }
    }
    Ok(())
}

fn to_json(session: &Session, known: &KnownClient, paths: &Paths) -> Value {
    let KnownClient { id, client, listed_only } = known;
    let pinned = || session.file.clients.get(id).map(|member| member.key);
    let key = client.key.or_else(pinned).map(|key| Digest(key.0).to_string());
    let path = client.rule.as_ref().and_then(|rule| paths.get(&rule.subtree?));
    json!({
        "id": id.0,
        "name": client.name,
        "key": key,
        "revoked": client.rule.is_none(),
        "rule": client.rule,
        "subtree_path": path.map(|path| format!("/{}", text::plain(path))),
        "only_in_cluster_file": listed_only,
    })
}

pub(super) fn add(session: &Session, add: &Add) -> anyhow::Result<()> {
    let Add { certificate, name, out, rule: options } = add;
    let out = out.as_deref();
    ensure!(
        is_client_name(name),
        "the name {name:?} must be lower-case letters, digits and hyphens, at most 50"
    );
    ensure!(name.parse::<u32>().is_err(), "the name \"{name}\" would be taken for an id");
    let key = client_key(session, certificate, name)?;
    let mut id = choose_id(session, &key, name)?;
    let file = certificate.display();
    options.require_reach(&format!("bftfs-node admin add {name} --certificate {file} ..."))?;
    let ((rule, is_missing), path) = (first_rule(session, options)?, options.subtree_path());
    let client = RegisteredClient { name: name.into(), key: Some(key), rule: Some(rule) };
    let makes_subtree = is_missing || admission::was_asked_before(session, &client, &path)?;
    loop {
        let change = if makes_subtree {
            admission::with_subtree(session, id, client.clone(), path.clone())?
        } else {
            Operation::SetClient { client: id, record: client.clone() }
        };
        match change_client(session, &change, Some(key), Some(certificate), out) {
            // A concurrent command was first.
            Err(error) if error.is::<IdTaken>() => {
                let next = choose_id(session, &key, name)?;
                ensure!(next != id, IdTaken);
                id = next;
            }
            done => return done,
        }
    }
}

/// Has a record written, and says what the user with this key needs.
fn change_client(
    session: &Session,
    change: &Operation,
    key: Option<PublicKey>,
    certificate: Option<&Path>,
    out: Option<&Path>,
) -> anyhow::Result<()> {
    let (id, client) = change.client_record().expect("it is of a client");
    let paths = session.paths([client])?;
    let handout = key.map(|key| hand_out(session, id, &client.name, key, out)).transpose()?;
    let mut written = write_client(session, change);
    if id == session.id
        && written.as_ref().is_err_and(anyhow::Error::is::<Unconfirmed>)
        && certificate.and_then(|it| own_record(session, it)).as_ref() == Some(client)
    {
        written = Ok(());
    }
    if written.as_ref().is_err_and(|it| !it.is::<Requested>() && !it.is::<Unconfirmed>()) {
        handout.iter().for_each(Handout::withdraw);
    }
    written?;
    if matches!(change, Operation::SetClient { .. }) {
        println!(
            "{}",
            shown(&KnownClient { id, client: client.clone(), listed_only: false }, &paths)
        );
    } else {
        println!("{}", describe(change, None));
    }
    if let Some(handout) = handout {
        println!("{handout}");
    }
    Ok(())
}

/// Reads this administrator's record with the key that lies beside its new certificate. The
/// replicas refuse the old one from the moment of the change.
fn own_record(session: &Session, certificate: &Path) -> Option<RegisteredClient> {
    let (key, mut file) = (certificate.with_extension("key"), session.file.clone());
    let public = Identity::load(certificate, &key).ok()?.signer().public();
    file.clients.get_mut(&session.id)?.key = public;
    let file = file.with_entry(certificate, public);
    let new = Session::start(&file.path, certificate, &key, session.timeout).ok()?;
    let found = new.find(&session.id.to_string());
    new.close();
    Some(found.ok()?.client)
}

/// Returns the id of a client to be admitted: its own if it is already known or asked for, or a
/// new one.
fn choose_id(session: &Session, key: &PublicKey, name: &str) -> anyhow::Result<ClientId> {
    // In this order, a client that is being approved is in at least one of them.
    let (requests, clients) = (session.requests()?, &session.clients()?);
    let listed = match session.file.principal(key) {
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
    let mut free = free_ids(clients);
    let next = || free.find(|id| asked.iter().all(|(other, _)| other != id));
    own.or(same).or_else(next).context("there are no more client ids")
}

pub(super) fn set(session: &Session, set: &Set) -> anyhow::Result<()> {
    let (certificate, out) = (set.certificate.as_deref(), set.out.as_deref());
    let known = session.find(&set.client)?;
    let (id, mut client) = (known.id, known.client.clone());
    let before = rule_to_change(session, &known, set)?;
    client.rule = Some(rule(session, &set.rule, before)?);
    if is_name_of_approval(id, &client) {
        client.name = format!("client-{}", id.0);
    }
    if let Some(certificate) = certificate {
        let is_founder = session.file.clients.get(&id).is_some_and(|listed| listed.admin);
        ensure!(
            !(is_founder && session.file.is_joint()),
            "the keys of the founders are part of the fingerprint: revoke \"{}\", and then add \
             its new key under another name",
            client.name
        );
        client.key = Some(client_key(session, certificate, &known.client.name)?);
    }
    let pinned = session.file.clients.get(&id).map(|member| member.key);
    let key = client.key.or(pinned).filter(|_| certificate.is_some() || out.is_some());
    // A new record would need approvals, and asking for the present one would withdraw a request.
    let only_shows = if known.listed_only {
        key.is_some()
    } else {
        set.rule.is_empty() && certificate.is_none()
    };
    if only_shows && client == known.client {
        let paths = session.paths([&client])?;
        let handout = key.map(|key| hand_out(session, id, &client.name, key, out)).transpose()?;
        println!("{}", shown(&known, &paths));
        handout.iter().for_each(|handout| println!("{handout}"));
        return Ok(());
    }
    change_client(
        session,
        &Operation::SetClient { client: id, record: client },
        key,
        certificate,
        out,
    )
}

/// The rule to which the options of `set` are applied.
fn rule_to_change(session: &Session, known: &KnownClient, set: &Set) -> anyhow::Result<Rule> {
    let name = &known.client.name;
    match &known.client.rule {
        None if set.as_before
            && let Some(it) = session.succession()?.closed.remove(&known.id) =>
        {
            Ok(it.rule)
        }
        Some(_) if set.as_before => bail!("\"{name}\" is not revoked: leave out --as-before"),
        Some(rule) => Ok(rule.clone()),
        None if set.as_before => session.logged_rule(known.id)?.with_context(|| {
            format!("`bftfs-node admin log` has no rule of \"{name}\": {GIVE_RULE}")
        }),
        None if set.rule.is_whole() => Ok(Rule::default()),
        None => bail!(
            "the access of \"{name}\" was revoked and its rule deleted: {GIVE_RULE}. If \
             `bftfs-node admin log` or a restore has kept its last rule, --as-before takes that"
        ),
    }
}

/// Refuses an administrator more than a joint cluster has replicas. Whoever has two of their
/// keys has two votes.
fn check_administrators(session: &Session, new: ClientId) -> anyhow::Result<()> {
    let others = session.clients()?.into_iter().filter(|known| known.id != new);
    let others = others.filter(|known| is_admin(&known.client)).count();
    let replicas = session.agreed()?.file.count();
    ensure!(
        others < replicas || session.find(&new.to_string()).is_ok_and(|it| is_admin(&it.client)),
        "{replicas} replicas have {others} administrators already, and an organisation with \
         two of them would have two votes: revoke the one that this replaces first"
    );
    Ok(())
}

/// Reads the key in a certificate that was made for the client with this name.
fn client_key(session: &Session, certificate: &Path, name: &str) -> anyhow::Result<PublicKey> {
    let key = key_of_client(certificate, name).context("nothing was changed")?;
    if let Some(replica @ Principal::Replica(_)) = session.file.principal(&key) {
        bail!("this certificate belongs to {replica}, not to a client");
    }
    Ok(key)
}

pub(super) fn revoke(session: &Session, which: &str) -> anyhow::Result<()> {
    let KnownClient { id, client, .. } = session.find(which)?;
    check_outcome(&client.name, &request(session, Operation::RevokeClient { client: id })?)?;
    println!("client {id} \"{}\" no longer has access", client.name);
    Ok(())
}

/// Writes a client's record. Repeats the request while the replicas still index the file
/// system, or a mount returns the subtree.
pub(super) fn write_client(session: &Session, change: &Operation) -> anyhow::Result<()> {
    let (client, record) = change.client_record().expect("it is of a client");
    if session.file.is_joint() && is_admin(record) {
        check_administrators(session, client)?;
    }
    let mut waiting = false;
    loop {
        match request(session, change.clone())? {
            Err(Errno::EBUSY) if waiting => {}
            Err(Errno::EBUSY) => {
                eprintln!(
                    "the replicas are indexing the file system, or a mount has to return the \
                     subtree; this may take a while"
                );
                waiting = true;
            }
            Err(errno)
                if let Operation::ChangeHistory(HistoryChange::Admit(admission)) = change
                    && let Some(why) = refused_subtree(admission, errno) =>
            {
                bail!("\"{}\" was not admitted: {why}", record.name);
            }
            outcome => return check_outcome(&record.name, &outcome),
        }
    }
}

/// Whether a request for this record would be taken for the approval of a level. A tool of release
/// da18de4 that approves one gives the administrator such a name.
fn is_name_of_approval(id: ClientId, record: &RegisteredClient) -> bool {
    let change = Operation::SetClient { client: id, record: record.clone() };
    approved_level(&AdminRequest { administrator: id, change, until: Time::default() }).is_some()
}

/// The ids that no client has: those after the highest one, and then the gaps. Whoever asks for a
/// client can choose its id, so the highest one may be the last.
fn free_ids(clients: &[KnownClient]) -> impl Iterator<Item = ClientId> {
    let is_usual = |id: &u32| !REFOUNDER_IDS.contains(id);
    let last = clients.iter().map(|known| known.id.0).filter(is_usual).max().unwrap_or(0);
    let later = (last..=u32::MAX).skip(1).take_while(|id| ClientId(*id).as_replica().is_none());
    let gaps = (1..last).filter(|id| clients.iter().all(|known| known.id.0 != *id));
    later.take_while(is_usual).chain(gaps.take_while(is_usual)).map(ClientId)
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

#[cfg(test)]
mod tests {
    use bftfs_proto::types::ReplicaId;

    use super::*;
    use crate::tools::admin::connection::clients::tests::known;

    #[test]
    fn a_name_that_asks_for_a_level_is_recognised() {
        let names = [(1, "asks-for-level-2"), (1, "asks-for-level-02"), (1, "east")];
        let found = known(&names).into_iter().map(|it| is_name_of_approval(it.id, &it.client));
        assert!(found.eq([true, true, false]));
    }

    #[test]
    fn a_client_with_the_last_id_leaves_ids_for_others() {
        let next = |highest| free_ids(&known(&[(1, "a"), (highest, "b")])).next();
        assert_eq!(next(7), Some(ClientId(8)));
        assert_eq!(next(REFOUNDER_IDS.start), Some(ClientId(2)));
        assert_eq!(next(REFOUNDER_IDS.start - 1), Some(ClientId(2)));
        assert_eq!(next(ReplicaId(0).as_client().0 - 1), Some(ClientId(2)));
    }
}
