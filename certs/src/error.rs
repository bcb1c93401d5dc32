//! What can go wrong.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bftfs_config::cluster_file::ClusterFileError;
use bftfs_config::identity::IdentityError;
use bftfs_proto::config::REPLICAS_MAX;
use bftfs_proto::types::ReplicaId;

use crate::DAYS_MAX;

/// The reason for a failure.
#[derive(Debug, thiserror::Error)]
pub enum CertsError {
    /// There is a cluster already.
    #[error("{0} exists already: nothing was changed; choose another directory, or move it away")]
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
    /// A command for one owner was given the file of a joint cluster.
    #[error(
        "{0} is of a joint cluster, which has no CA and no owner: each machine makes its own key, \
         with `bftfs-certs request` or `bftfs-certs replica`"
    )]
    Joint(PathBuf),
    /// A file cannot be used for what it was given.
    #[error("{path} {why}", path = path.display())]
    Unusable {
        /// The file.
        path: PathBuf,
        /// The rest of the sentence.
        why: String,
    },
    /// Too few member files to tolerate a fault, or too many.
    #[error(
        "a joint cluster is founded from 4 to {REPLICAS_MAX} member files, not {0}. In a restore, \
         --absent stands for an organisation that takes no part"
    )]
    Founders(usize),
    /// More absent organisations than a cluster of this size tolerates.
    #[error(
        "{absent} of {replicas} replicas are absent, but at most {} may be: get more member \
         files, also from new organisations",
        (replicas - 1) / 3
    )]
    Absent {
        /// Number of absent replicas.
        absent: usize,
        /// Number of all replicas.
        replicas: usize,
    },
    /// An address that nobody can dial.
    #[error("{0} cannot be dialled: give the address at which the others reach the replica")]
    Undialable(SocketAddr),
}

impl CertsError {
    pub(crate) fn unusable(path: &Path, why: impl Into<String>) -> Self {
        Self::Unusable { path: path.into(), why: why.into() }
    }
}
