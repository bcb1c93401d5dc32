//! What can be wrong in a cluster file.

use std::net::SocketAddr;

use bftfs_proto::config::REPLICAS_MAX;

use super::{NAME_BYTES_MAX, VERSION};

/// A violated rule of the cluster file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// Not TOML, or a field is missing, unknown or of the wrong type.
    #[error("{0}")]
    Syntax(String),
    /// Written by a later version of this program.
    #[error("version {0} is not known to this program, which reads version {VERSION}")]
    Version(i64),
    /// No `version`.
    #[error("no `version`: it must say `version = {VERSION}`")]
    NoVersion,
    /// An empty name.
    #[error("the cluster's `name` is empty")]
    NoName,
    /// Not 32 bytes in hexadecimal.
    #[error("the {field} of {of} is not 64 hexadecimal digits")]
    Hex {
        /// The field.
        field: &'static str,
        /// The member that it belongs to.
        of: String,
    },
    /// 32 bytes that are not a public key, or a weak key for which anybody can sign.
    #[error("the key of {0} is not a valid Ed25519 public key")]
    Key(String),
    /// Neither `sync` nor `replicated`.
    #[error("durability \"{0}\" is unknown: say \"sync\" or \"replicated\"")]
    Durability(String),
    /// A capacity of zero.
    #[error("`{0}` is 0: nothing could be stored")]
    Capacity(&'static str),
    /// No `[[replica]]`.
    #[error("there is no [[replica]]: at least one is needed")]
    NoReplica,
    /// More replicas than the protocol allows.
    #[error("{0} replicas: at most {REPLICAS_MAX} are allowed")]
    TooManyReplicas(usize),
    /// Two replicas with the same id.
    #[error("replica id {0} is used twice")]
    ReplicaTwice(u32),
    /// An id that is not below the number of replicas.
    #[error("replica id {id} is out of place: {n} replicas have the ids 0 to {}", n - 1)]
    ReplicaId {
        /// The id.
        id: u32,
        /// The number of replicas.
        n: usize,
    },
    /// Not `IP:PORT`.
    #[error("the address \"{address}\" of replica {id} is not IP:PORT; a name goes in `host`")]
    Address {
        /// The replica.
        id: u32,
        /// The text in the file.
        address: String,
    },
    /// Port 0, or an unspecified address.
    #[error("the address {address} of replica {id} cannot be dialled")]
    Undialable {
        /// The replica.
        id: u32,
        /// The address in the file.
        address: SocketAddr,
    },
    /// Former keys without changes, or too many of them.
    #[error("`generation` does not fit the former keys: this file was changed by hand")]
    Generation,
    /// `joins` for a replica that is not the last one, or the only one.
    #[error("replica {0} has `joins`, but only the last one can wait to be added")]
    Joins(u32),
    /// Two replicas with the same address.
    #[error("the address {0} is used twice")]
    AddressTwice(SocketAddr),
    /// Two clients with the same id.
    #[error("client id {0} is used twice")]
    ClientTwice(u32),
    /// An id that is reserved for replicas that act as clients.
    #[error("client id {0} is kept for replicas: choose a lower one")]
    ClientId(u32),
    /// Two clients with the same name.
    #[error("the client name \"{0}\" is used twice")]
    NameTwice(String),
    /// A client's name that a certificate cannot carry.
    #[error(
        "the client name \"{0}\" is not 1 to {NAME_BYTES_MAX} lower-case letters, digits and \
         hyphens, with a letter or digit at both ends"
    )]
    Name(String),
    /// Two members with the same key, which could not be told apart.
    #[error("{0} and {1} have the same key")]
    KeyTwice(String, String),
    /// A `level` other than the one that the id tells.
    #[error(
        "`level` is {said}, but the cluster with this id began at level {first}. That cannot be \
         changed here: see `bftfs-node admin raise-level`"
    )]
    Level {
        /// The level in the file.
        said: u32,
        /// The level that the id tells.
        first: u32,
    },
    /// No `ca` in a cluster of one owner.
    #[error(
        "`ca` is missing: it names the file with the certificate of the CA, such as \"ca.crt\""
    )]
    NoCa,
    /// A `ca` in a joint cluster.
    #[error("the cluster with this id is a joint one, and has no `ca`")]
    JointCa,
}
