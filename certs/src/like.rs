//! A cluster in the place of a former one, whose backup or archive it starts with (decision 0071).
//!
//! It has another id, and new keys for replicas and administrators. The former cluster's files are
//! only read.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bftfs_config::cluster_file::{ClientMember, ClusterFile, REFOUNDER_IDS, ReplicaMember};
use bftfs_config::hosts::{Hosts, Place};
use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::level::LEVEL;
use bftfs_proto::members::Members;
use bftfs_proto::types::{ClientId, ReplicaId};

use crate::authority::{CA_CERTIFICATE, CA_KEY};
use crate::files::{self, PRIVATE, PUBLIC, Planned};
use crate::{
    Authority, CertsError, DAYS_MAX, Key, Period, Subject, check_name, cluster_path, follow, joint,
};

/// The files in a user's directory, and their modes.
const OF_A_USER: [(&str, u32); 5] = [
    ("client.key", PRIVATE),
    ("client.crt", PUBLIC),
    ("client.entry", PUBLIC),
    (CA_CERTIFICATE, PUBLIC),
    ("cluster.toml", PUBLIC),
];

/// How one owner's cluster differs from the former one.
#[derive(Clone, Debug)]
pub struct Refounding {
    /// The names of further administrators.
    pub administrators: Vec<String>,
    /// Where each replica is. If empty, where the former ones were.
    pub places: Vec<Place>,
    /// Days until the new certificates expire.
    pub days: u32,
}

impl Default for Refounding {
    fn default() -> Self {
        Self { administrators: Vec::new(), places: Vec::new(), days: DAYS_MAX }
    }
}

/// Where a directory keeps the cluster file with this id, which proves the backups of that time.
#[must_use]
pub fn former_cluster_path(dir: &Path, id: &Digest) -> PathBuf {
    dir.join(format!("cluster-{}.toml", &id.to_string()[..12]))
}

/// All such files of a directory.
///
/// # Errors
/// If it cannot be read.
pub fn former_cluster_paths(dir: &Path) -> Result<Vec<PathBuf>, CertsError> {
    let is_former = |name: &&String| {
        let id = name.strip_prefix("cluster-").and_then(|rest| rest.strip_suffix(".toml"));
        id.is_some_and(|id| id.len() == 12 && id.bytes().all(|digit| digit.is_ascii_hexdigit()))
    };
    let mut names = files::names(&dir.join("."))?;
    names.sort();
    Ok(names.iter().filter(is_former).map(|name| dir.join(name)).collect())
}

/// The copy of `old` that `dir` keeps.
pub(crate) fn saved(dir: &Path, old: &ClusterFile) -> Planned {
    (former_cluster_path(dir, &old.id), old.to_toml_with(&old.hosts()), PUBLIC)
}

/// The id and settings of `old`, for a cluster in `dir` that has no members yet.
pub(crate) fn settings(dir: &Path, old: &ClusterFile) -> Result<ClusterFile, CertsError> {
    if joint::is_waiting(old) {
        return Err(CertsError::unusable(&old.path, joint::WAITS));
    }
    let (replicas, members, clients) = (Vec::new(), Members::default(), BTreeMap::new());
    let (path, ca) = (cluster_path(dir), PathBuf::new());
    Ok(ClusterFile { path, ca, replicas, members, clients, ..old.clone() })
}

/// The clients that the replicas of `old` took from it. Copies of a joint file differ in the rest.
fn listed(old: &ClusterFile) -> impl Iterator<Item = (&ClientId, &ClientMember)> {
    old.clients.iter().filter(|(_, client)| client.admin || !old.is_joint())
}

/// Makes `name` an administrator of `file`. It keeps the id that it has in `old`, since that is the
/// author of its files. Another name gets one that no user in a backup has.
pub(crate) fn appoint(file: &mut ClusterFile, old: &ClusterFile, name: &str, key: PublicKey) {
    let kept = listed(old).find(|(_, client)| client.name == name).map(|(id, _)| *id);
    let ([a, b, c, d, ..], all) = (Digest::of(name.as_bytes()).0, REFOUNDER_IDS);
    let first = all.start + u32::from_be_bytes([a, b, c, d]) % (all.end - all.start);
    let is_free =
        |id: &ClientId| !file.clients.contains_key(id) && listed(old).all(|it| it.0 != id);
    let new = || (first..all.end).chain(all).map(ClientId).find(is_free);
    let id = kept.or_else(new).expect("a file has fewer clients than there are such ids");
    file.clients.insert(id, ClientMember { name: name.into(), key, admin: true });
}

/// Whether [`init_like`] keeps the CA of `old`, and with it the keys of users.
#[must_use]
pub fn keeps_ca(old: &ClusterFile) -> bool {
    !old.is_joint() && old.path.with_file_name(CA_KEY).exists()
}

/// Creates the directory of one owner's cluster that takes the place of `old`. If it [keeps the
/// CA](keeps_ca), it also gets the directories of the users that are beside `old`.
///
/// # Errors
/// If `dir` has a cluster, if the new file would break a rule, or if the disk fails.
pub fn init_like(
    dir: &Path,
    old: &ClusterFile,
    changes: &Refounding,
) -> Result<ClusterFile, CertsError> {
    let period = Period::days(changes.days)?;
    if cluster_path(dir).exists() || dir.join(CA_KEY).exists() {
        let why = "has a cluster already: move that directory away, or name another one";
        return Err(CertsError::unusable(dir, why));
    }
    let (mut file, hosts) = draft(dir, old, changes)?;
    // Nothing is written for a file that breaks a rule.
    ClusterFile::parse(&file.to_toml_with(&hosts), &file.path)?;
    let keeps_ca = keeps_ca(old);
    let (authority, users) = if keeps_ca {
        let users = copy_ca_and_users(dir, old, &file)?;
        (Authority::load(dir, &file.name)?, users)
    } else {
        files::make_dir(dir)?;
        (Authority::create(dir, &file.name)?, Vec::new())
    };
    let make_key = |subject: &Subject| {
        let (key, own) = (authority.make_leaf(dir, &old.name, subject, period)?, subject.dir());
        files::create_all(&dir.join(&own), &[saved(&dir.join(&own), old)]).map(|()| key)
    };
    for (id, replica) in (0..).zip(&mut file.replicas) {
        replica.key = make_key(&Subject::Replica(ReplicaId(id)))?;
    }
    for client in file.clients.values_mut().filter(|client| client.admin || !keeps_ca) {
        client.key = make_key(&Subject::Client(client.name.clone()))?;
    }
    files::create_all(dir, &[saved(dir, old)])?;
    let file = crate::publish(dir, &file.to_toml_with(&hosts))?;
    for own in users {
        // This fails for a user who was never admitted, and so has no cluster file.
        let _ = follow(&cluster_path(&own), &own.join("client.crt"), &file.path, None);
    }
    Ok(file)
}

/// The new cluster file, with keys that only stand in for those that are to be made.
fn draft(
    dir: &Path,
    old: &ClusterFile,
    changes: &Refounding,
) -> Result<(ClusterFile, Hosts), CertsError> {
    let (id, ca) = (crate::new_id(LEVEL)?, CA_CERTIFICATE.into());
    let mut file = ClusterFile { id, ca, ..settings(dir, old)? };
    file.clients = listed(old).map(|(id, client)| (*id, client.clone())).collect();
    for name in &changes.administrators {
        check_name(name)?;
        if !file.clients.values().any(|client| client.admin && client.name == *name) {
            appoint(&mut file, old, name, Key::generate()?.public());
        }
    }
    if file.administrators().is_empty() {
        let why = "lists no administrator: name one with --admin";
        return Err(CertsError::unusable(&old.path, why));
    }
    let (mut former, mut hosts) = (old.hosts(), Hosts::new());
    let place = |(id, replica): (u32, &ReplicaMember)| {
        let host = former.remove(&ReplicaId(id));
        Place { address: replica.address, host }
    };
    let places = if changes.places.is_empty() {
        (0..).zip(&old.replicas).map(place).collect()
    } else {
        changes.places.clone()
    };
    for (id, Place { address, host }) in (0..).zip(places) {
        file.replicas.push(ReplicaMember { address, key: Key::generate()?.public() });
        hosts.extend(host.map(|host| (ReplicaId(id), host)));
    }
    Ok((file, hosts))
}

/// Returns the directories of the users. Their certificates stay, so that expired ones stay expired.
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
