//! Takes a client's machine to its restored cluster (decision 0054).

use std::path::Path;

use bftfs_config::cluster_file::{ClientMember, ClusterFile};
use bftfs_config::identity::Certificate;
use bftfs_proto::types::ClientId;

use crate::files::{self, PUBLIC};
use crate::former::WAITS;
use crate::{CertsError, former_cluster_path, joint};

/// Replaces the file `cluster` with `restored`, and keeps the entry of the client with this
/// certificate. The old file is kept at [`former_cluster_path`]. Returns false, and changes
/// nothing, if both have the same id.
///
/// # Errors
/// If `restored` is of a joint cluster and lacks this `fingerprint`, if it has a former id or no
/// place for the client, or if a file cannot be used.
pub fn follow(
    cluster: &Path,
    certificate: &Path,
    restored: &Path,
    fingerprint: Option<&str>,
) -> Result<bool, CertsError> {
    let dir =
        cluster.parent().filter(|dir| *dir != Path::new("")).unwrap_or_else(|| Path::new("."));
    let _lock = files::lock(dir)?;
    let (old, mut new) = (ClusterFile::load(cluster)?, ClusterFile::load(restored)?);
    let refuse = |why: &str| CertsError::unusable(restored, why);
    check(&old, &new, fingerprint).map_err(refuse)?;
    if new.id == old.id {
        return Ok(false);
    }
    if former_cluster_path(dir, &new.id).exists() {
        let (kept, cluster) = (former_cluster_path(dir, &new.id), cluster.display());
        return Err(refuse(&format!(
            "has an id that this machine has left: ask for the present file. If the restore was \
             given up, rename {} to {cluster}",
            kept.display()
        )));
    }
    let (hosts, key) = (new.hosts(), Certificate::load(certificate)?.key);
    let old = old.with_entry(certificate, key);
    if new.is_joint() {
        // The fingerprint covers no others.
        new.clients.retain(|_, client| client.admin);
    }
    if new.principal(&key).is_none() {
        let Some((id, own)) = old.clients.iter().find(|(_, client)| client.key == key) else {
            let why = format!("is of no client in {}", cluster.display());
            return Err(CertsError::unusable(certificate, why));
        };
        let is_appointed = |(other, it): (&ClientId, &ClientMember)| {
            it.admin && (other == id || it.name == own.name)
        };
        if new.clients.iter().any(is_appointed) {
            return Err(refuse(&format!(
                "has a new key for the administrator {:?}: move this directory away, and use the \
                 one with that key",
                own.name
            )));
        }
        new.clients.insert(*id, ClientMember { admin: false, ..own.clone() });
    }
    let former = (former_cluster_path(dir, &old.id), files::read(cluster)?, PUBLIC);
    let text = ClusterFile { path: old.path, ca: old.ca, ..new }.to_toml_with(&hosts);
    ClusterFile::parse(&text, cluster)?;
    files::replace_all(dir, &[former, (cluster.into(), text, PUBLIC)])?;
    Ok(true)
}

/// The errors do not show the file's own fingerprint, or users would copy it from there.
fn check(old: &ClusterFile, new: &ClusterFile, told: Option<&str>) -> Result<(), &'static str> {
    if old.is_joint() != new.is_joint() {
        return Err("is of another kind of cluster: only one of the two is a joint one");
    }
    if joint::is_waiting(new) {
        return Err(WAITS);
    }
    let own = || joint::fingerprint_digits(&joint::fingerprint(new));
    match (new.is_joint(), told.map(joint::fingerprint_digits)) {
        (false, None) if old.name != new.name => {
            Err("is of a cluster with another name: ask the owner of this one for its file")
        }
        (false, None) => Ok(()),
        (false, Some(_)) => Err("is of one owner, and has no fingerprint: leave that out"),
        (true, None) => Err("is of a joint cluster: also give its fingerprint, as organisations \
                             other than its sender tell it"),
        (true, Some(None)) => Err("was not checked, because the fingerprint that you gave is not \
                                   40 hexadecimal digits: give all eight groups, and nothing else"),
        (true, Some(told)) if told == own() => Ok(()),
        (true, Some(_)) => Err("has another fingerprint: check the digits, or get the file from \
                                another organisation"),
    }
}
