//! What a new cluster is made from.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use bftfs_config::cluster_file::{ClientMember, ClusterFile, Durability};
use bftfs_config::hosts::{Hosts, Place};
use bftfs_proto::Digest;
use bftfs_proto::config::REPLICAS_MAX;
use bftfs_proto::members::Members;
use bftfs_proto::types::{ClientId, ReplicaId};

use crate::{ADMIN, CertsError, DAYS_MAX, Key, check_name, cluster_path};

const METADATA_BYTES_MIN: u64 = 1 << 30;
/// For an inode and its name.
const METADATA_BYTES_PER_INODE: u64 = 512;
/// That is 128 bytes for the reference to a block of 32 KiB.
const CONTENT_BYTES_PER_METADATA_BYTE: u64 = 256;
/// Disks are chosen by the capacity, so metadata gets at most this part of it.
const CAPACITY_PARTS: u64 = 8;

/// The default bound on metadata, in bytes.
///
/// It is 1/256 of the capacity and 512 bytes for each inode, but at most an eighth of the capacity,
/// and at least 1 GiB. Founders with different releases must compute the same.
#[must_use]
pub fn metadata_bound(capacity_bytes: u64, capacity_inodes: u64) -> u64 {
    let inodes = capacity_inodes.saturating_mul(METADATA_BYTES_PER_INODE);
    let needed = inodes.saturating_add(capacity_bytes / CONTENT_BYTES_PER_METADATA_BYTE);
    needed.min(capacity_bytes / CAPACITY_PARTS).max(METADATA_BYTES_MIN)
}

/// The settings of a new cluster.
#[derive(Clone, Debug)]
pub struct Founding {
    /// The cluster's name.
    pub name: String,
    /// What a record must have reached before a replica acts on it.
    pub durability: Durability,
    /// Maximum size of all files, in bytes.
    pub capacity_bytes: u64,
    /// Maximum number of files.
    pub capacity_inodes: u64,
    /// Maximum size of names, attributes and other records, in bytes.
    pub memory_bytes: u64,
    /// The level at which it begins. If `None`, that of the joint cluster file which the directory
    /// has already, or else the newest.
    pub level: Option<u32>,
}

impl Founding {
    /// A cluster with the defaults of `bftfs-certs found`, but 1 GiB of metadata.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self {
            name: name.into(),
            durability: Durability::Sync,
            capacity_bytes: 1 << 40,
            capacity_inodes: 1 << 24,
            memory_bytes: 1 << 30,
            level: None,
        }
    }

    /// The file of such a cluster in `dir`, without id, CA and members.
    pub(crate) fn blank(&self, dir: &Path) -> Result<ClusterFile, CertsError> {
        let Self { durability, capacity_bytes, capacity_inodes, memory_bytes, .. } = *self;
        let capacity = [capacity_bytes, capacity_inodes, memory_bytes];
        if capacity.iter().any(|most| *most == 0 || i64::try_from(*most).is_err()) {
            return Err(CertsError::Capacity);
        }
        Ok(ClusterFile {
            path: cluster_path(dir),
            name: self.name.clone(),
            id: Digest::ZERO,
            durability,
            ca: PathBuf::new(),
            capacity_bytes,
            capacity_inodes,
            memory_bytes: Some(memory_bytes),
            replicas: Vec::new(),
            joins: false,
            replaces: BTreeMap::new(),
            members: Members::default(),
            clients: BTreeMap::new(),
        })
    }
}

/// The cluster that [`init`](crate::init()) creates.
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
    /// Maximum size of names, attributes and other records, in bytes: see [`metadata_bound`].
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
            days: DAYS_MAX,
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
        self.clients.iter().enumerate().try_for_each(|(index, name)| {
            check_name(name)?;
            let twice = self.clients.iter().take(index).any(|other| other == name);
            if twice { Err(CertsError::ClientExists(name.clone())) } else { Ok(()) }
        })
    }

    /// Its cluster file, without id and replicas, and with keys that stand in for the clients'.
    pub(crate) fn draft(&self) -> Result<ClusterFile, CertsError> {
        let Self { durability, capacity_bytes, capacity_inodes, memory_bytes, .. } = *self;
        let (name, level) = (self.name.clone(), None);
        let mut file =
            Founding { name, durability, capacity_bytes, capacity_inodes, memory_bytes, level }
                .blank(&self.dir)?;
        // The administrator is last, so that the others keep their ids.
        let named = self.clients.iter().map(String::as_str);
        let admin = named.clone().all(|name| name != ADMIN).then_some(ADMIN);
        for (id, name) in (1..).zip(named.chain(admin)) {
            let (key, admin) = (Key::generate()?.public(), name == ADMIN);
            file.clients.insert(ClientId(id), ClientMember { name: name.into(), key, admin });
        }
        Ok(file)
    }

    /// Where the replicas are, if they have these host names.
    ///
    /// # Errors
    /// If the plan breaks a rule.
    pub fn places(&self, names: &Hosts) -> Result<Vec<Place>, CertsError> {
        self.check()?;
        let host = |id| names.get(&ReplicaId(id)).cloned();
        Ok((0..self.replicas)
            .map(|id| Place { address: self.address(id), host: host(id) })
            .collect())
    }

    fn address(&self, id: u32) -> SocketAddr {
        if let [shared] = self.hosts[..] {
            let offset = u16::try_from(id).expect("checked: the last port fits");
            return SocketAddr::new(shared, self.port + offset);
        }
        SocketAddr::new(self.hosts[id as usize], self.port)
    }
}
