//! What a cluster takes from the file of the one whose place it has (decision 0071).

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bftfs_config::cluster_file::{ClientMember, ClusterFile, REFOUNDER_IDS};
use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::members::Members;
use bftfs_proto::types::ClientId;

use crate::files::{self, PUBLIC, Planned};
use crate::{CertsError, cluster_path};

/// Why such a cluster file is of no use for a restore.
pub(crate) const WAITS: &str = "is of a replica that waits for its place: take that of a member";

/// Whether the file has a key of a replica that the administrators have yet to approve.
#[must_use]
pub fn is_waiting(file: &ClusterFile) -> bool {
    file.joins || !file.replaces.is_empty()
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
    if is_waiting(old) {
        return Err(CertsError::unusable(&old.path, WAITS));
    }
    let (replicas, members, clients) = (Vec::new(), Members::default(), BTreeMap::new());
    let (path, ca) = (cluster_path(dir), PathBuf::new());
    Ok(ClusterFile { path, ca, replicas, members, clients, ..old.clone() })
}

/// The clients that the replicas of `old` took from it. Copies of a joint file differ in the rest.
pub(crate) fn listed(old: &ClusterFile) -> impl Iterator<Item = (&ClientId, &ClientMember)> {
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
