//! What a host must know of the service that its replica runs.

use alloc::vec::Vec;

use bftfs_fs::{FileSystem, registry};
use bftfs_proto::auth::PublicKey;
use bftfs_proto::message::StateRoot;
use bftfs_proto::replica::Loaded;
use bftfs_proto::service::Service;
use bftfs_proto::types::{ClientId, Seq};
use bftfs_proto::{Digest, Tree};

/// The defaults are for a service without backups and without a registry of clients.
pub trait HostedService: Service {
    /// Prepares a stored checkpoint for this cluster, if it comes from another one.
    fn adopt(&self, _loaded: &mut Loaded) {}

    /// A number that changes whenever the registry of clients does.
    fn registry_version(_state: &Tree) -> u64 {
        0
    }

    /// The keys that the registry gives to clients.
    fn client_keys(_state: &Tree) -> Vec<(ClientId, PublicKey)> {
        Vec::new()
    }
}

impl HostedService for FileSystem {
    /// Such a checkpoint has number 0. In place of the members it has its origin, or zeros if a
    /// release up to 0.5.0 has imported an archive.
    fn adopt(&self, loaded: &mut Loaded) {
        let StateRoot { seq, time, members, .. } = loaded.root;
        match (seq, members) {
            (Seq(0), Digest::ZERO) => self.begin_anew(&mut loaded.service, time),
            (Seq(0), backup) => self.begin_from_backup(&mut loaded.service, time, backup),
            _ => {}
        }
    }

    fn registry_version(state: &Tree) -> u64 {
        registry::generation(state)
    }

    fn client_keys(state: &Tree) -> Vec<(ClientId, PublicKey)> {
        registry::clients(state).filter_map(|(id, client)| Some((id, client.key?))).collect()
    }
}
