//! Makes keys, certificates, and the cluster file that pins the keys. [`joint`] does it for several
//! organisations, each on its own machine. The rest makes the directory of a cluster of one owner:
//!
//! ```text
//! DIR/cluster.toml            what every replica and client reads
//! DIR/ca.crt, DIR/ca.key      the cluster's CA; only `client` needs the key again
//! DIR/replica-N/              replica.crt, replica.key, and copies of cluster.toml and ca.crt
//! DIR/client-NAME/            client.crt, client.key, and the same copies
//! ```
//!
//! So the directory of a member is all that its machine needs.

mod authority;
mod error;
mod files;
mod follow;
mod former;
mod init;
pub mod joint;
mod plan;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bftfs_config::cluster_file::{ClusterFile, ReplicaMember, is_client_name};
use bftfs_config::identity::{Certificate, dns_names, is_signed_by};
use bftfs_features as _;
use bftfs_proto::auth::{PublicKey, Signer};
use bftfs_proto::types::ReplicaId;

pub use authority::{Authority, BACKDATING, Key, Period, Subject};
pub use error::CertsError;
pub use follow::follow;
pub use former::{former_cluster_path, former_cluster_paths};
pub use init::{init, init_at_level, init_like, init_with_hosts, keeps_ca};
pub use plan::{ClusterPlan, metadata_bound};

/// Maximum number of days for which a certificate is valid, and the default.
pub const DAYS_MAX: u32 = 36_500;
/// The default up to release 0.5.0.
const FORMER_DEFAULT_DAYS: u32 = 365;

/// The name of the first administrator, a client of every cluster.
pub const ADMIN: &str = "admin";

/// Reads the cluster file of one owner.
fn load_owned(dir: &Path) -> Result<ClusterFile, CertsError> {
    let file = ClusterFile::load(&cluster_path(dir))?;
    if file.is_joint() { Err(CertsError::Joint(file.path)) } else { Ok(file) }
}

/// Writes the cluster file and its copies in the directories of its members.
fn publish(dir: &Path, text: &str) -> Result<ClusterFile, CertsError> {
    let path = cluster_path(dir);
    let file = ClusterFile::parse(text, &path)?;
    let is_member = |subject: &Subject| match subject {
        Subject::Replica(id) => (id.0 as usize) < file.replicas.len(),
        Subject::Client(name) => file.clients.values().any(|client| client.name == *name),
    };
    for member in subjects(dir)?.iter().filter(|subject| is_member(subject)) {
        copy_ca(dir, member)?;
        files::replace(&cluster_path(&dir.join(member.dir())), text, files::PUBLIC)?;
    }
    files::replace(&path, text, files::PUBLIC)?;
    Ok(file)
}

/// Returns the members with certificates in `dir`.
///
/// # Errors
/// If the directory cannot be read.
pub fn subjects(dir: &Path) -> Result<Vec<Subject>, CertsError> {
    let mut subjects: Vec<Subject> =
        files::names(dir)?.iter().filter_map(|name| Subject::of_dir(name)).collect();
    subjects.retain(|subject| leaf_paths(dir, subject).0.exists());
    subjects.sort_by_key(Subject::dir);
    Ok(subjects)
}

/// Renews all certificates in `dir`, by default for [`DAYS_MAX`]. The end of a client's may be how
/// its access is meant to end. So it keeps its dates if it has expired, or if it was made for a
/// chosen number of days and `days` is not given. Returns those clients.
///
/// # Errors
/// If a certificate cannot be read, or if the disk fails.
pub fn renew_all(dir: &Path, days: Option<u32>) -> Result<Vec<Subject>, CertsError> {
    let (period, mut kept) = (Period::days(days.unwrap_or(DAYS_MAX))?, Vec::new());
    let _lock = files::lock(dir)?;
    let file = load_owned(dir)?;
    let authority = Authority::load(dir, &file.name)?;
    for subject in subjects(dir)? {
        let dates = Certificate::load(&leaf_paths(dir, &subject).0)?.validity;
        let made_for = u32::try_from((dates.to - dates.from) / 86_400);
        let is_chosen = !matches!(made_for, Ok(FORMER_DEFAULT_DAYS | DAYS_MAX));
        let keeps = matches!(subject, Subject::Client(_))
            && (dates.days_left(SystemTime::now()) < 0 || is_chosen && days.is_none());
        let time = |secs: i64| UNIX_EPOCH + Duration::from_secs(secs.max(0).unsigned_abs());
        let own = Period { from: time(dates.from), to: time(dates.to) };
        // There may be a new CA.
        authority.renew(dir, &file.name, &subject, if keeps { own } else { period })?;
        kept.extend(keeps.then_some(subject));
    }
    Ok(kept)
}

/// Replaces the certificates of some members in `dir` with new ones for the same keys. Running
/// processes use the new certificate from the next connection on.
///
/// # Errors
/// If a member has no certificate, or if the disk fails.
pub fn renew(dir: &Path, subjects: &[Subject], days: u32) -> Result<(), CertsError> {
    let period = Period::days(days)?;
    let _lock = files::lock(dir)?;
    let file = load_owned(dir)?;
    let authority = Authority::load(dir, &file.name)?;
    subjects.iter().try_for_each(|subject| authority.renew(dir, &file.name, subject, period))
}

/// Creates a new CA. The old one stays trusted until [`finish_new_ca`], so that the certificates of
/// the members can be replaced one after the other.
///
/// # Errors
/// If the cluster file breaks a rule, or if the disk fails.
pub fn new_ca(dir: &Path) -> Result<(), CertsError> {
    let _lock = files::lock(dir)?;
    Authority::replace(dir, &load_owned(dir)?.name)?;
    publish_ca(dir)
}

/// Fails if the end of the old CA would cut off a member in `dir`.
///
/// # Errors
/// Also if a certificate cannot be read.
pub fn check_renewed(dir: &Path) -> Result<(), CertsError> {
    let newest = Certificate::load(&dir.join(authority::CA_CERTIFICATE))?.key;
    for member in subjects(dir)? {
        let (path, _) = leaf_paths(dir, &member);
        if !is_signed_by(&path, &newest)? {
            let why = "is of the old CA: run `bftfs-certs renew`, and install the certificates \
                       first. If that member has left, remove its directory";
            return Err(CertsError::unusable(&path, why));
        }
    }
    Ok(())
}

/// Ends the trust in the old CA.
///
/// # Errors
/// If the disk fails.
pub fn finish_new_ca(dir: &Path) -> Result<(), CertsError> {
    let _lock = files::lock(dir)?;
    load_owned(dir)?;
    Authority::keep_newest(dir)?;
    publish_ca(dir)
}

/// Copies the certificate of the CA to the directories of all members.
fn publish_ca(dir: &Path) -> Result<(), CertsError> {
    subjects(dir)?.iter().try_for_each(|member| copy_ca(dir, member))
}

/// Creates a new key and certificate for a client whose key was lost or compromised. The old files
/// stay in a directory with the suffix `.old`. If the cluster file lists the client, its entry gets
/// the new key; returns whether it does.
///
/// # Errors
/// If there is no such client in `dir`, or if the disk fails.
pub fn replace_key(dir: &Path, name: &str, days: u32) -> Result<bool, CertsError> {
    check_name(name)?;
    let period = Period::days(days)?;
    let _lock = files::lock(dir)?;
    let mut file = load_owned(dir)?;
    let authority = Authority::load(dir, &file.name)?;
    let subject = Subject::Client(name.into());
    let own = dir.join(subject.dir());
    // It may be lost with the key.
    if own.exists() || file.clients.values().all(|member| member.name != name) {
        files::set_aside(&own)?;
    }
    let key = authority.make_leaf(dir, &file.name, &subject, period)?;
    let Some(member) = file.clients.values_mut().find(|member| member.name == name) else {
        copy_ca(dir, &subject)?;
        return Ok(false);
    };
    member.key = key;
    publish(dir, &file.to_toml_with(&file.hosts()))?;
    Ok(true)
}

/// Creates a new key and certificate for a replica that is to be added, or whose machine or key is
/// to be replaced, and a cluster file for it that has these and its new address. The old files stay
/// in a directory with the suffix `.old`. The others know the new key once an administrator has
/// added the replica or replaced its old key.
///
/// # Errors
/// If there is neither such a replica nor one before it, if the address is another one's or is
/// missing for one that is added, or if the disk fails.
pub fn replace_replica(
    dir: &Path,
    replica: ReplicaId,
    address: Option<SocketAddr>,
    days: u32,
) -> Result<ReplicaMember, CertsError> {
    let period = Period::days(days)?;
    let _lock = files::lock(dir)?;
    let mut file = load_owned(dir)?;
    let authority = Authority::load(dir, &file.name)?;
    make_place(&mut file, replica, address)?;
    let subject = Subject::Replica(replica);
    let own = dir.join(subject.dir());
    if own.exists() {
        files::set_aside(&own)?;
    }
    let key = authority.make_leaf(dir, &file.name, &subject, period)?;
    let member = give_key(&mut file, replica, key);
    copy_ca(dir, &subject)?;
    files::replace(&cluster_path(&own), &file.to_toml_with(&file.hosts()), files::PUBLIC)?;
    Ok(member)
}

/// Gives a replica its address in the file of its next machine, and checks the result.
fn make_place(
    file: &mut ClusterFile,
    replica: ReplicaId,
    address: Option<SocketAddr>,
) -> Result<(), CertsError> {
    let place = replica.0 as usize;
    if place == file.replicas.len() {
        let address = address.ok_or(CertsError::NoAddress(replica))?;
        // Any valid key will do, until there is its own.
        let key = Signer::from_seed(&authority::random()?).public();
        file.replicas.push(ReplicaMember { address, key });
        file.joins = true;
    }
    let member = file.replicas.get_mut(place).ok_or(CertsError::NoReplica(replica))?;
    member.address = address.unwrap_or(member.address);
    ClusterFile::parse(&file.to_toml(), &file.path)?;
    Ok(())
}

/// Gives it its key there. The file keeps the one that the others know.
fn give_key(file: &mut ClusterFile, replica: ReplicaId, key: PublicKey) -> ReplicaMember {
    let place = replica.0 as usize;
    let old = std::mem::replace(&mut file.replicas[place].key, key);
    if place < file.count() {
        file.replaces.entry(replica).or_insert(old);
    }
    file.replicas[place]
}

/// Removes the private keys of a replica, and what [`replace_replica`] set aside. Only the host of
/// the replica needs the present key. Whoever has a former one can deceive members that have not
/// heard of the present one.
///
/// # Errors
/// If the disk fails.
pub fn forget_keys(dir: &Path, replica: ReplicaId) -> Result<(), CertsError> {
    let subject = Subject::Replica(replica);
    files::remove(&leaf_paths(dir, &subject).1)?;
    let former = format!("{}.old", subject.dir());
    for name in files::names(dir)?.iter().filter(|name| name.starts_with(&former)) {
        let own = dir.join(name);
        for file in ["replica.key", "replica.crt", authority::CA_CERTIFICATE, "cluster.toml"] {
            files::remove(&own.join(file))?;
        }
        // Somebody may keep other files there.
        let _ = std::fs::remove_dir(&own);
    }
    Ok(())
}

/// Creates the certificate and key of a client that is not listed in the cluster file. An
/// administrator admits it with an access rule, and has its cluster file written beside them.
///
/// # Errors
/// If the client exists already, if the cluster file breaks a rule, or if the disk fails.
pub fn make_client(dir: &Path, name: &str, days: u32) -> Result<(), CertsError> {
    check_name(name)?;
    let period = Period::days(days)?;
    let _lock = files::lock(dir)?;
    let file = load_owned(dir)?;
    if file.clients.values().any(|client| client.name == name) {
        return Err(CertsError::ClientExists(name.into()));
    }
    let authority = Authority::load(dir, &file.name)?;
    let subject = Subject::Client(name.into());
    authority.make_leaf(dir, &file.name, &subject, period)?;
    copy_ca(dir, &subject)
}

/// Copies the certificate of the CA to the directory of one member.
fn copy_ca(dir: &Path, subject: &Subject) -> Result<(), CertsError> {
    let certificate = files::read(&dir.join(authority::CA_CERTIFICATE))?;
    let path = dir.join(subject.dir()).join(authority::CA_CERTIFICATE);
    files::replace(&path, &certificate, files::PUBLIC)
}

/// The path of the cluster file in `dir`.
#[must_use]
pub fn cluster_path(dir: &Path) -> PathBuf {
    dir.join("cluster.toml")
}

/// The paths of the certificate and the key of `subject` in `dir`.
#[must_use]
pub fn leaf_paths(dir: &Path, subject: &Subject) -> (PathBuf, PathBuf) {
    let dir = dir.join(subject.dir());
    (dir.join(subject.kind()).with_extension("crt"), dir.join(subject.kind()).with_extension("key"))
}

/// Reads the key in a certificate that was made for the client with this name.
///
/// # Errors
/// If the certificate cannot be read, or was made for somebody else.
pub fn key_of_client(certificate: &Path, name: &str) -> Result<PublicKey, CertsError> {
    let (key, names) = (Certificate::load(certificate)?.key, dns_names(certificate)?);
    if names.contains(&Subject::Client(name.into()).dns_name()) {
        return Ok(key);
    }
    let owner = names.first().map_or("nobody", |it| it.trim_end_matches(".bftfs"));
    let why = format!(
        "is the certificate of {owner:?}, not of the client {name:?}: check the name and the file"
    );
    Err(CertsError::unusable(certificate, why))
}

fn check_name(name: &str) -> Result<(), CertsError> {
    if is_client_name(name) { Ok(()) } else { Err(CertsError::Name(name.into())) }
}

#[cfg(test)]
mod tests;
