//! Creates one owner's cluster, also in the place of a former one (decision 0071). That gets
//! another id, and new keys for replicas and administrators. The former files are only read.

use std::path::{Path, PathBuf};

use bftfs_config::cluster_file::{ClusterFile, ReplicaMember};
use bftfs_config::hosts::{Hosts, Place};
use bftfs_proto::level::{LEVEL, cluster_id};
use bftfs_proto::types::ReplicaId;

use crate::authority::{CA_CERTIFICATE, CA_KEY, random};
use crate::files::{self, PRIVATE, PUBLIC};
use crate::former::{appoint, listed, saved, settings};
use crate::{
    Authority, CertsError, ClusterPlan, Key, Period, Subject, check_name, cluster_path, follow,
};

/// The files in a user's directory, and their modes.
const OF_A_USER: [(&str, u32); 5] = [
    ("client.key", PRIVATE),
    ("client.crt", PUBLIC),
    ("client.entry", PUBLIC),
    (CA_CERTIFICATE, PUBLIC),
    ("cluster.toml", PUBLIC),
];

/// Creates the directory of a cluster that begins at the newest level. The cluster file is written
/// last, so a directory that has one is complete.
///
/// # Errors
/// If the plan breaks a rule, if a file exists already, or if the disk fails.
pub fn init(plan: &ClusterPlan) -> Result<ClusterFile, CertsError> {
    init_at_level(plan, LEVEL)
}

/// The same for a cluster that begins at this level, as those of earlier releases did.
///
/// # Errors
/// As [`init`].
pub fn init_at_level(plan: &ClusterPlan, level: u32) -> Result<ClusterFile, CertsError> {
    init_with_hosts(plan, level, &Hosts::new())
}

/// The same for replicas that also have host names.
///
/// # Errors
/// As [`init`].
pub fn init_with_hosts(
    plan: &ClusterPlan,
    level: u32,
    hosts: &Hosts,
) -> Result<ClusterFile, CertsError> {
    let places = plan.places(hosts)?;
    create(&plan.dir, plan.draft()?, places, (level, plan.days), None)
}

/// Whether [`init_like`] keeps the CA of `old`, and with it the keys of users.
#[must_use]
pub fn keeps_ca(old: &ClusterFile) -> bool {
    !old.is_joint() && old.path.with_file_name(CA_KEY).exists()
}

/// Creates the directory of one owner's cluster that takes the place of `old`. If it [keeps the
/// CA](keeps_ca), it also gets the directories of the users that are beside `old`. The
/// `administrators` are further ones. Without `places`, the replicas keep their addresses.
///
/// # Errors
/// If `dir` has a cluster, if the new file would break a rule, or if the disk fails.
pub fn init_like(
    dir: &Path,
    old: &ClusterFile,
    administrators: &[String],
    places: Option<Vec<Place>>,
    days: u32,
) -> Result<ClusterFile, CertsError> {
    let mut file = settings(dir, old)?;
    file.clients = listed(old).map(|(id, client)| (*id, client.clone())).collect();
    for name in administrators {
        check_name(name)?;
        if !file.clients.values().any(|client| client.admin && client.name == *name) {
            appoint(&mut file, old, name, Key::generate()?.public());
        }
    }
    if file.administrators().is_empty() {
        let why = "lists no administrator: name one with --admin";
        return Err(CertsError::unusable(&old.path, why));
    }
    let mut hosts = old.hosts();
    let former = (0..).map(ReplicaId).zip(&old.replicas);
    let former = former.map(|(id, it)| Place { address: it.address, host: hosts.remove(&id) });
    create(dir, file, places.unwrap_or_else(|| former.collect()), (LEVEL, days), Some(old))
}

/// Gives `file` its id, replicas and keys, and writes all.
fn create(
    dir: &Path,
    mut file: ClusterFile,
    places: Vec<Place>,
    (level, days): (u32, u32),
    old: Option<&ClusterFile>,
) -> Result<ClusterFile, CertsError> {
    let (period, name, mut hosts) = (Period::days(days)?, file.name.clone(), Hosts::new());
    if let Some(path) = [cluster_path(dir), dir.join(CA_KEY)].into_iter().find(|it| it.exists()) {
        return Err(CertsError::Exists(path));
    }
    (file.id, file.ca) = (cluster_id(random()?, level), CA_CERTIFICATE.into());
    for (id, Place { address, host }) in (0..).zip(places) {
        file.replicas.push(ReplicaMember { address, key: Key::generate()?.public() });
        hosts.extend(host.map(|host| (ReplicaId(id), host)));
    }
    // Nothing is written for a file that breaks a rule. Any valid keys will do to find that out.
    ClusterFile::parse(&file.to_toml_with(&hosts), &file.path)?;
    files::make_dir(dir)?;
    let kept = old.filter(|old| keeps_ca(old));
    let (users, authority) = match kept {
        Some(old) => (copy_ca_and_users(dir, old, &file)?, Authority::load(dir, &name)?),
        None => (Vec::new(), Authority::create(dir, &name)?),
    };
    let save = |dir: &Path| old.map_or(Ok(()), |old| files::create_all(dir, &[saved(dir, old)]));
    let make_key = |subject: &Subject| {
        let key = authority.make_leaf(dir, &name, subject, period)?;
        save(&dir.join(subject.dir())).map(|()| key)
    };
    for (id, replica) in (0..).zip(&mut file.replicas) {
        replica.key = make_key(&Subject::Replica(ReplicaId(id)))?;
    }
    for client in file.clients.values_mut().filter(|client| client.admin || kept.is_none()) {
        client.key = make_key(&Subject::Client(client.name.clone()))?;
    }
    save(dir)?;
    let file = crate::publish(dir, &file.to_toml_with(&hosts))?;
    for own in users {
        // This fails for a user who was never admitted, and so has no cluster file.
        let _ = follow(&cluster_path(&own), &own.join("client.crt"), &file.path, None);
    }
    Ok(file)
}

/// Returns the directories of the users. Their certificates stay, and so do their dates.
fn copy_ca_and_users(
    dir: &Path,
    old: &ClusterFile,
    file: &ClusterFile,
) -> Result<Vec<PathBuf>, CertsError> {
    let from = old.path.with_file_name(".");
    let key = (dir.join(CA_KEY), files::read(&from.join(CA_KEY))?, PRIVATE);
    let certificate = (dir.join(CA_CERTIFICATE), files::read(&old.ca_path())?, PUBLIC);
    files::create_all(dir, &[key, certificate])?;
    let mut users = Vec::new();
    for subject in crate::subjects(&from)? {
        let Subject::Client(name) = &subject else { continue };
        if file.clients.values().any(|client| client.admin && client.name == *name) {
            continue;
        }
        let (from, own) = (from.join(subject.dir()), dir.join(subject.dir()));
        let there = OF_A_USER.iter().filter(|(name, _)| from.join(name).exists());
        let copy = |&(name, mode): &(&str, u32)| {
            Ok((own.join(name), files::read(&from.join(name))?, mode))
        };
        files::create_all(&own, &there.map(copy).collect::<Result<Vec<_>, CertsError>>()?)?;
        users.push(own);
    }
    Ok(users)
}
