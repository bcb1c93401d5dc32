//! Makes the directory of a cluster: its CA, a certificate and key for every replica and client,
//! and the cluster file that pins the keys.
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
mod deprecated;
mod files;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use bftfs_net::cluster_file::{
    ClientMember, ClusterFile, ClusterFileError, Durability, ReplicaMember, client_entry,
    is_client_name,
};
use bftfs_net::identity::IdentityError;
use bftfs_proto::Digest;
use bftfs_proto::auth::Signer;
use bftfs_proto::config::REPLICAS_MAX;
use bftfs_proto::level::{LEVEL, LEVEL_MIN, cluster_id, first_level};
use bftfs_proto::members::Members;
use bftfs_proto::types::{ClientId, ReplicaId};

pub use authority::{Authority, Key, Period, Subject};
pub use deprecated::*;

/// Maximum number of days for which a certificate is valid.
pub const DAYS_MAX: u32 = 36_500;

/// The name of the first administrator, a client of every cluster.
pub const ADMIN: &str = "admin";

/// The reason for a failure.
#[derive(Debug, thiserror::Error)]
pub enum CertsError {
    /// There is a cluster already.
    #[error("{0} exists already: nothing was changed; choose another directory or remove it")]
    Exists(PathBuf),
    /// A file could not be read or written.
    #[error("cannot {doing} {path}: {error}", path = path.display())]
    Io {
        /// The operation.
        doing: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        error: std::io::Error,
    },
    /// The cluster file is unreadable or breaks a rule.
    #[error(transparent)]
    ClusterFile(#[from] ClusterFileError),
    /// A certificate cannot be read.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// A client with this name exists already.
    #[error("the cluster already has a client named \"{0}\"")]
    ClientExists(String),
    /// A name that cannot be used in certificates and directories.
    #[error("the client name \"{0}\" must be lower-case letters, digits and hyphens, at most 50")]
    Name(String),
    /// No replicas, or more than the protocol allows.
    #[error("a cluster has 1 to {REPLICAS_MAX} replicas, not {0}")]
    Replicas(u32),
    /// There is neither such a replica nor one before it.
    #[error("the cluster has no replica {0}, and the next one that can be added has a lower id")]
    NoReplica(ReplicaId),
    /// A replica that is to be added has no address.
    #[error("replica {0} is new: say at which `--address` it will listen")]
    NoAddress(ReplicaId),
    /// Neither one address for all replicas nor one for each.
    #[error("{replicas} replicas need one address for all or one for each, not {hosts}")]
    Hosts {
        /// Number of replicas.
        replicas: u32,
        /// Number of addresses.
        hosts: usize,
    },
    /// The ports exceed the range of UDP.
    #[error(
        "{replicas} replicas need ports {port} to {}, and 65535 is the last",
        u32::from(*port) + replicas - 1
    )]
    Ports {
        /// The first port.
        port: u16,
        /// Number of replicas.
        replicas: u32,
    },
    /// A capacity of zero, or more than a cluster file can express.
    #[error("capacity, inodes and memory must be from 1 to 2^63 - 1")]
    Capacity,
    /// The number of days is out of range.
    #[error("certificates are valid for 1 to {DAYS_MAX} days, not {0}")]
    Days(u32),
    /// A certificate could not be created.
    #[error("cannot create the certificate of {of}: {error}")]
    Certificate {
        /// Its owner.
        of: String,
        /// The cause.
        error: rcgen::Error,
    },
    /// The system provides no random numbers.
    #[error("the system provides no random numbers: {0}")]
    Random(getrandom::Error),
    /// A level that this program does not know.
    #[error("a cluster begins at a level from {LEVEL_MIN} to {LEVEL}, not {0}")]
    Level(u32),
}

/// The cluster that [`init`] creates.
#[derive(Clone, Debug)]
pub struct ClusterPlan {
    /// The directory. It is created if necessary.
    pub dir: PathBuf,
    /// The cluster's name.
    pub name: String,
    /// Number of replicas (n): 3f+1 tolerate f faulty ones.
    pub replicas: u32,
    /// The clients' names.
    pub clients: Vec<String>,
    /// The address of each replica, or one for all.
    pub hosts: Vec<IpAddr>,
    /// The UDP port of the replicas. If they share an address, that of replica 0; the others
    /// follow.
    pub port: u16,
    /// What a record must have reached before a replica acts on it.
    pub durability: Durability,
    /// Days until the certificates expire.
    pub days: u32,
    /// Maximum size of all files, in bytes.
    pub capacity_bytes: u64,
    /// Maximum number of files.
    pub capacity_inodes: u64,
    /// Maximum size of names, attributes and other records in the memory of each replica, in bytes.
    pub memory_bytes: u64,
}

impl ClusterPlan {
    /// A development cluster of four replicas on the loopback address with one client, `alice`.
    #[must_use]
    pub fn development(dir: &Path) -> Self {
        Self {
            dir: dir.into(),
            name: "dev".into(),
            replicas: 4,
            clients: vec!["alice".into()],
            hosts: vec![IpAddr::from([127, 0, 0, 1])],
            port: 4800,
            durability: Durability::Sync,
            days: 365,
            capacity_bytes: 1 << 40,
            capacity_inodes: 1 << 24,
            memory_bytes: 1 << 30,
        }
    }

    fn check(&self) -> Result<(), CertsError> {
        if !(1..=REPLICAS_MAX).contains(&(self.replicas as usize)) {
            return Err(CertsError::Replicas(self.replicas));
        }
        let hosts = self.hosts.len();
        if hosts != 1 && hosts != self.replicas as usize {
            return Err(CertsError::Hosts { replicas: self.replicas, hosts });
        }
        if hosts == 1 && u32::from(self.port) + self.replicas - 1 > u32::from(u16::MAX) {
            return Err(CertsError::Ports { port: self.port, replicas: self.replicas });
        }
        let capacity = [self.capacity_bytes, self.capacity_inodes, self.memory_bytes];
        if capacity.iter().any(|most| *most == 0 || i64::try_from(*most).is_err()) {
            return Err(CertsError::Capacity);
        }
        self.clients.iter().enumerate().try_for_each(|(index, name)| {
            check_name(name)?;
            let twice = self.clients.iter().take(index).any(|other| other == name);
            if twice { Err(CertsError::ClientExists(name.clone())) } else { Ok(()) }
        })
    }

    /// The clients' names. The administrator is last, so that the others keep their ids.
    fn members(&self) -> impl Iterator<Item = &str> {
        let named = self.clients.iter().map(String::as_str);
        let admin = named.clone().all(|name| name != ADMIN).then_some(ADMIN);
        named.chain(admin)
    }

    fn address(&self, id: u32) -> SocketAddr {
        if let [shared] = self.hosts[..] {
            let offset = u16::try_from(id).expect("checked: the last port fits");
            return SocketAddr::new(shared, self.port + offset);
        }
        SocketAddr::new(self.hosts[id as usize], self.port)
    }
}

/// Creates the directory of a cluster that begins at the newest level. The cluster file is written
/// last, so a directory that has one is complete.
///
/// # Errors
/// If the plan breaks a rule, if a file exists already, or if the disk fails.
pub fn init(plan: &ClusterPlan) -> Result<ClusterFile, CertsError> {
    init_at_level(plan, LEVEL)
}

/// The same for a cluster that begins at this level, so that older programs can take part.
///
/// # Errors
/// As [`init`], or if there is no such level.
pub fn init_at_level(plan: &ClusterPlan, level: u32) -> Result<ClusterFile, CertsError> {
    plan.check()?;
    let id = new_id(level)?;
    let period = Period::days(plan.days)?;
    let path = cluster_path(&plan.dir);
    if path.exists() {
        return Err(CertsError::Exists(path));
    }
    files::make_dir(&plan.dir)?;
    let authority = Authority::create(&plan.dir, &plan.name)?;
    let replica = |id: u32| {
        let subject = Subject::Replica(ReplicaId(id));
        let key = authority.make_leaf(&plan.dir, &plan.name, &subject, period)?;
        Ok(ReplicaMember { address: plan.address(id), key })
    };
    let client = |(id, name): (u32, &str)| {
        let subject = Subject::Client(name.into());
        let key = authority.make_leaf(&plan.dir, &plan.name, &subject, period)?;
        Ok((ClientId(id), ClientMember { name: name.into(), key, admin: name == ADMIN }))
    };
    let file = ClusterFile {
        path: path.clone(),
        name: plan.name.clone(),
        id,
        durability: plan.durability,
        ca: authority::CA_CERTIFICATE.into(),
        capacity_bytes: plan.capacity_bytes,
        capacity_inodes: plan.capacity_inodes,
        memory_bytes: Some(plan.memory_bytes),
        replicas: (0..plan.replicas).map(replica).collect::<Result<_, CertsError>>()?,
        joins: false,
        replaces: BTreeMap::new(),
        members: Members::default(),
        clients: (1..).zip(plan.members()).map(client).collect::<Result<_, CertsError>>()?,
    };
    publish(&plan.dir, &file.to_toml())
}

fn new_id(level: u32) -> Result<Digest, CertsError> {
    if !(LEVEL_MIN..=LEVEL).contains(&level) {
        return Err(CertsError::Level(level));
    }
    Ok(cluster_id(authority::random()?, level))
}

/// Adds a client: its certificate, its key and its entry in the cluster file. Running replicas read
/// the file again when they meet an unknown key.
///
/// # Errors
/// If the client exists already, if the cluster file breaks a rule, or if the disk fails.
pub fn add_client(dir: &Path, name: &str, days: u32) -> Result<ClientId, CertsError> {
    check_name(name)?;
    let period = Period::days(days)?;
    let _lock = files::lock(dir)?;
    let path = cluster_path(dir);
    let text = files::read(&path)?;
    let file = ClusterFile::parse(&text, &path)?;
    if file.clients.values().any(|client| client.name == name) {
        return Err(CertsError::ClientExists(name.into()));
    }
    let id = ClientId(file.clients.keys().last().map_or(1, |last| last.0 + 1));
    let authority = Authority::load(dir, &file.name)?;
    let key = authority.make_leaf(dir, &file.name, &Subject::Client(name.into()), period)?;
    let text = text + &client_entry(id, &ClientMember { name: name.into(), key, admin: false });
    publish(dir, &text)?;
    Ok(id)
}

/// Writes the cluster file and its copies in the directories of its members.
fn publish(dir: &Path, text: &str) -> Result<ClusterFile, CertsError> {
    let path = cluster_path(dir);
    let file = ClusterFile::parse(text, &path)?;
    let authority = files::read(&dir.join(authority::CA_CERTIFICATE))?;
    let is_member = |subject: &Subject| match subject {
        Subject::Replica(id) => (id.0 as usize) < file.replicas.len(),
        Subject::Client(name) => file.clients.values().any(|client| client.name == *name),
    };
    for member in subjects(dir)?.iter().filter(|subject| is_member(subject)) {
        let own = dir.join(member.dir());
        files::replace(&own.join(authority::CA_CERTIFICATE), &authority, files::PUBLIC)?;
        files::replace(&cluster_path(&own), text, files::PUBLIC)?;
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

/// Replaces the certificates of some members in `dir` with new ones for the same keys. Running
/// processes use the new certificate from the next connection on.
///
/// # Errors
/// If a member has no certificate, or if the disk fails.
pub fn renew(dir: &Path, subjects: &[Subject], days: u32) -> Result<(), CertsError> {
    let period = Period::days(days)?;
    let _lock = files::lock(dir)?;
    let file = ClusterFile::load(&cluster_path(dir))?;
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
    Authority::replace(dir, &ClusterFile::load(&cluster_path(dir))?.name)?;
    publish_ca(dir)
}

/// Ends the trust in the old CA.
///
/// # Errors
/// If the disk fails.
pub fn finish_new_ca(dir: &Path) -> Result<(), CertsError> {
    let _lock = files::lock(dir)?;
    Authority::keep_newest(dir)?;
    publish_ca(dir)
}

/// Copies the certificate of the CA to the directories of all members.
fn publish_ca(dir: &Path) -> Result<(), CertsError> {
    let certificate = files::read(&dir.join(authority::CA_CERTIFICATE))?;
    subjects(dir)?.iter().try_for_each(|member| {
        let path = dir.join(member.dir()).join(authority::CA_CERTIFICATE);
        files::replace(&path, &certificate, files::PUBLIC)
    })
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
    let mut file = ClusterFile::load(&cluster_path(dir))?;
    let authority = Authority::load(dir, &file.name)?;
    let subject = Subject::Client(name.into());
    files::set_aside(&dir.join(subject.dir()))?;
    let key = authority.make_leaf(dir, &file.name, &subject, period)?;
    let Some(member) = file.clients.values_mut().find(|member| member.name == name) else {
        return Ok(false);
    };
    let old = std::mem::replace(&mut member.key, key);
    publish(dir, &replace_digits(dir, &Digest(old.0), &Digest(key.0))?)?;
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
    let mut file = ClusterFile::load(&cluster_path(dir))?;
    let authority = Authority::load(dir, &file.name)?;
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
    // Before anything is written.
    ClusterFile::parse(&file.to_toml(), &file.path)?;
    let subject = Subject::Replica(replica);
    let own = dir.join(subject.dir());
    if own.exists() {
        files::set_aside(&own)?;
    }
    let key = authority.make_leaf(dir, &file.name, &subject, period)?;
    let member = &mut file.replicas[replica.0 as usize];
    let old = std::mem::replace(&mut member.key, key);
    let member = *member;
    if !file.joins {
        file.replaces.insert(replica, old);
    }
    let ca = files::read(&dir.join(authority::CA_CERTIFICATE))?;
    files::replace(&own.join(authority::CA_CERTIFICATE), &ca, files::PUBLIC)?;
    files::replace(&cluster_path(&own), &file.to_toml(), files::PUBLIC)?;
    Ok(member)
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

/// The text of the cluster file with the 64 hexadecimal digits of `new` for those of `old`.
fn replace_digits(dir: &Path, old: &Digest, new: &Digest) -> Result<String, CertsError> {
    let text = files::read(&cluster_path(dir))?;
    // The file may contain capital letters.
    let (old, lower) = (old.to_string(), text.to_ascii_lowercase());
    let at = lower.find(&old).expect("it was read from there");
    Ok(format!("{}{new}{}", &text[..at], &text[at + old.len()..]))
}

/// The text of a cluster file with the `level` that its id tells, below that id.
fn with_level(text: &str, id: &Digest) -> String {
    let is_level = |line: &str| line.split('=').next().is_some_and(|key| key.trim() == "level");
    let (digits, level) = (id.to_string(), first_level(id));
    let lines = text.lines().filter(|line| !is_level(line)).map(|line| {
        if level > LEVEL_MIN && line.contains(&digits) {
            format!("{line}\nlevel = {level}\n")
        } else {
            format!("{line}\n")
        }
    });
    lines.collect()
}

/// Gives the cluster a new id. Signatures under the old id become invalid, so a replica with old
/// data cannot bring it into a cluster that starts again, empty or from an archive. That one
/// begins at the newest level. The old file is kept at [`former_cluster_path`].
///
/// # Errors
/// If the cluster file breaks a rule, or if the disk fails.
pub fn renew_id(dir: &Path) -> Result<ClusterFile, CertsError> {
    renew_id_at_level(dir, LEVEL)
}

/// The same for a cluster that begins at this level, so that older programs can take part.
///
/// # Errors
/// As [`renew_id`], or if there is no such level.
pub fn renew_id_at_level(dir: &Path, level: u32) -> Result<ClusterFile, CertsError> {
    let _lock = files::lock(dir)?;
    let mut file = ClusterFile::load(&cluster_path(dir))?;
    let id = new_id(level)?;
    let former = former_cluster_path(dir, &file.id);
    files::replace(&former, &files::read(&file.path)?, files::PUBLIC)?;
    if file.members.generation == 0 {
        return publish(dir, &with_level(&replace_digits(dir, &file.id, &id)?, &id));
    }
    // The new cluster is made with its present replicas.
    (file.id, file.members) = (id, Members::default());
    publish(dir, &file.to_toml())
}

/// Creates the certificate and key of a client that is not listed in the cluster file. An
/// administrator admits it with an access rule, and has its cluster file written beside them.
///
/// # Errors
/// If the client exists already, if the cluster file breaks a rule, or if the disk fails.
pub fn make_client(dir: &Path, name: &str, days: u32) -> Result<(), CertsError> {
    check_name(name)?;
    let period = Period::days(days)?;
    let file = ClusterFile::load(&cluster_path(dir))?;
    if file.clients.values().any(|client| client.name == name) {
        return Err(CertsError::ClientExists(name.into()));
    }
    let authority = Authority::load(dir, &file.name)?;
    let subject = Subject::Client(name.into());
    authority.make_leaf(dir, &file.name, &subject, period)?;
    let certificate = files::read(&dir.join(authority::CA_CERTIFICATE))?;
    let path = dir.join(subject.dir()).join(authority::CA_CERTIFICATE);
    files::replace(&path, &certificate, files::PUBLIC)
}

/// The path of the cluster file in `dir`.
#[must_use]
pub fn cluster_path(dir: &Path) -> PathBuf {
    dir.join("cluster.toml")
}

/// Where [`renew_id`] keeps the cluster file with this id, which proves the backups of that time.
#[must_use]
pub fn former_cluster_path(dir: &Path, id: &Digest) -> PathBuf {
    dir.join(format!("cluster-{}.toml", &id.to_string()[..12]))
}

/// The paths of the certificate and the key of `subject` in `dir`.
#[must_use]
pub fn leaf_paths(dir: &Path, subject: &Subject) -> (PathBuf, PathBuf) {
    let dir = dir.join(subject.dir());
    (dir.join(subject.kind()).with_extension("crt"), dir.join(subject.kind()).with_extension("key"))
}

fn check_name(name: &str) -> Result<(), CertsError> {
    if is_client_name(name) { Ok(()) } else { Err(CertsError::Name(name.into())) }
}

#[cfg(test)]
mod tests;
