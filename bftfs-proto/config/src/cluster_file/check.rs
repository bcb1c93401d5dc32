//! The rules of a cluster file.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;

use bftfs_proto::Digest;
use bftfs_proto::auth::PublicKey;
use bftfs_proto::config::REPLICAS_MAX;
use bftfs_proto::level::{first_level, is_joint};
use bftfs_proto::types::ClientId;

use super::{
    ClientMember, ClientSchema, ClusterFile, Problem, ReplicaMember, ReplicaSchema, Schema,
    is_client_name, members, parse_hex,
};

/// Collects all problems, so that one run reports them all.
#[derive(Default)]
pub(super) struct Checker {
    pub(super) problems: Vec<Problem>,
    keys: BTreeMap<PublicKey, String>,
}

impl Checker {
    pub(super) fn require(&mut self, holds: bool, problem: impl FnOnce() -> Problem) {
        if !holds {
            self.problems.push(problem());
        }
    }

    pub(super) fn hex(&mut self, field: &'static str, of: &str, text: &str) -> Option<[u8; 32]> {
        let bytes = parse_hex(text);
        self.require(bytes.is_some(), || Problem::Hex { field, of: of.into() });
        bytes
    }

    pub(super) fn key(&mut self, of: &str, text: &str) -> Option<PublicKey> {
        let key = PublicKey(self.hex("key", of, text)?);
        self.require(key.is_sound(), || Problem::Key(of.into()));
        if let Some(other) = self.keys.insert(key, of.into()) {
            self.problems.push(Problem::KeyTwice(other, of.into()));
        }
        Some(key)
    }

    fn replicas(&mut self, entries: &[ReplicaSchema]) -> Vec<ReplicaMember> {
        let n = entries.len();
        self.require(n > 0, || Problem::NoReplica);
        self.require(n <= REPLICAS_MAX, || Problem::TooManyReplicas(n));
        let mut members = BTreeMap::new();
        let mut ids = BTreeSet::new();
        let mut addresses = BTreeSet::new();
        for &ReplicaSchema { id, ref address, ref key, joins, .. } in entries {
            self.require((id as usize) < n, || Problem::ReplicaId { id, n });
            self.require(!joins || n > 1 && id as usize + 1 == n, || Problem::Joins(id));
            self.require(ids.insert(id), || Problem::ReplicaTwice(id));
            let key = self.key(&format!("replica {id}"), key);
            let Ok(address) = address.parse::<SocketAddr>() else {
                self.problems.push(Problem::Address { id, address: address.clone() });
                continue;
            };
            let dialable = address.port() != 0 && !address.ip().is_unspecified();
            self.require(dialable, || Problem::Undialable { id, address });
            self.require(addresses.insert(address), || Problem::AddressTwice(address));
            if let Some(key) = key {
                members.insert(id, ReplicaMember { address, key });
            }
        }
        members.into_values().collect()
    }

    fn clients(&mut self, entries: &[ClientSchema]) -> BTreeMap<ClientId, ClientMember> {
        let mut members = BTreeMap::new();
        let mut ids = BTreeSet::new();
        let mut names = BTreeSet::new();
        for &ClientSchema { id, ref name, ref key, admin } in entries {
            self.require(ids.insert(id), || Problem::ClientTwice(id));
            self.require(ClientId(id).as_replica().is_none(), || Problem::ClientId(id));
            self.require(is_client_name(name), || Problem::Name(name.clone()));
            self.require(names.insert(name), || Problem::NameTwice(name.clone()));
            if let Some(key) = self.key(&format!("client {id} \"{name}\""), key) {
                members.insert(ClientId(id), ClientMember { name: name.clone(), key, admin });
            }
        }
        members
    }
}

pub(super) fn check(schema: &Schema, path: &Path) -> Result<ClusterFile, Vec<Problem>> {
    let mut checker = Checker::default();
    checker.require(!schema.name.trim().is_empty(), || Problem::NoName);
    checker.require(schema.capacity_bytes > 0, || Problem::Capacity("capacity_bytes"));
    checker.require(schema.capacity_inodes > 0, || Problem::Capacity("capacity_inodes"));
    checker.require(schema.memory_bytes != Some(0), || Problem::Capacity("memory_bytes"));
    let id = checker.hex("id", "the cluster", &schema.id);
    if let Some((said, first)) = schema.level.zip(id.map(|id| first_level(&Digest(id)))) {
        checker.require(said == first, || Problem::Level { said, first });
    }
    if let Some(is_joint) = id.map(|id| is_joint(&Digest(id))) {
        checker.require(is_joint || schema.ca.is_some(), || Problem::NoCa);
        checker.require(!is_joint || schema.ca.is_none(), || Problem::JointCa);
    }
    let durability = schema.durability.parse().map_err(|problem| checker.problems.push(problem));
    let replicas = checker.replicas(&schema.replica);
    let replaces = members::replaced(&mut checker, schema);
    let members = members::read(&mut checker, schema);
    let clients = checker.clients(&schema.client);
    match (id, durability) {
        (Some(id), Ok(durability)) if checker.problems.is_empty() => Ok(ClusterFile {
            path: path.into(),
            name: schema.name.clone(),
            id: Digest(id),
            durability,
            ca: schema.ca.clone().unwrap_or_default(),
            capacity_bytes: schema.capacity_bytes,
            capacity_inodes: schema.capacity_inodes,
            memory_bytes: schema.memory_bytes,
            replicas,
            joins: schema.replica.iter().any(|replica| replica.joins),
            replaces,
            members,
            clients,
        }),
        _ => Err(checker.problems),
    }
}
