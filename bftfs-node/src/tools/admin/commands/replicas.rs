//! `bftfs-node admin replica`: adds and removes replicas, and gives them another key or address,
//! while the cluster runs.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use bftfs_certs::Subject;
use bftfs_config::ClusterFile;
use bftfs_config::cluster_file::ReplicaMember;
use bftfs_config::hosts::Place;
use bftfs_config::identity::{Certificate, dns_names};
use bftfs_fs::{Errno, Operation};
use bftfs_net::{LinkError, Links};
use bftfs_node_server::ops::joint_approvals;
use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::config::{CHECKPOINT_INTERVAL_SEQS, REPLICAS_MAX};
use bftfs_proto::members::Members;
use bftfs_proto::types::{Principal, ReplicaId};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::change::{correct, request};
use super::copies;
use crate::tools::admin::connection::replicas::Agreed;
use crate::tools::admin::connection::{NO_ADMINISTRATOR, Session};

/// How long a new replica has to answer.
const PATIENCE: Duration = Duration::from_secs(5);
/// How often to ask whether the changed replica votes.
const PERIOD: Duration = Duration::from_millis(200);
const OTHER_KEY: &str = "the replica has another key than this change replaces: another \
                         administrator has just changed it, or a cluster file is wrong. Nothing \
                         was changed";

#[derive(Subcommand)]
pub(super) enum Command {
    /// List the replicas, with their keys and addresses
    List,
    /// Give a replica a new key, a new address, or both
    ///
    /// What had its place before counts no more.
    Set(Change),
    /// Add a replica after the last one
    ///
    /// It must be running, with the files from `bftfs-certs replica`. A joint cluster first needs
    /// f+1 approvals for its new size.
    Add(Addition),
    /// Remove the last replica
    ///
    /// Its program stops by itself. To retire another machine, first give its place to the machine
    /// of the last one with `set`.
    Remove {
        /// Its id
        replica: u32,
        /// Do not check first that all others answer
        #[arg(long)]
        unchecked: bool,
    },
}

#[derive(Args)]
pub(super) struct Addition {
    /// The certificate of its key (PEM), from `bftfs-certs replica`
    #[arg(long)]
    certificate: PathBuf,
    /// Its IP address or host name, and :PORT if the port is not 4800
    #[arg(long)]
    address: Place,
    /// Do not check first that the certificate names this replica, and that it and all others
    /// answer
    #[arg(long)]
    unchecked: bool,
}

#[derive(Args)]
pub(super) struct Change {
    /// The replica's id
    replica: u32,
    /// The certificate of its new key (PEM), from `bftfs-certs replica`
    #[arg(long, required_unless_present = "address")]
    certificate: Option<PathBuf>,
    /// Its new IP address or host name, and :PORT if the port is not 4800
    #[arg(long)]
    address: Option<Place>,
    /// Do not check first that the certificate names this replica, that a new machine answers, and
    /// that a quorum is left. Without one, the change cannot be undone
    #[arg(long)]
    unchecked: bool,
}

pub(super) fn replica(session: &Session, command: &Command, as_json: bool) -> anyhow::Result<()> {
    match command {
        Command::List => list_replicas(session, as_json),
        Command::Set(change) => set_replica(session, change),
        Command::Add(addition) => add_replica(session, addition),
        Command::Remove { replica, unchecked } => {
            remove_replica(session, ReplicaId(*replica), *unchecked)
        }
    }
}

/// Adds a replica after the last one.
fn add_replica(session: &Session, addition: &Addition) -> anyhow::Result<()> {
    let Agreed { file, awaited } = session.agreed()?;
    let replica = ReplicaId(u32::try_from(file.count())?);
    let key = Certificate::load(&addition.certificate)?.key;
    let new = ReplicaMember { key, address: addition.address.address };
    advise(Some(&addition.address), replica);
    ensure!(file.count() < REPLICAS_MAX, "a cluster has at most {REPLICAS_MAX} replicas");
    check(&file, replica, new)?;
    check_growth(session, &file)?;
    check_awaited(awaited)?;
    if !addition.unchecked {
        check_name(&addition.certificate, replica)?;
        check_answers(session, &file, replica, Some(new))?;
    }
    change_replica(session, replica, Some(key), new.address, None)
}

/// Removes the last replica.
fn remove_replica(session: &Session, replica: ReplicaId, unchecked: bool) -> anyhow::Result<()> {
    let Agreed { file, awaited } = session.agreed()?;
    let n = file.count();
    let last = ReplicaId(u32::try_from(n)? - 1);
    ensure!(
        replica == last,
        "only the last replica, {last}, can be removed, because ids have no gaps. To retire \
         the machine of replica {replica}, give its place to another with `admin replica \
         set`: to a new machine, or to that of replica {last} once that is removed"
    );
    ensure!(n > 4, "{n} replicas are the fewest that can tolerate a faulty one");
    check_departure(session, &file)?;
    check_awaited(awaited.filter(|awaited| *awaited != replica))?;
    if !unchecked {
        check_answers(session, &file, replica, None)?;
    }
    let ReplicaMember { key, address } = file.replicas[replica.0 as usize];
    change_replica(session, replica, None, address, Some(key))
}

/// Refuses one more replica if the faulty organisations that a joint cluster then tolerates could
/// approve a change by themselves.
pub(super) fn check_growth(session: &Session, file: &ClusterFile) -> anyhow::Result<()> {
    let replicas = file.count() + 1;
    let least = joint_approvals(replicas);
    ensure!(
        !file.is_joint() || session.requests()?.needed >= least,
        "no replica was added: a joint cluster of {replicas} replicas needs {least} approvals, one \
         more than the faulty organisations that it tolerates. First run\n  bftfs-node admin \
         approvals {least}"
    );
    Ok(())
}

/// Refuses one replica less if a joint cluster would then have more administrators than replicas.
pub(super) fn check_departure(session: &Session, file: &ClusterFile) -> anyhow::Result<()> {
    let administrators = session.administrators()?;
    ensure!(
        !file.is_joint() || administrators < file.count(),
        "no replica was removed: {administrators} administrators would be left for {} replicas. \
         First revoke that of the organisation that leaves:\n  bftfs-node admin revoke NAME",
        file.count() - 1
    );
    Ok(())
}

/// Checks that those answer on whom the cluster will depend: the replica, if another machine
/// takes its place; all others, if their number changes; and in any case a quorum.
pub(super) fn check_answers(
    session: &Session,
    file: &ClusterFile,
    replica: ReplicaId,
    new: Option<ReplicaMember>,
) -> anyhow::Result<()> {
    let (mut next, place) = (file.clone(), replica.0 as usize);
    let known = file.replicas.get(place);
    if known.is_none() || new.is_none() {
        others_answer(session, replica)?;
    }
    match (known, new) {
        (Some(_), Some(new)) => next.replicas[place] = new,
        (None, Some(new)) => next.replicas.push(new),
        (_, None) => next.replicas.truncate(place.max(1)),
    }
    // At its old address, the replica itself may still have its old key.
    let is_new_machine = |new: ReplicaMember| {
        known.is_none_or(|known| known.key != new.key && known.address != new.address)
    };
    if new.is_some_and(is_new_machine) {
        answers(session, &next, replica)?;
    }
    session.check_quorum(&next, replica)?;
    known.map_or(Ok(()), |_| warn_of_damage(session, file, replica))
}

/// Only a warning: the change destroys nothing, and no replica may keep another in its place.
fn warn_of_damage(session: &Session, file: &ClusterFile, replica: ReplicaId) -> anyhow::Result<()> {
    let cluster = file.cluster();
    for (id, said) in
        session.conditions(file, cluster.ids().filter(|id| *id != replica), PATIENCE)?
    {
        if let Some(damage) = copies::damage(id, &said) {
            eprintln!(
                "warning: {damage}. Keep the disk and the bucket of replica {replica} until that \
                 is mended: they may have the last copy"
            );
        }
    }
    Ok(())
}

/// Checks that all other replicas answer. While one more or one less counts, there may be no
/// quorum without those that do not.
fn others_answer(session: &Session, replica: ReplicaId) -> anyhow::Result<()> {
    let started = Instant::now();
    loop {
        let readiness = session.client.ready(PATIENCE);
        if readiness.missing.iter().all(|(id, _)| *id == replica) {
            return Ok(());
        }
        ensure!(
            started.elapsed() < PATIENCE,
            "not all replicas answer: {readiness}. Repair or replace those first; nothing was \
             changed"
        );
        sleep(PERIOD);
    }
}

fn list_replicas(session: &Session, as_json: bool) -> anyhow::Result<()> {
    let Agreed { file, awaited } = session.agreed()?;
    let all = (0..).map(ReplicaId).zip(&file.replicas);
    if as_json {
        let all = all.map(|(id, ReplicaMember { address, key })| {
            let (key, awaited) = (Digest(key.0).to_string(), awaited == Some(id));
            json!({ "id": id.0, "address": address, "key": key, "awaited": awaited })
        });
        println!("{}", Value::Array(all.collect()));
        return Ok(());
    }
    for (id, ReplicaMember { address, key }) in all {
        let state = if awaited == Some(id) { ", does not vote yet" } else { "" };
        println!("replica {id} at {address}, key {}{state}", Digest(key.0));
    }
    Ok(())
}

fn set_replica(session: &Session, change: &Change) -> anyhow::Result<()> {
    let Agreed { file, awaited } = session.agreed()?;
    let replica = ReplicaId(change.replica);
    check_file(&file)?;
    let n = file.replicas.len();
    let known = file.replicas.get(change.replica as usize).copied();
    let known =
        known.with_context(|| format!("there is no replica {replica}: {n} have ids from 0"))?;
    let key = match &change.certificate {
        Some(path) => Certificate::load(path)?.key,
        None => known.key,
    };
    let place = change.address.as_ref();
    let new = ReplicaMember { key, address: place.map_or(known.address, |it| it.address) };
    advise(place, replica);
    if new == known {
        let (key, address) = (Some(key), new.address);
        let present = Operation::SetReplica { replica, key, address, former: key };
        ensure!(correct(session, present)?, "replica {replica} has this key and address already");
        return Ok(());
    }
    check(&file, replica, new)?;
    check_awaited(awaited.filter(|awaited| *awaited != replica))?;
    if !change.unchecked {
        change.certificate.iter().try_for_each(|path| check_name(path, replica))?;
        check_answers(session, &file, replica, Some(new))?;
    }
    change_replica(session, replica, Some(new.key), new.address, Some(known.key))
}

/// Has a replica changed, and waits until it votes.
pub(super) fn change_replica(
    session: &Session,
    replica: ReplicaId,
    key: Option<PublicKey>,
    address: SocketAddr,
    former: Option<PublicKey>,
) -> anyhow::Result<()> {
    submit(session, replica, key, address, former)?;
    let Some(key) = key else {
        println!("replica {replica} was removed. Its program stops by itself");
        return Ok(());
    };
    println!("replica {replica} is at {address} with key {}", Digest(key.0));
    await_vote(session, replica)
}

/// Waits until these members are in effect, and writes them into the cluster file. Returns
/// false if that takes too long. A replica may use the same file, and one that starts with
/// members before their time leaves an epoch that the others have yet to end.
pub(super) fn write_members(session: &Session, agreed: &Members) -> bool {
    let started = Instant::now();
    let is_in_effect = || session.client.members().generation >= agreed.generation;
    while !is_in_effect() && started.elapsed() < session.timeout {
        sleep(PERIOD);
    }
    let in_effect = session.client.members();
    ClusterFile::update(&session.file.path, &in_effect);
    in_effect.generation >= agreed.generation
}

/// Has the replicas agree on a change, and waits for it to take effect. The one before may
/// still have to.
pub(super) fn submit(
    session: &Session,
    replica: ReplicaId,
    key: Option<PublicKey>,
    address: SocketAddr,
    former: Option<PublicKey>,
) -> anyhow::Result<()> {
    let Agreed { file, .. } = session.agreed()?;
    check_file(&file)?;
    ensure!(file.cluster().replicas.get(replica.0 as usize) == former.as_ref(), OTHER_KEY);
    let (change, started) =
        (Operation::SetReplica { replica, key, address, former }, Instant::now());
    // The replicas wait for up to an interval of batches after the last change. Each try is one.
    let mut pauses = (0..CHECKPOINT_INTERVAL_SEQS).map(|_| Duration::ZERO);
    let outcome = loop {
        match request(session, change.clone())? {
            Err(Errno::EAGAIN) if started.elapsed() < session.timeout => {
                sleep(pauses.next().unwrap_or(PERIOD));
            }
            outcome => break outcome,
        }
    };
    match outcome {
        Ok(_) => {
            let agreed = session.agreed().context("the change is agreed; what follows failed")?;
            if !write_members(session, &agreed.file.members) {
                eprintln!(
                    "the change is agreed, but not in effect yet. The next command that finds \
                     it in effect writes it to {}",
                    session.file.path.display()
                );
            }
            Ok(())
        }
        Err(Errno::EPERM) => bail!(NO_ADMINISTRATOR),
        Err(Errno::EAGAIN) => bail!("another replica is being changed, or this one was often"),
        Err(Errno::ESTALE) => bail!(OTHER_KEY),
        Err(Errno::EEXIST) => bail!("a member has or had this key, or has this address"),
        Err(Errno::EOPNOTSUPP) => {
            bail!("the only replica cannot be replaced, nor any while some run an older version")
        }
        Err(errno) => bail!("replica {replica} was not changed: {errno}"),
    }
}

fn await_vote(session: &Session, replica: ReplicaId) -> anyhow::Result<()> {
    println!(
        "{}",
        if votes_within(session, replica, session.timeout)? {
            "It votes"
        } else {
            "It does not vote yet: `admin replica list` says when it does. If it runs at \
             another address, give that to `admin replica set` with --address"
        }
    );
    Ok(())
}

/// Waits until a replica that was changed votes. Returns false if that takes longer.
pub(super) fn votes_within(
    session: &Session,
    replica: ReplicaId,
    patience: Duration,
) -> anyhow::Result<bool> {
    let started = Instant::now();
    while session.agreed()?.awaited == Some(replica) {
        if started.elapsed() >= patience {
            return Ok(false);
        }
        sleep(PERIOD);
    }
    Ok(true)
}

fn advise(place: Option<&Place>, replica: ReplicaId) {
    if let Some(advice) = place.and_then(|place| place.advice(replica)) {
        eprintln!("{advice}");
    }
}

/// Refuses the cluster file of a machine that has no place yet. Its key would be taken for the
/// present one, and at level 1 the replicas do not notice that.
fn check_file(file: &ClusterFile) -> anyhow::Result<()> {
    match file.replaces.keys().next() {
        Some(replica) => bail!(
            "{} is for the next machine of replica {replica}, and has a key that the cluster does \
             not know: use the cluster file in the directory above. Nothing was changed",
            file.path.display()
        ),
        None => Ok(()),
    }
}

/// Refuses a change while another replica counts as faulty.
fn check_awaited(awaited: Option<ReplicaId>) -> anyhow::Result<()> {
    match awaited {
        Some(other) => bail!(
            "replica {other} was changed and does not vote yet: wait until it does, so that there \
             is always a quorum of others"
        ),
        None => Ok(()),
    }
}

/// Refuses the certificate of another member. Nobody who dials this replica would accept it.
fn check_name(certificate: &Path, replica: ReplicaId) -> anyhow::Result<()> {
    let (names, wanted) = (dns_names(certificate)?, Subject::Replica(replica).dns_name());
    ensure!(
        names.contains(&wanted),
        "{} is the certificate of {:?}, not of replica {replica} ({wanted:?}): check the number \
         and the file. Nothing was changed",
        certificate.display(),
        names.first().map_or("nobody", String::as_str)
    );
    Ok(())
}

/// Refuses a key or an address of another member. The replicas know only those that changed.
pub(super) fn check(
    file: &ClusterFile,
    replica: ReplicaId,
    new: ReplicaMember,
) -> anyhow::Result<()> {
    ensure!(
        new.address.port() != 0 && !new.address.ip().is_unspecified(),
        "{} cannot be dialled",
        new.address
    );
    if let Some(owner) = file.principal(&new.key).filter(|of| *of != Principal::Replica(replica)) {
        bail!("this is the key of {owner}");
    }
    let mut others = (0..).map(ReplicaId).zip(&file.replicas);
    match others.find(|(id, other)| *id != replica && other.address == new.address) {
        Some((other, _)) => bail!("{} is the address of replica {other}", new.address),
        None => Ok(()),
    }
}

/// Checks that a replica answers as `file` describes it.
pub(super) fn answers(
    session: &Session,
    file: &ClusterFile,
    replica: ReplicaId,
) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (links, _, _events) = Links::client(file, &session.identity)?;
        let reached = async {
            while !links.has_reached(replica) {
                tokio::time::sleep(PERIOD / 10).await;
            }
        };
        let answered = tokio::time::timeout(PATIENCE, reached).await.is_ok();
        let why = links.failures().remove(&replica).unwrap_or_else(|| LinkError::TimedOut.into());
        links.close().await;
        ensure!(
            answered,
            "the new machine of replica {replica} does not answer with this key ({why}). Start \
             `bftfs-node` there first, as `bftfs-certs replica` said; nothing was changed"
        );
        Ok(())
    })
}
