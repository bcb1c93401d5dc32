//! Joint clusters: several organisations found them, and no private key leaves the machine that
//! made it (decision 0032). Each function works on the directory of one machine:
//!
//! ```text
//! DIR/cluster.toml                  the same for all, but for the entry of a user
//! DIR/replica.key, DIR/replica.crt  if the machine runs a replica
//! DIR/client.key, DIR/client.crt    if it is that of an administrator or user
//! DIR/NAME.member                   what a founder hands to the others
//! ```

mod founding;
mod member_file;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bftfs_config::cluster_file::{ClusterFile, ReplicaMember};
use bftfs_proto::auth::PublicKey;
use bftfs_proto::types::{Principal, ReplicaId};
use bftfs_proto::{Digest, codec};

use crate::files::{self, PRIVATE, PUBLIC, Planned};
use crate::{CertsError, Key, Period, Subject, check_name, cluster_path, give_key, make_place};

pub use crate::former::is_waiting;
pub use crate::plan::Founding;
pub use founding::{found, found_like, make_member};

/// Hexadecimal digits of a fingerprint. One founder chooses parts of two files, so it has to
/// withstand a search for any collision: that takes 2^80 tries.
const FINGERPRINT_DIGITS: usize = 40;

/// What organisations compare to know that they have the same cluster file: eight groups of digits.
#[must_use]
pub fn fingerprint(file: &ClusterFile) -> String {
    let digits = digest(file).to_string();
    let groups: Vec<_> = (0..FINGERPRINT_DIGITS).step_by(5).map(|at| &digits[at..at + 5]).collect();
    groups.join(" ")
}

/// The digits of a fingerprint as people type or paste it. `None` if it is not a whole one.
pub(crate) fn fingerprint_digits(typed: &str) -> Option<String> {
    let text = typed.replace(|c: char| c.is_whitespace() || c == '-', "").to_ascii_lowercase();
    let digits = text.strip_prefix("fingerprint").unwrap_or(&text);
    let is_hex = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    (is_hex && digits.len() == FINGERPRINT_DIGITS).then(|| digits.to_owned())
}

/// Covers the whole file but for host names, and for the clients that are no founders. Replicas
/// ignore those.
fn digest(file: &ClusterFile) -> Digest {
    let ClusterFile {
        path: _,
        ca: _,
        name,
        id,
        durability,
        capacity_bytes,
        capacity_inodes,
        memory_bytes,
        replicas,
        joins,
        replaces,
        members,
        clients,
    } = file;
    let replicas: Vec<_> = replicas.iter().map(|it| (it.address, it.key)).collect();
    let founders = clients.iter().filter(|(_, client)| client.admin);
    let founders: Vec<_> = founders.map(|(id, client)| (id, &client.name, client.key)).collect();
    let settings = (name, id, durability.name(), capacity_bytes, capacity_inodes, memory_bytes);
    let all = ("bftfs joint cluster", settings, replicas, joins, replaces, members, founders);
    Digest::of(&codec::encode(&all))
}

/// The paths of the certificate and the key of this machine's replica or client.
fn paths(dir: &Path, kind: &str) -> (PathBuf, PathBuf) {
    (dir.join(kind).with_extension("crt"), dir.join(kind).with_extension("key"))
}

/// The key of this machine's replica or client, if it has one.
fn own_key(dir: &Path, kind: &str) -> Result<Option<Key>, CertsError> {
    let (_, path) = paths(dir, kind);
    path.exists().then(|| Key::load(&path)).transpose()
}

fn key_file(dir: &Path, kind: &str, key: &Key) -> Planned {
    (paths(dir, kind).1, key.pem(), PRIVATE)
}

fn certificate_file(
    dir: &Path,
    subject: &Subject,
    key: &Key,
    period: Period,
) -> Result<Planned, CertsError> {
    Ok((paths(dir, subject.kind()).0, key.certify(subject, period)?, PUBLIC))
}

fn load(dir: &Path) -> Result<ClusterFile, CertsError> {
    let file = ClusterFile::load(&cluster_path(dir))?;
    if file.is_joint() {
        Ok(file)
    } else {
        Err(CertsError::unusable(&file.path, "is of a cluster of one owner"))
    }
}

/// Creates the key of a client, and the certificate with which it asks for access. Returns the path
/// of the certificate and the public key.
///
/// # Errors
/// If the name cannot be used, if the directory has a client already, or if the disk fails.
pub fn request(dir: &Path, name: &str, days: u32) -> Result<(PathBuf, PublicKey), CertsError> {
    check_name(name)?;
    let (key, subject) = (Key::generate()?, Subject::Client(name.into()));
    let certificate = certificate_file(dir, &subject, &key, Period::days(days)?)?;
    let path = certificate.0.clone();
    files::create_all(dir, &[key_file(dir, subject.kind(), &key), certificate])?;
    Ok((path, key.public()))
}

/// Replaces the certificates of this machine with new ones for the same keys, and returns their
/// paths. Nobody else has to know.
///
/// # Errors
/// If there is no key, or one that the cluster file does not have, or if the disk fails.
pub fn renew(dir: &Path, days: u32) -> Result<Vec<PathBuf>, CertsError> {
    let period = Period::days(days)?;
    let _lock = files::lock(dir)?;
    let (file, mut renewed) = (load(dir)?, Vec::new());
    for kind in ["replica", "client"] {
        let Some(key) = own_key(dir, kind)? else { continue };
        let file = file.clone().with_entry(&paths(dir, kind).0, key.public());
        let subject = file.principal(&key.public()).map(|owner| match owner {
            Principal::Replica(id) => Subject::Replica(id),
            Principal::Client(id) => Subject::Client(file.clients[&id].name.clone()),
        });
        let Some(subject) = subject.filter(|subject| subject.kind() == kind) else {
            let why = format!("is the key of no {kind} in {}: remove it", file.path.display());
            return Err(CertsError::unusable(&paths(dir, kind).1, why));
        };
        renewed.push(certificate_file(dir, &subject, &key, period)?);
    }
    if renewed.is_empty() {
        return Err(CertsError::unusable(dir, "has neither replica.key nor client.key"));
    }
    files::replace_all(dir, &renewed)?;
    Ok(renewed.into_iter().map(|(path, ..)| path).collect())
}

/// Creates a key with which this machine takes the place of a replica, or is added, once enough
/// administrators have asked for that. It overwrites a former key of the same replica: nobody may
/// find that later, and a running replica has it in memory. But a key that still waits for its
/// place stays, since administrators may have asked for it.
///
/// # Errors
/// If there is neither such a replica nor one before it, if the address is another one's or is
/// missing for one that is added, if the directory is another replica's, or if the disk fails.
pub fn replace_replica(
    dir: &Path,
    replica: ReplicaId,
    address: Option<SocketAddr>,
    days: u32,
) -> Result<ReplicaMember, CertsError> {
    let period = Period::days(days)?;
    let _lock = files::lock(dir)?;
    let (mut file, subject) = (load(dir)?, Subject::Replica(replica));
    let waiting = file.replaces.keys().map(|id| id.0 as usize);
    let mut waiting = waiting.chain(file.joins.then(|| file.count()));
    if let Some(other) = waiting.find(|other| *other != replica.0 as usize) {
        let why = format!("is for the next machine of replica {other}: take that of a member");
        return Err(CertsError::unusable(&file.path, why));
    }
    let own = own_key(dir, subject.kind())?;
    let owner = own.as_ref().and_then(|key| file.principal(&key.public()));
    if let Some(owner) = owner.filter(|owner| *owner != Principal::Replica(replica)) {
        let why = format!("is the key of {owner}: use another directory for replica {replica}");
        return Err(CertsError::unusable(&paths(dir, subject.kind()).1, why));
    }
    let kept = own.filter(|_| is_waiting(&file) && owner.is_some());
    make_place(&mut file, replica, address)?;
    let key = kept.map_or_else(Key::generate, Ok)?;
    let member = give_key(&mut file, replica, key.public());
    let certificate = certificate_file(dir, &subject, &key, period)?;
    let cluster = (file.path.clone(), file.to_toml_with(&file.hosts()), PUBLIC);
    files::replace_all(dir, &[key_file(dir, subject.kind(), &key), certificate, cluster])?;
    Ok(member)
}
