//! `cluster.toml`: the members, their addresses and keys, and the parameters of the cluster.
//!
//! Every replica and every client reads the same file. It pins the public key of each member, so
//! that a certificate of the cluster's CA alone makes nobody a member. A joint cluster has no CA.

mod amount;
mod check;
mod entry;
mod founders;
mod members;
mod problem;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::config::Cluster;
use bftfs_proto::level::{LEVEL_MIN, first_level, is_joint};
use bftfs_proto::members::Members;
use bftfs_proto::types::{ClientId, Principal, ReplicaId};
use serde::{Deserialize, Serialize};

use crate::hosts::{Host, Hosts};
use crate::input::{quoted, read_text};
use check::check;
pub use founders::{REFOUNDER_IDS, absent_key};
use members::{former_schema, removed_schema};
pub use problem::Problem;

/// The version of the file format that this program reads and writes.
pub const VERSION: u32 = 1;
/// Maximum length of a client's name: with a prefix, it is one label of a DNS name (RFC 1035
/// section 2.3.4).
const NAME_BYTES_MAX: usize = 50;

/// What a record must have reached before the replica acts on it, for example sends its vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// The disk: what is acknowledged survives a power failure of all replicas at once
    #[default]
    Sync,
    /// The memory of a quorum, as in BFS (OSDI'99 section 6.2): what is acknowledged survives the
    /// crash of up to f replicas
    Replicated,
}

impl Durability {
    /// Its name in the file.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sync => "sync",
            Self::Replicated => "replicated",
        }
    }
}

impl fmt::Display for Durability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl std::str::FromStr for Durability {
    type Err = Problem;

    fn from_str(name: &str) -> Result<Self, Problem> {
        [Self::Sync, Self::Replicated]
            .into_iter()
            .find(|durability| durability.name() == name)
            .ok_or_else(|| Problem::Durability(name.into()))
    }
}

/// Address and key of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaMember {
    /// The address on which it listens.
    pub address: SocketAddr,
    /// The key that verifies its signatures.
    pub key: PublicKey,
}

/// Name and key of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientMember {
    /// Its name: letters, digits and hyphens.
    pub name: String,
    /// The key that verifies its signatures.
    pub key: PublicKey,
    /// Whether it is an administrator when the cluster is created. Administrators grant and revoke
    /// access. Later, the agreed state determines who is one.
    pub admin: bool,
}

/// A valid cluster file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterFile {
    /// Where it was read from. `ca` is relative to this file.
    pub path: PathBuf,
    /// Name of the cluster, for people.
    pub name: String,
    /// Identifies the cluster in every MAC, signature and digest. Random, but for its end, which
    /// tells the [level](Self::level).
    pub id: Digest,
    /// When a vote counts as kept.
    pub durability: Durability,
    /// The certificate of the cluster's CA, as written in the file. Empty in a
    /// [joint](Self::is_joint) cluster.
    pub ca: PathBuf,
    /// Capacity for file contents in bytes; `ENOSPC` beyond. Part of the agreement, so equal for
    /// all replicas.
    pub capacity_bytes: u64,
    /// Maximum number of inodes; `ENOSPC` beyond.
    pub capacity_inodes: u64,
    /// Memory of each replica, in bytes, that names, attributes and other records of the state may
    /// use; `ENOSPC` beyond. Unlimited in files that predate this field.
    pub memory_bytes: Option<u64>,
    /// The replicas, indexed by id.
    pub replicas: Vec<ReplicaMember>,
    /// Whether the last one is not a member yet: this is its own file, and it waits until an
    /// administrator adds it.
    pub joins: bool,
    /// The keys that replicas have for the others, where this file has newer ones: it is that of a
    /// new machine, and waits until an administrator gives that its place.
    pub replaces: BTreeMap<ReplicaId, PublicKey>,
    /// What changed since the cluster was made, as far as this file knows.
    pub members: Members,
    /// The clients.
    pub clients: BTreeMap<ClientId, ClientMember>,
}

/// Says what to do about a file that `bftfs-certs` makes and that cannot be read.
pub(crate) fn unreadable(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => {
            "there is no such file. `bftfs-certs` makes the files of a machine: have them in \
             /etc/bftfs, or say where they are with --dir. A restore from a backup begins with \
             new keys: see docs/restore.md"
                .to_owned()
        }
        io::ErrorKind::PermissionDenied => {
            "only its owner may. Run this as that user, or as root".to_owned()
        }
        _ => error.to_string(),
    }
}

/// Why the cluster file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ClusterFileError {
    /// It cannot be read.
    #[error(
        "cannot read the cluster file {path}: {why}",
        path = path.display(),
        why = unreadable(error)
    )]
    Read {
        /// The file.
        path: PathBuf,
        /// Why not.
        error: io::Error,
    },
    /// It violates rules.
    #[error("the cluster file {path} is refused:{}", list(problems), path = path.display())]
    Rules {
        /// The file.
        path: PathBuf,
        /// All violated rules.
        problems: Vec<Problem>,
    },
}

fn list(problems: &[Problem]) -> String {
    problems.iter().fold(String::new(), |mut text, problem| {
        let _ = write!(text, "\n  - {}", quoted(&problem.to_string()));
        text
    })
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Schema {
    version: u32,
    name: String,
    id: String,
    /// Programs of level 1 refuse a file that has this, and so stay out of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    level: Option<u32>,
    durability: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ca: Option<PathBuf>,
    #[serde(deserialize_with = "amount::read")]
    capacity_bytes: u64,
    #[serde(deserialize_with = "amount::read")]
    capacity_inodes: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "amount::read")]
    memory_bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "is_zero")]
    generation: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    history: Option<String>,
    #[serde(default)]
    replica: Vec<ReplicaSchema>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    removed: Vec<RemovedSchema>,
    #[serde(default)]
    client: Vec<ClientSchema>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReplicaSchema {
    id: u32,
    address: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    host: Option<Host>,
    key: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    joins: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaces: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    former: Vec<FormerSchema>,
}

/// A replica that the cluster had.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RemovedSchema {
    id: u32,
    address: String,
    former: Vec<FormerSchema>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FormerSchema {
    /// None while there was no such replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    until: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ClientSchema {
    id: u32,
    name: String,
    key: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    admin: bool,
}

impl ClusterFile {
    /// Reads and checks the file at `path`.
    ///
    /// # Errors
    /// If it cannot be read, or with every rule that it violates.
    pub fn load(path: &Path) -> Result<Self, ClusterFileError> {
        let text = read(path).map_err(|error| ClusterFileError::Read { path: path.into(), error });
        Self::parse(&text?, path)
    }

    /// Reads the host names of the replicas from [`Self::path`]. There are none if that is not the
    /// file of this cluster, and a name ends when its replica gets another address.
    #[must_use]
    pub fn hosts(&self) -> Hosts {
        let schema = read(&self.path).ok().and_then(|text| schema(&text).ok());
        let schema = schema.filter(|schema| parse_hex(&schema.id) == Some(self.id.0));
        let entries = schema.into_iter().flat_map(|schema| schema.replica);
        let is_current = |entry: &ReplicaSchema| {
            let member = self.replicas.get(entry.id as usize);
            member.is_some_and(|member| entry.address.parse() == Ok(member.address))
        };
        entries
            .filter(is_current)
            .filter_map(|entry| Some((ReplicaId(entry.id), entry.host?)))
            .collect()
    }

    /// Checks `text`, the present or future content of the file at `path`.
    ///
    /// # Errors
    /// With every rule that it violates; if it is not a cluster file at all, with the first error.
    pub fn parse(text: &str, path: &Path) -> Result<Self, ClusterFileError> {
        let schema = schema(text).map_err(|problem| vec![problem]);
        let checked = schema.and_then(|schema| check(&schema, path));
        checked.map_err(|problems| ClusterFileError::Rules { path: path.into(), problems })
    }

    /// Returns the members as they are agreed.
    #[must_use]
    pub fn cluster(&self) -> Cluster {
        let agreed = |(id, replica): (u32, &ReplicaMember)| {
            self.replaces.get(&ReplicaId(id)).copied().unwrap_or(replica.key)
        };
        let mut cluster = Cluster::new(
            self.id,
            (0..).zip(&self.replicas).take(self.count()).map(agreed).collect(),
            self.clients.iter().map(|(id, client)| (*id, client.key)).collect(),
        );
        cluster.follow(self.members.clone());
        cluster
    }

    /// Returns the level at which the cluster began. The agreed level may be higher by now.
    #[must_use]
    pub fn level(&self) -> u32 {
        first_level(&self.id)
    }

    /// Whether several organisations have founded the cluster. Each of its members signs its own
    /// certificate, and its replicas take only the first administrators from this file.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        is_joint(&self.id)
    }

    /// Returns the number of replicas that are members.
    #[must_use]
    pub fn count(&self) -> usize {
        self.replicas.len() - usize::from(self.joins)
    }

    /// Returns the clients that are administrators when the cluster is created.
    #[must_use]
    pub fn administrators(&self) -> Vec<ClientId> {
        let admins = self.clients.iter().filter(|(_, member)| member.admin);
        admins.map(|(id, _)| *id).collect()
    }

    /// Returns the path of the CA's certificate, unless the cluster is a joint one.
    #[must_use]
    pub fn ca_path(&self) -> PathBuf {
        self.path.parent().unwrap_or_else(|| Path::new(".")).join(&self.ca)
    }

    /// Returns the owner of a key.
    #[must_use]
    pub fn principal(&self, key: &PublicKey) -> Option<Principal> {
        let replicas = (0_u32..)
            .zip(&self.replicas)
            .map(|(id, replica)| (Principal::Replica(ReplicaId(id)), replica.key));
        let clients = self.clients.iter().map(|(id, client)| (Principal::Client(*id), client.key));
        replicas.chain(clients).find(|(_, pinned)| pinned == key).map(|(principal, _)| principal)
    }

    /// Returns the text of the file, without [host names](Self::hosts).
    #[must_use]
    pub fn to_toml(&self) -> String {
        self.to_toml_with(&Hosts::new())
    }

    /// Returns the text of the file.
    ///
    /// # Panics
    /// Never: all fields have a TOML form.
    #[must_use]
    pub fn to_toml_with(&self, hosts: &Hosts) -> String {
        let replica = (0_u32..).zip(&self.replicas).map(|(id, member)| {
            let joins = id as usize >= self.count();
            // Another one may have had this id.
            let former = (!joins).then(|| former_schema(&self.members, ReplicaId(id)));
            let (address, key) = (member.address.to_string(), hex(&member.key));
            let replaces = self.replaces.get(&ReplicaId(id)).map(hex);
            let (host, former) = (hosts.get(&ReplicaId(id)).cloned(), former.unwrap_or_default());
            ReplicaSchema { id, address, host, key, joins, replaces, former }
        });
        let client = self.clients.iter().map(|(id, member)| client_schema(*id, member));
        let schema = Schema {
            version: VERSION,
            name: self.name.clone(),
            id: self.id.to_string(),
            level: Some(self.level()).filter(|level| *level > LEVEL_MIN),
            durability: self.durability.name().into(),
            ca: (!self.is_joint()).then(|| self.ca.clone()),
            capacity_bytes: self.capacity_bytes,
            capacity_inodes: self.capacity_inodes,
            memory_bytes: self.memory_bytes,
            generation: self.members.generation,
            history: (self.members.generation > 0).then(|| self.members.history.to_string()),
            replica: replica.collect(),
            removed: removed_schema(&self.members),
            client: client.collect(),
        };
        toml::to_string(&schema).expect("these fields have a TOML form")
    }
}

fn read(path: &Path) -> io::Result<String> {
    read_text(std::fs::File::open(path)?)
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it")]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// Returns the `[[client]]` entry of one client, to be appended to a cluster file.
///
/// # Panics
/// Never: all fields have a TOML form.
#[must_use]
pub fn client_entry(id: ClientId, member: &ClientMember) -> String {
    let entry = toml::to_string(&client_schema(id, member)).expect("it has a TOML form");
    format!("\n[[client]]\n{entry}")
}

fn client_schema(id: ClientId, member: &ClientMember) -> ClientSchema {
    ClientSchema { id: id.0, name: member.name.clone(), key: hex(&member.key), admin: member.admin }
}

fn hex(key: &PublicKey) -> String {
    Digest(key.0).to_string()
}

/// Checks the version first: a later one may have any fields.
fn schema(text: &str) -> Result<Schema, Problem> {
    let syntax = |error: toml::de::Error| Problem::Syntax(quoted(&error.to_string()));
    let table: toml::Table = toml::from_str(text).map_err(syntax)?;
    match table.get("version").and_then(toml::Value::as_integer) {
        Some(version) if version == i64::from(VERSION) => toml::from_str(text).map_err(syntax),
        Some(version) => Err(Problem::Version(version)),
        None => Err(Problem::NoVersion),
    }
}

/// Whether this can be a client's name: a certificate must be able to carry it.
#[must_use]
pub fn is_client_name(name: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(allowed)
        && !name.starts_with('-')
        && !name.ends_with('-')
}

fn parse_hex(text: &str) -> Option<[u8; 32]> {
    hex::FromHex::from_hex(text).ok()
}

#[cfg(test)]
mod tests;
