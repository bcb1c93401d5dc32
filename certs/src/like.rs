//! One owner's cluster in the place of a former one, for a restore (decision 0071).
//!
//! It has another id, and new keys for replicas and administrators. The former cluster's files are
//! only read.

use std::path::{Path, PathBuf};

use bftfs_config::cluster_file::{ClusterFile, ReplicaMember};
use bftfs_config::hosts::{Hosts, Place};
use bftfs_proto::level::LEVEL;
use bftfs_proto::types::ReplicaId;

use crate::authority::{CA_CERTIFICATE, CA_KEY};
use crate::files::{self, PRIVATE, PUBLIC};
use crate::former::{appoint, listed, saved, settings};
use crate::{
    Authority, CertsError, DAYS_MAX, Key, Period, Subject, check_name, cluster_path, follow,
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
