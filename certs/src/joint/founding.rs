//! From the keys of each founder to one cluster file.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bftfs_config::cluster_file::{ClientMember, ClusterFile, ReplicaMember, absent_key};
use bftfs_config::hosts::{Hosts, Place};
use bftfs_proto::config::REPLICAS_MAX;
use bftfs_proto::level::{LEVEL, joint_id_at_level};
use bftfs_proto::types::{ClientId, Principal, ReplicaId};

use super::member_file::Founder;
use super::{certificate_file, digest, key_file, own_key, paths};
use crate::files::{self, PUBLIC, Planned};
use crate::plan::Founding;
use crate::{CertsError, Key, Period, Subject, check_name, cluster_path, former};

/// The fewest replicas that tolerate a faulty one.
const FOUNDERS_MIN: usize = 4;

/// Creates the key of a founder's replica, and its member file, whose path it returns. The key of
/// the administrator is created too, unless a certificate of it from another machine is given.
///
/// # Errors
/// If an argument cannot be used, if the directory has such files already, or if the disk fails.
pub fn make_member(
    dir: &Path,
    name: &str,
    place: &Place,
    administrator: Option<&Path>,
    days: u32,
) -> Result<PathBuf, CertsError> {
    check_name(name)?;
    let period = Period::days(days)?;
    let (address, host) = (place.address, place.host.clone());
    if address.port() == 0 || address.ip().is_unspecified() {
        return Err(CertsError::Undialable(address));
    }
    // Its certificate names its id, which `found` determines.
    let replica = Key::generate()?;
    let mut planned = vec![key_file(dir, "replica", &replica)];
    let administrator = if let Some(certificate) = administrator {
        crate::key_of_client(certificate, name)?
    } else {
        let (key, subject) = (Key::generate()?, Subject::Client(name.into()));
        planned.push(key_file(dir, subject.kind(), &key));
        planned.push(certificate_file(dir, &subject, &key, period)?);
        key.public()
    };
    let founder =
        Founder { name: name.into(), address, host, replica: replica.public(), administrator };
    let path = dir.join(format!("{name}.member"));
    planned.push((path.clone(), founder.signed_with(&replica), PUBLIC));
    files::create_all(dir, &planned)?;
    Ok(path)
}

/// Writes the cluster file of these member files, which is the same in whatever order they are
/// given. If the directory is a founder's, it also gets the certificate of its replica.
///
/// # Errors
/// If a file cannot be used, if two have something in common, if that of the directory is missing,
/// if it has another cluster file, or if the disk fails.
pub fn found(
    dir: &Path,
    founding: &Founding,
    members: &[PathBuf],
    days: u32,
) -> Result<ClusterFile, CertsError> {
    let (mut file, mut hosts) = (founding.blank(dir)?, Hosts::new());
    for (id, it) in (0..).zip(read_all(members, 0, None)?) {
        file.replicas.push(ReplicaMember { address: it.address, key: it.replica });
        hosts.extend(it.host.map(|host| (ReplicaId(id), host)));
        let administrator = ClientMember { name: it.name, key: it.administrator, admin: true };
        file.clients.insert(ClientId(id + 1), administrator);
    }
    let founded =
        || Some(ClusterFile::load(&file.path).ok().filter(ClusterFile::is_joint)?.level());
    file.id = joint_id_at_level(digest(&file), founding.level.or_else(founded).unwrap_or(LEVEL));
    install(dir, &file.to_toml_with(&hosts), None, days)
}

/// As [`found`], for a cluster that takes the place of `old`, with its settings and the ids of its
/// administrators. The `absent` replicas of `old` keep their ids and addresses, with keys that
/// nobody has. The directory also gets [a copy of `old`](crate::former_cluster_path).
///
/// # Errors
/// As that function, if a member file has a key of `old`, or if more than f replicas are absent.
pub fn found_like(
    dir: &Path,
    old: &ClusterFile,
    members: &[PathBuf],
    absent: &[ReplicaId],
    days: u32,
) -> Result<ClusterFile, CertsError> {
    let absent = BTreeSet::from_iter(absent);
    let mut file = former::settings(dir, old)?;
    let all = read_all(members, absent.len(), Some(old))?;
    let n = all.len() + absent.len();
    if absent.len() > (n - 1) / 3 {
        return Err(CertsError::Absent { absent: absent.len(), replicas: n });
    }
    if let Some(id) = absent.iter().find(|id| id.0 as usize >= n.min(old.count())) {
        let why = format!(
            "has {} replicas, and the new cluster {n}: replica {id} is not one of both, and so \
             cannot be absent",
            old.count()
        );
        return Err(CertsError::unusable(&old.path, why));
    }
    for (replica, id) in old.founders().iter().filter(|(replica, _)| absent.contains(replica)) {
        let name = &old.clients[id].name;
        if all.iter().any(|it| it.name == *name) {
            let why = format!(
                "has {name:?} as the founder of replica {replica}, which is to be absent: leave \
                 out either its member file or --absent"
            );
            return Err(CertsError::unusable(&old.path, why));
        }
    }
    let (mut present, mut hosts) = (all.iter(), old.hosts());
    hosts.retain(|id, _| absent.contains(id));
    for id in (0..).map(ReplicaId).take(n) {
        if absent.contains(&id) {
            file.replicas
                .push(ReplicaMember { key: absent_key(id), ..old.replicas[id.0 as usize] });
        } else if let Some(it) = present.next() {
            file.replicas.push(ReplicaMember { address: it.address, key: it.replica });
            hosts.extend(it.host.clone().map(|host| (id, host)));
            former::appoint(&mut file, old, &it.name, it.administrator);
        }
    }
    // The digest covers the former id, so founders notice if they mean different clusters.
    file.id = joint_id_at_level(digest(&file), LEVEL);
    install(dir, &file.to_toml_with(&hosts), Some(former::saved(dir, old)), days)
}

/// Writes a cluster file, the certificate of this machine's replica, and any `other` file.
fn install(
    dir: &Path,
    text: &str,
    other: Option<Planned>,
    days: u32,
) -> Result<ClusterFile, CertsError> {
    let period = Period::days(days)?;
    let file = ClusterFile::parse(text, &cluster_path(dir))?;
    let mut planned = Vec::from_iter(other);
    if let Some(key) = own_key(dir, "replica")? {
        let Some(Principal::Replica(id)) = file.principal(&key.public()) else {
            let why =
                "is in none of the member files: yours is missing, or somebody has replaced it";
            return Err(CertsError::unusable(&paths(dir, "replica").1, why));
        };
        planned.push(certificate_file(dir, &Subject::Replica(id), &key, period)?);
    }
    files::make_dir(dir)?;
    let _lock = files::lock(dir)?;
    if file.path.exists() && !ClusterFile::load(&file.path).is_ok_and(|it| it == file) {
        let why = "is of another cluster, or of other settings: if no replica has started with \
                   it, remove it and any cluster-ID.toml. Otherwise move the directory away, and \
                   begin with `bftfs-certs member`";
        return Err(CertsError::unusable(&file.path, why));
    }
    planned.push((file.path.clone(), text.into(), PUBLIC));
    files::replace_all(dir, &planned)?;
    Ok(file)
}

/// Reads the founders, sorted by name.
fn read_all(
    paths: &[PathBuf],
    absent: usize,
    old: Option<&ClusterFile>,
) -> Result<Vec<Founder>, CertsError> {
    let mut all: Vec<Founder> = Vec::new();
    for path in paths {
        let founder = Founder::load(path)?;
        if old.is_some_and(|old| old.knows(&founder.replica) || old.knows(&founder.administrator)) {
            let why = "has a key of the former cluster: its organisation must make new keys for \
                       its replica and its administrator, in empty directories";
            return Err(CertsError::unusable(path, why));
        }
        for (other, its_path) in all.iter().zip(paths) {
            if let Some(what) = founder.shared_with(other) {
                let why = format!("has the same {what} as {}", its_path.display());
                return Err(CertsError::unusable(path, why));
            }
        }
        all.push(founder);
    }
    if !(FOUNDERS_MIN..=REPLICAS_MAX).contains(&(all.len() + absent)) {
        return Err(CertsError::Founders(all.len()));
    }
    all.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(all)
}
