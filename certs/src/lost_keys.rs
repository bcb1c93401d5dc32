//! Prepares a directory for a restore with new keys, in steps that can be repeated.

use std::path::{Path, PathBuf};

use bftfs_config::cluster_file::ClusterFile;
use bftfs_config::hosts::Place;
use bftfs_proto::level::Feature;
use bftfs_proto::members::Members;
use bftfs_proto::types::ReplicaId;

use crate::files::{self, PUBLIC};
use crate::joint::{self, Founder, Founding};
use crate::restoring::{NewKeys, Restoring, copies};
use crate::{Authority, CertsError, Period, Subject, cluster_path};

/// Moves the keys that are to be replaced into a new directory, and goes back to `former`. The
/// files in `spared` stay.
fn begin(
    dir: &Path,
    former: &ClusterFile,
    keys: NewKeys,
    spared: &[&str],
) -> Result<(), CertsError> {
    if joint::is_waiting(former) {
        return Err(CertsError::unusable(&former.path, joint::WAITS));
    }
    let (path, text) = (cluster_path(dir), former.to_toml_with(&former.hosts()));
    let is_administrator = |name: &str| {
        former.clients.values().any(|it| it.admin && Subject::Client(it.name.clone()).dir() == name)
    };
    let is_key = |name: &str| {
        // In a joint cluster, a `ca.crt` is that of a bucket.
        let is_owners = matches!(name, "ca.crt" | "ca.key") || Subject::of_dir(name).is_some();
        matches!(name.split_once('.'), Some(("replica" | "client", "crt" | "key") | (_, "member")))
            || is_owners && !former.is_joint()
    };
    let mut names = files::names(dir)?;
    names.retain(|name| is_administrator(name) || keys == NewKeys::All && is_key(name));
    names.retain(|name| !spared.contains(&name.as_str()));
    // That of another time may prove other backups.
    let is_other = ClusterFile::load(&path).is_ok_and(|it| it.to_toml() != former.to_toml());
    names.extend(is_other.then(|| "cluster.toml".into()));
    files::move_aside(dir, &names, "former-keys")?;
    let [saved, marked] = copies(dir, former, &text, keys);
    files::replace_all(dir, &[saved, (path, text, PUBLIC), marked])
}

/// Gives one owner's cluster a new id and new keys. Its clients keep their ids.
///
/// # Errors
/// If only administrators get new keys and there is no CA, or if the disk fails.
pub fn rekey(dir: &Path, former: &ClusterFile, keys: NewKeys, days: u32) -> Result<(), CertsError> {
    let (period, name) = (Period::days(days)?, &former.name);
    files::make_dir(dir)?;
    let _lock = files::lock(dir)?;
    let kept = (keys != NewKeys::All).then(|| Authority::load(dir, name)).transpose()?;
    begin(dir, former, keys, &[])?;
    let authority = kept.map_or_else(|| Authority::create(dir, name), Ok)?;
    let id = crate::new_id(former.level().max(Feature::Restores.level()))?;
    let ca = crate::authority::CA_CERTIFICATE.into();
    let mut file = ClusterFile { id, ca, members: Members::default(), ..former.clone() };
    for (id, replica) in (0..).zip(&mut file.replicas).filter(|_| keys == NewKeys::All) {
        replica.key = authority.make_leaf(dir, name, &Subject::Replica(ReplicaId(id)), period)?;
    }
    for it in file.clients.values_mut().filter(|it| it.admin || keys == NewKeys::All) {
        it.key = authority.make_leaf(dir, name, &Subject::Client(it.name.clone()), period)?;
    }
    crate::publish(dir, &file.to_toml_with(&former.hosts())).map(drop)
}

/// As [`joint::make_member`], in the place of a founder of `former`. A repetition keeps the keys.
///
/// # Errors
/// As that function, or if there is no such founder.
pub fn make_member(
    dir: &Path,
    former: &ClusterFile,
    (name, place, administrator): (&str, &Place, Option<&Path>),
    days: u32,
) -> Result<PathBuf, CertsError> {
    let founders =
        Vec::from_iter(former.clients.values().filter(|it| it.admin).map(|it| &*it.name));
    if !founders.contains(&name) {
        let why = format!("has no founder {name:?}: take the place of one of {founders:?}");
        return Err(CertsError::unusable(&former.path, why));
    }
    let path = dir.join(format!("{name}.member"));
    let given = administrator.map(|it| crate::key_of_client(it, name)).transpose()?;
    let is_same = |it: Founder| {
        (it.address, &it.host) == (place.address, &place.host)
            && given.is_none_or(|given| given == it.administrator)
    };
    let is_begun = Restoring::load(&cluster_path(dir))?.is_some_and(|it| it.keys == NewKeys::All);
    if is_begun && Founder::load(&path).is_ok_and(is_same) {
        return Ok(path);
    }
    files::make_dir(dir)?;
    // With an administrator elsewhere, these are a user's.
    let spared: &[&str] = if administrator.is_some() { &["client.crt", "client.key"] } else { &[] };
    files::lock(dir).and_then(|_lock| begin(dir, former, NewKeys::All, spared))?;
    joint::make_member(dir, name, place, administrator, days)
}

/// As [`joint::found`], with the settings of `former`, after [`make_member`].
///
/// # Errors
/// As that function, or if a member file has a replica's former key.
pub fn found(
    dir: &Path,
    former: &ClusterFile,
    members: &[PathBuf],
    days: u32,
) -> Result<(), CertsError> {
    for path in members {
        let key = Founder::load(path)?.replica;
        if former.principal(&key).is_some() || former.members.owner_of_former(&key).is_some() {
            let why = "has a former key: its organisation must run `bftfs-certs prepare-restore \
                       --new-keys` too, and hand out the new file";
            return Err(CertsError::unusable(path, why));
        }
    }
    let mut founding = Founding::named(&former.name);
    founding.durability = former.durability;
    // The id has the level, and that of `former` differs before and after an earlier restore.
    founding.level = Some(Feature::Restores.level());
    founding.capacity_bytes = former.capacity_bytes;
    founding.capacity_inodes = former.capacity_inodes;
    founding.memory_bytes = former.memory_bytes.unwrap_or(founding.memory_bytes);
    joint::found_over(dir, &founding, members, days, true).map(drop)
}
